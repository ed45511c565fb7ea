//! The allowed CORS origins.

use settings::table::api;

use crate::variables::Variables;

const ANY: &str = "*";

/// Origin patterns in lower case, in which `*` matches any text.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct CorsOrigins(Vec<String>);

impl CorsOrigins {
    /// Reads the origins, allowing all by default. MinIO accepts any value, so invalid entries only
    /// cause a warning.
    pub(crate) fn read(vars: &Variables, warnings: &mut Vec<String>) -> Self {
        let Some(setting) = vars.value(&api::CORS_ALLOW_ORIGIN) else {
            return Self::parse(api::CORS_ALLOW_ORIGIN.default);
        };
        let origins = Self::parse(&setting.value);
        let is_invalid = |origin: &&String| {
            !origin.contains("://") && !origin.contains(ANY) && *origin != "null"
        };
        for origin in origins.0.iter().filter(is_invalid) {
            let name = &setting.name;
            warnings.push(format!(
                "{name}: {origin:?} matches no origin: use the form https://example.org"
            ));
        }
        origins
    }

    /// Parses a list separated by commas or spaces. Quotes are dropped, because Compose files leave
    /// them in values.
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

    /// Returns the `Access-Control-Allow-Origin` value for `origin`, or `None` if it is not
    /// allowed.
    pub fn allow<'a>(&self, origin: &'a str) -> Option<&'a str> {
        // `?` must not act as a wildcard, and no origin contains one.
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
