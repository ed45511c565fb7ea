//! The body of a write, and its erased form, with which the write path is compiled only once.

use std::convert::Infallible;

use bytes::Bytes;
use crypto::{Salt, StreamEncryptor};
use futures_util::future::BoxFuture;
use types::{Etag, Timestamp, VersionId};

use crate::error::{Error, WriteError};
use crate::record::metadata::ObjectMetadata;

/// The streamed body of a write.
pub trait Body: Send {
    /// The error from reading or validating the body.
    type Error: Send;

    /// Returns the next chunk, or `None` at the end.
    fn next(&mut self) -> impl Future<Output = Result<Option<Bytes>, Self::Error>> + Send;

    /// Returns the key-derivation salt if the data is encrypted. It is stored with the data, and
    /// must be random and unique.
    fn salt(&self) -> Option<Salt> {
        None
    }

    /// Returns the value to use as the MD5, unless the store must compute it.
    fn known_md5(&self) -> Option<[u8; 16]> {
        None
    }

    /// Returns the encryptor with which the store encrypts the output of [`next`](Self::next). The
    /// size of the write is then that of the ciphertext, and the MD5 that of the plaintext.
    ///
    /// This is called at most once, before the first chunk is read.
    fn take_encryptor(&mut self) -> Option<StreamEncryptor> {
        None
    }

    /// Receives the CRC-64/NVME of the stored bytes, before [`finish`](Self::finish).
    fn set_stored_crc(&mut self, _crc: u64) {}

    /// Returns the ETag to store for this MD5.
    fn etag(&self, md5: [u8; 16]) -> Etag {
        Etag::Md5(md5)
    }

    /// Returns when the last byte arrived, if that was after the write started.
    ///
    /// It becomes the version's modification time. Otherwise a slow upload would look older than
    /// the versions that it replaces.
    fn finished_at(&self) -> Option<Timestamp> {
        None
    }

    /// Returns the ID that a new version must get instead of its sequence number. It must be random.
    ///
    /// This is called once, after the data is staged and before it is committed.
    fn reserved_version(&self) -> Option<VersionId> {
        None
    }

    /// Validates the body after its last byte and returns the metadata to store. The store fills in
    /// the extents.
    ///
    /// # Errors
    ///
    /// Fails if a declared digest, signature or trailer does not match.
    fn finish(&mut self, md5: [u8; 16]) -> Result<ObjectMetadata, Self::Error>;
}

/// An in-memory body without metadata or declared digests.
impl Body for Bytes {
    type Error = Infallible;

    async fn next(&mut self) -> Result<Option<Bytes>, Infallible> {
        let rest = std::mem::take(self);
        Ok(Some(rest).filter(|rest| !rest.is_empty()))
    }

    fn finish(&mut self, _: [u8; 16]) -> Result<ObjectMetadata, Infallible> {
        Ok(ObjectMetadata::default())
    }
}

/// The dyn-compatible form of [`Body`], whose documentation applies. A write must stop at the first
/// error.
pub(crate) trait DynBody: Send {
    fn next(&mut self) -> BoxFuture<'_, Result<Option<Bytes>, Error>>;
    fn salt(&self) -> Option<Salt>;
    fn known_md5(&self) -> Option<[u8; 16]>;
    fn take_encryptor(&mut self) -> Option<StreamEncryptor>;
    fn set_stored_crc(&mut self, crc: u64);
    fn etag(&self, md5: [u8; 16]) -> Etag;
    fn finished_at(&self) -> Option<Timestamp>;
    fn reserved_version(&self) -> Option<VersionId>;
    fn finish(&mut self, md5: [u8; 16]) -> Result<ObjectMetadata, Error>;
}

/// Adapts a [`Body`] to [`DynBody`], and keeps its error for the caller of the write.
pub(crate) struct ErasedBody<'a, B: Body> {
    body: &'a mut B,
    error: Option<B::Error>,
}

impl<'a, B: Body> ErasedBody<'a, B> {
    pub(crate) fn new(body: &'a mut B) -> Self {
        Self { body, error: None }
    }

    /// Returns why a write of this body failed with `error`.
    pub(crate) fn into_write_error(self, error: Error) -> WriteError<B::Error> {
        self.error
            .map_or(WriteError::Store(error), WriteError::Body)
    }

    /// Keeps the body's error, and returns a placeholder that stops the write.
    fn keep_error(&mut self, error: B::Error) -> Error {
        self.error = Some(error);
        Error::BodyLength {
            received: 0,
            expected: 0,
        }
    }
}

impl<B: Body> DynBody for ErasedBody<'_, B> {
    fn next(&mut self) -> BoxFuture<'_, Result<Option<Bytes>, Error>> {
        Box::pin(async move {
            let chunk = self.body.next().await;
            chunk.map_err(|error| self.keep_error(error))
        })
    }

    fn salt(&self) -> Option<Salt> {
        self.body.salt()
    }

    fn known_md5(&self) -> Option<[u8; 16]> {
        self.body.known_md5()
    }

    fn take_encryptor(&mut self) -> Option<StreamEncryptor> {
        self.body.take_encryptor()
    }

    fn set_stored_crc(&mut self, crc: u64) {
        self.body.set_stored_crc(crc);
    }

    fn etag(&self, md5: [u8; 16]) -> Etag {
        self.body.etag(md5)
    }

    fn finished_at(&self) -> Option<Timestamp> {
        self.body.finished_at()
    }

    fn reserved_version(&self) -> Option<VersionId> {
        self.body.reserved_version()
    }

    fn finish(&mut self, md5: [u8; 16]) -> Result<ObjectMetadata, Error> {
        let metadata = self.body.finish(md5);
        metadata.map_err(|error| self.keep_error(error))
    }
}
