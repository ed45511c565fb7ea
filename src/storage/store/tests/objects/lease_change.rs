//! A process receives a new grant between its fenced read and its commit. The changes of the
//! intermediate leaseholder must survive.

use std::future::Future;
use std::pin::Pin;
use std::sync::Arc;
use std::time::Duration;

use bytes::Bytes;
use drive::{
    Commit, CommitAck, Discard, Drive, DriveFuture, DriveRecords, Fault, Identity, MemoryDrive,
    MetaWrite, RecordsRequest, Scan, ScanPage, ShardReader, ShardStager, StageRequest, Status,
    WatermarkUpdate,
};
use parking_lot::Mutex;
use store::{DeleteParams, Error, EtagPattern, Preconditions, Store, StoreServices, Versioning};
use types::{DataId, DriveNumber, NamespaceId};

use crate::fixture::{
    Config, Fixture, bucket, content, get, grant, key, put, put_if_absent, put_params, quiesce,
    try_put,
};
use crate::heal_scan::verified_drives;
use crate::uploads::{abort, complete, create, now, part, parts, try_part, upload};

type Hook = Pin<Box<dyn Future<Output = ()> + Send>>;

/// The kind of drive response that triggers the hook.
#[derive(Clone, Copy, PartialEq, Eq)]
enum After {
    Read,
    Scan,
}

/// A hook that runs once, after a drive has produced a response and before that is delivered.
type HookSlot = Arc<Mutex<Option<(After, Hook)>>>;

pub(crate) struct HookedDrive {
    drive: Arc<dyn Drive>,
    hook: HookSlot,
    /// The delay before a scan of namespace 0 reaches the drive.
    scan_delay: Option<Duration>,
    /// The delay before a read of records in namespace 0 reaches the drive.
    read_delay: Option<Duration>,
    /// The delay before a commit reaches the drive.
    commit_delay: Option<Duration>,
}

impl HookedDrive {
    fn new(drive: &MemoryDrive, hook: &HookSlot) -> Self {
        Self {
            drive: Arc::new(drive.clone()),
            hook: Arc::clone(hook),
            scan_delay: None,
            read_delay: None,
            commit_delay: None,
        }
    }

    pub(crate) fn with_commit_delay(drive: Arc<dyn Drive>, delay: Duration) -> Self {
        Self {
            drive,
            hook: HookSlot::default(),
            scan_delay: None,
            read_delay: None,
            commit_delay: Some(delay),
        }
    }

    pub(crate) fn with_scan_delay(drive: &MemoryDrive, delay: Duration) -> Self {
        Self {
            scan_delay: Some(delay),
            ..Self::new(drive, &HookSlot::default())
        }
    }

    pub(crate) fn with_read_delay(drive: &MemoryDrive, delay: Duration) -> Self {
        Self {
            read_delay: Some(delay),
            ..Self::new(drive, &HookSlot::default())
        }
    }

    fn intercept<T: Send + 'static>(
        &self,
        after: After,
        response: DriveFuture<T>,
    ) -> DriveFuture<T> {
        let hook = Arc::clone(&self.hook);
        Box::pin(async move {
            let response = response.await;
            let event = hook.lock().take_if(|(trigger, _)| *trigger == after);
            if let Some((_, event)) = event {
                event.await;
            }
            response
        })
    }
}

