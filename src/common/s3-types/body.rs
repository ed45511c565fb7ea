//! The length and digests that a request's headers declare for its body.

use base64::Engine;
use base64::engine::general_purpose::STANDARD;
use http::HeaderMap;

use crate::attributes::parse_algorithm;
use crate::checksum::{Checksum, ChecksumAlgorithm};
use crate::error::{ErrorCode, S3Error};
use crate::header_value::{header_text, length_header, non_empty_header};

/// Where a body's checksum is given.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub enum BodyChecksum {
    /// In a header, so it is known before the body.
    Header(Checksum),
    /// In a trailer, which is then required.
    Trailer(ChecksumAlgorithm),
}

impl BodyChecksum {
    /// Returns the algorithm to compute while the body is streamed.
    pub fn algorithm(self) -> ChecksumAlgorithm {
        match self {
            Self::Header(checksum) => checksum.algorithm(),
            Self::Trailer(algorithm) => algorithm,
        }
    }

    /// Compares the computed checksum with the declared one.
    ///
    /// # Errors
    ///
    /// - `BadDigest` if they differ.
    /// - `MalformedTrailerError` if the announced trailer is missing from `trailers` or invalid.
    pub fn check(self, computed: Checksum, trailers: &[(String, String)]) -> Result<(), S3Error> {
        let expected = match self {
            Self::Header(checksum) => checksum,
            Self::Trailer(algorithm) => trailers
                .iter()
                .find(|(name, _)| name.eq_ignore_ascii_case(algorithm.header()))
                .and_then(|(_, value)| Checksum::parse(algorithm, value.trim()))
                .ok_or(ErrorCode::MalformedTrailerError)?,
        };
        if expected == computed {
            return Ok(());
        }
        Err(S3Error::new(
            ErrorCode::BadDigest,
            format!(
                "The {} you specified did not match the calculated checksum.",
                expected.algorithm().as_str()
            ),
        ))
    }
}

/// The declared lengths and digests of a body, not yet verified.
#[derive(Debug, Clone, Default, PartialEq, Eq)]
pub struct BodyHeaders {
    /// `Content-Length`: bytes on the wire.
    pub content_length: Option<u64>,
    /// `x-amz-decoded-content-length`: bytes without the framing of aws-chunked.
    pub decoded_length: Option<u64>,
    /// `Content-MD5`.
    pub md5: Option<[u8; 16]>,
    /// `x-amz-checksum-*` or a trailer announced by `x-amz-trailer`.
    pub checksum: Option<BodyChecksum>,
    /// `Expect: 100-continue`: the client sends the body only when the server starts to read it.
    pub expects_continue: bool,
}

impl BodyHeaders {
    /// Parses the headers. Checksum headers are skipped if they describe the object, as in
    /// `CompleteMultipartUpload`.
    pub(crate) fn from_headers(
        headers: &HeaderMap,
        target: ChecksumTarget,
    ) -> Result<Self, S3Error> {
        Ok(Self {
            content_length: length_header(headers, "content-length")?,
            decoded_length: length_header(headers, "x-amz-decoded-content-length")?,
            md5: content_md5(headers)?,
            checksum: match target {
                ChecksumTarget::Body => body_checksum(headers)?,
                ChecksumTarget::Object => None,
            },
            expects_continue: non_empty_header(headers, "expect")?
                .is_some_and(|value| value.eq_ignore_ascii_case("100-continue")),
        })
    }
}

/// What the `x-amz-checksum-*` headers of a request describe.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub(crate) enum ChecksumTarget {
    Body,
    Object,
}

fn content_md5(headers: &HeaderMap) -> Result<Option<[u8; 16]>, S3Error> {
    let Some(text) = header_text(headers, "content-md5")? else {
        return Ok(None);
    };
    let bytes = STANDARD.decode(&text).unwrap_or_default();
    <[u8; 16]>::try_from(bytes).map(Some).map_err(|_| {
        S3Error::new(
            ErrorCode::InvalidDigest,
            "The Content-MD5 you specified was invalid.",
        )
        .with_detail("Content-MD5", text)
    })
}

fn body_checksum(headers: &HeaderMap) -> Result<Option<BodyChecksum>, S3Error> {
    let mut found = None;
    for algorithm in ChecksumAlgorithm::ALL {
        let Some(text) = header_text(headers, algorithm.header())? else {
            continue;
        };
        let checksum = Checksum::parse(algorithm, &text).ok_or_else(|| {
            let name = algorithm.header();
            S3Error::invalid_request(format!("Value for {name} header is invalid."))
        })?;
        if found.replace(BodyChecksum::Header(checksum)).is_some() {
            return Err(multiple_checksums());
        }
    }
    for name in non_empty_header(headers, "x-amz-trailer")?
        .iter()
        .flat_map(|list| list.split(','))
    {
        let algorithm = ChecksumAlgorithm::from_header(name.trim()).ok_or_else(|| {
            S3Error::invalid_request(
                "The value specified in the x-amz-trailer header is not supported",
            )
        })?;
        if found.replace(BodyChecksum::Trailer(algorithm)).is_some() {
            return Err(multiple_checksums());
        }
    }
    if let Some(name) = non_empty_header(headers, "x-amz-sdk-checksum-algorithm")? {
        let declared = parse_algorithm(&name)?;
        match found {
            None => {
                return Err(S3Error::invalid_request(
                    "x-amz-sdk-checksum-algorithm specified, but no corresponding \
                     x-amz-checksum-* or x-amz-trailer headers were found.",
                ));
            }
            Some(checksum) if checksum.algorithm() != declared => {
                return Err(S3Error::invalid_request(
                    "Value for x-amz-sdk-checksum-algorithm header is invalid.",
                ));
            }
            Some(_) => {}
        }
    }
    Ok(found)
}

