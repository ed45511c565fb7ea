//! The query string, decoded.

use types::VersionId;

use crate::error::S3Error;
use crate::percent::{Plus, decode};

/// Decoded query parameters, in request order. For a repeated name, the first value is used.
#[derive(Debug, Default)]
pub struct Query {
    pairs: Vec<(String, String)>,
}

impl Query {
    /// Parses a query string. `name` and `name=` are equivalent.
    ///
    /// # Errors
    ///
    /// `InvalidURI` for a malformed escape or invalid UTF-8.
    pub fn parse(raw: &str) -> Result<Self, S3Error> {
        let mut pairs = Vec::new();
        for pair in raw.split('&').filter(|pair| !pair.is_empty()) {
            let (name, value) = pair.split_once('=').unwrap_or((pair, ""));
            pairs.push((decode(name, Plus::Space)?, decode(value, Plus::Space)?));
        }
        Ok(Self { pairs })
    }

    pub(crate) fn has(&self, name: &str) -> bool {
        self.value(name).is_some()
    }

    /// Returns the value of a parameter.
    pub fn value(&self, name: &str) -> Option<&str> {
        self.pairs
            .iter()
            .find(|(n, _)| n == name)
            .map(|(_, value)| value.as_str())
    }

    /// Returns the value, or `None` if it is missing or empty.
    pub(crate) fn non_empty(&self, name: &str) -> Option<String> {
        self.value(name)
            .filter(|value| !value.is_empty())
            .map(str::to_owned)
    }

    /// Returns the value, or an empty string if it is missing.
    pub(crate) fn value_or_empty(&self, name: &str) -> String {
        self.value(name).unwrap_or_default().to_owned()
    }

    /// Iterates over all names and values.
    pub fn pairs(&self) -> impl Iterator<Item = (&str, &str)> {
        self.pairs
            .iter()
            .map(|(n, value)| (n.as_str(), value.as_str()))
    }

    /// Reads a boolean parameter, which is false if it is missing or empty.
    pub(crate) fn flag(&self, name: &str) -> Result<bool, S3Error> {
        match self.value_or_empty(name).to_ascii_lowercase().as_str() {
            "true" | "1" => Ok(true),
            "false" | "0" | "" => Ok(false),
            other => {
                let message = format!("Argument {name} must be true or false");
                Err(S3Error::invalid_argument(name, other, message))
            }
        }
    }

    /// Parses a count such as `max-keys`. `limit` is both its default and its cap.
    pub(crate) fn count(&self, name: &str, limit: u32) -> Result<u32, S3Error> {
        let Some(text) = self.value(name).filter(|text| !text.is_empty()) else {
            return Ok(limit);
        };
        match text.parse::<i32>() {
            Ok(count) => u32::try_from(count).map(|n| n.min(limit)).map_err(|_| {
                let message =
                    format!("Argument {name} must be an integer between 0 and 2147483647");
                S3Error::invalid_argument(name, text, message)
            }),
            Err(_) => {
                let message = format!("Provided {name} not an integer or within integer range");
                Err(S3Error::invalid_argument(name, text, message))
            }
        }
    }

    /// Parses `versionId`, which must have this server's format.
    pub(crate) fn version(&self) -> Result<Option<VersionId>, S3Error> {
        self.value("versionId").map(parse_version).transpose()
    }
}

/// Reads a version id from the query, a copy source or a body.
pub(crate) fn parse_version(text: &str) -> Result<VersionId, S3Error> {
    if text.is_empty() {
        let message = "Version id cannot be the empty string";
        return Err(S3Error::invalid_argument("versionId", text, message));
    }
    VersionId::parse(text)
        .map_err(|_| S3Error::invalid_argument("versionId", text, "Invalid version id specified"))
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::error::ErrorCode;

    #[test]
    fn rejects_invalid_counts_and_caps_large_ones() {
        for bad in ["-1", "x", "99999999999", "1.5"] {
            let query = Query::parse(&format!("max-keys={bad}")).unwrap();
            let code = query.count("max-keys", 1000).map_err(|error| error.code);
            assert_eq!(code, Err(ErrorCode::InvalidArgument), "{bad}");
        }
        for (raw, count) in [
            ("", 1000),
            ("max-keys=", 1000),
            ("max-keys=0", 0),
            ("max-keys=5000", 1000),
        ] {
            let query = Query::parse(raw).unwrap();
            assert_eq!(query.count("max-keys", 1000), Ok(count), "{raw}");
        }
    }

    #[test]
    fn version_ids_are_checked() {
        for bad in ["versionId=", "versionId=x", "versionId"] {
            let code = Query::parse(bad)
                .unwrap()
                .version()
                .map_err(|error| error.code);
            assert_eq!(code, Err(ErrorCode::InvalidArgument), "{bad}");
        }
        let null = Query::parse("versionId=null").unwrap();
        assert_eq!(null.version(), Ok(Some(VersionId::Null)));
    }

    #[test]
    fn names_and_values_are_decoded_once() {
        let query = Query::parse("prefix=a%2Bb+c&&list%2Dtype=2&prefix=z").unwrap();
        assert_eq!(query.value("prefix"), Some("a+b c"));
        assert!(query.has("list-type"));
        assert_eq!(query.non_empty("absent"), None);
    }
}
