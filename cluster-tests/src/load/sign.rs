//! AWS Signature Version 4, for requests whose path and query are already encoded. The signing key
//! is derived once per day, so a request costs two hashes and one HMAC.

use std::time::{Duration, SystemTime, UNIX_EPOCH};

use hmac::{Hmac, KeyInit, Mac};
use sha2::{Digest, Sha256};

use super::list::encode;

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
    scope: String,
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
    /// Further headers, with names in lower case.
    pub headers: &'a [(&'a str, &'a str)],
    /// The value of `x-amz-content-sha256`.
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
            scope: String::new(),
        }
    }

    /// Signs `target` at the current time, and appends the signed header lines to `out`. Returns the
    /// signature.
    pub fn write_headers(&mut self, target: &SigningInput<'_>, out: &mut String) -> String {
        self.write_headers_at(target, unix_seconds(), out)
    }

    fn write_headers_at(
        &mut self,
        target: &SigningInput<'_>,
        second: u64,
        out: &mut String,
    ) -> String {
        self.advance_to(second);
        let own = [
            ("x-amz-content-sha256", target.payload),
            ("x-amz-date", &self.timestamp),
        ];
        let (headers, names) = sort_headers(target, &own);
        let signature = self.sign_request(target, &headers, &names);
        for (name, value) in headers {
            out.extend([name, ": ", value, "\r\n"]);
        }
        out.extend([
            "authorization: AWS4-HMAC-SHA256 Credential=",
            &self.access_key,
            "/",
            &self.scope,
            ",SignedHeaders=",
            &names,
            ",Signature=",
            &signature,
            "\r\n",
        ]);
        signature
    }

    /// Appends the signed header lines of `target` to `out`, and returns the query of a presigned
    /// URL. The names in the query of `target` must start with a lower-case letter.
    pub fn presign(&mut self, target: &SigningInput<'_>, out: &mut String) -> String {
        self.advance_to(unix_seconds());
        let (headers, names) = sort_headers(target, &[]);
        let query = format!(
            "X-Amz-Algorithm=AWS4-HMAC-SHA256&X-Amz-Credential={}&X-Amz-Date={}&X-Amz-Expires=3600\
             &X-Amz-SignedHeaders={}{}{}",
            encode(&format!("{}/{}", self.access_key, self.scope)),
            self.timestamp,
            encode(&names),
            if target.query.is_empty() { "" } else { "&" },
            target.query
        );
        let target = SigningInput {
            query: &query,
            payload: UNSIGNED_PAYLOAD,
            ..*target
        };
        let signature = self.sign_request(&target, &headers, &names);
        for (name, value) in headers {
            out.extend([name, ": ", value, "\r\n"]);
        }
        format!("{query}&X-Amz-Signature={signature}")
    }

    /// Returns the signature of a chunk of the last request. `hash` is its hex SHA-256.
    pub fn sign_chunk(&self, previous: &str, hash: &str) -> String {
        self.sign("-PAYLOAD", &format!("{previous}\n{EMPTY_SHA256}\n{hash}"))
    }

    /// Returns the signature of the trailer of the last request, which is one `name:value`.
    pub fn sign_trailer(&self, previous: &str, trailer: &str) -> String {
        let hash = hex::encode(Sha256::digest(format!("{trailer}\n")));
        self.sign("-TRAILER", &format!("{previous}\n{hash}"))
    }

    fn sign_request(
        &self,
        target: &SigningInput<'_>,
        headers: &[(&str, &str)],
        names: &str,
    ) -> String {
        let mut canonical = String::with_capacity(512);
        canonical.extend([target.method, "\n", target.path, "\n", target.query, "\n"]);
        for &(name, value) in headers {
            canonical.extend([name, ":", value, "\n"]);
        }
        canonical.extend(["\n", names, "\n", target.payload]);
        self.sign("", &hex::encode(Sha256::digest(canonical)))
    }

    fn sign(&self, algorithm_suffix: &str, content: &str) -> String {
        let Self {
            timestamp, scope, ..
        } = self;
        let text = format!("AWS4-HMAC-SHA256{algorithm_suffix}\n{timestamp}\n{scope}\n{content}");
        hex::encode(mac(&self.signing_key, text.as_bytes()))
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
            self.scope = format!("{date}/{}/s3/aws4_request", self.region);
            let start = format!("AWS4{}", self.secret_key);
            let key = mac(start.as_bytes(), date.as_bytes());
            let key = mac(&key, self.region.as_bytes());
            self.signing_key = mac(&mac(&key, b"s3"), b"aws4_request");
        }
    }
}

/// Returns all headers to sign in their canonical order, and the list of their names.
fn sort_headers<'a>(
    target: &SigningInput<'a>,
    own: &[(&'a str, &'a str)],
) -> (Vec<(&'a str, &'a str)>, String) {
    let mut headers = [&[("host", target.host)], own, target.headers].concat();
    headers.sort_unstable();
    let names: Vec<_> = headers.iter().map(|(name, _)| *name).collect();
    (headers, names.join(";"))
}

fn unix_seconds() -> u64 {
    let now = SystemTime::now().duration_since(UNIX_EPOCH);
    now.expect("a clock after 1970").as_secs()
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
            headers: &[],
            payload: EMPTY_SHA256,
        };
        let mut headers = String::new();
        signer.write_headers_at(&target, 1_369_353_600, &mut headers);
        let expected = "Signature=fea454ca298b7da1c68078a5d1bdbfbbe0d65c699e0f91ac7a200a0136783543";
        assert!(headers.contains(expected), "{headers}");
    }
}