fn multiple_checksums() -> S3Error {
    S3Error::invalid_request(
        "Expecting a single x-amz-checksum- header. Multiple checksum Types are not allowed.",
    )
}

#[cfg(test)]
mod tests {
    use http::{HeaderName, HeaderValue};

    use super::*;
    use crate::checksum::Checksummer;

    fn parse(pairs: &[(&str, &str)]) -> Result<BodyHeaders, ErrorCode> {
        let headers: HeaderMap = pairs
            .iter()
            .map(|(name, value)| {
                let name = HeaderName::from_bytes(name.as_bytes()).unwrap();
                (name, HeaderValue::from_str(value).unwrap())
            })
            .collect();
        BodyHeaders::from_headers(&headers, ChecksumTarget::Body).map_err(|error| error.code)
    }

    #[test]
    fn rejects_invalid_lengths_and_digests() {
        let crc32 = ("x-amz-checksum-crc32", "AAAAAA==");
        let invalid: [&[(&str, &str)]; 7] = [
            &[("x-amz-checksum-crc32", "AAAA")],
            &[crc32, ("x-amz-checksum-crc32c", "AAAAAA==")],
            &[crc32, ("x-amz-trailer", "x-amz-checksum-crc32c")],
            &[("x-amz-trailer", "x-amz-meta-a")],
            &[("x-amz-sdk-checksum-algorithm", "CRC32")],
            &[crc32, ("x-amz-sdk-checksum-algorithm", "SHA1")],
            &[crc32, ("x-amz-sdk-checksum-algorithm", "MD5")],
        ];
        for pairs in invalid {
            assert_eq!(parse(pairs), Err(ErrorCode::InvalidRequest), "{pairs:?}");
        }
        for md5 in ["", "x", "AAAA"] {
            assert_eq!(
                parse(&[("content-md5", md5)]),
                Err(ErrorCode::InvalidDigest)
            );
        }
        for len in ["", "-1", "1a", "99999999999999999999"] {
            let pairs = [("x-amz-decoded-content-length", len)];
            assert_eq!(parse(&pairs), Err(ErrorCode::InvalidArgument), "{len}");
        }
    }

    #[test]
    fn rejects_wrong_missing_or_malformed_trailer() {
        let mut hasher = Checksummer::new(ChecksumAlgorithm::Crc32);
        hasher.update(b"body");
        let computed = hasher.finish();
        let declared = parse(&[("x-amz-trailer", "x-amz-checksum-crc32")])
            .unwrap()
            .checksum
            .unwrap();
        let check = |name: &str, value: &str| {
            let trailers = [(name.to_owned(), value.to_owned())];
            declared
                .check(computed, &trailers)
                .map_err(|error| error.code)
        };
        let correct = computed.to_base64();
        assert_eq!(
            check("x-amz-checksum-crc32", "AAAAAA=="),
            Err(ErrorCode::BadDigest)
        );
        assert_eq!(
            check("x-amz-checksum-crc32", "?"),
            Err(ErrorCode::MalformedTrailerError)
        );
        assert_eq!(
            check("x-amz-checksum-sha1", &correct),
            Err(ErrorCode::MalformedTrailerError)
        );
        assert_eq!(check("X-Amz-Checksum-CRC32", &correct), Ok(()));
        let in_header = BodyChecksum::Header(computed);
        assert_eq!(in_header.check(computed, &[]), Ok(()));
    }

    #[test]
    fn parses_lengths_and_digests() {
        let body = parse(&[
            ("content-length", "12"),
            ("x-amz-decoded-content-length", "5"),
            ("content-md5", "AAAAAAAAAAAAAAAAAAAAAA=="),
            ("x-amz-sdk-checksum-algorithm", "crc32"),
            ("x-amz-trailer", "x-amz-checksum-crc32"),
            ("expect", "100-Continue"),
        ]);
        let expected = BodyHeaders {
            content_length: Some(12),
            decoded_length: Some(5),
            md5: Some([0; 16]),
            checksum: Some(BodyChecksum::Trailer(ChecksumAlgorithm::Crc32)),
            expects_continue: true,
        };
        assert_eq!(body, Ok(expected));
    }
}
