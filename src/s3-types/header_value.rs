//! Header fields as text.

use http::HeaderMap;

use crate::error::S3Error;

/// The field's value, or `None`. Several lines are one list (RFC 9110, section 5.3). Bytes that
/// are not UTF-8 are refused.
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

/// The value of a field that is only kept and told again. What is not UTF-8 is taken for ISO 8859-1, as browsers and Python
/// send it (RFC 9110, section 5.5).
pub(crate) fn lenient_header_text(headers: &HeaderMap, name: &str) -> Option<String> {
    header_text(headers, name).unwrap_or_else(|_| {
        let lines: Vec<&[u8]> = headers.get_all(name).iter().map(AsRef::as_ref).collect();
        Some(lines.join(&b',').into_iter().map(char::from).collect())
    })
}

/// The field's value, unless it is missing or empty.
pub(crate) fn non_empty_header(headers: &HeaderMap, name: &str) -> Result<Option<String>, S3Error> {
    Ok(header_text(headers, name)?.filter(|text| !text.is_empty()))
}

/// A count of bytes such as `x-amz-decoded-content-length`.
pub(crate) fn length_header(headers: &HeaderMap, name: &str) -> Result<Option<u64>, S3Error> {
    let Some(text) = header_text(headers, name)? else {
        return Ok(None);
    };
    if text.is_empty() || !text.bytes().all(|b| b.is_ascii_digit()) {
        return Err(S3Error::invalid_argument(
            name,
            &text,
            "A length is a decimal number",
        ));
    }
    text.parse()
        .map(Some)
        .map_err(|_| S3Error::invalid_argument(name, &text, "A length is below 2^64"))
}
