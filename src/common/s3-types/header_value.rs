//! Helpers that read header values.

use http::HeaderMap;
use http::header::USER_AGENT;

use crate::error::S3Error;

/// Returns whether the client is minio-java before 8.6, which rejects some valid documents.
pub fn has_strict_parser(headers: &HeaderMap) -> bool {
    let agent = headers
        .get(USER_AGENT)
        .and_then(|agent| agent.to_str().ok());
    let version = agent.and_then(|agent| agent.split_once("minio-java/"));
    // A repackaged SDK reports the version `dev`, which counts as old.
    let parse = |number: &str| number.parse::<u32>().unwrap_or(0);
    version.is_some_and(|(_, version)| version.split('.').map(parse).lt([8_u32, 6]))
}

/// Returns a header's value, joining repeated headers with commas (RFC 9110, section 5.3). Fails if
/// it is not UTF-8.
pub(crate) fn header_text(headers: &HeaderMap, name: &str) -> Result<Option<String>, S3Error> {
    let mut text: Option<String> = None;
    for value in headers.get_all(name) {
        let line = std::str::from_utf8(value.as_bytes())
            .map_err(|_| S3Error::invalid_argument(name, "", "A header value is not UTF-8"))?;
        match &mut text {
            None => text = Some(line.to_owned()),
            Some(text) => {
                text.push(',');
                text.push_str(line);
            }
        }
    }
    Ok(text)
}

/// Returns the value of a header that is only stored and echoed. Invalid UTF-8 is decoded as ISO
/// 8859-1, which browsers and Python send (RFC 9110, section 5.5).
pub(crate) fn lenient_header_text(headers: &HeaderMap, name: &str) -> Option<String> {
    header_text(headers, name).unwrap_or_else(|_| {
        let lines: Vec<&[u8]> = headers.get_all(name).iter().map(AsRef::as_ref).collect();
        Some(lines.join(&b',').into_iter().map(char::from).collect())
    })
}

/// Returns a header's value, or `None` if it is missing or empty.
pub(crate) fn non_empty_header(headers: &HeaderMap, name: &str) -> Result<Option<String>, S3Error> {
    Ok(header_text(headers, name)?.filter(|text| !text.is_empty()))
}

/// Parses a byte count such as `x-amz-decoded-content-length`.
pub(crate) fn length_header(headers: &HeaderMap, name: &str) -> Result<Option<u64>, S3Error> {
    let Some(text) = header_text(headers, name)? else {
        return Ok(None);
    };
    if text.is_empty() || !text.bytes().all(|b| b.is_ascii_digit()) {
        return Err(S3Error::invalid_argument(
            name,
            &text,
            "The length must be a decimal number",
        ));
    }
    text.parse()
        .map(Some)
        .map_err(|_| S3Error::invalid_argument(name, &text, "The length must be less than 2^64"))
}
