//! Keeps a node's copy of the cluster state usable when a whole pool fails (decision 0036).
//!
//! A pool with more than half of its local drives down is excluded from the mirror's majority. The
//! other pools record that, so the pool's copy is replaced, not read, when it returns. A pool that
//! is too full to store a snapshot in chunks is excluded in the same way (decision 0039).

use std::collections::{BTreeMap, BTreeSet};
use std::sync::Arc;
use std::time::Duration;

use drive::{Drive, Status};
use futures_util::future::join_all;
use serde::{Deserialize, Serialize};
use tokio::time::Instant;

use super::catch_up::{Update, encrypted_write, update_drive};
use super::{
    Mirror, PREFIX, PeerFallback, RawRecord, RecordChange, record_key, scan_all, scan_within,
};
use crate::error::Error;
use crate::record_cipher::StateCipher;

/// Name of the record that holds the [`History`]. Absent until a pool is first excluded.
pub(super) const HISTORY_RECORD: &str = "exclusions";
/// Minimum time between attempts to readmit a pool.
const READMIT_RETRY_INTERVAL: Duration = Duration::from_secs(10);

type Drives = Vec<Arc<dyn Drive>>;

/// A version vector of exclusions. Two copies have diverged if neither covers the other.
#[derive(Debug, Clone, Default, Serialize, Deserialize)]
struct History {
    /// Generation of the last forced recovery, which supersedes all earlier histories.
    generation: u64,
    /// Exclusions plus readmissions of each pool: odd while it is excluded.
    changes: BTreeMap<u16, u64>,
}

impl History {
    fn read(scan: &[RawRecord], cipher: &StateCipher) -> Option<Self> {
        let key = record_key(HISTORY_RECORD);
        let (_, record) = scan.iter().find(|(name, _)| *name == key)?;
        serde_json::from_slice(&cipher.decrypt(&key, record)?.1).ok()
    }

    fn count(&self, pool: u16) -> u64 {
        self.changes.get(&pool).copied().unwrap_or(0)
    }

    fn excludes(&self, pool: u16) -> bool {
        self.count(pool) % 2 == 1
    }

    fn covers(&self, other: &Self) -> bool {
        let is_covered = |(pool, count): (&u16, &u64)| self.count(*pool) >= *count;
        match self.generation == other.generation {
            true => other.changes.iter().all(is_covered),
            false => self.generation > other.generation,
        }
    }

    /// Returns the smallest history that covers both.
    fn merge(mut self, other: &Self) -> Self {
        if other.generation > self.generation {
            return other.clone();
        }
        if other.generation == self.generation {
            for (pool, count) in &other.changes {
                self.changes.insert(*pool, self.count(*pool).max(*count));
            }
        }
        self
    }
}

/// The drives that the mirror neither writes nor counts.
#[derive(Default)]
pub(super) struct Exclusions {
    drives: Drives,
    history: History,
    retry_at: Option<Instant>,
    /// Whether the snapshot needs chunks, so that a full pool cannot be readmitted.
    pub(super) needs_space: bool,
}

/// Counts the replies to one write by pool. Any counted pool may be the only survivor, so a write
/// waits until each has stored it on a majority of its drives or has no reply outstanding.
pub(super) struct PoolReplies(BTreeMap<u16, ReplyCount>);

#[derive(Default)]
struct ReplyCount {
    drives: usize,
    replied: usize,
    stored: usize,
}

impl PoolReplies {
    pub(super) fn new(drives: &[Arc<dyn Drive>]) -> Self {
        let mut pools: BTreeMap<u16, ReplyCount> = BTreeMap::new();
        for drive in drives {
            pools.entry(drive.identity().pool).or_default().drives += 1;
        }
        Self(pools)
    }

    pub(super) fn record(&mut self, pool: u16, is_stored: bool) {
        if let Some(count) = self.0.get_mut(&pool) {
            count.replied += 1;
            count.stored += usize::from(is_stored);
        }
    }

    pub(super) fn is_complete(&self) -> bool {
        let mut counts = self.0.values();
        counts.all(|count| 2 * count.stored > count.drives || count.replied == count.drives)
    }
}

fn pools_of(drives: &[Arc<dyn Drive>]) -> BTreeSet<u16> {
    drives.iter().map(|drive| drive.identity().pool).collect()
}

/// Returns the pools in which at least half of these drives accept writes.
fn working_pools(drives: &[Arc<dyn Drive>]) -> BTreeSet<u16> {
    pools_where(drives, |status| {
        !matches!(status, Status::Offline(_) | Status::ReadOnly)
    })
}

fn accepts_chunks(status: &Status) -> bool {
    matches!(status, Status::Online | Status::Rebuilding)
}

