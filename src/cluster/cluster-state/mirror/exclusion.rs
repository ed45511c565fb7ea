//! Keeps a node's copy of the cluster state usable when a whole pool fails (decision 0036).
//!
//! A pool with more than half of its local drives down is excluded from the mirror's majority. The
//! other pools record that, so the pool's copy is replaced, not read, when it returns. A pool that
//! is too full to store a snapshot in chunks is excluded in the same way (decision 0039).
//!
//! The unit of exclusion is called a group. On a cluster node with only two drives, each drive is a
//! group, because a majority would need both (decision 0075).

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

/// Name of the record that holds the [`History`]. Absent until a group is first excluded.
pub(super) const HISTORY_RECORD: &str = "exclusions";
/// Minimum time between attempts to readmit a group.
const READMIT_RETRY_INTERVAL: Duration = Duration::from_secs(10);
/// Group numbers below this one are pool numbers.
const FIRST_DRIVE_GROUP: u16 = 0x8000;

type Drives = Vec<Arc<dyn Drive>>;

/// How a node's drives form groups.
#[derive(Clone, Copy, Default)]
pub(super) enum Grouping {
    #[default]
    ByPool,
    ByDrive,
}

impl Grouping {
    fn new(drives: &[Arc<dyn Drive>], has_peers: bool) -> Self {
        if has_peers && drives.len() == 2 && groups_of(Self::ByPool, drives).len() == 1 {
            Self::ByDrive
        } else {
            Self::ByPool
        }
    }

    /// Returns the pool number, or for a single drive a number above all pools.
    pub(super) fn group_of(self, drive: &Arc<dyn Drive>) -> u16 {
        let identity = drive.identity();
        match self {
            Self::ByPool => identity.pool,
            Self::ByDrive => {
                FIRST_DRIVE_GROUP | identity.set << 8 | u16::from(identity.drive_index)
            }
        }
    }

    /// Returns the paths of a group's drives, for messages.
    fn paths(self, group: u16, drives: &[Arc<dyn Drive>]) -> String {
        let members = drives.iter().filter(|drive| self.group_of(drive) == group);
        Vec::from_iter(members.map(|drive| drive.endpoint())).join(", ")
    }
}

/// A version vector of exclusions. Two copies have diverged if neither covers the other.
#[derive(Debug, Clone, Default, Serialize, Deserialize)]
struct History {
    /// Generation of the last forced recovery, which supersedes all earlier histories.
    generation: u64,
    /// Exclusions plus readmissions of each group: odd while it is excluded.
    changes: BTreeMap<u16, u64>,
}

impl History {
    fn read(scan: &[RawRecord], cipher: &StateCipher) -> Option<Self> {
        let key = record_key(HISTORY_RECORD);
        let (_, record) = scan.iter().find(|(name, _)| *name == key)?;
        serde_json::from_slice(&cipher.decrypt(&key, record)?.1).ok()
    }

    fn count(&self, group: u16) -> u64 {
        self.changes.get(&group).copied().unwrap_or(0)
    }

    fn excludes(&self, group: u16) -> bool {
        self.count(group) % 2 == 1
    }

    fn covers(&self, other: &Self) -> bool {
        let is_covered = |(group, count): (&u16, &u64)| self.count(*group) >= *count;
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
            for (group, count) in &other.changes {
                self.changes.insert(*group, self.count(*group).max(*count));
            }
        }
        self
    }
}

/// The drives that the mirror neither writes nor counts.
#[derive(Clone, Default)]
pub(super) struct Exclusions {
    has_peers: bool,
    pub(super) grouping: Grouping,
    pub(super) drives: Drives,
    history: History,
    retry_at: Option<Instant>,
    /// Whether the snapshot needs chunks, so that a full group cannot be readmitted.
    pub(super) needs_space: bool,
    /// Whether a group lacks a write that the recorded position may not cover yet.
    pub(super) is_position_due: bool,
}

/// Counts the replies to one write by group. Any counted group may be the only survivor, so a write
/// waits until each has stored it on a majority of its drives or has no reply outstanding.
pub(super) struct GroupReplies(BTreeMap<u16, ReplyCount>);

