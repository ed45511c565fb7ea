//! AWS Signature Version 4 in a header, for requests whose path and query are already
//! encoded. The signing key is derived once per day, so a request costs two hashes and
//! one HMAC.

use std::fmt::Write;
use std::time::{Duration, SystemTime, UNIX_EPOCH};

use hmac::{Hmac, KeyInit, Mac};
use sha2::{Digest, Sha256};

/// The payload hash of a request whose body is not signed.
pub const UNSIGNED_PAYLOAD: &str = "UNSIGNED-PAYLOAD";
/// The SHA-256 of an empty body.
pub const EMPTY_SHA256: &str = "e3b0c44298fc1c149afbf4c8996fb92427ae41e4649b934ca495991b7852b855";

/// A SigV4 signer that caches the timestamp and the daily signing key.
#[derive(Debug, Clone)]
pub struct Signer {
    access_key: String,
    secret_key: String,
    region: String,
    day: u64,
    signing_key: [u8; 32],
    second: u64,
    timestamp: String,
    canonical: String,
}

/// The parts of a request that a signature covers.
#[derive(Debug, Clone, Copy)]
pub struct SigningInput<'a> {
    /// The HTTP method, in upper case.
    pub method: &'a str,
    /// `host:port` as in the Host header.
    pub host: &'a str,
    /// Percent-encoded, starts with `/`.
    pub path: &'a str,
    /// Percent-encoded, sorted by name, every name with `=`.
    pub query: &'a str,
    /// The `x-amz-copy-source` header, if any.
    pub copy_source: Option<&'a str>,
    /// Hex SHA-256 of the body, or [`UNSIGNED_PAYLOAD`].
    pub payload: &'a str,
}

impl Signer {
    /// Creates a signer for the `s3` service.
    pub fn new(access_key: &str, secret_key: &str, region: &str) -> Self {
        Self {
            access_key: access_key.into(),
            secret_key: secret_key.into(),
            region: region.into(),
            day: u64::MAX,
            signing_key: [0; 32],
            second: u64::MAX,
            timestamp: String::new(),
            canonical: String::new(),
        }
    }

    /// Signs `target` at the current time and appends the resulting header lines to `out`.
    pub fn write_headers(&mut self, target: &SigningInput<'_>, out: &mut String) {
        let now = SystemTime::now()
            .duration_since(UNIX_EPOCH)
            .expect("a clock after 1970");
        self.write_headers_at(target, now.as_secs(), out);
    }

    fn write_headers_at(&mut self, target: &SigningInput<'_>, second: u64, out: &mut String) {
        self.advance_to(second);
        let Self {
            timestamp,
            region,
            canonical,
            ..
        } = self;
        let date = timestamp.split('T').next().unwrap_or_default();
        canonical.clear();
        let SigningInput {
            method,
            host,
            path,
            query,
            copy_source,
            payload,
        } = target;
        let (copy_header, copy_name) = match copy_source {
            Some(source) => (
                format!("x-amz-copy-source:{source}\n"),
                "x-amz-copy-source;",
            ),
            None => (String::new(), ""),
        };
        let written = write!(
            canonical,
            "{method}\n{path}\n{query}\nhost:{host}\nx-amz-content-sha256:{payload}\n{copy_header}\
             x-amz-date:{timestamp}\n\nhost;x-amz-content-sha256;{copy_name}x-amz-date\n{payload}"
        );
        debug_assert!(written.is_ok());
        let hash = hex::encode(Sha256::digest(canonical.as_bytes()));
        canonical.clear();
        let written = write!(
            canonical,
            "AWS4-HMAC-SHA256\n{timestamp}\n{date}/{region}/s3/aws4_request\n{hash}"
        );
        debug_assert!(written.is_ok());
        let signature = hex::encode(mac(&self.signing_key, canonical.as_bytes()));
        if let Some(source) = copy_source {
            out.push_str("x-amz-copy-source: ");
            out.push_str(source);
            out.push_str("\r\n");
        }
        let written = write!(
            out,
            "x-amz-content-sha256: {payload}\r\nx-amz-date: {timestamp}\r\nauthorization: \
             AWS4-HMAC-SHA256 Credential={}/{date}/{region}/s3/aws4_request,SignedHeaders=host;\
             x-amz-content-sha256;{copy_name}x-amz-date,Signature={signature}\r\n",
            self.access_key
        );
        debug_assert!(written.is_ok());
    }

    /// Updates the cached timestamp and, when the date changes, the signing key.
    fn advance_to(&mut self, second: u64) {
        if second == self.second {
            return;
        }
        self.second = second;
        self.timestamp = format_timestamp(second);
        if self.day != second / 86_400 {
            self.day = second / 86_400;
            let date = self.timestamp.split('T').next().unwrap_or_default();
            let start = format!("AWS4{}", self.secret_key);
            let key = mac(start.as_bytes(), date.as_bytes());
            let key = mac(&key, self.region.as_bytes());
            self.signing_key = mac(&mac(&key, b"s3"), b"aws4_request");
        }
    }
}

fn mac(key: &[u8], data: &[u8]) -> [u8; 32] {
    let mut mac = Hmac::<Sha256>::new_from_slice(key).expect("HMAC takes keys of any length");
    mac.update(data);
    mac.finalize().into_bytes().into()
}

/// Formats Unix seconds as `20261123T104500Z`.
fn format_timestamp(second: u64) -> String {
    let time = jiff::Timestamp::UNIX_EPOCH + Duration::from_secs(second);
    time.strftime("%Y%m%dT%H%M%SZ").to_string()
}

#[cfg(test)]
mod tests {
    use super::{EMPTY_SHA256, Signer, SigningInput, format_timestamp};

    #[test]
    fn timestamp_handles_leap_years() {
        assert_eq!(format_timestamp(0), "19700101T000000Z");
        assert_eq!(format_timestamp(951_827_696), "20000229T123456Z");
        assert_eq!(format_timestamp(1_369_353_600), "20130524T000000Z");
    }

    /// The GET bucket lifecycle example of the S3 reference, "Examples: Signature Calculations".
    #[test]
    fn signature_matches_aws_example() {
        let mut signer = Signer::new(
            "AKIAIOSFODNN7EXAMPLE",
            "wJalrXUtnFEMI/K7MDENG/bPxRfiCYEXAMPLEKEY",
            "us-east-1",
        );
        let target = SigningInput {
            method: "GET",
            host: "examplebucket.s3.amazonaws.com",
            path: "/",
            query: "lifecycle=",
            copy_source: None,
            payload: EMPTY_SHA256,
        };
        let mut headers = String::new();
        signer.write_headers_at(&target, 1_369_353_600, &mut headers);
        let expected = "Signature=fea454ca298b7da1c68078a5d1bdbfbbe0d65c699e0f91ac7a200a0136783543";
        assert!(headers.contains(expected), "{headers}");
    }
}
