//! Crashes the process after every single-drive write of a completion or abort.

use std::sync::Arc;
use std::sync::atomic::{AtomicUsize, Ordering};

use bytes::Bytes;
use drive::{
    Commit, CommitAck, CommitWatermark, Discard, Drive, DriveFuture, DriveRecords, Fault, Identity,
    InlineFrames, MemoryDrive, MetaWrite, RecordKey, RecordsRequest, Scan, ScanPage, ShardReader,
    ShardStager, StageRequest, Status, VersionSelector, WatermarkUpdate,
};
use store::{Error, HealDepth, Part, Store, StoreServices};
use types::{DataId, DriveNumber, Epoch, SequenceNumber};

use crate::fixture::{
    Config, Fixture, bucket, content, delete, get, grant, headers, key, put, quiesce, slot_of,
};
use crate::heal_scan::run_scan;
use crate::uploads::{abort, complete, create, etag, files, now, part, parts, try_part, upload};

/// A drive that fails all requests once the write budget, which all drives share, is used up.
struct CrashingDrive {
    drive: MemoryDrive,
    write_budget: Arc<AtomicUsize>,
    /// The number of commits that still arrive after the crash, because they were in flight.
    late_commits: AtomicUsize,
}

impl CrashingDrive {
    fn crash_reply<T: Send + 'static>(&self) -> Option<DriveFuture<T>> {
        let error = || drive::Error::Offline("the process ended".into());
        (self.write_budget.load(Ordering::Relaxed) == 0)
            .then(|| Box::pin(std::future::ready(Err(error()))) as DriveFuture<T>)
    }
}

/// Decrements `counter` and returns `true`, unless it is zero.
fn try_decrement(counter: &AtomicUsize) -> bool {
    let decrement = |counter: usize| counter.checked_sub(1);
    counter
        .try_update(Ordering::Relaxed, Ordering::Relaxed, decrement)
        .is_ok()
}

macro_rules! fused {
    ($self:ident, $call:expr) => {
        $self.crash_reply().unwrap_or_else(|| $call)
    };
}

impl Drive for CrashingDrive {
    fn identity(&self) -> Identity {
        self.drive.identity()
    }
    fn endpoint(&self) -> String {
        String::new()
    }
    fn status(&self) -> Status {
        self.drive.status()
    }
    fn commit(&self, commit: Commit) -> DriveFuture<CommitAck> {
        if try_decrement(&self.write_budget) || try_decrement(&self.late_commits) {
            return self.drive.commit(commit);
        }
        fused!(self, self.drive.commit(commit))
    }
    fn read_records(&self, request: RecordsRequest) -> DriveFuture<DriveRecords> {
        fused!(self, self.drive.read_records(request))
    }
    fn scan(&self, scan: Scan) -> DriveFuture<ScanPage> {
        fused!(self, self.drive.scan(scan))
    }
    fn scan_above(&self, scan: Scan, _: Arc<drive::HealWatermarks>) -> DriveFuture<ScanPage> {
        self.scan(scan)
    }
    fn heal_watermarks(&self) -> DriveFuture<drive::HealWatermarks> {
        Box::pin(std::future::ready(Ok(drive::HealWatermarks::default())))
    }
    fn mark_committed(&self, settles: WatermarkUpdate) {
        if self.write_budget.load(Ordering::Relaxed) > 0 {
            self.drive.mark_committed(settles);
        }
    }
    fn discard(&self, discard: Discard) -> DriveFuture<()> {
        fused!(self, {
            try_decrement(&self.write_budget);
            self.drive.discard(discard)
        })
    }
    fn write_queue(&self, _: drive::QueueWrite) -> DriveFuture<()> {
        Box::pin(std::future::ready(Err(drive::UNSUPPORTED)))
    }
    fn scan_queue(&self, _: drive::QueueScan) -> DriveFuture<drive::QueuePage> {
        Box::pin(std::future::ready(Err(drive::UNSUPPORTED)))
    }
    fn read_queue(&self, _: drive::QueueRead) -> DriveFuture<Vec<drive::QueueEntry>> {
        Box::pin(std::future::ready(Err(drive::UNSUPPORTED)))
    }
    fn stage(&self, request: StageRequest) -> DriveFuture<Box<dyn ShardStager>> {
        fused!(self, self.drive.stage(request))
    }
    fn stage_copy(&self, _: StageRequest, _: drive::ShardCopy) -> DriveFuture<drive::StagedShard> {
        Box::pin(std::future::ready(Err(drive::UNSUPPORTED)))
    }
    fn unstage(&self, data: DataId) -> DriveFuture<()> {
        fused!(self, self.drive.unstage(data))
    }
    fn read_shards(&self, files: Arc<[DataId]>) -> Box<dyn ShardReader> {
        self.drive.read_shards(files)
    }
    fn meta_write(&self, writes: Vec<MetaWrite>) -> DriveFuture<()> {
        fused!(self, self.drive.meta_write(writes))
    }
    fn meta_scan(&self, prefix: Bytes) -> DriveFuture<Vec<(Bytes, Bytes)>> {
        fused!(self, self.drive.meta_scan(prefix))
    }
    fn log_positions(&self) -> (u64, Vec<(DriveNumber, u64)>) {
        self.drive.log_positions()
    }
}

