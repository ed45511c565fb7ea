//! Fuzz targets for the private parsers; see `cluster-tests/fuzz`.

use s3_types::Query;

pub use crate::providers::oidc::fuzz::oidc_token;
use crate::request::StsRequest;

/// Parses the form of an STS request.
pub fn sts_request(input: &[u8]) -> Option<()> {
    let form = Query::parse(str::from_utf8(input).ok()?).ok()?;
    let request = StsRequest::parse(&form).ok()?;
    if let Some(duration) = request.duration {
        assert!(settings::SESSION_DURATION_RANGE.contains(&duration));
    }
    Some(())
}
