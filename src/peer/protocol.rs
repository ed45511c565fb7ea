//! The version that both ends of a request must speak.

use http::{HeaderMap, HeaderValue};
use tonic::Status;

const HEADER: &str = "x-sarsen-protocol";
/// The version that this node asks in.
const SPOKEN: u32 = 2;
/// The oldest version that it answers.
const OLDEST: u32 = 2;

/// Notes the version in a request.
pub(crate) fn mark(headers: &mut HeaderMap) {
    headers.insert(HEADER, HeaderValue::from(SPOKEN));
}

/// Refuses a request in a version that this node does not know.
pub(crate) fn check(headers: &HeaderMap) -> Result<(), Status> {
    let spoken = headers.get(HEADER).and_then(|value| value.to_str().ok());
    match spoken.map(str::parse::<u32>) {
        Some(Ok(version)) if (OLDEST..=SPOKEN).contains(&version) => Ok(()),
        _ => Err(Status::failed_precondition(format!(
            "this node speaks protocols {OLDEST} to {SPOKEN}, and not {}",
            spoken.unwrap_or("none")
        ))),
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn another_protocol_is_refused_with_both_numbers() {
        let mut headers = HeaderMap::new();
        assert!(check(&headers).is_err());
        mark(&mut headers);
        assert!(check(&headers).is_ok());
        headers.insert(HEADER, HeaderValue::from_static("7"));
        let refusal = check(&headers).unwrap_err();
        assert_eq!(
            refusal.message(),
            "this node speaks protocols 2 to 2, and not 7"
        );
    }
}