/// Returns a store that crashes after `writes` drive writes, and its remaining budget. One more
/// commit reaches each drive in `late`.
pub(crate) fn crashing_store(
    fixture: &Fixture,
    epoch: u64,
    writes: usize,
    late: &[usize],
) -> (Store, Arc<AtomicUsize>) {
    let write_budget = Arc::new(AtomicUsize::new(writes));
    let config = crashing_config(fixture, &write_budget, late);
    let store = config.start(StoreServices::fixture());
    grant(&store, epoch);
    (store, write_budget)
}

/// Returns a configuration whose drives crash.
pub(crate) fn crashing_config(
    fixture: &Fixture,
    write_budget: &Arc<AtomicUsize>,
    late_commits: &[usize],
) -> Config {
    let wrap = |(drive_index, drive): (usize, &MemoryDrive)| {
        let drive = drive.clone();
        let write_budget = Arc::clone(write_budget);
        let late_commits = AtomicUsize::new(usize::from(late_commits.contains(&drive_index)));
        Arc::new(CrashingDrive {
            drive,
            write_budget,
            late_commits,
        }) as Arc<dyn Drive>
    };
    Config {
        drives: fixture.drives.iter().enumerate().map(wrap).collect(),
        ..fixture.config()
    }
}

/// What comes after the crash.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
enum AfterCrash {
    Nothing,
    Retry,
    Abort,
    DeleteAndRetry,
}

struct Case {
    fixture: Fixture,
    id: SequenceNumber,
    selected: Vec<Part>,
    content: Vec<u8>,
}

impl Case {
    /// Uploads three parts to an existing key. The completion will omit the second.
    async fn new() -> Self {
        let fixture = Fixture::new(2, 2);
        let store = fixture.store(1);
        put(&store, "k", b"old").await;
        let id = create(&store, "k").await.unwrap();
        for number in 1..=3u16 {
            part(&store, "k", id, number, &content(3_000, u64::from(number))).await;
        }
        let mut selected = parts(&store, "k", id).await.unwrap();
        selected.remove(1);
        quiesce().await;
        let full_content = [content(3_000, 1), content(3_000, 3)].concat();
        Self {
            fixture,
            id,
            selected,
            content: full_content,
        }
    }

    /// Retries the completion as the S3 handler does.
    async fn retry(&self, store: &Store) -> Result<(), Error> {
        for _ in 0..2 {
            match upload(store, "k", self.id).await {
                Ok(_) => {}
                Err(Error::NoSuchUpload) => {
                    let name = key("k");
                    let tag = etag(&self.selected);
                    let found = store
                        .multipart()
                        .find_completed(bucket(), &name, self.id, tag, now())
                        .await;
                    return found.map(|_| ());
                }
                Err(error) => return Err(error),
            }
            match complete(store, "k", self.id, self.selected.clone()).await {
                Err(Error::NoSuchUpload) => {}
                result => return result.map(|_| ()),
            }
        }
        Err(Error::NoSuchUpload)
    }