/// Returns the pools in which at least half of these drives have a usable status.
fn pools_where(drives: &[Arc<dyn Drive>], is_usable: fn(&Status) -> bool) -> BTreeSet<u16> {
    let mut surplus: BTreeMap<u16, i32> = BTreeMap::new();
    for drive in drives {
        let is_down = !is_usable(&drive.status());
        *surplus.entry(drive.identity().pool).or_default() += if is_down { -1 } else { 1 };
    }
    surplus.retain(|_, surplus| *surplus >= 0);
    surplus.into_keys().collect()
}

/// Returns the drives of which a majority must store a node's cluster state.
pub fn without_failed_pools(mut drives: Vec<Arc<dyn Drive>>) -> Vec<Arc<dyn Drive>> {
    let working = working_pools(&drives);
    drives.retain(|drive| working.is_empty() || working.contains(&drive.identity().pool));
    drives
}

impl Exclusions {
    /// Returns how many of the counted drives must respond at startup. Half suffice to read, if a
    /// pool has returned that completes the majority for writes.
    pub(super) fn quorum(&self, counted: usize) -> usize {
        match working_pools(&self.drives).is_empty() {
            true => counted / 2 + 1,
            false => counted.div_ceil(2),
        }
    }

    /// Removes failed and outdated pools from `drives` at startup. If pools have diverged, a
    /// cluster node must discard its copy: `fallback` is changed to that effect.
    ///
    /// # Errors
    ///
    /// [`Error::Diverged`] if pools have diverged and no other node can supply the state.
    pub(super) async fn load(
        drives: &mut Drives,
        cipher: &StateCipher,
        fallback: &mut PeerFallback,
    ) -> Result<Self, Error> {
        let scans = scan_all(drives, b"raft/exclusions").await;
        let read = |scan: &Vec<RawRecord>| History::read(scan, cipher);
        let histories: Vec<History> = scans.iter().flatten().filter_map(read).collect();
        let mut this = Self {
            history: histories.iter().fold(History::default(), History::merge),
            ..Self::default()
        };
        let has_diverged =
            !histories.is_empty() && !histories.iter().any(|it| it.covers(&this.history));
        let working = working_pools(drives);
        let mut current = pools_of(drives);
        current.retain(|pool| !this.history.excludes(*pool));
        let is_outdated =
            !current.is_empty() && !working.is_empty() && current.is_disjoint(&working);
        match fallback {
            PeerFallback::Available | PeerFallback::Required if has_diverged || is_outdated => {
                *fallback = PeerFallback::Required
            }
            _ if has_diverged => return Err(Error::Diverged),
            PeerFallback::AcceptStale if is_outdated => {}
            _ => this.keep_only(drives, &current),
        }
        // Without a copy on the remaining drives, an empty state would replace the real one.
        let working = working_pools(drives);
        if working != pools_of(drives) && has_records(drives, &working).await {
            this.keep_only(drives, &working);
        }
        Ok(this)
    }

    /// Excludes all other pools, unless none would remain.
    fn keep_only(&mut self, drives: &mut Drives, pools: &BTreeSet<u16>) {
        if pools.is_empty() {
            return;
        }
        for pool in pools_of(drives).difference(pools) {
            tracing::info!(
                pool,
                "no longer storing the cluster state on this pool's local drives"
            );
        }
        let is_kept = |drive: &Arc<dyn Drive>| pools.contains(&drive.identity().pool);
        let excluded = drives.iter().filter(|drive| !is_kept(drive));
        self.drives.extend(excluded.cloned());
        drives.retain(is_kept);
    }
}

async fn has_records(drives: &[Arc<dyn Drive>], pools: &BTreeSet<u16>) -> bool {
    let mut drives = drives.to_vec();
    drives.retain(|drive| pools.contains(&drive.identity().pool));
    let scans = scan_all(&drives, PREFIX).await;
    scans.iter().flatten().any(|scan| !scan.is_empty())
}

impl Mirror {
    /// Excludes failed pools and readmits returned ones without waiting for the next write.
    pub(crate) async fn refresh_pools(&mut self) -> Result<(), Error> {
        match self.update_exclusions().await? {
            Some(_) => self.write(&[]).await,
            None => Ok(()),
        }
    }

