//! The request headers that only determine the form of responses.

use http::HeaderMap;

/// The header with the minimum size of objects for lifecycle transitions.
pub(crate) const TRANSITION_MINIMUM: &str = "x-amz-transition-default-minimum-object-size";
/// Its value other than the default.
pub(crate) const VARIES_BY_CLASS: &str = "varies_by_storage_class";

/// What a client expects of responses.
#[derive(Debug, Clone, Copy)]
pub(crate) struct ClientHints {
    /// See [`s3_types::has_strict_parser`].
    pub(crate) has_strict_parser: bool,
    /// Whether [`TRANSITION_MINIMUM`] is [`VARIES_BY_CLASS`].
    pub(crate) transition_minimum_varies: bool,
}

impl ClientHints {
    pub(crate) fn parse(headers: &HeaderMap) -> Self {
        Self {
            has_strict_parser: s3_types::has_strict_parser(headers),
            transition_minimum_varies: headers
                .get(TRANSITION_MINIMUM)
                .is_some_and(|value| value == VARIES_BY_CLASS),
        }
    }
}