    /// Checks that the store heals, the object has an `allowed` value, and no unreferenced file
    /// remains.
    async fn check(&self, store: &Store, allowed: &[&[u8]], label: &str) {
        quiesce().await;
        for _ in 0..3 {
            run_scan(store, HealDepth::Records).await;
        }
        quiesce().await;
        put(store, "another", b"batch").await;
        let actual = get(store, "k").await.unwrap();
        assert!(allowed.contains(&actual.as_slice()), "{label}");
        let scrub = run_scan(store, HealDepth::Shards).await;
        assert!(scrub.is_healed(), "{label}: {scrub:?}");
        if upload(store, "k", self.id).await.is_err() {
            let needed = if actual == self.content {
                files(&self.selected)
            } else {
                Vec::new()
            };
            for drive in &self.fixture.drives {
                assert_eq!(drive.files(), needed, "{label}");
            }
        }
    }
}

#[tokio::test(start_paused = true)]
async fn interrupted_completion_is_atomic_and_retryable() {
    let all = [
        AfterCrash::Nothing,
        AfterCrash::Retry,
        AfterCrash::Abort,
        AfterCrash::DeleteAndRetry,
    ];
    // A read quorum may miss the last drive.
    let cases = all.map(|action| [(action, [].as_slice()), (action, &[3])]);
    for (action, late) in cases.into_iter().flatten() {
        let mut writes = 0;
        loop {
            let case = Case::new().await;
            let (store, write_budget) = crashing_store(&case.fixture, 2, writes, late);
            let limit = std::time::Duration::from_secs(30);
            let result = complete(&store, "k", case.id, case.selected.clone());
            let result = tokio::time::timeout(limit, result).await;
            quiesce().await;
            let acknowledged = matches!(result, Ok(Ok(_)));
            let survived = write_budget.load(Ordering::Relaxed) > 0;
            write_budget.store(0, Ordering::Relaxed);
            drop(store);
            case.fixture.crash();
            let label = format!("{action:?} after {writes} writes, {late:?}: {result:?}");
            let store = case.fixture.store(3);
            let before = get(&store, "k").await.unwrap();
            assert!(before == case.content || before == b"old", "{label}");
            assert!(!acknowledged || before == case.content, "{label}");
            let old = b"old".as_slice();
            let new = case.content.as_slice();
            let mut allowed = vec![new];
            match action {
                // The interrupted completion may still take effect.
                AfterCrash::Nothing if before == old => allowed.push(old),
                AfterCrash::Nothing => {}
                AfterCrash::Retry => assert_eq!(case.retry(&store).await, Ok(()), "{label}"),
                AfterCrash::Abort => {
                    match abort(&store, "k", case.id).await {
                        Ok(()) => allowed = vec![old],
                        Err(error) => assert_eq!(error, Error::NoSuchUpload, "{label}"),
                    }
                    assert!(upload(&store, "k", case.id).await.is_err());
                }
                AfterCrash::DeleteAndRetry => {
                    delete(&store, "k").await.unwrap();
                    quiesce().await;
                    put(&store, "another", b"batch").await;
                    if let Err(error) = case.retry(&store).await {
                        assert_eq!(error, Error::NoSuchUpload, "{label}");
                        put(&store, "k", old).await;
                        allowed = vec![old];
                    }
                }
            }
            case.check(&store, &allowed, &label).await;
            if survived {
                assert!(acknowledged, "{label}");
                break;
            }
            writes += 1;
        }
        assert!(writes > 20, "{action:?}: {writes} steps");
    }
}

/// A part must not be replaced while an offline drive may have a record that references its files.
#[tokio::test(start_paused = true)]
async fn interrupted_completion_never_references_replaced_part() {
    for writes in 0..8 {
        let case = Case::new().await;
        let (store, _) = crashing_store(&case.fixture, 2, writes, &[3]);
        let result = complete(&store, "k", case.id, case.selected.clone());
        let _ = tokio::time::timeout(std::time::Duration::from_secs(30), result).await;
        drop(store);
        case.fixture.crash();
        let store = case.fixture.store(3);
        let offline = &case.fixture.drives[3];
        offline.inject_fault(Fault::Offline);
        let mut again = try_part(&store, "k", case.id, 1, b"redo").await;
        offline.clear_fault(Fault::Offline);
        let completion_started = headers(offline, "k").await.len() > 1;
        assert!(
            again.is_err() || !completion_started,
            "{writes}: part was replaced with a drive offline"
        );
        if matches!(again, Err(Error::Unavailable(_))) {
            again = try_part(&store, "k", case.id, 1, b"redo").await;
        }
        quiesce().await;
        put(&store, "another", b"batch").await;
        let actual: &[u8] = if again.is_ok() { b"old" } else { &case.content };
        let label = format!("after {writes} writes");
        case.check(&store, &[actual], &label).await;
    }
}

