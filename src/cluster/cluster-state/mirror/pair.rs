//! Lets a cluster node with two drives keep its vote when one fails.
//!
//! A majority would need both. The remaining drive therefore records that the other is excluded,
//! and the other's copy is replaced, not read, when it returns. A drive that is too full to store a
//! snapshot in chunks is excluded in the same way.

use std::collections::BTreeMap;
use std::sync::Arc;
use std::time::Duration;

use drive::{Drive, Status};
use serde::{Deserialize, Serialize};
use tokio::time::Instant;
use types::DriveNumber;

use super::{Mirror, PREFIX, PeerFallback, RawRecord, RecordChange, record_key, scan_all};
use crate::error::Error;
use crate::record_cipher::StateCipher;

/// Name of the record that holds the [`History`]. Absent until a drive is first excluded.
pub(super) const HISTORY_RECORD: &str = "exclusions";
/// Minimum time between attempts to readmit a drive.
const READMIT_RETRY_INTERVAL: Duration = Duration::from_secs(10);

/// A version vector of exclusions. Two copies have diverged if neither covers the other.
#[derive(Debug, Clone, Default, Serialize, Deserialize)]
struct History {
    /// Generation of the last forced recovery, which supersedes all earlier histories.
    generation: u64,
    /// Exclusions plus readmissions of each drive: odd while it is excluded.
    changes: BTreeMap<DriveNumber, u64>,
}

impl History {
    fn read(scan: &[RawRecord], cipher: &StateCipher) -> Option<Self> {
        let key = record_key(HISTORY_RECORD);
        let (_, record) = scan.iter().find(|(name, _)| *name == key)?;
        serde_json::from_slice(&cipher.decrypt(&key, record)?.1).ok()
    }

    fn count(&self, drive: DriveNumber) -> u64 {
        self.changes.get(&drive).copied().unwrap_or(0)
    }

    fn excludes(&self, drive: DriveNumber) -> bool {
        self.count(drive) % 2 == 1
    }

    fn covers(&self, other: &Self) -> bool {
        let is_covered = |(drive, count): (&DriveNumber, &u64)| self.count(*drive) >= *count;
        if self.generation == other.generation {
            other.changes.iter().all(is_covered)
        } else {
            self.generation > other.generation
        }
    }

    /// Returns the smallest history that covers both.
    fn merge(mut self, other: &Self) -> Self {
        if other.generation > self.generation {
            return other.clone();
        }
        if other.generation == self.generation {
            for (drive, count) in &other.changes {
                self.changes.insert(*drive, self.count(*drive).max(*count));
            }
        }
        self
    }
}

/// Which of two drives the mirror neither writes nor counts.
#[derive(Default)]
pub(super) struct Pair {
    has_peers: bool,
    /// While set, only the recorded position can show that the other drive is current.
    pub(super) excluded: Option<Arc<dyn Drive>>,
    history: History,
    retry_at: Option<Instant>,
    /// Whether the snapshot needs chunks, so that a full drive cannot be readmitted.
    pub(super) needs_space: bool,
    /// Whether a drive lacks a write that the recorded position may not cover yet.
    pub(super) is_position_due: bool,
}

fn accepts_writes(drive: &dyn Drive) -> bool {
    !matches!(drive.status(), Status::Offline(_) | Status::ReadOnly)
}

fn accepts_chunks(drive: &dyn Drive) -> bool {
    matches!(drive.status(), Status::Online | Status::Rebuilding)
}