#[derive(Default)]
struct ReplyCount {
    drives: usize,
    replied: usize,
    stored: usize,
}

impl GroupReplies {
    pub(super) fn new(grouping: Grouping, drives: &[Arc<dyn Drive>]) -> Self {
        let mut groups: BTreeMap<u16, ReplyCount> = BTreeMap::new();
        for drive in drives {
            groups.entry(grouping.group_of(drive)).or_default().drives += 1;
        }
        Self(groups)
    }

    pub(super) fn record(&mut self, group: u16, is_stored: bool) {
        if let Some(count) = self.0.get_mut(&group) {
            count.replied += 1;
            count.stored += usize::from(is_stored);
        }
    }

    /// Whether a read of one group alone could miss the write.
    pub(super) fn is_any_behind(&self) -> bool {
        self.0
            .values()
            .any(|count| 2 * count.stored <= count.drives)
    }

    pub(super) fn is_complete(&self) -> bool {
        let mut counts = self.0.values();
        counts.all(|count| 2 * count.stored > count.drives || count.replied == count.drives)
    }
}

fn groups_of(grouping: Grouping, drives: &[Arc<dyn Drive>]) -> BTreeSet<u16> {
    drives
        .iter()
        .map(|drive| grouping.group_of(drive))
        .collect()
}

/// Returns the groups in which at least half of these drives accept writes.
fn working_groups(grouping: Grouping, drives: &[Arc<dyn Drive>]) -> BTreeSet<u16> {
    groups_where(grouping, drives, |status| {
        !matches!(status, Status::Offline(_) | Status::ReadOnly)
    })
}

fn accepts_chunks(status: &Status) -> bool {
    matches!(status, Status::Online | Status::Rebuilding)
}

/// Returns the groups in which at least half of these drives have a usable status.
fn groups_where(
    grouping: Grouping,
    drives: &[Arc<dyn Drive>],
    is_usable: fn(&Status) -> bool,
) -> BTreeSet<u16> {
    let mut surplus: BTreeMap<u16, i32> = BTreeMap::new();
    for drive in drives {
        let is_down = !is_usable(&drive.status());
        *surplus.entry(grouping.group_of(drive)).or_default() += if is_down { -1 } else { 1 };
    }
    surplus.retain(|_, surplus| *surplus >= 0);
    surplus.into_keys().collect()
}

/// Returns the drives of which a majority must store a node's cluster state.
pub fn without_failed_pools(mut drives: Vec<Arc<dyn Drive>>) -> Vec<Arc<dyn Drive>> {
    let grouping = Grouping::ByPool;
    let working = working_groups(grouping, &drives);
    drives.retain(|drive| working.is_empty() || working.contains(&grouping.group_of(drive)));
    drives
}

impl Exclusions {
    /// Whether one of two drives is excluded, so that only the recorded position can show which of
    /// them is current.
    pub(super) fn relies_on_position(&self) -> bool {
        matches!(self.grouping, Grouping::ByDrive) && !self.drives.is_empty()
    }

    /// Returns how many of the counted drives must respond at startup. Half suffice to read, if a
    /// group has returned that completes the majority for writes.
    pub(super) fn quorum(&self, counted: usize) -> usize {
        let grouping = self.grouping;
        if working_groups(grouping, &self.drives).is_empty() {
            counted / 2 + 1
        } else {
            counted.div_ceil(2)
        }
    }

