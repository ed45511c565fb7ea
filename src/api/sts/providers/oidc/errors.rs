//! Prepares a provider's errors for the log. Anonymous callers can cause them, and choose some of
//! their text.

use std::time::Duration;

use bytes::Bytes;
use http::Response;
use http::header::WWW_AUTHENTICATE;
use serde_json::Value;
use support::LogLimiter;

/// Maximum length of a logged error, in characters.
const ERROR_LEN_MAX: usize = 512;
/// Maximum number of errors that one provider logs per [`LOG_WINDOW`].
const LOG_LINES_MAX: u32 = 20;
const LOG_WINDOW: Duration = Duration::from_secs(60);

/// Describes an error response (RFC 6749, section 5.2; RFC 6750, section 3).
///
/// `secrets` are those of the request, which some providers quote in the description.
pub(super) fn describe_response(response: &Response<Bytes>, secrets: &[&str]) -> String {
    let document: Value = serde_json::from_slice(response.body()).unwrap_or_default();
    let challenge = response.headers().get(WWW_AUTHENTICATE);
    let details = [
        document["error"].as_str(),
        document["error_description"].as_str(),
        challenge.and_then(|value| value.to_str().ok()),
    ];
    let mut text = format!("the provider returned {}", response.status());
    for detail in details.into_iter().flatten() {
        text.extend([": ", detail]);
    }
    // Longest first, so that a caller's code cannot break up the client secret.
    let mut secrets = secrets.to_vec();
    secrets.sort_by_key(|secret| secret.len());
    for secret in secrets.iter().rev().filter(|secret| !secret.is_empty()) {
        text = text.replace(secret, "*");
    }
    sanitize(&text)
}

/// Limits the length of an error, and removes control characters.
pub(super) fn sanitize(error: &str) -> String {
    let printable = error.chars().filter(|c| !c.is_control());
    printable.take(ERROR_LEN_MAX).collect()
}

/// Creates the limiter for the errors of one provider.
pub(super) fn new_log_limiter() -> LogLimiter {
    LogLimiter::new(LOG_LINES_MAX, LOG_WINDOW)
}

#[cfg(test)]
mod tests {
    use serde_json::json;
    use tokio::time::Instant;

    use super::*;

    #[test]
    fn description_is_bounded_and_has_no_secrets() {
        let description = format!("bad\n canary {}", "é".repeat(1000));
        let body = json!({"error": "invalid_grant", "error_description": description});
        let response = Response::builder()
            .status(400)
            .body(body.to_string().into());
        let text = describe_response(&response.unwrap(), &["", "nar", "canary"]);
        assert!(text.starts_with("the provider returned 400 Bad Request: invalid_grant: bad * é"));
        assert_eq!(text.chars().count(), ERROR_LEN_MAX);
    }

    #[test]
    fn excess_lines_are_counted_in_the_next_window() {
        let mut limiter = new_log_limiter();
        let now = Instant::now();
        assert_eq!((0..25).filter_map(|_| limiter.admit(now)).count(), 20);
        assert_eq!(limiter.admit(now + LOG_WINDOW), Some(5));
    }
}
