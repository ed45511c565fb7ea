//! Tests of log and state machine on drives in memory, whose power is cut after every call.

use drive::{Fault, MemoryDrive};
use openraft::storage::RaftLogStorageExt;
use openraft::testing::log::{StoreBuilder, Suite};
use openraft::{EntryPayload, StorageError};

use super::*;
use crate::record_cipher::StateCipher;
use crate::secret::ClusterSecret;

fn blank_ent(term: u64, leader: u64, index: u64) -> Entry {
    Entry {
        log_id: log_id(term, leader, index),
        payload: EntryPayload::Blank,
    }
}

#[derive(Clone)]
struct Drives([MemoryDrive; 3]);

impl Drives {
    fn new() -> Self {
        Self([0, 1, 2].map(MemoryDrive::at))
    }

    /// Takes exactly these drives offline.
    fn set_offline(&self, drive_indexes: &[usize]) {
        self.0
            .iter()
            .for_each(|memory_drive| memory_drive.clear_fault(Fault::Offline));
        drive_indexes
            .iter()
            .for_each(|drive_index| self.0[*drive_index].inject_fault(Fault::Offline));
    }

    /// Simulates a power cut and reopens the mirror.
    async fn crash_and_reopen(&self) -> (Mirror, Records) {
        self.0.iter().for_each(MemoryDrive::crash);
        let drives = self
            .0
            .iter()
            .map(|memory_drive| Arc::new(memory_drive.clone()) as _)
            .collect();
        let cipher = StateCipher::new(&ClusterSecret::from_bytes([7; 32]));
        Mirror::open(drives, cipher).await.unwrap()
    }

    async fn open(&self) -> (LogStore, StateMachine) {
        let (mirror, records) = self.crash_and_reopen().await;
        open(mirror, &records).unwrap()
    }
}

/// Wraps a log or state machine. After each change, simulates a power cut and compares the drives
/// with memory.
struct CrashChecked<T>(T, Drives);

impl CrashChecked<LogStore> {
    /// Compares raw records, because the suite creates logs with gaps, which cannot be opened.
    async fn check_durable(&self) -> io::Result<()> {
        self.0.flush().await?;
        let (_, mut records) = self.1.crash_and_reopen().await;
        let log = self.0.log.read();
        assert_eq!(
            records.remove(VOTE_KEY),
            log.vote.as_ref().map(encode).transpose()?
        );
        assert_eq!(
            records.remove(PURGED_KEY),
            log.purged.as_ref().map(encode).transpose()?
        );
        for (index, entry) in &log.entries {
            assert_eq!(records.remove(&entry_name(*index)), Some(encode(entry)?));
        }
        assert!(!records.keys().any(|name| name.starts_with(ENTRY)));
        Ok(())
    }
}

impl RaftLogStorage<TypeConfig> for CrashChecked<LogStore> {
    type LogReader = LogStore;

    async fn get_log_state(&mut self) -> io::Result<LogState<TypeConfig>> {
        self.0.get_log_state().await
    }

    async fn get_log_reader(&mut self) -> LogStore {
        self.0.clone()
    }

    async fn save_vote(&mut self, vote: &Vote) -> io::Result<()> {
        self.0.save_vote(vote).await.and(self.check_durable().await)
    }

    async fn save_committed(&mut self, committed: Option<LogId>) -> io::Result<()> {
        self.0
            .save_committed(committed)
            .await
            .and(self.check_durable().await)
    }

    async fn read_committed(&mut self) -> io::Result<Option<LogId>> {
        self.0.read_committed().await
    }

    async fn append<I>(&mut self, entries: I, done: IOFlushed<TypeConfig>) -> io::Result<()>
    where
        I: IntoIterator<Item = Entry, IntoIter: Send> + Send,
    {
        self.0
            .append(entries, done)
            .await
            .and(self.check_durable().await)
    }

    async fn truncate_after(&mut self, last: Option<LogId>) -> io::Result<()> {
        self.0
            .truncate_after(last)
            .await
            .and(self.check_durable().await)
    }

    async fn purge(&mut self, through: LogId) -> io::Result<()> {
        // The suite purges without snapshots.
        self.0.snapshot_end.send_replace(Some(through.index + 1));
        self.0.purge(through).await.and(self.check_durable().await)
    }
}

impl CrashChecked<StateMachine> {
    /// Compares only the snapshot, because later entries are replayed from the log.
    async fn check_durable(&self) {
        let (mirror, records) = self.1.crash_and_reopen().await;
        let started = StateMachine::new(mirror, &records).unwrap();
        let [on_disk, in_memory] = [&started, &self.0].map(|storage| {
            storage
                .stored
                .read()
                .as_ref()
                .map(|stored| stored.record.clone())
        });
        assert_eq!(on_disk, in_memory);
    }
}

impl RaftSnapshotBuilder<TypeConfig> for CrashChecked<StateMachine> {
    type SnapshotData = EncodedSnapshot;

    async fn build_snapshot(&mut self) -> io::Result<Snapshot> {
        let built = self.0.build_snapshot().await;
        self.check_durable().await;
        built
    }
}

impl RaftStateMachine<TypeConfig> for CrashChecked<StateMachine> {
    type SnapshotData = EncodedSnapshot;
    type SnapshotBuilder = Self;

    async fn applied_state(&mut self) -> io::Result<(Option<LogId>, StoredMembership)> {
        self.0.applied_state().await
    }

    async fn apply<S>(&mut self, entries: S) -> io::Result<()>
    where
        S: Stream<Item = io::Result<EntryResponder<TypeConfig>>> + Unpin + Send,
    {
        let applied = self.0.apply(entries).await;
        self.check_durable().await;
        applied
    }

