//! Decrypts versions for outgoing replication.

use std::sync::Arc;

use cluster_state::ClusterState;
use crypto::{CryptoError, DataKey, Envelope, EnvelopeKind, EtagCipher, EtagContext};
use futures_util::future::BoxFuture;
use kms::Keyring;
use replication::{Failure, Plaintext, VersionDecryptor};
use store::{Checksum, Extent, Store, StoredVersion};
use types::{BucketId, DeploymentId, ObjectKey};

use crate::metadata::from_stored_checksum;
use crate::sse::plaintext_stream;

/// Decrypts the versions that use SSE-S3 or SSE-KMS.
pub struct ReplicationDecryptor {
    deployment: DeploymentId,
    keyring: Arc<Keyring>,
    etag_cipher: EtagCipher,
}

impl ReplicationDecryptor {
    /// Creates a decryptor for the versions in `store`.
    pub fn new(store: &Store, cluster_state: &ClusterState, keyring: &Arc<Keyring>) -> Self {
        Self {
            deployment: store.deployment(),
            keyring: Arc::clone(keyring),
            etag_cipher: EtagCipher::new(cluster_state.keyring_root()),
        }
    }

    /// Returns the data key of an encrypted version, and the name of its SSE-KMS key.
    async fn unwrap_data_key(
        &self,
        bucket: BucketId,
        key: &ObjectKey,
        found: &StoredVersion,
        envelope: &[u8],
    ) -> Result<(DataKey, Option<String>), Failure> {
        let corrupt = |CryptoError| Failure::from(store::Error::Damaged);
        let envelope = Envelope::from_bytes(envelope).map_err(corrupt)?;
        let Some(wrapped) = envelope.kind().key() else {
            let reason = "the version is encrypted with a customer key (SSE-C)";
            return Err(Failure::Rejected(reason.to_owned()));
        };
        let unavailable = |error| Failure::Denied(format!("cannot decrypt the version: {error}"));
        let bucket_key = self.keyring.unwrap_key(bucket, wrapped).await;
        let context = found
            .metadata
            .encryption_context(self.deployment, bucket, key);
        let data_key = envelope.unwrap_key(&bucket_key.map_err(unavailable)?, &context);
        let name = if wrapped.master == self.keyring.source().default_key() {
            String::new()
        } else {
            wrapped.master.clone()
        };
        let is_kms = matches!(envelope.kind(), EnvelopeKind::SseKms { .. });
        Ok((data_key.map_err(corrupt)?, is_kms.then_some(name)))
    }
}

impl VersionDecryptor for ReplicationDecryptor {
    fn open<'a>(
        &'a self,
        bucket: BucketId,
        key: &'a ObjectKey,
        found: &'a Arc<StoredVersion>,
    ) -> BoxFuture<'a, Result<Plaintext, Failure>> {
        Box::pin(async move {
            let (data_key, encryption) = match &found.metadata.envelope {
                Some(envelope) => Some(self.unwrap_data_key(bucket, key, found, envelope).await?),
                None => None,
            }
            .unzip();
            let decrypt_checksum = |stored: &Checksum| {
                let mut stored = stored.clone();
                if let Some(data_key) = &data_key {
                    stored.sum = data_key.decrypt(&stored.sum).ok()?;
                }
                from_stored_checksum(&stored)
            };
            let key = key.as_str();
            let scope = |part| EtagContext { bucket, key, part };
            let digests_of = |extent: &Extent| {
                let md5 = match encryption {
                    Some(None) => self
                        .etag_cipher
                        .decrypt_md5(scope(extent.number), extent.md5),
                    _ => extent.md5,
                };
                let checksum = extent.checksum.as_ref().and_then(decrypt_checksum);
                (md5, checksum.map(|sum| sum.checksum))
            };
            let digests = found.metadata.extents.iter().map(digests_of).collect();
            let checksum = found.metadata.checksums.iter().find_map(decrypt_checksum);
            let etag = self.etag_cipher.decrypt(scope(0), found.header.etag);
            let found = Arc::clone(found);
            let read = move |range| {
                found.pin_files();
                plaintext_stream(Arc::clone(&found), range, data_key.as_ref())
            };
            Ok(Plaintext {
                etag,
                digests,
                checksum,
                encryption,
                read: Box::new(read),
            })
        })
    }
}
