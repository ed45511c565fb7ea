//! Customer-provided encryption keys (SSE-C).

use base64::Engine;
use base64::prelude::BASE64_STANDARD;
use http::HeaderMap;
use md5::{Digest, Md5};
use subtle::ConstantTimeEq;
use zeroize::Zeroizing;

use crate::error::{ErrorCode, S3Error};
use crate::header_value::non_empty_header;

const OBJECT_HEADER_PREFIX: &str = "x-amz-server-side-encryption-customer-";
const SOURCE_HEADER_PREFIX: &str = "x-amz-copy-source-server-side-encryption-customer-";

/// An SSE-C key, verified against its MD5 and zeroized on drop.
pub struct CustomerKey {
    key: Zeroizing<[u8; 32]>,
    md5: [u8; 16],
}

impl CustomerKey {
    /// Returns the raw key.
    pub fn reveal(&self) -> &[u8; 32] {
        &self.key
    }

    /// Returns the key's MD5 in Base64, for the response header.
    pub fn md5(&self) -> String {
        BASE64_STANDARD.encode(self.md5)
    }

    /// Parses the `…algorithm`, `…key` and `…key-MD5` headers (S3 User Guide, "Using server-side
    /// encryption with customer-provided keys").
    fn from_headers(headers: &HeaderMap, prefix: &str) -> Result<Option<Self>, S3Error> {
        let field = |name: &str| {
            non_empty_header(headers, &format!("{prefix}{name}"))
                .map(|value| value.map(Zeroizing::new))
        };
        let algorithm = field("algorithm")?;
        let key = field("key")?;
        let md5 = field("key-md5")?;
        if algorithm.is_none() && key.is_none() && md5.is_none() {
            return Ok(None);
        }
        let algorithm = algorithm
            .ok_or_else(|| missing_header("must provide a valid encryption algorithm."))?;
        let key = key.ok_or_else(|| missing_header("must provide an appropriate secret key."))?;
        if *algorithm != "AES256" {
            return Err(ErrorCode::InvalidEncryptionAlgorithmError.into());
        }
        let md5 = md5.ok_or_else(|| {
            missing_header("must provide the client calculated MD5 of the secret key.")
        })?;
        let invalid = || {
            S3Error::new(
                ErrorCode::InvalidArgument,
                "The secret key was invalid for the specified algorithm.",
            )
        };
        let decoded = BASE64_STANDARD.decode(&*key).map(Zeroizing::new);
        let decoded = decoded.map_err(|_| invalid())?;
        let mut key = Zeroizing::new([0; 32]);
        if decoded.len() != key.len() {
            return Err(invalid());
        }
        key.copy_from_slice(&decoded);
        let sum: [u8; 16] = Md5::digest(&key[..]).into();
        let declared = BASE64_STANDARD.decode(&*md5).unwrap_or_default();
        if !bool::from(declared.ct_eq(&sum)) {
            let text =
                "The calculated MD5 hash of the key did not match the hash that was provided.";
            return Err(S3Error::new(ErrorCode::InvalidArgument, text));
        }
        Ok(Some(Self { key, md5: sum }))
    }
}

fn missing_header(reason: &str) -> S3Error {
    let text =
        format!("Requests specifying Server Side Encryption with Customer provided keys {reason}");
    S3Error::new(ErrorCode::InvalidArgument, text)
}

/// The SSE-C keys of one request.
#[derive(Default)]
pub struct CustomerKeys {
    /// The key of the target object.
    pub object: Option<CustomerKey>,
    /// The key of a copy's source.
    pub source: Option<CustomerKey>,
}

impl CustomerKeys {
    /// Returns whether the request has no SSE-C key.
    pub fn is_empty(&self) -> bool {
        self.object.is_none() && self.source.is_none()
    }

    pub(crate) fn from_headers(headers: &HeaderMap) -> Result<Self, S3Error> {
        Ok(Self {
            object: CustomerKey::from_headers(headers, OBJECT_HEADER_PREFIX)?,
            source: CustomerKey::from_headers(headers, SOURCE_HEADER_PREFIX)?,
        })
    }
}

#[cfg(test)]
mod tests {
    use http::HeaderName;

    use super::*;

    const KEY: &str = "MDEyMzQ1Njc4OTAxMjM0NTY3ODkwMTIzNDU2Nzg5MDE=";
    const MD5: &str = "KYvwGXoFFJ42a2u2GDWhwQ==";

    fn parse(prefix: &str, fields: &[(&str, &str)]) -> Result<CustomerKeys, S3Error> {
        let field = |(name, value): &(&str, &str)| {
            let name = HeaderName::try_from(format!("{prefix}{name}")).unwrap();
            (name, value.parse().unwrap())
        };
        CustomerKeys::from_headers(&fields.iter().map(field).collect())
    }

    #[test]
    fn parses_key_from_three_headers() {
        let all = [("algorithm", "AES256"), ("key", KEY), ("key-md5", MD5)];
        let keys = parse(OBJECT_HEADER_PREFIX, &all).unwrap_or_default();
        let key = keys.object.unwrap();
        assert_eq!(key.reveal(), b"01234567890123456789012345678901");
        assert_eq!(key.md5(), MD5);
        assert!(keys.source.is_none());
        let keys = parse(SOURCE_HEADER_PREFIX, &all).unwrap_or_default();
        assert!(keys.source.is_some() && keys.object.is_none());
        assert!(
            parse(OBJECT_HEADER_PREFIX, &[])
                .unwrap_or_default()
                .object
                .is_none()
        );
    }

    #[test]
    fn rejects_unknown_algorithm_with_specific_code() {
        let fields = [("algorithm", "aws:kms"), ("key", KEY), ("key-md5", MD5)];
        let error = parse(OBJECT_HEADER_PREFIX, &fields).err().unwrap();
        assert_eq!(error.code, ErrorCode::InvalidEncryptionAlgorithmError);
        assert!(error.message.contains("AES256"), "{}", error.message);
    }

    #[test]
    fn error_names_missing_or_invalid_header() {
        let short = BASE64_STANDARD.encode("short");
        for (algorithm, key, md5, reason) in [
            ("", KEY, MD5, "valid encryption algorithm"),
            ("AES256", "", MD5, "appropriate secret key"),
            ("AES256", KEY, "", "calculated MD5 of"),
            ("AES256", "?", MD5, "was invalid"),
            ("AES256", &short, MD5, "was invalid"),
            ("AES256", KEY, "AAAAAAAAAAAAAAAAAAAAAA==", "did not match"),
        ] {
            let fields = [("algorithm", algorithm), ("key", key), ("key-md5", md5)];
            let error = parse(OBJECT_HEADER_PREFIX, &fields).err().unwrap();
            assert_eq!(error.code, ErrorCode::InvalidArgument);
            assert!(
                error.message.contains(reason),
                "{}: {reason}",
                error.message
            );
        }
    }
}