impl Pair {
    /// Removes a failed or outdated drive from `drives` at startup. If no current copy remains, a
    /// cluster node must fetch the state: `fallback` is changed to that effect.
    ///
    /// # Errors
    ///
    /// [`Error::Diverged`] if the drives have diverged and no other node can supply the state.
    pub(super) async fn load(
        drives: &mut Vec<Arc<dyn Drive>>,
        cipher: &StateCipher,
        fallback: &mut PeerFallback,
    ) -> Result<Self, Error> {
        let scans = scan_all(drives, &record_key(HISTORY_RECORD)).await;
        let read = |scan: &Vec<RawRecord>| History::read(scan, cipher);
        let histories: Vec<History> = scans.iter().flatten().filter_map(read).collect();
        let history = histories.iter().fold(History::default(), History::merge);
        let has_diverged =
            !histories.is_empty() && !histories.iter().any(|own| own.covers(&history));
        let can_fetch = matches!(fallback, PeerFallback::Available | PeerFallback::Required);
        let mut this = Self {
            // A forced recovery does not use the peers, but must read the drives as the server did.
            has_peers: can_fetch || !history.changes.is_empty(),
            history,
            ..Self::default()
        };
        let current = this.find_only(drives, |drive| {
            !this.history.excludes(drive.identity().number)
        });
        let working = this.find_only(drives, accepts_writes);
        let is_outdated = working.is_some()
            && current
                .as_deref()
                .is_some_and(|drive| !accepts_writes(drive));
        if can_fetch && (has_diverged || is_outdated) {
            *fallback = PeerFallback::Required;
        } else if has_diverged {
            return Err(Error::Diverged);
        } else if let Some(current) = current
            && !(is_outdated && *fallback == PeerFallback::AcceptStale)
        {
            this.keep_only(drives, &current);
            return Ok(this);
        }
        if let Some(working) = working {
            // Without a copy on the remaining drive, an empty state would replace the real one.
            let scans = scan_all(std::slice::from_ref(&working), PREFIX).await;
            if scans.iter().flatten().any(|scan| !scan.is_empty()) {
                this.keep_only(drives, &working);
            }
        }
        Ok(this)
    }

    /// Returns the drive that passes `test`, if a cluster node has two and the other fails it.
    fn find_only(
        &self,
        drives: &[Arc<dyn Drive>],
        test: impl Fn(&dyn Drive) -> bool,
    ) -> Option<Arc<dyn Drive>> {
        let [first, second] = drives else { return None };
        match (self.has_peers, test(first.as_ref()), test(second.as_ref())) {
            (true, true, false) => Some(Arc::clone(first)),
            (true, false, true) => Some(Arc::clone(second)),
            _ => None,
        }
    }

    fn keep_only(&mut self, drives: &mut Vec<Arc<dyn Drive>>, kept: &Arc<dyn Drive>) {
        for drive in drives.extract_if(.., |drive| !Arc::ptr_eq(drive, kept)) {
            tracing::info!(
                drive = drive.endpoint(),
                "no longer storing the cluster state on this drive"
            );
            self.excluded = Some(drive);
        }
    }
}

impl Mirror {
    /// Excludes a failed drive or readmits a returned one, without waiting for the next write.
    pub(crate) async fn refresh_pair(&mut self) -> Result<(), Error> {
        match self.update_pair().await {
            Some(_) => self.write(&[]).await,
            None => Ok(()),
        }
    }

    /// Excludes a drive that is too full to store chunks, if the other has space.
    pub(super) async fn exclude_full_drive(&mut self) -> Result<(), Error> {
        self.pair.needs_space = true;
        // The remaining drive may be a replacement that lacks earlier records.
        if let Some(kept) = self.pair.find_only(&self.drives, accepts_chunks)
            && let Ok(scan) = kept.meta_scan(PREFIX.into()).await
            && self.recover_drive(kept.as_ref(), &scan).await
        {
            self.pair.keep_only(&mut self.drives, &kept);
        }
        self.refresh_pair().await
    }

    /// Updates the counted drives. Returns the record that the next write must include, if any.
    pub(super) async fn update_pair(&mut self) -> Option<RecordChange> {
        if let Some(drive) = self.pair.excluded.clone()
            && accepts_writes(drive.as_ref())
            && self.pair.retry_at.is_none_or(|due| due <= Instant::now())
            && !self.readmit(drive.as_ref()).await
        {
            self.pair.retry_at = Some(Instant::now() + READMIT_RETRY_INTERVAL);
        }
        if let Some(working) = self.pair.find_only(&self.drives, accepts_writes) {
            self.pair.keep_only(&mut self.drives, &working);
        }
        let history = &mut self.pair.history;
        let counted = self.drives.iter().map(|drive| (drive, false));
        for (drive, is_excluded) in counted.chain(self.pair.excluded.iter().zip([true])) {
            let number = drive.identity().number;
            if history.excludes(number) != is_excluded {
                *history.changes.entry(number).or_default() += 1;
            }
        }
        history.generation = history.generation.max(self.sequence >> 48);
        if history.changes.is_empty() {
            return None;
        }
        let content = serde_json::to_vec(history).ok();
        let stored = self.newest.get(&record_key(HISTORY_RECORD));
        let is_stored = stored.map(|(_, stored)| stored) == content.as_ref();
        let name = HISTORY_RECORD.to_owned();
        (!is_stored).then_some(RecordChange { name, content })
    }

