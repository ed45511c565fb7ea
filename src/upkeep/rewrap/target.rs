//! Which key a job wants an object to have.

use auth::is_like;
use kms::{BUILT_IN, BUILT_IN_KEY, KeyServer, StaticKeys};
use ledger::{Batch, Encryption};
use seal::{Kind, WrappedKey};
use store::Properties;
use types::{Etag, Head};

/// What a job is after.
pub(super) struct Aim<'a> {
    /// The era that it began.
    pub(super) id: u64,
    pub(super) batch: Option<&'a Batch>,
    /// The newest one.
    pub(super) era: u64,
    pub(super) source: &'a dyn KeyServer,
}

/// How an object is to be encrypted.
pub(super) struct Target {
    /// `None`: the default key.
    pub(super) master: Option<String>,
    /// `None`: SSE-S3.
    pub(super) context: Option<String>,
}

impl Aim<'_> {
    /// What the keys begin with that it looks at in a bucket, if any.
    pub(super) fn prefix(&self, bucket: &str) -> Option<&str> {
        match self.batch {
            None => Some(""),
            Some(batch) => (batch.bucket == bucket).then_some(&batch.prefix),
        }
    }

    /// `None` if the job is not about this object.
    pub(super) fn target(&self, kind: &Kind, head: &Head, of: &Properties) -> Option<Target> {
        let had = kind.key()?;
        let Some(batch) = self.batch else {
            // Nobody chose the built-in default, and no other source has a key of its name.
            let is_chosen = had.master != BUILT_IN_KEY || had.source == self.source.kind();
            let context = kind.context().map(str::to_owned);
            let master = (context.is_some() && is_chosen).then(|| had.master.clone());
            return Some(Target { master, context });
        };
        let is_meant = batch.written_ms.contains(&head.modified.as_millis())
            && batch
                .master
                .as_ref()
                .is_none_or(|master| *master == had.master)
            && has_one(&batch.tags, of.tags.iter())
            && has_one(&batch.metadata, of.headers.iter().chain(&of.user));
        let (master, context) = match &batch.encryption {
            // Clients take the entity tag of SSE-S3 for the MD5 of the bytes, which this one is not.
            Encryption::Server if kind.context().is_some() && matches!(head.etag, Etag::Md5(_)) => {
                (None, Some(String::new()))
            }
            Encryption::Server => (None, None),
            Encryption::Named(master) => (master.clone(), Some(batch.context.clone())),
        };
        is_meant.then_some(Target { master, context })
    }

    /// Whether a bucket key is known to be under the same version of the same master key as a new one.
    pub(super) fn is_as_good(&self, had: &WrappedKey, new: &WrappedKey) -> bool {
        let is_same_version = match new.source.as_str() {
            BUILT_IN | StaticKeys::KIND => had.wrapped == new.wrapped,
            // A key server may rotate keys without any node hearing of it.
            _ => had.era >= self.id,
        };
        (&had.source, &had.master) == (&new.source, &new.master)
            && is_same_version
            && (self.batch.is_none() || had.era >= self.id)
    }
}

/// Whether one of the pairs is wanted, if any are.
fn has_one<'a>(
    wanted: &[(String, String)],
    mut pairs: impl Iterator<Item = &'a (String, String)>,
) -> bool {
    let is_wanted = |(name, value): &(String, String)| {
        wanted
            .iter()
            .any(|(known, pattern)| known == name && is_like(pattern, value))
    };
    wanted.is_empty() || pairs.any(is_wanted)
}
