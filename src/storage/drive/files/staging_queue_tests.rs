//! Tests for the staging queue, with real files and threads.

use std::sync::{Arc, mpsc};
use std::time::{Duration, Instant};

use bytes::Bytes;
use support::IoOwner;
use types::{BucketId, DataId, ObjectKey};

use super::identity::tests::{format_at, sample};
use super::staging_queue::MAX_WRITER_THREADS;
use super::sync_group::GROUP_LEN;
use super::{DriveRoot, ShardFiles, StagingQueue, TempDir};
use crate::api::{Error, ShardStager, StageRequest, StagedShard};
use crate::encryption::tests::keys;
use crate::record_key::RecordKey;
use crate::upload_pool::UploadPool;

const LONG_TIMEOUT: Duration = Duration::from_secs(60);
const SHORT_TIMEOUT: Duration = Duration::from_millis(50);

struct Fixture {
    dir: TempDir,
    files: Arc<ShardFiles>,
    stages: StagingQueue,
    _root: DriveRoot,
}

fn data(number: u8) -> DataId {
    DataId::from_bytes([number; 16])
}

fn content(number: u8, len: usize) -> Bytes {
    (0..len)
        .map(|pos| (pos * 31 + pos / 251) as u8 ^ number)
        .collect()
}

impl Fixture {
    fn new(deadline: Duration) -> Self {
        Self::with_limits(deadline, UploadPool::default(), 8 << 20)
    }

    fn with_limits(deadline: Duration, pool: UploadPool, borrowed_bytes: usize) -> Self {
        let dir = TempDir::new();
        format_at(dir.path()).unwrap();
        let root = DriveRoot::open(dir.path(), &sample().identity).unwrap();
        let files = Arc::new(ShardFiles::open(&root, &keys(1, 2)).unwrap());
        let stages = StagingQueue::new(
            Arc::clone(&files),
            &Arc::default(),
            deadline,
            pool,
            borrowed_bytes,
        );
        Self {
            dir,
            files,
            stages,
            _root: root,
        }
    }

    fn begin(&self, number: u8) -> Box<dyn ShardStager> {
        let key = ObjectKey::parse("a").unwrap();
        self.stages
            .begin(StageRequest::new(
                data(number),
                Arc::new(RecordKey::object(BucketId::from_u64(1), &key)),
            ))
            .unwrap()
    }

    /// Starts a batched file that declares `declared` bytes, and appends `len` bytes in two pieces.
    async fn write_batched(&self, number: u8, declared: usize, len: usize) -> Box<dyn ShardStager> {
        let key = RecordKey::object(BucketId::from_u64(1), &ObjectKey::parse("a").unwrap());
        let request = StageRequest {
            batched_len: Some(declared as u64),
            ..StageRequest::new(data(number), Arc::new(key))
        };
        let mut stage = self.stages.begin(request).unwrap();
        let mut frames = content(number, len);
        stage.append(frames.split_to(len / 2)).await.unwrap();
        stage.append(frames).await.unwrap();
        stage
    }

    async fn wait_until_group_has(&self, files: usize) {
        let since = Instant::now();
        while self.stages.sync_group().waiting() != files {
            assert!(since.elapsed() < LONG_TIMEOUT, "the files are not complete");
            tokio::time::sleep(Duration::from_millis(1)).await;
        }
    }

    /// Polls for background cleanup, which sends no notification.
    fn wait_until_tmp_is_empty(&self) {
        let since = Instant::now();
        while self.dir.staged_file_count() > 0 {
            assert!(since.elapsed() < LONG_TIMEOUT, "tmp/ is never emptied");
            std::thread::yield_now();
        }
    }

    /// Makes every thread of the drive hang until the senders are dropped.
    fn block_workers(&self) -> Vec<mpsc::Sender<()>> {
        let hang_one = |_| {
            let (release, hung) = mpsc::channel::<()>();
            let (started, start) = mpsc::channel();
            let job = move |_: &mut super::workers::ThreadBuffer| {
                started.send(()).unwrap();
                let _ = hung.recv();
            };
            self.stages.workers().submit(Box::new(job)).unwrap();
            start.recv().unwrap();
            release
        };
        (0..MAX_WRITER_THREADS).map(hang_one).collect()
    }
}