    /// Excludes the pools that are too full to store chunks, if the others can form a quorum.
    pub(super) async fn exclude_full_pools(&mut self) -> Result<(), Error> {
        self.exclusions.needs_space = true;
        let kept = pools_where(&self.drives, accepts_chunks);
        if kept == pools_of(&self.drives) {
            return Ok(());
        }
        let mut drives = self.drives.clone();
        drives.retain(|drive| kept.contains(&drive.identity().pool));
        // The majority that stored an earlier record may lie in the full pools.
        let scans = scan_within(&drives, PREFIX, Duration::ZERO).await;
        let mut updated = 0;
        for (drive, scan) in drives.iter().zip(scans) {
            if let Ok(scan) = scan
                && accepts_chunks(&drive.status())
            {
                updated += usize::from(self.recover_drive(drive.as_ref(), &scan).await);
            }
        }
        if 2 * updated <= drives.len() {
            return Ok(());
        }
        for pool in pools_of(&self.drives).difference(&kept) {
            tracing::warn!(pool, "pool is too full to store the cluster state");
        }
        self.exclusions.keep_only(&mut self.drives, &kept);
        self.refresh_pools().await?;
        // The exclusion is durable now, so the next attempt to readmit marks the full pools.
        self.exclusions.retry_at = None;
        self.refresh_pools().await
    }

    /// Updates the counted drives. Returns the record that the next write must include, if any.
    pub(super) async fn update_exclusions(&mut self) -> Result<Option<RecordChange>, Error> {
        let retry_at = self.exclusions.retry_at;
        if retry_at.is_none_or(|due| due <= Instant::now()) {
            for pool in working_pools(&self.exclusions.drives) {
                if !self.readmit(pool).await? {
                    self.exclusions.retry_at = Some(Instant::now() + READMIT_RETRY_INTERVAL);
                }
            }
        }
        let working = working_pools(&self.drives);
        self.exclusions.keep_only(&mut self.drives, &working);
        let excluded = pools_of(&self.exclusions.drives);
        let history = &mut self.exclusions.history;
        for pool in pools_of(&self.drives).union(&excluded) {
            if history.excludes(*pool) != excluded.contains(pool) {
                *history.changes.entry(*pool).or_default() += 1;
            }
        }
        history.generation = history.generation.max(self.sequence >> 48);
        if history.changes.is_empty() {
            return Ok(None);
        }
        let content = serde_json::to_vec(history).ok();
        let stored = self.newest.get(&record_key(HISTORY_RECORD));
        let is_stored = stored.map(|(_, stored)| stored) == content.as_ref();
        let name = HISTORY_RECORD.to_owned();
        Ok((!is_stored).then_some(RecordChange { name, content }))
    }

    /// Replaces a pool's copy with the current one. Returns whether the pool counts again.
    async fn readmit(&mut self, pool: u16) -> Result<bool, Error> {
        let excluded = self.exclusions.drives.iter().cloned();
        let (drives, rest): (Drives, Drives) = excluded.partition(|it| it.identity().pool == pool);
        let is_full =
            self.exclusions.needs_space && pools_where(&drives, accepts_chunks).is_empty();
        let history_key = record_key(HISTORY_RECORD);
        let prefix = if is_full { &history_key[..] } else { PREFIX };
        let scans = scan_within(&drives, prefix, Duration::ZERO).await;
        let has_diverged = |scan: &Vec<RawRecord>| {
            History::read(scan, &self.cipher).is_some_and(|it| !self.exclusions.history.covers(&it))
        };
        if scans.iter().flatten().any(has_diverged) {
            tracing::error!(pool, "{}", Error::Diverged);
            return Ok(false);
        }
        if is_full {
            let copies = drives.iter().zip(&scans);
            let copies = copies.filter_map(|(drive, scan)| Some((drive, scan.as_ref().ok()?)));
            join_all(copies.map(|(drive, scan)| self.mark_outdated(drive.as_ref(), scan))).await;
            return Ok(false);
        }
        let mut updated = 0;
        for (drive, scan) in drives.iter().zip(scans) {
            let Ok(scan) = scan else { continue };
            updated += usize::from(self.replace_copy(drive.as_ref(), &scan).await.is_ok());
        }
        if 2 * updated < drives.len() {
            return Ok(false);
        }
        tracing::info!(
            pool,
            "storing the cluster state on this pool's local drives again"
        );
        self.drives.extend(drives);
        self.exclusions.drives = rest;
        Ok(true)
    }

    /// Records on a drive that its pool is excluded, so that a start without the other pools does
    /// not use its copy. The next attempt to readmit the pool repeats a failed write.
    async fn mark_outdated(&self, drive: &dyn Drive, scan: &[RawRecord]) {
        let (key, pool) = (record_key(HISTORY_RECORD), drive.identity().pool);
        let Some((sequence, content)) = self.newest.get(&key) else {
            return;
        };
        let excludes = |history: Option<History>| history.is_some_and(|it| it.excludes(pool));
        if excludes(serde_json::from_slice(content).ok())
            && !excludes(History::read(scan, &self.cipher))
            && let Ok(write) = encrypted_write(&self.cipher, key, *sequence, content)
        {
            let _ = drive.meta_write(vec![write]).await;
        }
    }