/// A part that is not marked committed is committed again, normally with more parity if a drive is
/// offline. That would remove files which the object's record may reference.
#[tokio::test(start_paused = true)]
async fn recovery_keeps_the_files_of_parts_once_a_completion_has_started() {
    for is_completing in [false, true] {
        let fixture = Fixture::new(3, 1);
        // All drives store the upload, its part and possibly the start of the completion.
        let writes = 4 * (2 + usize::from(is_completing));
        let (store, _) = crashing_store(&fixture, 1, writes, &[3]);
        let id = create(&store, "k").await.unwrap();
        let selected = vec![part(&store, "k", id, 1, &content(3_000, 1)).await];
        if is_completing {
            let result = complete(&store, "k", id, selected.clone());
            let _ = tokio::time::timeout(std::time::Duration::from_secs(30), result).await;
            assert_eq!(headers(&fixture.drives[3], "k").await.len(), 1);
        }
        drop(store);
        fixture.crash();
        fixture.drives[3].inject_fault(Fault::Offline);
        let store = fixture.store(2);
        run_scan(&store, HealDepth::Records).await;
        quiesce().await;
        put(&store, "another", b"batch").await;
        for drive in &fixture.drives[..3] {
            assert_eq!(drive.files() == files(&selected), is_completing);
        }
        fixture.drives[3].clear_fault(Fault::Offline);
        if !is_completing {
            complete(&store, "k", id, selected).await.unwrap();
        }
        run_scan(&store, HealDepth::Records).await;
        assert!(get(&store, "k").await == Ok(content(3_000, 1)));
    }
}

/// The drives learn that a repeated part has committed while the object is being recovered.
#[tokio::test(start_paused = true)]
async fn recovered_completion_keeps_a_part_that_is_replaced_meanwhile() {
    let case = Case::new().await;
    let (store, _) = crashing_store(&case.fixture, 2, 4, &[3]);
    let result = complete(&store, "k", case.id, case.selected.clone());
    let _ = tokio::time::timeout(std::time::Duration::from_secs(30), result).await;
    assert_eq!(headers(&case.fixture.drives[3], "k").await.len(), 2);
    // This leaves what the recovery of an interrupted part does while the last drive is offline.
    let mut others = Fixture::new(2, 2);
    others.drives[..3].clone_from_slice(&case.fixture.drives[..3]);
    let (store, budget) = crashing_store(&others, 3, usize::MAX, &[]);
    part(&store, "k", case.id, 1, b"redo").await;
    budget.store(0, Ordering::Relaxed);

    let (store, name) = (case.fixture.store(4), key("k"));
    let lacking = &case.fixture.drives[..3];
    (lacking.iter()).for_each(|drive| drive.inject_fault(Fault::LateCommits));
    let mark_part = async {
        tokio::time::sleep(std::time::Duration::from_millis(100)).await;
        for drive in lacking {
            let mut update = WatermarkUpdate::default();
            update.watermarks.push(CommitWatermark {
                slot: slot_of("k"),
                epoch: Epoch::new(0, 3),
                committed: u64::MAX,
                complete: 0,
            });
            drive.mark_committed(update);
            let batch = MetaWrite {
                key: Bytes::from_static(b"batch"),
                value: None,
            };
            drive.meta_write(vec![batch]).await.unwrap();
            assert!(!drive.files().contains(&case.selected[0].extent.data));
        }
        (lacking.iter()).for_each(|drive| drive.clear_fault(Fault::LateCommits));
    };
    let heal = store.healer().heal(bucket(), &name, HealDepth::Records);
    let (report, ()) = tokio::join!(heal, mark_part);
    assert_eq!(report.unwrap().lost, 0);
    assert!(get(&store, "k").await == Ok(case.content));
}

#[test]
#[should_panic(expected = "left: 1")]
fn recovery_without_the_replaced_part_is_caught() {
    quorum::disable_rule(quorum::ProtocolRule::StageReplacedParts);
    recovered_completion_keeps_a_part_that_is_replaced_meanwhile();
}

