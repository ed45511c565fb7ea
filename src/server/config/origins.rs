//! The origins whose pages browsers may let talk to this server.

use crate::config::settings::Settings;

const ANY: &str = "*";

/// Origins in lower case, in which `*` stands for any text.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct CorsOrigins(Vec<String>);

impl CorsOrigins {
    /// All, unless some are named. MinIO starts with whatever is named there, so what can be no origin is only warned of.
    pub(super) fn read(settings: &Settings<'_>, warnings: &mut Vec<String>) -> Self {
        let Some(setting) = settings.value("API_CORS_ALLOW_ORIGIN") else {
            return Self::parse(ANY);
        };
        let origins = Self::parse(&setting.value);
        let is_invalid = |origin: &&String| {
            !origin.contains("://") && !origin.contains(ANY) && *origin != "null"
        };
        for origin in origins.0.iter().filter(is_invalid) {
            let name = &setting.name;
            warnings.push(format!(
                "{name}: {origin:?} allows no page: an origin is like https://example.org"
            ));
        }
        origins
    }

    /// Of a list with commas or spaces. Files of Compose leave their quotes in it.
    fn parse(list: &str) -> Self {
        let origins = list
            .split([',', ' ', '"', '\''])
            .filter(|text| !text.is_empty());
        Self(
            origins
                .map(|text| text.trim_end_matches('/').to_ascii_lowercase())
                .collect(),
        )
    }

    /// What a page of this origin is told, if it is allowed.
    pub(crate) fn allow<'a>(&self, origin: &'a str) -> Option<&'a str> {
        // No origin has a question mark, and here it is no wildcard.
        let is_match =
            |pattern: &&String| !pattern.contains('?') && auth::wildcard_match(pattern, origin);
        let found = self.0.iter().find(is_match)?;
        Some(if found == ANY { ANY } else { origin })
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn pattern_must_match_entire_origin() {
        let origins =
            CorsOrigins::parse("\"https://Example.org/, https://*.a.org http://*.b.org:*\",off");
        for origin in ["https://example.org", "https://b.a.org", "http://a.b.org:1"] {
            assert_eq!(origins.allow(origin), Some(origin));
        }
        let others = [
            "null",
            "http://example.org",
            "https://example.org:444",
            "https://example.org.evil.org",
            "https://a.org",
            "https://evila.org",
            "https://b.a.org.evil.org",
            "http://a.b.org.evil.org:1",
        ];
        for origin in others {
            assert_eq!(origins.allow(origin), None, "{origin}");
            assert_eq!(CorsOrigins::parse("'*'").allow(origin), Some(ANY));
        }
        assert_eq!(
            CorsOrigins::parse("https://?.org").allow("https://a.org"),
            None
        );
    }
}