impl Drive for HookedDrive {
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
        let Some(delay) = self.commit_delay else {
            return self.drive.commit(commit);
        };
        let drive = Arc::clone(&self.drive);
        Box::pin(async move {
            tokio::time::sleep(delay).await;
            drive.commit(commit).await
        })
    }
    fn read_records(&self, request: RecordsRequest) -> DriveFuture<DriveRecords> {
        let Some(delay) = self
            .read_delay
            .filter(|_| request.slot.namespace() == NamespaceId::ZERO)
        else {
            return self.intercept(After::Read, self.drive.read_records(request));
        };
        let drive = Arc::clone(&self.drive);
        Box::pin(async move {
            tokio::time::sleep(delay).await;
            drive.read_records(request).await
        })
    }
    fn scan(&self, scan: Scan) -> DriveFuture<ScanPage> {
        let Some(delay) = self.scan_delay.filter(|_| scan.prefix.starts_with(&[0])) else {
            return self.intercept(After::Scan, self.drive.scan(scan));
        };
        let drive = Arc::clone(&self.drive);
        Box::pin(async move {
            tokio::time::sleep(delay).await;
            drive.scan(scan).await
        })
    }
    fn scan_above(&self, scan: Scan, _: Arc<drive::HealWatermarks>) -> DriveFuture<ScanPage> {
        self.scan(scan)
    }
    fn heal_watermarks(&self) -> DriveFuture<drive::HealWatermarks> {
        Box::pin(std::future::ready(Ok(drive::HealWatermarks::default())))
    }
    fn mark_committed(&self, settles: WatermarkUpdate) {
        self.drive.mark_committed(settles);
    }
    fn discard(&self, discard: Discard) -> DriveFuture<()> {
        self.drive.discard(discard)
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
        self.drive.stage(request)
    }
    fn stage_copy(&self, _: StageRequest, _: drive::ShardCopy) -> DriveFuture<drive::StagedShard> {
        Box::pin(std::future::ready(Err(drive::UNSUPPORTED)))
    }
    fn unstage(&self, data: DataId) -> DriveFuture<()> {
        self.drive.unstage(data)
    }
    fn read_shards(&self, files: Arc<[DataId]>) -> Box<dyn ShardReader> {
        self.drive.read_shards(files)
    }
    fn meta_write(&self, writes: Vec<MetaWrite>) -> DriveFuture<()> {
        self.drive.meta_write(writes)
    }
    fn meta_scan(&self, prefix: Bytes) -> DriveFuture<Vec<(Bytes, Bytes)>> {
        self.drive.meta_scan(prefix)
    }
    fn log_positions(&self) -> (u64, Vec<(DriveNumber, u64)>) {
        self.drive.log_positions()
    }
}

/// Two processes on the same drives.
struct Case {
    store: Arc<Store>,
    other: Arc<Store>,
    hook: HookSlot,
}

impl Case {
    fn new() -> Self {
        let fixture = Fixture::new(2, 2);
        let hook = HookSlot::default();
        let hooked =
            |drive: &MemoryDrive| Arc::new(HookedDrive::new(drive, &hook)) as Arc<dyn Drive>;
        let config = Config::new(
            fixture.geometry,
            fixture.drives.iter().map(hooked).collect(),
        );
        let store = config.start(StoreServices::fixture());
        grant(&store, 1);
        Self {
            store: Arc::new(store),
            other: fixture.store(2),
            hook,
        }
    }

    /// Installs a hook in which the other process runs `action`, and the first one then gets a new
    /// grant.
    fn interleave<F>(&self, after: After, action: impl FnOnce(Arc<Store>) -> F)
    where
        F: Future<Output = ()> + Send + 'static,
    {
        let store = Arc::clone(&self.store);
        let action = action(Arc::clone(&self.other));
        let event = async move {
            action.await;
            grant(&store, 3);
        };
        *self.hook.lock() = Some((after, Box::pin(event)));
    }

    /// Interleaves an overwrite. Waits for commit marks first, so that a read quorum alone decides
    /// the key.
    async fn interleave_overwrite(&self) {
        quiesce().await;
        self.interleave(After::Read, |other| async move {
            put(&other, "k", b"other").await;
        });
    }

    async fn assert_other_write_wins<T: std::fmt::Debug>(&self, result: Result<T, Error>) {
        assert!(matches!(result, Err(Error::Unavailable(_))), "{result:?}");
        assert!(self.hook.lock().is_none(), "the hook did not run");
        quiesce().await;
        assert_eq!(get(&self.store, "k").await.unwrap(), b"other");
    }
}

#[tokio::test(start_paused = true)]
async fn conditional_put_fails_when_lease_changes_after_read() {
    let case = Case::new();
    case.interleave_overwrite().await;
    let result = put_if_absent(&case.store, "k", b"mine").await;
    case.assert_other_write_wins(result).await;
    // This time the read and the commit use the same lease.
    let mut put = put_params(3);
    put.preconditions = Preconditions::IfMatch(EtagPattern::Any);
    try_put(&case.store, "k", &put, b"new").await.unwrap();
    assert_eq!(get(&case.store, "k").await.unwrap(), b"new");
}

#[tokio::test(start_paused = true)]
async fn delete_fails_when_lease_changes_after_read() {
    let case = Case::new();
    let etag = put(&case.store, "k", b"mine").await.etag;
    case.interleave_overwrite().await;
    let delete = DeleteParams {
        versioning: Versioning::Off,
        version: None,
        preconditions: Preconditions::IfMatch(EtagPattern::OneOf(vec![etag.to_string()])),
        now: now(),
        bypass_governance: false,
        context: None,
    };
    let result = case.store.delete(bucket(), &key("k"), &delete).await;
    case.assert_other_write_wins(result).await;
}

