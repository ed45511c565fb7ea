//! `ls`: lists buckets, objects and files.

use clap::Args;
use serde_json::json;
use types::Timestamp;

use crate::commands::{RewindArgs, VersionArgs};
use crate::error::Error;
use crate::list::{BucketLister, Depth, EntryKind, ListEntry, ListMode, Listing};
use crate::location::{Location, base_name};
use crate::output::{format_size, format_time};
use crate::session::{Resource, Session};

/// Arguments of `ls`.
#[derive(Args, Default)]
pub(crate) struct LsArgs {
    /// List folders recursively.
    #[arg(short, long)]
    recursive: bool,
    #[command(flatten)]
    history: VersionArgs,
    /// List incomplete multipart uploads.
    #[arg(short = 'I', long, conflicts_with_all = ["versions", "rewind"])]
    incomplete: bool,
    /// List the files inside a ZIP object, such as ALIAS/BUCKET/archive.zip/.
    #[arg(long, conflicts_with_all = ["versions", "rewind", "incomplete"])]
    pub(super) zip: bool,
    /// List only objects of this storage class.
    #[arg(long, alias = "sc", value_name = "CLASS")]
    storage_class: Option<String>,
    /// Print the total size and object count at the end.
    #[arg(long)]
    summarize: bool,
    /// ALIAS, ALIAS/BUCKET/FOLDER, ALIAS/BUCKET/PREFIX, or a directory.
    #[arg(value_name = "PATH", default_value = ".")]
    paths: Vec<String>,
}

/// Totals for `--summarize`.
#[derive(Default)]
struct Total {
    count: u64,
    size: u64,
}

impl LsArgs {
    /// Returns the arguments for a recursive listing of `path`, as used by `tree --json`.
    pub(crate) fn for_tree(path: String, when: RewindArgs) -> Self {
        Self {
            recursive: true,
            history: VersionArgs {
                versions: false,
                rewind_args: when,
            },
            paths: vec![path],
            ..Self::default()
        }
    }

    pub(crate) async fn run(self, session: &Session) -> Result<(), Error> {
        let mut total = Total::default();
        let list = async |path: &str| {
            self.list_path(session, &session.parse_location(path), &mut total)
                .await
        };
        let result = session.for_each(&self.paths, list).await;
        if !self.summarize {
            return result;
        }
        let Total { count, size: bytes } = total;
        let record = json!({ "totalObjects": count, "totalSize": bytes });
        session.output.print(
            record,
            format!(
                "\nTotal Size: {}\nTotal Objects: {count}",
                format_size(bytes)
            ),
        )?;
        result
    }

    fn depth(&self) -> Depth {
        if self.recursive {
            Depth::Recursive
        } else {
            Depth::Shallow
        }
    }

    fn list_mode(&self) -> ListMode {
        if self.incomplete {
            ListMode::Uploads
        } else {
            self.history.list_mode()
        }
    }

    async fn list_path(
        &self,
        session: &Session,
        location: &Location,
        total: &mut Total,
    ) -> Result<(), Error> {
        let url = session.url(location)?;
        let folder = session.url(&location.as_folder())?;
        if let Location::Remote(remote) = location
            && remote.bucket.is_empty()
        {
            for (name, modified) in session.client(&remote.alias)?.list_buckets().await? {
                let name = format!("{name}/");
                if self.recursive {
                    let list = session.list_with_mode(
                        &location.join(&name)?,
                        self.list_mode(),
                        self.depth(),
                    )?;
                    self.print_listing(session, list, &folder, &name, total)
                        .await?;
                } else {
                    let entry = ListEntry {
                        name,
                        kind: EntryKind::Folder,
                        modified,
                        ..ListEntry::default()
                    };
                    print_entry(session, &entry, "", &folder, 1)?;
                }
            }
            return Ok(());
        }
        let mut entry = match (self.stat(session, location).await?, location) {
            (Some(Resource::File(_, entry)), _) => entry,
            (Some(Resource::Object(object)), _) => object.entry,
            (None, Location::Remote(remote)) => {
                let lister = BucketLister::with_prefix(
                    session.client(&remote.alias)?,
                    remote,
                    self.list_mode(),
                    self.depth(),
                );
                return self
                    .print_listing(session, Listing::Remote(Box::new(lister)), &url, "", total)
                    .await;
            }
            _ => {
                let list = session.list_with_mode(location, self.list_mode(), self.depth())?;
                return self.print_listing(session, list, &folder, "", total).await;
            }
        };
        entry.name = base_name(&entry.name).to_owned();
        self.print_versions(session, &[entry], &url, "", total)
    }