    /// Replaces the excluded drive's copy with the current one. Returns whether it counts again.
    async fn readmit(&mut self, drive: &dyn Drive) -> bool {
        if self.pair.needs_space && !accepts_chunks(drive) {
            return false;
        }
        let Ok(scan) = drive.meta_scan(PREFIX.into()).await else {
            return false;
        };
        if History::read(&scan, &self.cipher).is_some_and(|own| !self.pair.history.covers(&own)) {
            tracing::error!(drive = drive.endpoint(), "{}", Error::Diverged);
            return false;
        }
        if self.replace_copy(drive, &scan).await.is_err() {
            return false;
        }
        tracing::info!(
            drive = drive.endpoint(),
            "storing the cluster state on this drive again"
        );
        self.drives.extend(self.pair.excluded.take());
        true
    }
}

#[cfg(test)]
mod tests {
    use drive::{Fault, MemoryDrive};

    use super::*;
    use crate::mirror::MirrorScan;
    use crate::secret::ClusterSecret;

    struct Node([MemoryDrive; 2], StateCipher);

    impl Node {
        async fn new() -> Self {
            let cipher = StateCipher::new(&ClusterSecret::generate().unwrap());
            let node = Self([0, 1].map(MemoryDrive::at), cipher);
            write(&mut node.open(&[0, 1]).await.0, "initial").await;
            node
        }

        fn attach(&self, online: &[u16]) -> Vec<Arc<dyn Drive>> {
            for drive in &self.0 {
                if online.contains(&drive.identity().number.as_u16()) {
                    drive.clear_fault(Fault::Offline);
                } else {
                    drive.inject_fault(Fault::Offline);
                }
            }
            Vec::from_iter(self.0.iter().map(|drive| Arc::new(drive.clone()) as _))
        }

        async fn open(&self, online: &[u16]) -> (Mirror, Vec<u8>) {
            let scan = MirrorScan::read(
                self.attach(online),
                self.1.clone(),
                PeerFallback::Available,
                0,
            );
            let (mirror, mut records) = scan.await.unwrap().open().await.unwrap();
            (mirror, records.remove("vote").unwrap_or_default())
        }
    }

    async fn write(mirror: &mut Mirror, content: &str) {
        let name = "vote".to_owned();
        let content = Some(content.into());
        mirror
            .write(&[RecordChange { name, content }])
            .await
            .unwrap();
    }

    #[tokio::test]
    async fn either_drive_continues_alone_and_updates_the_other_on_its_return() {
        for survivor in [0, 1] {
            let node = Node::new().await;
            let (mut mirror, _) = node.open(&[0, 1]).await;
            node.attach(&[survivor]);
            write(&mut mirror, "alone").await;
            assert_eq!(node.open(&[survivor]).await.1, b"alone");
            let (mut mirror, content) = node.open(&[0, 1]).await;
            assert_eq!(content, b"alone");
            mirror.refresh_pair().await.unwrap();
            let (mut mirror, content) = node.open(&[1 - survivor]).await;
            assert_eq!(content, b"alone");
            write(&mut mirror, "other").await;
            assert_eq!(node.open(&[0, 1]).await.1, b"other");
        }
    }

    #[tokio::test]
    async fn diverged_drives_are_kept_apart_until_a_recovery_chooses_one() {
        let node = Node::new().await;
        write(&mut node.open(&[0]).await.0, "first").await;
        let (mut mirror, _) = node.open(&[1]).await;
        write(&mut mirror, "second").await;
        let both = node.attach(&[0, 1]);
        write(&mut mirror, "second again").await;
        assert!(matches!(
            Mirror::open(both, node.1.clone()).await,
            Err(Error::Diverged)
        ));
        let (mut mirror, records) = Mirror::open(node.attach(&[0]), node.1.clone())
            .await
            .unwrap();
        assert_eq!(records["vote"], b"first");
        mirror.advance_to_generation(1);
        write(&mut mirror, "chosen").await;
        assert_eq!(node.open(&[0, 1]).await.1, b"chosen");
    }
}