#[tokio::test(start_paused = true)]
async fn tag_update_fails_when_lease_changes_after_read() {
    for size in [100, 200 << 10] {
        let case = Case::new();
        put(&case.store, "k", &content(size, 1)).await;
        case.interleave_overwrite().await;
        let tags = vec![("tag".to_owned(), "a".to_owned())];
        let result = case
            .store
            .set_tags(bucket(), &key("k"), None, tags, None)
            .await;
        case.assert_other_write_wins(result).await;
    }
}

#[tokio::test(start_paused = true)]
async fn put_part_fails_when_lease_changes_after_read() {
    let case = Case::new();
    let id = create(&case.store, "k").await.unwrap();
    part(&case.store, "k", id, 1, b"part").await;
    quiesce().await;
    case.interleave(After::Read, move |other| async move {
        abort(&other, "k", id).await.unwrap();
        put(&other, "k", b"other").await;
    });
    let result = try_part(&case.store, "k", id, 2, b"late").await;
    case.assert_other_write_wins(result).await;
    assert_eq!(parts(&case.store, "k", id).await, Ok(vec![]));
}

/// The other process aborts the upload after its parts were scanned.
#[tokio::test(start_paused = true)]
async fn completion_fails_when_lease_changes_after_read() {
    let case = Case::new();
    let id = create(&case.store, "k").await.unwrap();
    let selected = vec![part(&case.store, "k", id, 1, b"part").await];
    quiesce().await;
    case.interleave(After::Scan, move |other| async move {
        abort(&other, "k", id).await.unwrap();
        put(&other, "k", b"other").await;
        quiesce().await;
    });
    let result = complete(&case.store, "k", id, selected).await;
    // Some drives are scanned after the abort, so a missing part is also a correct result.
    let gone = |error| match error {
        Error::InvalidPart(1) => Error::Unavailable(store::Cause::LeaseholderUnreachable),
        error => error,
    };
    case.assert_other_write_wins(result.map_err(gone)).await;
    let gone = upload(&case.store, "k", id).await;
    assert_eq!(gone.err(), Some(Error::NoSuchUpload));
}

/// If only the drive's status on arrival counted, it would form a quorum with the one drive that
/// lacks the object, and the read would return 404.
#[tokio::test(start_paused = true)]
async fn response_from_rebuilding_drive_does_not_count_after_rebuild_ends() {
    let fixture = Fixture::new(2, 2);
    let hook = HookSlot::default();
    let store = fixture.store(1);
    fixture.drives[3].inject_fault(Fault::Offline);
    put(&store, "k", b"x").await;
    quiesce().await;
    fixture.drives[0].wipe();
    fixture.drives[0].inject_fault(Fault::Rebuilding);
    let hooked = HookedDrive::new(&fixture.drives[0], &hook);
    let mut config = fixture.config();
    config.drives[0] = Arc::new(hooked);
    let reader = config.start(StoreServices::fixture());
    let drives = fixture.drives.clone();
    let only_last = move || {
        drives[3].clear_fault(Fault::Offline);
        drives[1..3]
            .iter()
            .for_each(|drive| drive.inject_fault(Fault::Offline));
    };
    only_last();
    let drives = fixture.drives.clone();
    let rebuilt = async move {
        drives[3].inject_fault(Fault::Offline);
        drives[1..3]
            .iter()
            .for_each(|drive| drive.clear_fault(Fault::Offline));
        assert!(verified_drives(&store).await.contains(&0));
        drives[0].clear_fault(Fault::Rebuilding);
        only_last();
    };
    *hook.lock() = Some((After::Read, Box::pin(rebuilt)));
    let read = get(&reader, "k").await;
    assert!(hook.lock().is_none(), "the hook did not run");
    assert!(matches!(read, Err(Error::Unavailable(_))), "{read:?}");
}

#[tokio::test(start_paused = true)]
async fn single_node_retries_a_write_until_its_lease_is_renewed() {
    let store = Fixture::new(2, 2).store_without_leases(StoreServices::fixture());
    let renew = async {
        tokio::time::sleep(Duration::from_secs(1)).await;
        grant(&store, 1);
    };
    tokio::join!(put(&store, "k", b"written"), renew);
    assert_eq!(get(&store, "k").await.unwrap(), b"written");
}