    /// Looks up a path. Returns `None` if it should be listed as a key prefix.
    async fn stat(
        &self,
        session: &Session,
        location: &Location,
    ) -> Result<Option<Resource>, Error> {
        let is_remote = matches!(location, Location::Remote(_));
        if is_remote && location.ends_with_slash() {
            return Ok(Some(Resource::Folder));
        }
        match session.stat_version(location, None, self.list_mode()).await {
            Ok(Resource::Object(_)) if self.history.versions || self.incomplete => Ok(None),
            // `Error::Usage` here means that no version matches.
            Err(error)
                if is_remote && (error.is_not_found() || matches!(error, Error::Usage(_))) =>
            {
                Ok(None)
            }
            resource => resource.map(Some),
        }
    }

    /// Prints the listing of `url`. `prefix` is printed before each name.
    async fn print_listing(
        &self,
        session: &Session,
        mut list: Listing,
        url: &str,
        prefix: &str,
        total: &mut Total,
    ) -> Result<(), Error> {
        let mut key_versions: Vec<ListEntry> = Vec::new();
        while let Some(entry) = list.next().await? {
            if key_versions
                .first()
                .is_some_and(|first| first.name != entry.name)
            {
                self.print_versions(session, &key_versions, url, prefix, total)?;
                key_versions.clear();
            }
            key_versions.push(entry);
        }
        self.print_versions(session, &key_versions, url, prefix, total)
    }

    /// Prints the versions of one key. They are ordered newest first but numbered from the oldest.
    fn print_versions(
        &self,
        session: &Session,
        key_versions: &[ListEntry],
        url: &str,
        prefix: &str,
        total: &mut Total,
    ) -> Result<(), Error> {
        for (index, entry) in key_versions.iter().enumerate() {
            if entry.kind == EntryKind::File {
                if self
                    .storage_class
                    .as_ref()
                    .is_some_and(|class| *class != entry.storage_class)
                {
                    continue;
                }
                total.count += 1;
                total.size += entry.size;
            }
            print_entry(session, entry, prefix, url, key_versions.len() - index)?;
        }
        Ok(())
    }
}

/// Prints one entry. `ordinal` is its version number.
fn print_entry(
    session: &Session,
    entry: &ListEntry,
    prefix: &str,
    url: &str,
    ordinal: usize,
) -> Result<(), Error> {
    let name = format!("{prefix}{}", entry.name);
    let (kind, styled_name) = match entry.kind {
        EntryKind::File => ("file", name.clone()),
        EntryKind::Folder => ("folder", session.output.bold(&name)),
    };
    let mut record = json!({
        "type": kind, "lastModified": s3_types::iso8601(entry.modified), "size": entry.size, "key": name, "etag": entry.etag,
        "url": url, "versionOrdinal": ordinal,
    });
    if !entry.storage_class.is_empty() {
        record["storageClass"] = entry.storage_class.as_str().into();
    }
    let mut version = String::new();
    if let Some(info) = &entry.version {
        record["versionId"] = info.id.as_str().into();
        record["isDeleteMarker"] = info.is_delete_marker.into();
        record["isLatest"] = info.is_latest.into();
        version = format!(
            "{} v{ordinal} {} ",
            info.id,
            if info.is_delete_marker { "DEL" } else { "PUT" }
        );
    }
    let class = if entry.storage_class.is_empty() {
        String::new()
    } else {
        format!("{} ", entry.storage_class)
    };
    let line = format!(
        "[{}] {:>7} {class}{version}{styled_name}",
        format_modified(entry),
        format_size(entry.size)
    );
    session.output.print(record, line)
}

/// Formats the modification time, or blanks for folders, which have none unless they are buckets.
fn format_modified(entry: &ListEntry) -> String {
    if entry.modified == Timestamp::default() {
        " ".repeat("2026-12-18 17:03:14 UTC".len())
    } else {
        format_time(entry.modified)
    }
}
