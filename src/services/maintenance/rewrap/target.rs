//! Selects the objects of a re-wrap job and the key that each should use.

use auth::wildcard_match;
use cluster_state::{Encryption, KeyRotateSpec};
use crypto::{EnvelopeKind, WrappedKey};
use kms::{BUILT_IN, BUILT_IN_KEY, KeyServer, StaticKeys};
use store::ObjectMetadata;
use types::{Etag, RecordHeader};

/// The parameters of a re-wrap job.
pub(super) struct JobSpec<'a> {
    /// The job ID, which is also the key generation that the job started.
    pub(super) id: u64,
    pub(super) batch: Option<&'a KeyRotateSpec>,
    /// The latest key generation.
    pub(super) generation: u64,
    pub(super) source: &'a dyn KeyServer,
}

/// The encryption settings that an object should have.
pub(super) struct Target {
    /// The master key's name, or `None` for the default key.
    pub(super) master: Option<String>,
    /// The SSE-KMS encryption context, or `None` for SSE-S3.
    pub(super) context: Option<String>,
}

impl JobSpec<'_> {
    /// Returns the key prefix to process in `bucket`, or `None` if the job skips the bucket.
    pub(super) fn prefix(&self, bucket: &str) -> Option<&str> {
        match self.batch {
            None => Some(""),
            Some(batch) => (batch.bucket == bucket).then_some(&batch.prefix),
        }
    }

    /// Returns the target settings, or `None` if the job does not apply to the object.
    pub(super) fn target(
        &self,
        kind: &EnvelopeKind,
        header: &RecordHeader,
        metadata: &ObjectMetadata,
    ) -> Option<Target> {
        let current = kind.key()?;
        let Some(batch) = self.batch else {
            // The built-in default key was not a client's choice, and no other source has a key of
            // that name, so it maps to the new source's default.
            let is_explicit =
                current.master != BUILT_IN_KEY || current.source == self.source.kind();
            let context = kind.context().map(str::to_owned);
            let master = (context.is_some() && is_explicit).then(|| current.master.clone());
            return Some(Target { master, context });
        };
        let is_selected = batch.written_ms.contains(&header.modified.as_millis())
            && batch
                .master
                .as_ref()
                .is_none_or(|master| *master == current.master)
            && matches_any(&batch.tags, metadata.tags.iter())
            && matches_any(
                &batch.metadata,
                metadata.headers.iter().chain(&metadata.user),
            );
        let (master, context) = match &batch.encryption {
            // Stay with SSE-KMS: clients expect an SSE-S3 ETag to be the MD5 of the plaintext, and
            // this one is not.
            Encryption::SseS3
                if kind.context().is_some() && matches!(header.etag, Etag::Md5(_)) =>
            {
                (None, Some(String::new()))
            }
            Encryption::SseS3 => (None, None),
            Encryption::SseKms(master) => (master.clone(), Some(batch.context.clone())),
        };
        is_selected.then_some(Target { master, context })
    }

    /// Returns whether `current` is known to use the same master key and key version as `new`.
    pub(super) fn is_up_to_date(&self, current: &WrappedKey, new: &WrappedKey) -> bool {
        let is_same_version = match new.source.as_str() {
            BUILT_IN | StaticKeys::KIND => current.wrapped == new.wrapped,
            // A key server can rotate keys without notifying the cluster.
            _ => current.generation >= self.id,
        };
        (&current.source, &current.master) == (&new.source, &new.master)
            && is_same_version
            && (self.batch.is_none() || current.generation >= self.id)
    }
}

/// Returns whether `filters` is empty or any of them matches one of the pairs.
fn matches_any<'a>(
    filters: &[(String, String)],
    mut pairs: impl Iterator<Item = &'a (String, String)>,
) -> bool {
    let is_match = |(name, value): &(String, String)| {
        filters
            .iter()
            .any(|(filter_name, pattern)| filter_name == name && wildcard_match(pattern, value))
    };
    filters.is_empty() || pairs.any(is_match)
}
