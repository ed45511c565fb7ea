//! Signatures of `aws-chunked` bodies. Each is chained to the previous one.

use sha2::{Digest, Sha256};
use subtle::ConstantTimeEq;

use crate::error::Error;
use crate::sigv4::signing_key::SigningKey;

/// Signs or checks the chunks of one body, in order (S3 API Reference, "Signature calculations
/// for the Authorization header: transferring payload in multiple chunks").
#[derive(Debug)]
pub struct ChunkSigner {
    key: SigningKey,
    date: String,
    scope: String,
    previous: [u8; 32],
}

impl ChunkSigner {
    pub(super) fn new(key: SigningKey, date: &str, seed: [u8; 32]) -> Self {
        Self {
            scope: key.scope().to_string(),
            key,
            date: date.to_owned(),
            previous: seed,
        }
    }

    /// Signs the next chunk, given the SHA-256 of its data. The last chunk is empty.
    pub fn sign_chunk(&mut self, sha256: &[u8; 32]) -> [u8; 32] {
        let previous = hex::encode(self.previous);
        let empty = hex::encode(Sha256::digest(b""));
        self.previous = self.key.sign_lines(&[
            b"AWS4-HMAC-SHA256-PAYLOAD",
            self.date.as_bytes(),
            self.scope.as_bytes(),
            previous.as_bytes(),
            empty.as_bytes(),
            hex::encode(sha256).as_bytes(),
        ]);
        self.previous
    }

    /// Signs the trailers, given the SHA-256 of their newline-terminated `name:value` lines.
    pub fn sign_trailer(&mut self, sha256: &[u8; 32]) -> [u8; 32] {
        let previous = hex::encode(self.previous);
        self.previous = self.key.sign_lines(&[
            b"AWS4-HMAC-SHA256-TRAILER",
            self.date.as_bytes(),
            self.scope.as_bytes(),
            previous.as_bytes(),
            hex::encode(sha256).as_bytes(),
        ]);
        self.previous
    }

    /// Verifies the next chunk. Its data must not become visible until this succeeds.
    ///
    /// # Errors
    ///
    /// [`Error::SignatureMismatch`] if the signature is wrong.
    pub fn verify_chunk(&mut self, sha256: &[u8; 32], signature: &[u8; 32]) -> Result<(), Error> {
        let expected = self.sign_chunk(sha256);
        check_equal(&expected, signature)
    }

    /// Verifies the trailers, after the last chunk.
    ///
    /// # Errors
    ///
    /// [`Error::SignatureMismatch`] if the signature is wrong.
    pub fn verify_trailer(&mut self, sha256: &[u8; 32], signature: &[u8; 32]) -> Result<(), Error> {
        let expected = self.sign_trailer(sha256);
        check_equal(&expected, signature)
    }
}

fn check_equal(expected: &[u8; 32], signature: &[u8; 32]) -> Result<(), Error> {
    if bool::from(expected.ct_eq(signature)) {
        Ok(())
    } else {
        Err(Error::SignatureMismatch)
    }
}
