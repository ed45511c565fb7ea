//! The steps that `PutObject` and `CopyObject` share: quota, encryption, commit and response headers.

use cluster_state::Bucket;
use s3_types::S3Error;
use store::{Body, ObjectMetadata, Preconditions, PutOutput, PutParams, StoredVersion, WriteError};
use types::{Etag, ObjectKey, QuotaCharge, StorageClass, Timestamp, VersionId};

use crate::expiration::{expiration_of, with_expiration};
use crate::handler::S3Handler;
use crate::object::conditions::check_preconditions;
use crate::object::quota::estimate_charge;
use crate::object::with_version;
use crate::quota::{QuotaReservation, WriteCharge};
use crate::replication_status::{initial_status, with_status};
use crate::request::S3Request;
use crate::response::S3Response;
use crate::sse::{self, EncryptingBody, ObjectRef, SseMode};
use crate::versioning::store_versioning;

/// A version that an authorized request creates.
pub(crate) struct NewVersion<'a> {
    pub(crate) handler: &'a S3Handler,
    pub(crate) req: &'a S3Request,
    pub(crate) bucket: &'a Bucket,
    pub(crate) key: &'a ObjectKey,
    /// The plaintext size in bytes.
    pub(crate) size: u64,
    pub(crate) class: StorageClass,
    pub(crate) tags: &'a [(String, String)],
    pub(crate) preconditions: Preconditions,
    /// Whether to check the preconditions before the data is written, as well as at the commit.
    pub(crate) checks_early: bool,
}

/// A committed version, with its ETag and checksums as the client sees them.
pub(crate) struct WrittenVersion {
    pub(crate) version: VersionId,
    pub(crate) etag: Etag,
    pub(crate) checksums: Vec<store::Checksum>,
    pub(crate) modified: Timestamp,
}

impl<'a> NewVersion<'a> {
    pub(crate) fn object(&self) -> ObjectRef<'a> {
        ObjectRef::new(self.bucket.id(), self.key)
    }

    /// Estimates what the drives will charge for this version if it has `metadata`.
    pub(crate) fn charge(&self, metadata: &ObjectMetadata) -> QuotaCharge {
        estimate_charge(self.key, self.size, metadata)
    }

    /// Reserves quota, and makes the early check of the preconditions.
    pub(crate) async fn admit(&self, charge: QuotaCharge) -> Result<QuotaReservation<'a>, S3Error> {
        let (handler, charge) = (self.handler, WriteCharge::Version(charge));
        let reservation = handler.reserve_quota(self.bucket, self.key, self.req, charge);
        let reservation = reservation.await?;
        if self.checks_early {
            check_preconditions(handler, self.object(), &self.preconditions).await?;
        }
        Ok(reservation.start_write(self.req.body_complete()))
    }

    /// Encrypts and commits `body`. The version gets the stored bytes of `shards`, if it is set.
    ///
    /// `verify_md5` is set if the body checks `Content-MD5`.
    pub(crate) async fn write<B: Body<Error = S3Error>>(
        &self,
        charge: QuotaCharge,
        mut sse_mode: Option<&mut SseMode>,
        body: B,
        verify_md5: bool,
        shards: Option<&StoredVersion>,
    ) -> Result<WrittenVersion, WriteError<S3Error>> {
        let (handler, object) = (self.handler, self.object());
        let mode = sse_mode.as_deref_mut();
        let body = EncryptingBody::new(handler, object, mode, body, 0, self.size, verify_md5);
        let mut body = body.map_err(WriteError::Body)?;
        let put = PutParams {
            versioning: store_versioning(self.bucket, self.key),
            preconditions: self.preconditions.clone(),
            size: body.size(),
            class: self.class,
            now: self.req.now,
            context: Some(self.req.event_context()),
        };
        let reservation = self.admit(charge).await.map_err(WriteError::Body)?;
        let (store, ObjectRef { bucket, key }) = (&handler.store, object);
        let output = match shards {
            Some(source) => store.copy(source, bucket, key, &put, &mut body).await,
            None => store.put(bucket, key, &put, &mut body).await,
        };
        reservation.finish(output.is_ok());
        let output = output?;
        let rewrapped = body.rewrap_if_outdated(output.version).await;
        rewrapped.map_err(WriteError::Body)?;
        let modified = body.finished_at().unwrap_or(self.req.now);
        drop(body);
        self.decrypt(output, sse_mode.as_deref(), modified)
            .map_err(WriteError::Body)
    }

    /// Decrypts the result of a commit.
    pub(crate) fn decrypt(
        &self,
        mut output: PutOutput,
        sse_mode: Option<&SseMode>,
        modified: Timestamp,
    ) -> Result<WrittenVersion, S3Error> {
        sse::decrypt_checksums(sse_mode, &mut output.checksums)?;
        let ObjectRef { bucket, key } = self.object();
        Ok(WrittenVersion {
            version: output.version,
            etag: sse::decrypt_etag(self.handler, bucket, key.as_str(), output.etag),
            checksums: output.checksums,
            modified,
        })
    }

    /// Adds the version's ID, expiration and replication status to a response.
    pub(crate) fn add_headers(&self, response: S3Response, written: &WrittenVersion) -> S3Response {
        let Self {
            bucket, key, tags, ..
        } = *self;
        let expiration =
            expiration_of(self.handler, bucket, key, self.size, tags, written.modified);
        let status = initial_status(self.req, bucket, key, tags);
        let response = with_status(with_expiration(response, expiration), status);
        let versioned = bucket.versioning != cluster_state::Versioning::Off;
        with_version(response, versioned, written.version)
    }
}
