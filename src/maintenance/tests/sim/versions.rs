//! The history of a key: what was shown stays until it is deleted, what was deleted stays so, and nothing turns up
//! between versions that were shown.

use std::collections::BTreeSet;

use store::{Error, ListRequest, ListedVersion, VersionsRequest};
use types::{SequenceNumber, VersionId};

use crate::clients::{Client, key};
use crate::rng::Rng;

/// What clients know of the versions of a key.
#[derive(Debug, Clone, Default)]
pub(crate) struct KnownVersions {
    /// Acknowledged, or listed.
    observed: BTreeSet<SequenceNumber>,
    /// Somebody asked for their deletion.
    delete_requested: BTreeSet<SequenceNumber>,
    /// That was acknowledged, or seen.
    deleted: BTreeSet<SequenceNumber>,
    /// The newest that was listed.
    newest_listed: Option<SequenceNumber>,
}

fn created_seq_of(version: VersionId) -> Option<SequenceNumber> {
    match version {
        VersionId::Versioned(created_seq) => Some(created_seq),
        VersionId::Null => None,
    }
}

impl KnownVersions {
    pub(crate) fn record_write(&mut self, version: VersionId) {
        self.observed.extend(created_seq_of(version));
    }

    /// Judges a list by what was known `before` it was asked for.
    fn check_listing(
        &mut self,
        before: &Self,
        listed: &BTreeSet<SequenceNumber>,
    ) -> Result<(), String> {
        let missing = &before.observed - listed;
        if let Some(lost) = missing.difference(&self.delete_requested).next() {
            return Err(format!("version {lost:?} is lost"));
        }
        if let Some(resurrected) = listed.intersection(&before.deleted).next() {
            return Err(format!("version {resurrected:?} is back"));
        }
        if let Some(late) = listed
            .difference(&before.observed)
            .find(|new| Some(**new) < before.newest_listed)
        {
            return Err(format!("version {late:?} turns up between others"));
        }
        self.deleted.extend(missing);
        self.observed.extend(listed);
        self.newest_listed = self.newest_listed.max(listed.last().copied());
        Ok(())
    }
}

impl Client {
    /// Lists the versions of a key, the oldest first; none if nobody would say.
    pub(crate) async fn list_versions(&self, number: usize) -> Result<Vec<SequenceNumber>, String> {
        let before = self.history.versions.lock()[number].clone();
        let started = self.world.net.elapsed();
        let keys = ListRequest {
            bucket: self.bucket,
            prefix: key(number).as_str().to_owned(),
            after: None,
            delimiter: None,
            max_entries: 1_000,
        };
        let request = VersionsRequest {
            keys,
            after_version: None,
        };
        let Some(Ok(page)) = self.call_listing(self.store.list_versions(&request)).await else {
            return Ok(Vec::new());
        };
        let listed = page.entries.iter().filter_map(|entry| match entry {
            ListedVersion::Version { header, .. } => created_seq_of(header.version),
            ListedVersion::Prefix(_) => None,
        });
        let listed = listed.collect();
        tracing::debug!(at = ?self.world.net.elapsed(), ?started, "key{number} has {listed:?}");
        let result = self.history.versions.lock()[number].check_listing(&before, &listed);
        result.map_err(|error| format!("key {number}: {error}"))?;
        Ok(listed.into_iter().collect())
    }

    /// Reads an older version, and perhaps deletes it. The current one stays what it is.
    pub(crate) async fn prune_old_version(&self, key: usize, rng: &mut Rng) -> Result<(), String> {
        let mut older = self.list_versions(key).await?;
        older.pop();
        let Some(created_seq) = older.get(rng.below(older.len())).copied() else {
            return Ok(());
        };
        let (version, known) = (
            Some(VersionId::Versioned(created_seq)),
            &self.history.versions,
        );
        if let Some(Err(error @ (Error::NoSuchKey | Error::NoSuchVersion | Error::Damaged))) =
            self.call(self.read_body(key, version)).await
            && !known.lock()[key].delete_requested.contains(&created_seq)
        {
            return Err(format!(
                "key {key}: version {created_seq:?} is listed, and: {error}"
            ));
        }
        if !rng.one_in(4) {
            known.lock()[key].delete_requested.insert(created_seq);
            if self.remove(key, version).await {
                known.lock()[key].deleted.insert(created_seq);
            }
        }
        Ok(())
    }
}
