//! The versions of the protocol that a node speaks. Two nodes talk if they have one in common.

use http::{HeaderMap, HeaderValue};
use tonic::Status;

const NEWEST_HEADER: &str = "x-sarsen-protocol";
const OLDEST_HEADER: &str = "x-sarsen-protocol-oldest";
/// The newest version that this node knows.
const NEWEST: u32 = 5;
/// The oldest one. Whatever it asks unbidden, a node of that version understands.
const OLDEST: u32 = 5;

/// Notes the versions in a request.
pub(crate) fn mark(headers: &mut HeaderMap) {
    headers.insert(NEWEST_HEADER, HeaderValue::from(NEWEST));
    headers.insert(OLDEST_HEADER, HeaderValue::from(OLDEST));
}

/// Refuses a request of a node that has no version in common with this one.
pub(crate) fn check(headers: &HeaderMap) -> Result<(), Status> {
    let number = |name| headers.get(name)?.to_str().ok()?.parse::<u32>().ok();
    let newest = number(NEWEST_HEADER).unwrap_or(0);
    let oldest = number(OLDEST_HEADER).unwrap_or(newest);
    if oldest.max(OLDEST) <= newest.min(NEWEST) {
        return Ok(());
    }
    Err(Status::failed_precondition(format!(
        "it speaks protocols {OLDEST} to {NEWEST}, and not {oldest} to {newest}"
    )))
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn nodes_talk_if_they_have_a_version_in_common() {
        let mut headers = HeaderMap::new();
        assert!(check(&headers).is_err());
        mark(&mut headers);
        assert!(check(&headers).is_ok());
        let mut ask = |oldest: u32, newest: u32| {
            headers.insert(OLDEST_HEADER, oldest.into());
            headers.insert(NEWEST_HEADER, newest.into());
            check(&headers).map_err(|refusal| refusal.message().to_owned())
        };
        assert_eq!((ask(4, 5), ask(5, 6)), (Ok(()), Ok(())));
        assert!(ask(4, 4).is_err());
        let refusal = "it speaks protocols 5 to 5, and not 6 to 7";
        assert_eq!(ask(6, 7), Err(refusal.to_owned()));
    }
}
