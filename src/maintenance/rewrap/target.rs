//! Which key a job wants an object to have.

use auth::wildcard_match;
use cluster_state::{Encryption, KeyRotateSpec};
use crypto::{EnvelopeKind, WrappedKey};
use kms::{BUILT_IN, BUILT_IN_KEY, KeyServer, StaticKeys};
use store::ObjectMetadata;
use types::{Etag, RecordHeader};

/// What a job is after.
pub(super) struct JobSpec<'a> {
    /// The era that it began.
    pub(super) id: u64,
    pub(super) batch: Option<&'a KeyRotateSpec>,
    /// The newest one.
    pub(super) generation: u64,
    pub(super) source: &'a dyn KeyServer,
}

/// How an object is to be encrypted.
pub(super) struct Target {
    /// `None`: the default key.
    pub(super) master: Option<String>,
    /// `None`: SSE-S3.
    pub(super) context: Option<String>,
}

impl JobSpec<'_> {
    /// What the keys begin with that it looks at in a bucket, if any.
    pub(super) fn prefix(&self, bucket: &str) -> Option<&str> {
        match self.batch {
            None => Some(""),
            Some(batch) => (batch.bucket == bucket).then_some(&batch.prefix),
        }
    }

    /// `None` if the job is not about this object.
    pub(super) fn target(
        &self,
        kind: &EnvelopeKind,
        header: &RecordHeader,
        metadata: &ObjectMetadata,
    ) -> Option<Target> {
        let current = kind.key()?;
        let Some(batch) = self.batch else {
            // Nobody chose the built-in default, and no other source has a key of its name.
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
            // Clients take the entity tag of SSE-S3 for the MD5 of the bytes, which this one is not.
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

    /// Whether a bucket key is known to be under the same version of the same master key as a new one.
    pub(super) fn is_up_to_date(&self, current: &WrappedKey, new: &WrappedKey) -> bool {
        let is_same_version = match new.source.as_str() {
            BUILT_IN | StaticKeys::KIND => current.wrapped == new.wrapped,
            // A key server may rotate keys without any node hearing of it.
            _ => current.generation >= self.id,
        };
        (&current.source, &current.master) == (&new.source, &new.master)
            && is_same_version
            && (self.batch.is_none() || current.generation >= self.id)
    }
}

/// Whether one of the pairs is wanted, if any are.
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