/// Leftover parts would count toward the bucket's usage.
#[tokio::test(start_paused = true)]
async fn parts_are_removed_while_a_drive_is_offline() {
    for is_aborted in [false, true] {
        let case = Case::new().await;
        let store = case.fixture.store(2);
        case.fixture.drives[3].inject_fault(Fault::Offline);
        if is_aborted {
            abort(&store, "k", case.id).await.unwrap();
        } else {
            let selected = case.selected.clone();
            complete(&store, "k", case.id, selected).await.unwrap();
        }
        quiesce().await;
        for (drive, number) in case.fixture.drives[..3].iter().zip(1..) {
            let records = drive.read_records(RecordsRequest {
                raise_fence: None,
                slot: slot_of("k"),
                record_key: Arc::new(RecordKey::part(bucket(), &key("k"), case.id, number)),
                selector: VersionSelector::All,
                frames: InlineFrames::Small,
                membership: Epoch::default(),
            });
            assert!(records.await.unwrap().is_empty(), "aborted: {is_aborted}");
        }
    }
}

/// Recovery must check the files that a record references.
#[tokio::test(start_paused = true)]
async fn completion_with_missing_files_is_never_recovered() {
    let mut was_exercised = false;
    for writes in 0..8 {
        let case = Case::new().await;
        let (store, _) = crashing_store(&case.fixture, 2, writes, &[3]);
        let result = complete(&store, "k", case.id, case.selected.clone());
        let _ = tokio::time::timeout(std::time::Duration::from_secs(30), result).await;
        drop(store);
        case.fixture.crash();
        // The replacement of a part can remove its files without consulting the last drive.
        // Substituting an empty drive simulates that.
        let mut others = Fixture::new(2, 2);
        others.drives[..3].clone_from_slice(&case.fixture.drives[..3]);
        let store = others.store(3);
        let again = try_part(&store, "k", case.id, 1, b"redo").await;
        quiesce().await;
        put(&store, "another", b"batch").await;
        quiesce().await;
        drop(store);
        was_exercised |= again.is_ok() && headers(&case.fixture.drives[3], "k").await.len() > 1;
        let actual: &[u8] = if again.is_ok() { b"old" } else { &case.content };
        let label = format!("after {writes} writes");
        case.check(&case.fixture.store(4), &[actual], &label).await;
    }
    assert!(
        was_exercised,
        "no case left a record that references missing files"
    );
}

#[tokio::test(start_paused = true)]
async fn interrupted_abort_is_retryable() {
    for writes in 0.. {
        let case = Case::new().await;
        let (store, write_budget) = crashing_store(&case.fixture, 2, writes, &[]);
        let limit = std::time::Duration::from_secs(30);
        let result = tokio::time::timeout(limit, abort(&store, "k", case.id)).await;
        quiesce().await;
        let survived = write_budget.swap(0, Ordering::Relaxed) > 0;
        drop(store);
        case.fixture.crash();
        let label = format!("after {writes} writes: {result:?}");
        let store = case.fixture.store(3);
        let again = abort(&store, "k", case.id).await;
        assert!(
            matches!(again, Ok(()) | Err(Error::NoSuchUpload)),
            "{label}"
        );
        assert_eq!(case.retry(&store).await, Err(Error::NoSuchUpload));
        case.check(&store, &[b"old"], &label).await;
        if survived {
            assert!(matches!(result, Ok(Ok(()))), "{label}");
            assert!(writes > 10, "{writes} steps");
            break;
        }
    }
}

#[tokio::test(start_paused = true)]
async fn interrupted_part_does_not_block_completion() {
    for late in 1..4 {
        let case = Case::new().await;
        let (store, _) = crashing_store(&case.fixture, 2, 1, &[late]);
        let limit = std::time::Duration::from_secs(1);
        let _ = tokio::time::timeout(limit, part(&store, "k", case.id, 4, b"cut off")).await;
        drop(store);
        case.fixture.crash();
        let store = case.fixture.store(3);
        assert_eq!(case.retry(&store).await, Ok(()), "on drives 0 and {late}");
        assert_eq!(get(&store, "k").await.unwrap(), case.content);
    }
}
