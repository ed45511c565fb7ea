//! Makes objects and their names safe to serve from the console's origin.

use auth::url_encode;
use http::header::{CACHE_CONTROL, CONTENT_DISPOSITION, CONTENT_ENCODING, CONTENT_TYPE};
use http::{HeaderMap, HeaderValue};

/// The media types that a browser may display. None of them can be loaded as a script or style.
const INLINE_TYPES: &[&str] = &[
    "application/pdf",
    "audio/aac",
    "audio/flac",
    "audio/m4a",
    "audio/mp4",
    "audio/mpeg",
    "audio/ogg",
    "audio/wav",
    "audio/webm",
    "image/avif",
    "image/bmp",
    "image/gif",
    "image/jpeg",
    "image/png",
    "image/webp",
    "image/x-icon",
    "video/mp4",
    "video/ogg",
    "video/quicktime",
    "video/webm",
    "video/x-m4v",
];

/// Whether the browser should display or save an object.
#[derive(Clone, Copy, PartialEq, Eq)]
pub(crate) enum Disposition {
    Attachment,
    InlineIfSafe,
}

/// Replaces the headers that an object's uploader controls, and passes the `stored` values to the
/// page under other names.
pub(crate) fn set_content_headers(
    headers: &mut HeaderMap,
    stored: &HeaderMap,
    key: &str,
    disposition: Disposition,
) {
    for (name, alias) in [
        (CACHE_CONTROL, "x-sarsen-cache-control"),
        (CONTENT_DISPOSITION, "x-sarsen-content-disposition"),
        (CONTENT_ENCODING, "x-sarsen-content-encoding"),
        (CONTENT_TYPE, "x-sarsen-content-type"),
    ] {
        headers.remove(&name);
        if let Some(value) = stored.get(name) {
            headers.insert(alias, value.clone());
        }
    }
    let stored_type = stored
        .get(CONTENT_TYPE)
        .and_then(|value| value.to_str().ok());
    let (kind, content_type) = match inline_type(stored_type.unwrap_or_default(), key) {
        Some(safe) if disposition == Disposition::InlineIfSafe => ("inline", safe),
        _ => ("attachment", "application/octet-stream"),
    };
    headers.insert(CONTENT_TYPE, HeaderValue::from_static(content_type));
    headers.insert(CONTENT_DISPOSITION, content_disposition(kind, key));
}

/// Returns the safe media type that the stored type or else the file extension indicates.
fn inline_type(stored: &str, key: &str) -> Option<&'static str> {
    let find = |name: &str| {
        INLINE_TYPES
            .iter()
            .copied()
            .find(|safe| safe.eq_ignore_ascii_case(name))
    };
    find(stored.split(';').next()?.trim())
        .or_else(|| mime_guess::from_path(key).iter_raw().find_map(find))
}

/// Builds a `Content-Disposition` header that names the last segment of `path` (RFC 6266).
pub(crate) fn content_disposition(kind: &'static str, path: &str) -> HeaderValue {
    let name = url_encode(&safe_file_name(path.rsplit('/').next().unwrap_or(path)));
    let value = format!("{kind}; filename=\"{name}\"; filename*=UTF-8''{name}");
    value.parse().unwrap_or(HeaderValue::from_static(kind))
}

/// Returns a name that neither leaves its directory on any system nor disguises its extension.
pub(crate) fn safe_file_name(segment: &str) -> String {
    // Windows ignores trailing dots and spaces.
    if segment.trim_matches(['.', ' ']).is_empty() {
        return "_".repeat(segment.len().max(1));
    }
    let is_bidi = |c| matches!(c, '\u{61c}' | '\u{200e}' | '\u{200f}' | '\u{202a}'..='\u{202e}' | '\u{2066}'..='\u{2069}');
    segment.replace(
        |c: char| c.is_control() || is_bidi(c) || matches!(c, '\\' | ':'),
        "_",
    )
}
