//! Uploads from HTML forms (S3 API Reference, "POST Object"; RFC 7578): fields, then a file.

mod file;
mod policy;
#[cfg(test)]
mod tests;

use std::collections::BTreeMap;

use http::header::{CONTENT_TYPE, HOST, REFERER, USER_AGENT};
use http::{HeaderMap, HeaderName, HeaderValue};
use memchr::memmem::find;

pub use self::file::FormFile;
use crate::error::{ErrorCode, S3Error};
use crate::header_value::non_empty_header;

/// Maximum size of the fields before the file.
const FIELDS_LEN_MAX: usize = 20 << 10;
/// Maximum number of `${filename}` expansions, so that a small form cannot produce a huge key.
const FILENAME_EXPANSIONS_MAX: usize = 8;
/// RFC 2046, section 5.1.1.
const BOUNDARY_LEN_MAX: usize = 70;
/// Prefixes of the form fields that map to `PutObject` headers.
const HEADER_FIELD_PREFIXES: [&str; 19] = [
    "cache-control",
    "content-disposition",
    "content-encoding",
    "content-language",
    "content-md5",
    "content-type",
    "expires",
    "if-match",
    "if-none-match",
    "x-amz-checksum-",
    "x-amz-expected-bucket-owner",
    "x-amz-grant-",
    "x-amz-meta-",
    "x-amz-object-lock-",
    "x-amz-server-side-encryption",
    "x-amz-storage-class",
    "x-amz-tagging",
    "x-amz-website-redirect-location",
    "x-amz-write-offset-bytes",
];

/// The fields that precede the file in a POST form. Not `Debug`, since it may hold an SSE-C key.
pub struct Form {
    /// Values by lower-case field name. In `key`, `${filename}` is already expanded.
    pub fields: BTreeMap<String, String>,
    /// The offset of the file's first byte in the body.
    pub file_offset: usize,
    /// The multipart delimiter that ends each part.
    delimiter: Vec<u8>,
}

impl Form {
    /// Parses the fields from the start of a body. Returns `None` if more input is needed.
    ///
    /// # Errors
    ///
    /// Fails if the body is not valid `multipart/form-data`, has no file, repeats a field, or has
    /// more than 20 KiB of fields.
    pub fn parse(headers: &HeaderMap, prefix: &[u8]) -> Result<Option<Self>, S3Error> {
        let bounded = prefix.get(..FIELDS_LEN_MAX).unwrap_or(prefix);
        match Self::parse_fields(delimiter(headers)?, bounded)? {
            None if prefix.len() >= FIELDS_LEN_MAX => Err(S3Error::too_large(
                ErrorCode::MaxPostPreDataLengthExceededError,
                FIELDS_LEN_MAX as u64,
            )),
            form => Ok(form),
        }
    }

    fn parse_fields(delimiter: Vec<u8>, prefix: &[u8]) -> Result<Option<Self>, S3Error> {
        let mut fields = BTreeMap::<String, String>::new();
        let mut next = split(prefix, delimiter.trim_ascii_start()).map(|(_, rest)| rest);
        while let Some(part) = next {
            if part.starts_with(b"--") {
                return Err(S3Error::invalid_argument(
                    "file",
                    "0",
                    "POST requires exactly one file upload per request.",
                ));
            }
            let Some((head, content)) = split(part, b"\r\n\r\n") else {
                break;
            };
            let mut lines = text(head)?.lines().filter_map(|line| line.split_once(':'));
            let line = lines.find(|(name, _)| name.eq_ignore_ascii_case("content-disposition"));
            let param = |name| parameter(line?.1, name);
            let name = param("name")
                .ok_or(ErrorCode::MalformedPOSTRequest)?
                .to_ascii_lowercase();
            if name == "file" {
                let file = param("filename").and_then(|path| path.rsplit(['/', '\\']).next());
                if let Some(key) = fields.get_mut("key") {
                    *key = key.replacen(
                        "${filename}",
                        file.unwrap_or_default(),
                        FILENAME_EXPANSIONS_MAX,
                    );
                }
                let file_offset = prefix.len() - content.len();
                return Ok(Some(Self {
                    fields,
                    file_offset,
                    delimiter,
                }));
            }
            let Some((value, rest)) = split(content, &delimiter) else {
                break;
            };
            if fields
                .insert(name.clone(), text(value)?.to_owned())
                .is_some()
            {
                return Err(S3Error::invalid_argument(
                    &name,
                    "",
                    "The form has a duplicate field.",
                ));
            }
            next = Some(rest);
        }
        Ok(None)
    }