    /// Removes failed and outdated groups from `drives` at startup. If groups have diverged, a
    /// cluster node must discard its copy: `fallback` is changed to that effect.
    ///
    /// # Errors
    ///
    /// [`Error::Diverged`] if groups have diverged and no other node can supply the state.
    pub(super) async fn load(
        drives: &mut Drives,
        cipher: &StateCipher,
        fallback: &mut PeerFallback,
    ) -> Result<Self, Error> {
        let scans = scan_all(drives, b"raft/exclusions").await;
        let read = |scan: &Vec<RawRecord>| History::read(scan, cipher);
        let histories: Vec<History> = scans.iter().flatten().filter_map(read).collect();
        let history = histories.iter().fold(History::default(), History::merge);
        // A forced recovery does not use the peers, but must read the drives as the server did.
        let has_peers = matches!(fallback, PeerFallback::Available | PeerFallback::Required)
            || history
                .changes
                .keys()
                .any(|group| *group >= FIRST_DRIVE_GROUP);
        let grouping = Grouping::new(drives, has_peers);
        let mut this = Self {
            has_peers,
            grouping,
            history,
            ..Self::default()
        };
        let has_diverged = !histories.is_empty()
            && !histories
                .iter()
                .any(|history| history.covers(&this.history));
        let working = working_groups(grouping, drives);
        let mut current = groups_of(grouping, drives);
        current.retain(|group| !this.history.excludes(*group));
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
        let working = working_groups(grouping, drives);
        if working != groups_of(grouping, drives) && has_records(grouping, drives, &working).await {
            this.keep_only(drives, &working);
        }
        Ok(this)
    }

    /// Returns the counted drives and the exclusions for new members. Failed pools stay excluded.
    pub(super) fn regroup(&self, members: Drives) -> (Drives, Self) {
        let grouping = Grouping::new(&members, self.has_peers);
        let failed = groups_of(self.grouping, &self.drives);
        let (drives, counted) = members
            .into_iter()
            .partition(|drive| failed.contains(&drive.identity().pool));
        (
            counted,
            Self {
                grouping,
                drives,
                ..self.clone()
            },
        )
    }

    /// Excludes all other groups, unless none would remain.
    fn keep_only(&mut self, drives: &mut Drives, groups: &BTreeSet<u16>) {
        let grouping = self.grouping;
        if groups.is_empty() {
            return;
        }
        for group in groups_of(grouping, drives).difference(groups) {
            tracing::info!(
                drives = grouping.paths(*group, drives),
                "no longer storing the cluster state on these drives"
            );
        }
        let is_kept = |drive: &Arc<dyn Drive>| groups.contains(&grouping.group_of(drive));
        let excluded = drives.iter().filter(|drive| !is_kept(drive));
        self.drives.extend(excluded.cloned());
        drives.retain(is_kept);
    }
}

async fn has_records(
    grouping: Grouping,
    drives: &[Arc<dyn Drive>],
    groups: &BTreeSet<u16>,
) -> bool {
    let mut drives = drives.to_vec();
    drives.retain(|drive| groups.contains(&grouping.group_of(drive)));
    let scans = scan_all(&drives, PREFIX).await;
    scans.iter().flatten().any(|scan| !scan.is_empty())
}

impl Mirror {
    /// Excludes failed groups and readmits returned ones without waiting for the next write.
    pub(crate) async fn refresh_pools(&mut self) -> Result<(), Error> {
        match self.update_exclusions().await? {
            Some(_) => self.write(&[]).await,
            None => Ok(()),
        }
    }

    /// Excludes the groups that are too full to store chunks, if the others can form a quorum.
    pub(super) async fn exclude_full_pools(&mut self) -> Result<(), Error> {
        let grouping = self.exclusions.grouping;
        self.exclusions.needs_space = true;
        let kept = groups_where(grouping, &self.drives, accepts_chunks);
        if kept == groups_of(grouping, &self.drives) {
            return Ok(());
        }
        let mut drives = self.drives.clone();
        drives.retain(|drive| kept.contains(&grouping.group_of(drive)));
        // The majority that stored an earlier record may lie in the full groups.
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
        for group in groups_of(grouping, &self.drives).difference(&kept) {
            tracing::warn!(
                drives = grouping.paths(*group, &self.drives),
                "drives are too full to store the cluster state"
            );
        }
        self.exclusions.keep_only(&mut self.drives, &kept);
        self.refresh_pools().await?;
        // The exclusion is durable now, so the next attempt to readmit marks the full groups.
        self.exclusions.retry_at = None;
        self.refresh_pools().await
    }

