//! The versions of the protocol that a node speaks. Two nodes talk if they have one in common.

use http::{HeaderMap, HeaderValue};
use tonic::Status;

const NEWEST_HEADER: &str = "x-sarsen-protocol";
const OLDEST_HEADER: &str = "x-sarsen-protocol-oldest";
/// The newest version that this node knows.
const NEWEST_VERSION: u32 = 5;
/// The oldest one. Whatever it asks unbidden, a node of that version understands.
const OLDEST_VERSION: u32 = 5;

/// Notes the versions in a request.
pub(crate) fn add_version_headers(headers: &mut HeaderMap) {
    headers.insert(NEWEST_HEADER, HeaderValue::from(NEWEST_VERSION));
    headers.insert(OLDEST_HEADER, HeaderValue::from(OLDEST_VERSION));
}

/// Refuses a request of a node that has no version in common with this one.
pub(crate) fn check(headers: &HeaderMap) -> Result<(), Status> {
    let number = |name| headers.get(name)?.to_str().ok()?.parse::<u32>().ok();
    let newest = number(NEWEST_HEADER).unwrap_or(0);
    let oldest = number(OLDEST_HEADER).unwrap_or(newest);
    if oldest.max(OLDEST_VERSION) <= newest.min(NEWEST_VERSION) {
        return Ok(());
    }
    Err(Status::failed_precondition(format!(
        "it speaks protocols {OLDEST_VERSION} to {NEWEST_VERSION}, and not {oldest} to {newest}"
    )))
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn accepts_only_overlapping_version_ranges() {
        let mut headers = HeaderMap::new();
        assert!(check(&headers).is_err());
        add_version_headers(&mut headers);
        assert!(check(&headers).is_ok());
        let mut check_range = |oldest: u32, newest: u32| {
            headers.insert(OLDEST_HEADER, oldest.into());
            headers.insert(NEWEST_HEADER, newest.into());
            check(&headers).map_err(|error| error.message().to_owned())
        };
        assert_eq!((check_range(4, 5), check_range(5, 6)), (Ok(()), Ok(())));
        assert!(check_range(4, 4).is_err());
        let error = "it speaks protocols 5 to 5, and not 6 to 7";
        assert_eq!(check_range(6, 7), Err(error.to_owned()));
    }
}