#[tokio::test]
async fn large_file_is_synced_before_finish() {
    let fixture = Fixture::new(LONG_TIMEOUT);
    let mut stage = fixture.begin(1);
    let started = Instant::now();
    while fixture.files.syncs.last_sync() <= started {
        assert!(started.elapsed() < LONG_TIMEOUT, "nothing is synced");
        stage.append(content(1, 1 << 18)).await.unwrap();
        tokio::time::sleep(SHORT_TIMEOUT).await;
    }
    stage.finish().await.unwrap();
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn concurrent_stagers_preserve_byte_order() {
    let fixture = Arc::new(Fixture::new(LONG_TIMEOUT));
    let len = |number: u8| usize::from(number) * 100_003;
    let tasks: Vec<_> = (0..24u8)
        .map(|number| {
            let fixture = Arc::clone(&fixture);
            tokio::spawn(async move {
                let mut stage = fixture.begin(number);
                let whole = content(number, len(number));
                for chunk in whole.chunks(30_000 + usize::from(number)) {
                    stage.append(whole.slice_ref(chunk)).await.unwrap();
                }
                assert_eq!(
                    stage.finish().await,
                    Ok(StagedShard {
                        data: data(number),
                        len: whole.len() as u64
                    })
                );
            })
        })
        .collect();
    for task in tasks {
        task.await.unwrap();
    }
    for number in 0..24u8 {
        fixture.files.publish(data(number), None, 1).unwrap();
        let read = fixture.files.read(data(number), 1, 0, len(number)).unwrap();
        assert!(read == content(number, len(number)), "{number}");
    }
    fixture.wait_until_tmp_is_empty();
}

#[tokio::test]
async fn batched_file_is_intact_whatever_length_it_declared() {
    let fixture = Fixture::new(LONG_TIMEOUT);
    let lens = [0, 10, 4096, 500_001, 1_000_002];
    for (declared, len) in lens
        .into_iter()
        .flat_map(|one| lens.map(|other| (one, other)))
    {
        let stage = fixture.write_batched(1, declared, len).await;
        assert_eq!(stage.finish().await.unwrap().len, len as u64);
        fixture.files.publish(data(1), None, 0).unwrap();
        assert!(fixture.files.is_open(data(1), 0));
        fixture.files.clear_open_files();
        assert_eq!(fixture.files.len(data(1), 0), Ok(len as u64));
        assert!(fixture.files.read(data(1), 0, 0, len) == Ok(content(1, len)));
        fixture.files.remove(data(1), 0).unwrap();
    }
}

#[tokio::test]
async fn batched_files_are_staged_only_by_the_sync_of_a_full_group() {
    let fixture = Fixture::new(100 * LONG_TIMEOUT);
    let _unfinished = fixture.write_batched(99, 20, 10).await;
    let last_sync = fixture.files.syncs.last_sync();
    let mut finishing = Vec::new();
    for number in (0..).take(GROUP_LEN) {
        fixture.wait_until_group_has(number.into()).await;
        assert_eq!(fixture.files.syncs.last_sync(), last_sync);
        let published = fixture.files.publish(data(0), None, 0);
        assert_eq!(published.err(), Some(Error::NotStaged(data(0))));
        let len = if number == 0 { 3 << 20 } else { 5_000 };
        finishing.push(fixture.write_batched(number, len, len).await.finish());
    }
    for finished in finishing {
        finished.await.unwrap();
    }
}

#[tokio::test]
async fn group_does_not_wait_for_cancelled_file_and_removes_abandoned_one() {
    let fixture = Fixture::new(100 * LONG_TIMEOUT);
    let cancelled = fixture.write_batched(1, 20, 10).await;
    let abandoned = fixture.write_batched(2, 10, 10).await.finish();
    let finished = fixture.write_batched(3, 10, 10).await.finish();
    fixture.wait_until_group_has(2).await;
    // A client's file does not join the group.
    fixture.begin(4).finish().await.unwrap();
    drop((abandoned, cancelled));
    finished.await.unwrap();
    for number in [3, 4] {
        fixture.files.publish(data(number), None, 0).unwrap();
    }
    fixture.wait_until_tmp_is_empty();
}

#[tokio::test]
async fn stalled_file_delays_its_group_for_less_than_the_deadline() {
    let fixture = Fixture::new(Duration::from_secs(10));
    let _stalled = fixture.write_batched(1, 20, 10).await;
    let stage = fixture.write_batched(2, 10, 10).await;
    stage.finish().await.unwrap();
}

#[tokio::test]
async fn dropped_stager_leaves_no_file() {
    let fixture = Fixture::new(LONG_TIMEOUT);
    drop(fixture.begin(1));
    let mut stage = fixture.begin(1);
    for _ in 0..8 {
        stage.append(content(1, 200_000)).await.unwrap();
    }
    drop(stage);
    fixture.wait_until_tmp_is_empty();
    let mut stage = fixture.begin(2);
    stage.append(content(2, 200_000)).await.unwrap();
    let hung = fixture.block_workers();
    drop(stage.finish());
    drop(hung);
    fixture.wait_until_tmp_is_empty();
    assert_eq!(
        (
            fixture.files.staged_len(data(1), None),
            fixture.files.staged_len(data(2), None)
        ),
        (None, None)
    );
}

#[tokio::test]
async fn first_error_fails_all_later_calls() {
    let fixture = Fixture::new(LONG_TIMEOUT);
    std::fs::remove_dir_all(fixture.dir.path().join("tmp")).unwrap();
    let mut stage = fixture.begin(1);
    let mut result = Ok(());
    while result.is_ok() {
        result = stage.append(content(1, 1 << 20)).await;
    }
    assert_eq!(result, Err(Error::Missing));
    assert_eq!(stage.append(content(1, 1)).await, Err(Error::Missing));
    assert_eq!(stage.finish().await, Err(Error::Missing));
    assert_eq!(
        fixture.begin(2).finish().await,
        Err(Error::Missing),
        "an error during finish is reported too"
    );
}

/// Returns a pool that has no buffer left for gathering, and the buffers that exhaust it.
fn exhausted_pool() -> (UploadPool, Vec<crate::UploadBuffer>) {
    let pool = UploadPool::new(0);
    let held = std::iter::from_fn(|| pool.try_acquire_optional(1)).collect();
    (pool, held)
}

#[tokio::test]
async fn hung_drive_frees_the_buffers_of_abandoned_files() {
    let pool = UploadPool::default();
    let fixture = Fixture::with_limits(LONG_TIMEOUT, pool.clone(), 8 << 20);
    let mut dropped = fixture.begin(1);
    let mut finishing = fixture.begin(2);
    let hung = fixture.block_workers();
    for _ in 0..30 {
        dropped.append(content(1, 87_414)).await.unwrap();
        finishing.append(content(2, 87_414)).await.unwrap();
    }
    let finished = finishing.finish();
    assert_eq!(pool.used(), 8 << 20);
    drop((dropped, finished));
    assert_eq!(pool.used(), 0);
    drop(hung);
    fixture.begin(3).finish().await.unwrap();
    assert_eq!(fixture.files.staged_len(data(2), None), None);
}

#[tokio::test]
async fn frames_outside_the_pool_have_a_lower_limit() {
    let (pool, _held) = exhausted_pool();
    let fixture = Fixture::with_limits(SHORT_TIMEOUT, pool, 1 << 20);
    let mut stage = fixture.begin(1);
    let _hung = fixture.block_workers();
    let mut accepted = 0;
    while stage.append(content(1, 1 << 18)).await.is_ok() {
        accepted += 1;
    }
    assert_eq!(accepted, 4);
}

#[tokio::test]
async fn backlog_of_one_owner_leaves_room_for_others() {
    let (pool, _held) = exhausted_pool();
    let fixture = Fixture::with_limits(SHORT_TIMEOUT, pool, 8 << 20);
    let begin = |number| IoOwner::from_u64(u64::from(number)).sync_scope(|| fixture.begin(number));
    let mut stages = [1, 2, 3].map(begin);
    let _hung = fixture.block_workers();
    let mut accepted = [0; 3];
    for (stage, accepted) in stages.iter_mut().zip(&mut accepted) {
        while stage.append(content(1, 1 << 20)).await.is_ok() {
            *accepted += 1;
        }
    }
    assert_eq!(accepted, [8, 4, 0]);
}

#[tokio::test]
async fn hung_drive_times_out_with_bounded_memory() {
    let (pool, _held) = exhausted_pool();
    let fixture = Fixture::with_limits(SHORT_TIMEOUT, pool, 8 << 20);
    let mut early = fixture.begin(1);
    let mut late = fixture.begin(2);
    let hung = fixture.block_workers();
    let mut accepted = 0;
    let result = loop {
        match early.append(content(1, 1 << 20)).await {
            Ok(()) => accepted += 1,
            Err(error) => break error,
        }
    };
    assert_eq!(
        (result, accepted),
        (Error::Timeout, 8),
        "the queue holds 8 MiB"
    );
    assert_eq!(late.append(content(2, 1)).await, Err(Error::Timeout));
    assert_eq!(late.finish().await, Err(Error::Timeout));
    let key = ObjectKey::parse("a").unwrap();
    let next = fixture.stages.begin(StageRequest::new(
        data(3),
        Arc::new(RecordKey::object(BucketId::from_u64(1), &key)),
    ));
    assert_eq!(next.err(), Some(Error::Timeout), "rejected without waiting");

    drop((hung, early));
    // The backlog is processed first, which on a busy disk can also exceed the short timeout.
    let stage = async |number| {
        let record_key = RecordKey::object(BucketId::from_u64(1), &key);
        let mut stage = fixture
            .stages
            .begin(StageRequest::new(data(number), Arc::new(record_key)))?;
        stage.append(content(4, 10)).await?;
        stage.finish().await
    };
    let mut number = 4;
    while let Err(error) = stage(number).await {
        assert!(error == Error::Timeout && number < 200, "{error}");
        tokio::time::sleep(SHORT_TIMEOUT).await;
        number += 1;
    }
    assert_eq!(
        fixture.files.staged_len(data(2), None),
        None,
        "a timed-out file is not staged later"
    );
    (4..=number).for_each(|number| fixture.files.discard_staged(data(number)));
    fixture.wait_until_tmp_is_empty();
}
