//! The version history oracle. An observed version stays until it is deleted, a deleted version
//! never returns, and no version appears between versions that were already listed.

use std::collections::BTreeSet;

use store::{Error, ListRequest, ListedVersion, VersionsRequest};
use types::{SequenceNumber, VersionId};

use crate::clients::{Client, key};
use crate::rng::Rng;

/// What clients know of the versions of a key.
#[derive(Debug, Clone, Default)]
pub(crate) struct KnownVersions {
    /// Versions that were acknowledged or listed.
    observed: BTreeSet<SequenceNumber>,
    /// Versions that a client has tried to delete.
    delete_requested: BTreeSet<SequenceNumber>,
    /// Versions whose deletion was acknowledged or observed.
    deleted: BTreeSet<SequenceNumber>,
    /// The newest version in any listing.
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

    /// Checks a listing against what was known `before` it was requested, and records it.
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
            return Err(format!("deleted version {resurrected:?} reappeared"));
        }
        if let Some(late) = listed
            .difference(&before.observed)
            .find(|new| Some(**new) < before.newest_listed)
        {
            return Err(format!("version {late:?} appeared between listed versions"));
        }
        self.deleted.extend(missing);
        self.observed.extend(listed);
        self.newest_listed = self.newest_listed.max(listed.last().copied());
        Ok(())
    }
}

impl Client {
    /// Lists and checks a key's versions, oldest first. Returns none if the listing was
    /// unavailable.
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

    /// Reads a random non-current version and usually deletes it.
    pub(crate) async fn prune_old_version(&self, key: usize, rng: &mut Rng) -> Result<(), String> {
        let mut older = self.list_versions(key).await?;
        older.pop();
        let Some(created_seq) = older.get(rng.below(older.len())).copied() else {
            return Ok(());
        };
        let version = Some(VersionId::Versioned(created_seq));
        let known = &self.history.versions;
        if let Some(Err(error @ (Error::NoSuchKey | Error::NoSuchVersion | Error::Damaged))) =
            self.call(self.read_body(key, version)).await
            && !known.lock()[key].delete_requested.contains(&created_seq)
        {
            return Err(format!(
                "key {key}: version {created_seq:?} is listed but unreadable: {error}"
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