    async fn replace_copy(
        &self,
        drive: &dyn Drive,
        scan: &[RawRecord],
    ) -> Result<(), drive::Error> {
        if let Some(chunks) = &self.chunks {
            chunks.copy_to(drive, &self.cipher).await?;
        }
        let replaced = update_drive(drive, scan, &self.newest, &self.cipher, Update::Replace);
        replaced.await.map(drop)
    }
}

#[cfg(test)]
mod tests {
    use drive::{Fault, Identity, MemoryDrive};

    use super::*;
    use crate::secret::ClusterSecret;

    /// A node with two drives in pool 0 and four in pool 1.
    struct Node(Vec<MemoryDrive>, StateCipher);

    impl Node {
        async fn new() -> Self {
            let drive = |drive_index| {
                let (pool, identity) = (
                    u16::from(drive_index > 1),
                    MemoryDrive::at(0, drive_index).identity(),
                );
                MemoryDrive::new(Identity { pool, ..identity }, 0)
            };
            let cipher = StateCipher::new(&ClusterSecret::generate().unwrap());
            let node = Self((0..6).map(drive).collect(), cipher);
            write(&mut node.open(&[0, 1]).await.unwrap().0, "initial").await;
            node
        }

        fn attach(&self, pools: &[u16]) {
            for drive in &self.0 {
                match pools.contains(&drive.identity().pool) {
                    true => drive.clear_fault(Fault::Offline),
                    false => drive.inject_fault(Fault::Offline),
                }
            }
        }

        async fn open(&self, pools: &[u16]) -> Result<(Mirror, Vec<u8>), Error> {
            self.attach(pools);
            let drives = self.0.iter().map(|drive| Arc::new(drive.clone()) as _);
            let (mirror, mut records) = Mirror::open(drives.collect(), self.1.clone()).await?;
            Ok((mirror, records.remove("vote").unwrap_or_default()))
        }
    }

    async fn write(mirror: &mut Mirror, content: &str) {
        let (name, content) = ("vote".to_owned(), Some(content.into()));
        mirror
            .write(&[RecordChange { name, content }])
            .await
            .unwrap();
    }

    #[tokio::test]
    async fn either_pool_continues_alone_and_updates_the_other_on_its_return() {
        for survivor in [0, 1] {
            let node = Node::new().await;
            let (mut mirror, _) = node.open(&[0, 1]).await.unwrap();
            node.attach(&[survivor]);
            write(&mut mirror, "alone").await;
            assert_eq!(node.open(&[survivor]).await.unwrap().1, b"alone");
            let (mut mirror, content) = node.open(&[0, 1]).await.unwrap();
            assert_eq!(content, b"alone");
            mirror.refresh_pools().await.unwrap();
            let (mut mirror, content) = node.open(&[1 - survivor]).await.unwrap();
            assert_eq!(content, b"alone");
            write(&mut mirror, "other").await;
            assert_eq!(node.open(&[0, 1]).await.unwrap().1, b"other");
        }
    }

    #[tokio::test]
    async fn diverged_pools_are_kept_apart_until_a_recovery_chooses_one() {
        let node = Node::new().await;
        write(&mut node.open(&[0]).await.unwrap().0, "first").await;
        let (mut mirror, _) = node.open(&[1]).await.unwrap();
        write(&mut mirror, "second").await;
        node.attach(&[0, 1]);
        write(&mut mirror, "second again").await;
        assert!(matches!(node.open(&[0, 1]).await, Err(Error::Diverged)));
        let (mut mirror, content) = node.open(&[0]).await.unwrap();
        assert_eq!(content, b"first");
        mirror.advance_to_generation(1);
        write(&mut mirror, "chosen").await;
        assert_eq!(node.open(&[0, 1]).await.unwrap().1, b"chosen");
    }

    #[tokio::test(start_paused = true)]
    async fn a_write_waits_for_a_slow_small_pool_but_not_for_its_failed_drive() {
        let node = Node::new().await;
        let (mut mirror, _) = node.open(&[0, 1]).await.unwrap();
        node.0[0].inject_fault(Fault::Stall);
        node.0[1].inject_fault(Fault::Offline);
        let mut writing = Box::pin(write(&mut mirror, "slow"));
        let early = tokio::time::timeout(Duration::from_secs(1), &mut writing).await;
        assert!(early.is_err(), "acknowledged by the larger pool alone");
        node.0[0].clear_fault(Fault::Stall);
        writing.await;
    }
}
