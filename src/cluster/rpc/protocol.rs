//! The headers of every request. Two nodes are compatible if their version ranges overlap.

use std::ops::RangeInclusive;

use http::{HeaderMap, HeaderValue};
use support::IoOwner;
use tonic::Status;

const NEWEST_HEADER: &str = "x-sarsen-protocol";
const OLDEST_HEADER: &str = "x-sarsen-protocol-oldest";
const IO_OWNER_HEADER: &str = "x-sarsen-io-owner";
/// The newest supported version.
const NEWEST_VERSION: u32 = 11;
/// The oldest supported version. A node of this version must understand every request that is sent
/// without negotiation.
const OLDEST_VERSION: u32 = 10;
/// The versions of the node protocol that this release supports.
pub const PROTOCOL_VERSIONS: RangeInclusive<u32> = OLDEST_VERSION..=NEWEST_VERSION;

/// Adds this node's version range to a request.
pub(crate) fn add_version_headers(headers: &mut HeaderMap) {
    headers.insert(NEWEST_HEADER, HeaderValue::from(NEWEST_VERSION));
    headers.insert(OLDEST_HEADER, HeaderValue::from(OLDEST_VERSION));
}

/// Names the current owner of drive time in a request.
pub(crate) fn add_io_owner(headers: &mut HeaderMap) {
    let owner = IoOwner::current();
    if owner != IoOwner::NODE {
        headers.insert(IO_OWNER_HEADER, owner.as_u64().into());
    }
}

/// Returns the I/O owner in a request's headers, or [`IoOwner::NODE`] if it is absent or invalid.
pub(crate) fn io_owner(headers: &HeaderMap) -> IoOwner {
    let value = || headers.get(IO_OWNER_HEADER)?.to_str().ok()?.parse().ok();
    value().map_or(IoOwner::NODE, IoOwner::from_u64)
}

/// Rejects a request whose version range does not overlap this node's.
pub(crate) fn check(headers: &HeaderMap) -> Result<(), Status> {
    let number = |name| headers.get(name)?.to_str().ok()?.parse::<u32>().ok();
    let newest = number(NEWEST_HEADER).unwrap_or(0);
    let oldest = number(OLDEST_HEADER).unwrap_or(newest);
    if oldest.max(OLDEST_VERSION) <= newest.min(NEWEST_VERSION) {
        return Ok(());
    }
    Err(Status::failed_precondition(format!(
        "incompatible protocols: server supports {OLDEST_VERSION} to {NEWEST_VERSION}, caller \
         {oldest} to {newest}"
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
        assert_eq!((check_range(9, 10), check_range(11, 12)), (Ok(()), Ok(())));
        assert!(check_range(9, 9).is_err());
        let error = "incompatible protocols: server supports 10 to 11, caller 12 to 13";
        assert_eq!(check_range(12, 13), Err(error.to_owned()));
    }
}