    /// Updates the counted drives. Returns the record that the next write must include, if any.
    pub(super) async fn update_exclusions(&mut self) -> Result<Option<RecordChange>, Error> {
        let grouping = self.exclusions.grouping;
        let retry_at = self.exclusions.retry_at;
        if retry_at.is_none_or(|due| due <= Instant::now()) {
            for group in working_groups(grouping, &self.exclusions.drives) {
                if !self.readmit(group).await? {
                    self.exclusions.retry_at = Some(Instant::now() + READMIT_RETRY_INTERVAL);
                }
            }
        }
        let working = working_groups(grouping, &self.drives);
        self.exclusions.keep_only(&mut self.drives, &working);
        let excluded = groups_of(grouping, &self.exclusions.drives);
        let history = &mut self.exclusions.history;
        for group in groups_of(grouping, &self.drives).union(&excluded) {
            if history.excludes(*group) != excluded.contains(group) {
                *history.changes.entry(*group).or_default() += 1;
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

    /// Replaces a group's copy with the current one. Returns whether the group counts again.
    async fn readmit(&mut self, group: u16) -> Result<bool, Error> {
        let grouping = self.exclusions.grouping;
        let excluded = self.exclusions.drives.iter().cloned();
        let (drives, rest): (Drives, Drives) =
            excluded.partition(|drive| grouping.group_of(drive) == group);
        let is_full = self.exclusions.needs_space
            && groups_where(grouping, &drives, accepts_chunks).is_empty();
        let history_key = record_key(HISTORY_RECORD);
        let prefix = if is_full { &history_key[..] } else { PREFIX };
        let scans = scan_within(&drives, prefix, Duration::ZERO).await;
        let has_diverged = |scan: &Vec<RawRecord>| {
            History::read(scan, &self.cipher)
                .is_some_and(|history| !self.exclusions.history.covers(&history))
        };
        if scans.iter().flatten().any(has_diverged) {
            tracing::error!(
                drives = grouping.paths(group, &drives),
                "{}",
                Error::Diverged
            );
            return Ok(false);
        }
        if is_full {
            let copies = drives.iter().zip(&scans);
            let copies = copies.filter_map(|(drive, scan)| Some((drive, scan.as_ref().ok()?)));
            join_all(copies.map(|(drive, scan)| self.mark_outdated(drive, scan))).await;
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
            drives = grouping.paths(group, &drives),
            "storing the cluster state on these drives again"
        );
        self.drives.extend(drives);
        self.exclusions.drives = rest;
        Ok(true)
    }

    /// Records on a drive that its group is excluded, so that a start without the other groups does
    /// not use its copy. The next attempt to readmit the group repeats a failed write.
    async fn mark_outdated(&self, drive: &Arc<dyn Drive>, scan: &[RawRecord]) {
        let grouping = self.exclusions.grouping;
        let key = record_key(HISTORY_RECORD);
        let group = grouping.group_of(drive);
        let Some((sequence, content)) = self.newest.get(&key) else {
            return;
        };
        let excludes =
            |history: Option<History>| history.is_some_and(|history| history.excludes(group));
        if excludes(serde_json::from_slice(content).ok())
            && !excludes(History::read(scan, &self.cipher))
            && let Ok(write) = encrypted_write(&self.cipher, key, *sequence, content)
        {
            let _ = drive.meta_write(vec![write]).await;
        }
    }

    pub(super) async fn replace_copy(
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
                let pool = u16::from(drive_index > 1);
                let identity = MemoryDrive::at(0, drive_index).identity();
                MemoryDrive::new(Identity { pool, ..identity }, 0)
            };
            let cipher = StateCipher::new(&ClusterSecret::generate().unwrap());
            let node = Self((0..6).map(drive).collect(), cipher);
            write(&mut node.open(&[0, 1]).await.unwrap().0, "initial").await;
            node
        }

        fn attach(&self, pools: &[u16]) {
            for drive in &self.0 {
                if pools.contains(&drive.identity().pool) {
                    drive.clear_fault(Fault::Offline);
                } else {
                    drive.inject_fault(Fault::Offline);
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
        let name = "vote".to_owned();
        let content = Some(content.into());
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
