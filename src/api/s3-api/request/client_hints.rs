//! The request headers that only determine the form of responses.

use http::HeaderMap;
use http::header::USER_AGENT;

/// The header with the minimum size of objects for lifecycle transitions.
pub(crate) const TRANSITION_MINIMUM: &str = "x-amz-transition-default-minimum-object-size";
/// Its value other than the default.
pub(crate) const VARIES_BY_CLASS: &str = "varies_by_storage_class";

/// What a client expects of responses.
#[derive(Debug, Clone, Copy)]
pub(crate) struct ClientHints {
    /// Whether the client is minio-java before 8.6, which rejects some valid documents.
    pub(crate) has_strict_parser: bool,
    /// Whether [`TRANSITION_MINIMUM`] is [`VARIES_BY_CLASS`].
    pub(crate) transition_minimum_varies: bool,
}

impl ClientHints {
    pub(crate) fn parse(headers: &HeaderMap) -> Self {
        let agent = headers
            .get(USER_AGENT)
            .and_then(|agent| agent.to_str().ok());
        let version = agent.and_then(|agent| agent.split_once("minio-java/"));
        Self {
            has_strict_parser: version.is_some_and(|(_, version)| {
                // A repackaged SDK reports the version `dev`, which counts as old.
                let numbers = version
                    .split('.')
                    .map(|number| number.parse::<u32>().unwrap_or(0));
                numbers.lt([8_u32, 6])
            }),
            transition_minimum_varies: headers
                .get(TRANSITION_MINIMUM)
                .is_some_and(|value| value == VARIES_BY_CLASS),
        }
    }
}