    /// Returns a field's value, or `None` if it is missing or empty.
    pub fn field(&self, name: &str) -> Option<&str> {
        self.fields
            .get(name)
            .map(String::as_str)
            .filter(|value| !value.is_empty())
    }

    /// Returns the headers of the equivalent `PutObject`.
    ///
    /// The POST policy does not cover the request's own headers, so only `Host`, `Referer` and
    /// `User-Agent` are taken from `sent`.
    ///
    /// # Errors
    ///
    /// Fails for an `x-minio-*` field, or a field that is not a valid header.
    pub fn headers(&self, sent: &HeaderMap) -> Result<HeaderMap, S3Error> {
        let forwarded = [HOST, REFERER, USER_AGENT].into_iter();
        let mut headers: HeaderMap = forwarded
            .filter_map(|name| Some((name.clone(), sent.get(name)?.clone())))
            .collect();
        for (name, value) in &self.fields {
            let name = match name.as_str() {
                "acl" | "x-amz-acl" => "x-amz-acl",
                name if HEADER_FIELD_PREFIXES
                    .iter()
                    .any(|known| name.starts_with(known)) =>
                {
                    name
                }
                name if name.starts_with("x-minio-") => {
                    return Err(S3Error::not_implemented(&format!("The form field {name}")));
                }
                _ => continue,
            };
            let (Ok(name), Ok(value)) = (
                HeaderName::try_from(name),
                HeaderValue::from_bytes(value.as_bytes()),
            ) else {
                return Err(S3Error::invalid_argument(
                    name,
                    "",
                    "The form field is not a valid HTTP header.",
                ));
            };
            headers.insert(name, value);
        }
        Ok(headers)
    }
}

fn delimiter(headers: &HeaderMap) -> Result<Vec<u8>, S3Error> {
    let kind = non_empty_header(headers, CONTENT_TYPE.as_str())?.unwrap_or_default();
    if !kind.to_ascii_lowercase().starts_with("multipart/form-data") {
        let reason = "Bucket POST must be of the enclosure-type multipart/form-data";
        return Err(S3Error::from(ErrorCode::PreconditionFailed).with_detail("Condition", reason));
    }
    let boundary = parameter(&kind, "boundary")
        .filter(|boundary| (1..=BOUNDARY_LEN_MAX).contains(&boundary.len()));
    Ok(format!("\r\n--{}", boundary.ok_or(ErrorCode::MalformedPOSTRequest)?).into())
}

/// Returns a header parameter. There is no unescaping: browsers send a quote as `%22` and a
/// backslash verbatim.
fn parameter<'a>(header: &'a str, expected: &str) -> Option<&'a str> {
    let mut is_quoted = false;
    let parameters = header.split(move |next| {
        is_quoted ^= next == '"';
        next == ';' && !is_quoted
    });
    let mut pairs = parameters.filter_map(|pair| pair.split_once('='));
    let (_, value) = pairs.find(|(name, _)| name.trim().eq_ignore_ascii_case(expected))?;
    Some(value.trim().trim_matches('"'))
}

fn split<'a>(bytes: &'a [u8], separator: &[u8]) -> Option<(&'a [u8], &'a [u8])> {
    let (before, rest) = bytes.split_at_checked(find(bytes, separator)?)?;
    Some((before, rest.strip_prefix(separator)?))
}

fn text(bytes: &[u8]) -> Result<&str, S3Error> {
    str::from_utf8(bytes).map_err(|_| ErrorCode::MalformedPOSTRequest.into())
}
