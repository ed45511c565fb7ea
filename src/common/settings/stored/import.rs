//! Imports the output of `config export` from Sarsen or MinIO. MinIO exports all of its settings,
//! including defaults.

use super::{
    ConfigError, Key, Section, Settings, config_error, content_lines, format_line, parse_pairs,
    split_section,
};

/// The defaults that MinIO exports, as of its August 2023 and January 2025 releases.
const MINIO_DEFAULTS: &str = "
api cluster_deadline=10s cors_allow_origin=* remote_transport_deadline=2h list_quorum=strict replication_priority=auto
api replication_max_workers=500 replication_max_lrg_workers=10 transition_workers=100 delete_cleanup_interval=5m odirect=on
api gzip_objects=off root_access=on sync_events=off object_max_versions=9223372036854775807
audit_webhook batch_size=1
batch replication_workers_wait=0ms keyrotation_workers_wait=0ms expiration_workers_wait=0ms
browser hsts_seconds=0 hsts_include_subdomains=off hsts_preload=off
drive max_timeout=30s
heal bitrotscan=off max_sleep=250ms max_io=100
ilm transition_workers=100 expiration_workers=100
logger_webhook batch_size=1
scanner alert_excess_versions=100 alert_excess_folders=50000
storage_class rrs=EC:1 optimize=availability
";
/// Subsystems for MinIO's console and vendor support, whose tuning can be dropped safely.
const IGNORED_SUBSYSTEMS: [&str; 3] = ["browser", "callhome", "subnet"];

/// One setting of an export.
struct ExportEntry<'a> {
    section: &'a str,
    key: String,
    value: String,
}

impl ExportEntry<'_> {
    fn is_known(&self) -> bool {
        self.declaration().is_some()
    }

    fn declaration(&self) -> Option<&'static Key> {
        Section::parse(self.section).ok()?.key(&self.key).ok()
    }

    fn apply_to(&self, settings: &mut Settings) -> Result<(), ConfigError> {
        let pair = (self.key.as_str(), self.value.as_str());
        let section = Section::parse(self.section)?;
        settings.set(&format_line(&section, [pair].into_iter()))
    }

    /// Returns whether the entry is empty, a MinIO default, or tuning of an ignored subsystem.
    fn is_ignorable(&self) -> bool {
        let subsystem = self.section.split(':').next().unwrap_or_default();
        let pair = format!("{}={}", self.key, self.value);
        let is_default = MINIO_DEFAULTS.lines().any(|line| {
            let mut words = line.split(' ');
            words.next() == Some(subsystem) && words.any(|word| word == pair)
        });
        let is_tuning = self.declaration().is_none_or(Key::is_ignored);
        is_default || self.value.is_empty() || is_tuning && IGNORED_SUBSYSTEMS.contains(&subsystem)
    }
}

impl Settings {
    /// Parses an export.
    ///
    /// A MinIO export is recognized by defaults for settings that Sarsen does not have. Only its
    /// non-default values are imported, so that MinIO's `bitrotscan=off` does not disable
    /// scrubbing.
    ///
    /// # Errors
    ///
    /// Fails if a line is malformed or a value is unsupported. The error lists all of the latter.
    pub fn import(text: &str) -> Result<Self, ConfigError> {
        let mut entries = parse_export(text)?;
        let is_from_minio = |entry: &ExportEntry<'_>| {
            entry.declaration().is_none_or(Key::is_ignored) && entry.is_ignorable()
        };
        // Sarsen's export can contain such tuning too, but only it has this subsystem.
        let is_own = entries
            .iter()
            .any(|entry| entry.section == crate::table::limits::GROUP.name);
        if is_own || !entries.iter().any(is_from_minio) {
            return Self::parse(text);
        }
        entries.retain(|entry| !entry.is_ignorable());
        let unknown = entries.iter().filter(|entry| !entry.is_known());
        let unknown: Vec<_> = unknown
            .map(|entry| format!("{} {}", entry.section, entry.key))
            .collect();
        if !unknown.is_empty() {
            let unknown = unknown.join(", ");
            return Err(config_error(format!(
                "unsupported settings; remove them from the file if you do not need them: \
                 {unknown}"
            )));
        }
        let mut settings = Self::default();
        for entry in &entries {
            entry.apply_to(&mut settings)?;
        }
        Ok(settings)
    }

    /// Like [`Self::import`] for MinIO's settings, but leaves out the unsupported values. Returns
    /// their sections and keys, with the reasons.
    ///
    /// # Errors
    ///
    /// Fails if a line is malformed.
    pub fn import_supported(text: &str) -> Result<(Self, Vec<(String, ConfigError)>), ConfigError> {
        let (mut settings, mut rejected) = (Self::default(), Vec::new());
        for entry in parse_export(text)? {
            let applied = if entry.is_ignorable() {
                Ok(())
            } else if entry.is_known() {
                entry.apply_to(&mut settings)
            } else {
                Err(config_error("it is not supported"))
            };
            let name = || format!("{} {}", entry.section, entry.key);
            rejected.extend(applied.err().map(|error| (name(), error)));
        }
        Ok((settings, rejected))
    }
}

fn parse_export(text: &str) -> Result<Vec<ExportEntry<'_>>, ConfigError> {
    let mut entries = Vec::new();
    for (section, rest) in content_lines(text).map(split_section) {
        let to_entry = |(key, value)| ExportEntry {
            section,
            key,
            value,
        };
        entries.extend(parse_pairs(rest)?.into_iter().map(to_entry));
    }
    Ok(entries)
}

#[cfg(test)]
mod tests {
    use super::*;

    /// A shortened export from MinIO's January 2025 release, after `config set api
    /// requests_max=99`.
    const MINIO_EXPORT: &str = include_str!("exported-by-minio.txt");

    fn import_text(text: &str) -> Result<String, String> {
        let settings = Settings::import(text).map_err(|error| error.to_string())?;
        Ok(settings.to_string())
    }

    #[test]
    fn imports_only_non_default_minio_settings() {
        assert_eq!(
            import_text(MINIO_EXPORT),
            Ok("api requests_max=99\n".to_owned())
        );
        let audit = "audit_webhook:a endpoint=http://audit proxy= batch_size=1";
        let with_audit = import_text(&format!("{MINIO_EXPORT}{audit}")).unwrap();
        assert!(with_audit.ends_with("audit_webhook:a endpoint=http://audit\n"));
        let native = "heal bitrotscan=off\n";
        assert_eq!(import_text(native), Ok(native.to_owned()));
    }

    #[test]
    fn imports_hsts_from_minio() {
        let customized = MINIO_EXPORT.replace("hsts_seconds=0", "hsts_seconds=60");
        assert!(
            import_text(&customized)
                .unwrap()
                .contains("browser hsts_seconds=60\n")
        );
    }

    #[test]
    fn keeps_tuning_that_was_set_explicitly() {
        let customized = MINIO_EXPORT.replace("sync_events=off", "sync_events=on");
        assert!(import_text(&customized).unwrap().contains("sync_events=on"));
        let native = "heal bitrotscan=off max_io=100\nlimits user_buckets=1\n";
        assert_eq!(import_text(native), Ok(native.to_owned()));
    }

    #[test]
    fn rejects_unsupported_non_default_settings() {
        let customized =
            MINIO_EXPORT.replace("sync_events=off", "sync_events=on") + "etcd endpoints=a";
        let reason = import_text(&customized).unwrap_err();
        assert!(reason.ends_with(": etcd endpoints"), "{reason}");
    }
}