    async fn get_snapshot_builder(&mut self) -> Self {
        Self(self.0.clone(), self.1.clone())
    }

    async fn install_snapshot(
        &mut self,
        meta: &SnapshotMeta,
        snapshot: EncodedSnapshot,
    ) -> io::Result<()> {
        self.0.install_snapshot(meta, snapshot).await?;
        self.check_durable().await;
        Ok(())
    }

    async fn get_current_snapshot(&mut self) -> io::Result<Option<Snapshot>> {
        self.0.get_current_snapshot().await
    }
}

struct MemoryStoreBuilder;

impl StoreBuilder<TypeConfig, CrashChecked<LogStore>, CrashChecked<StateMachine>, ()>
    for MemoryStoreBuilder
{
    async fn build(
        &self,
    ) -> Result<((), CrashChecked<LogStore>, CrashChecked<StateMachine>), StorageError<TypeConfig>>
    {
        let drives = Drives::new();
        let (log, machine) = drives.open().await;
        Ok((
            (),
            CrashChecked(log, drives.clone()),
            CrashChecked(machine, drives),
        ))
    }
}

#[tokio::test(start_paused = true)]
async fn passes_openraft_storage_suite() {
    Suite::test_all(MemoryStoreBuilder).await.unwrap();
}

#[tokio::test]
async fn stale_drive_does_not_restore_truncated_entries() {
    let drives = Drives::new();
    let (mut log, machine) = drives.open().await;
    machine.save_rejoining(true).await.unwrap();
    let entries = (0..4).map(|index| blank_ent(1, 1, index));
    log.blocking_append(entries).await.unwrap();
    drives.set_offline(&[2]);
    machine.save_rejoining(false).await.unwrap();
    log.truncate_after(Some(log_id(1, 1, 0))).await.unwrap();
    log.blocking_append([blank_ent(2, 1, 1)]).await.unwrap();
    drives.set_offline(&[]);
    assert_eq!(drives.open().await.0.last(), Some(log_id(2, 1, 1)));
    assert!(
        !Installation::read(&drives.crash_and_reopen().await.1)
            .unwrap()
            .is_rejoining
    );
}

#[tokio::test(start_paused = true)]
async fn purge_waits_for_durable_snapshot() {
    let intact = EncodedSnapshot::build(&StateImage::default())
        .unwrap()
        .image
        .to_vec();
    for (image, purged) in [(intact, Some(log_id(1, 1, 9))), (b"torn".to_vec(), None)] {
        let drives = Drives::new();
        let (mut log, mut machine) = drives.open().await;
        log.blocking_append([blank_ent(1, 1, 0)]).await.unwrap();
        let meta = SnapshotMeta {
            last_log_id: Some(log_id(1, 1, 9)),
            ..SnapshotMeta::default()
        };
        let install = async {
            tokio::time::sleep(std::time::Duration::from_secs(1)).await;
            assert_eq!(drives.open().await.0.log.read().purged, None);
            let image = EncodedSnapshot::new(meta.clone(), &image).unwrap();
            machine.install_snapshot(&meta, image).await
        };
        let (purge_result, installed) = tokio::join!(log.purge(log_id(1, 1, 9)), install);
        assert_eq!(
            [purge_result.is_ok(), installed.is_ok()],
            [purged.is_some(); 2]
        );
        assert_eq!(drives.open().await.0.log.read().purged, purged);
    }
}

#[tokio::test]
async fn minority_write_does_not_supersede_writes_after_restart() {
    let drives = Drives::new();
    drives
        .open()
        .await
        .0
        .save_vote(&Vote::new(1, MemberId(1)))
        .await
        .unwrap();
    let (mut log, _) = drives.open().await;
    drives.set_offline(&[1, 2]);
    for _ in 0..5 {
        log.save_vote(&Vote::new(2, MemberId(1))).await.unwrap_err();
    }
    drives.set_offline(&[0]);
    drives
        .open()
        .await
        .0
        .save_vote(&Vote::new(3, MemberId(1)))
        .await
        .unwrap();
    drives.set_offline(&[]);
    assert_eq!(
        drives.open().await.0.vote(),
        Some(Vote::new(3, MemberId(1)))
    );
}

#[tokio::test]
async fn a_large_batch_is_appended_whole_and_sent_in_parts() {
    let entry = |index| Entry {
        log_id: log_id(1, 1, index),
        payload: EntryPayload::Normal(Command::SetBucketPolicy {
            name: "bucket".to_owned(),
            policy: Some("x".repeat(100 << 10)),
        }),
    };
    let drives = Drives::new();
    let (mut log, _) = drives.open().await;
    log.blocking_append((0..12).map(entry)).await.unwrap();
    let (mut log, _) = drives.open().await;
    assert_eq!(log.last(), Some(log_id(1, 1, 11)));
    assert_eq!(log.limited_get_log_entries(0, 12).await.unwrap().len(), 2);
}

#[tokio::test]
async fn a_purge_removes_entries_that_a_stale_drive_brought_back() {
    let drives = Drives::new();
    let (mut log, _) = drives.open().await;
    let entries = (0..4).map(|index| blank_ent(1, 1, index));
    log.blocking_append(entries).await.unwrap();
    for (offline, through) in [(&[2][..], 1), (&[], 2)] {
        drives.set_offline(offline);
        let (mut log, _) = drives.open().await;
        log.snapshot_end.send_replace(Some(4));
        log.purge(log_id(1, 1, through)).await.unwrap();
    }
    let (_, records) = drives.crash_and_reopen().await;
    let entries = records.keys().filter(|name| name.starts_with(ENTRY));
    assert_eq!(entries.count(), 1);
}
