//! [`RemoteDrive`], which implements [`Drive`] by RPC.

use std::future::Future;
use std::sync::Arc;
use std::time::Duration;

use bytes::Bytes;
use drive::{
    Commit, CommitAck, Discard, Drive, DriveFuture, DriveRecords, Error, HealWatermarks, Identity,
    InlineFrames, MetaWrite, QueueEntry, QueuePage, QueueRead, QueueScan, QueueWrite,
    RecordsRequest, Scan, ScanPage, ShardCopy, ShardReader, ShardStager, StageRequest, StagedShard,
    Status, WatermarkUpdate,
};
use parking_lot::Mutex;
use proto::mux_request::Op;
use proto::mux_response::Outcome;
use proto::{Convert, codec};
use tokio::time::timeout;
use tonic::Status as GrpcStatus;
use types::{DataId, DriveNumber};

use crate::admissions::{Admission, AdmittedDrives, EXPIRED};
use crate::channel::{Channel, Client};
use crate::drive_error::{Interner, status_to_error};
use crate::mux_client::MuxSession;
use crate::node_client::PeerClient;
use crate::pages::{self, MALFORMED_RESPONSE};
use crate::reader::RemoteReader;
use crate::shard_copy;
use crate::stage::RemoteStage;
use crate::watermarks::PendingWatermarks;

/// Timeout of requests that need disk I/O.
const DISK_TIMEOUT: Duration = Duration::from_secs(10);
/// Timeout of all other requests.
pub(crate) const CONTROL_TIMEOUT: Duration = Duration::from_secs(2);

/// A drive of another node.
///
/// Its status and log positions are cached, and updated when its node reports a change. It is
/// offline while its node does not respond.
///
/// A request is sent when its future is first polled, and may still take effect after it is
/// cancelled. The metadata KV store is private to the drive's own node, so requests for it fail.
pub struct RemoteDrive {
    pub(crate) inner: Arc<DriveClient>,
}

/// The state that all requests to one remote drive share.
pub(crate) struct DriveClient {
    pub(crate) node: Arc<PeerClient>,
    pub(crate) number: DriveNumber,
    session_index: usize,
    pub(crate) interner: Arc<Interner>,
    admissions: Arc<AdmittedDrives>,
    cached: Mutex<CachedState>,
    pub(crate) watermarks: PendingWatermarks,
}

/// The last reported state of the drive.
struct CachedState {
    identity: Identity,
    status: Status,
    log_position: u64,
    peers: Vec<(DriveNumber, u64)>,
    /// Whether the drive acknowledged a commit since the last poll started.
    committed_since_poll: bool,
}

impl CachedState {
    /// Adopts a report of peer positions that may be older than the cached one. The first entry of
    /// each drive is its highest, and any others are from its earlier runs.
    fn merge_peers(&mut self, mut reported: Vec<(DriveNumber, u64)>) {
        for &(drive, known) in &self.peers {
            match reported.iter_mut().find(|(other, _)| *other == drive) {
                Some((_, highest)) => *highest = known.max(*highest),
                None => reported.push((drive, known)),
            }
        }
        self.peers = reported;
    }

    /// Returns the reported status, or offline if another drive is admitted at this position.
    fn status(&self, admission: Admission, is_expired: bool) -> Status {
        match &self.status {
            Status::Offline(reason) => Status::Offline(Arc::clone(reason)),
            _ if is_expired => Status::Offline(EXPIRED.into()),
            _ if admission.excludes(self.identity.drive) => {
                Status::Offline("the cluster state assigns another drive to this position".into())
            }
            status => status.clone(),
        }
    }
}

impl DriveClient {
    pub(crate) fn new(
        node: Arc<PeerClient>,
        expected: Identity,
        interner: Arc<Interner>,
        admissions: Arc<AdmittedDrives>,
    ) -> Arc<Self> {
        let reason = format!("node {} has not responded yet", node.address);
        Arc::new(Self {
            session_index: node.session_index(expected.number),
            node,
            number: expected.number,
            interner,
            admissions,
            cached: Mutex::new(CachedState {
                identity: expected,
                status: Status::Offline(reason.into()),
                log_position: 0,
                peers: Vec::new(),
                committed_since_poll: false,
            }),
            watermarks: PendingWatermarks::default(),
        })
    }

    /// Marks the start of a poll. Log positions acknowledged from now on may be newer than its
    /// result.
    pub(crate) fn on_poll_start(&self) {
        self.cached.lock().committed_since_poll = false;
    }

    /// Marks the drive as offline.
    pub(crate) fn mark_offline(&self, reason: &str) {
        self.cached.lock().status = Status::Offline(reason.into());
    }

    /// Updates the cache from a poll response.
    pub(crate) fn update_state(&self, state: &proto::DriveState) {
        let (Some(drive), Some(deployment)) = (state.drive, state.deployment) else {
            return self.mark_offline("the node sent a malformed drive status");
        };
        let peers = codec::decode_peers(&state.peers);
        let mut cached = self.cached.lock();
        if cached.identity.drive != drive.into() {
            self.watermarks.clear();
            cached.committed_since_poll = false;
        }
        cached.identity.drive = drive.into();
        cached.identity.deployment = deployment.into();
        cached.status = codec::decode_status(state.status(), state.offline_reason.clone());
        if !cached.committed_since_poll {
            cached.log_position = state.log_position;
            cached.peers = peers;
        } else {
            cached.merge_peers(peers);
        }
    }

    /// Updates the cached log positions from a commit response.
    fn record_commit(&self, response: &proto::CommitResponse) {
        let mut cached = self.cached.lock();
        cached.committed_since_poll = true;
        cached.log_position = cached.log_position.max(response.log_position);
        if !response.peers.is_empty() {
            cached.merge_peers(codec::decode_peers(&response.peers));
        }
    }

    /// Returns the target for a request, or an error if the drive is offline.
    ///
    /// It reflects the status that the caller sees now: the response counts toward quorum unless
    /// the drive is known to be rebuilding.
    pub(crate) fn target(&self) -> Result<proto::DriveTarget, Error> {
        let admission = self.admissions.get(self.number);
        let cached = self.cached.lock();
        if let Status::Offline(reason) = cached.status(admission, self.admissions.is_expired()) {
            return Err(Error::Offline(reason));
        }
        Ok(proto::DriveTarget {
            number: self.number.as_u16().into(),
            drive: Some(cached.identity.drive.to_bytes().into()),
            for_quorum: cached.status != Status::Rebuilding,
            membership_epoch: admission.membership_epoch.as_u64(),
        })
    }

    pub(crate) fn map_status(&self, status: &GrpcStatus) -> Error {
        status_to_error(status, &self.interner)
    }

    /// Returns the session that carries all changes and pins of this drive.
    ///
    /// They rely on its order across slots: a commit carries the watermarks of other slots, and a
    /// pin, which names no slot, must arrive before a later request that deletes its files.
    pub(crate) fn session(&self) -> Arc<MuxSession> {
        self.node.session(self.session_index)
    }

    async fn call(&self, op: Op) -> Result<Vec<Outcome>, Error> {
        // A lookup that raises no fence needs no order. By slot, one message carries those for all
        // drives of the node.
        let session = match &op {
            Op::Records(lookup) if lookup.raise_fence.is_none() => {
                self.node.session(lookup.slot as usize)
            }
            _ => self.session(),
        };
        let responses = session.call(op).await;
        responses.map_err(|status| self.map_status(&status))
    }

    /// Returns a gRPC client on one of the node's channels.
    pub(crate) async fn client(&self, channel: &Channel) -> Result<Client, Error> {
        let client = channel.client().await;
        client.map_err(|unsent| Error::Offline(unsent.to_string().into()))
    }

    async fn commit(&self, commit: Commit) -> Result<CommitAck, Error> {
        let target = self.target()?;
        let in_flight = self.watermarks.take();
        let watermarks = in_flight
            .as_ref()
            .and_then(|in_flight| in_flight.watermarks());
        let responses = self.call(Op::Commit(Box::new(proto::CommitRequest {
            // A rebuilding drive accepts commits like any other.
            target: Some(proto::DriveTarget {
                for_quorum: false,
                ..target
            }),
            fence: Some(commit.fence.into()),
            record_key: codec::encode_record_key(&commit.record_key),
            record: Some(codec::encode_record(&commit.record)),
            inline: commit.inline,
            watermarks: watermarks.map(proto::Watermarks::from),
            queued: commit.queued.to_proto(),
            row_position: commit.row_position.map(u32::from),
        })));
        let responses = responses.await?;
        let Some(Outcome::Commit(response)) = responses.first() else {
            return Err(MALFORMED_RESPONSE);
        };
        self.record_commit(response);
        if let Some(in_flight) = in_flight {
            in_flight.acknowledge();
        }
        let position = response.log_position;
        Ok(CommitAck { position })
    }

    async fn read_records(&self, request: RecordsRequest) -> Result<DriveRecords, Error> {
        let target = Some(self.target()?);
        let pages = self.call(Op::Records(proto::RecordsRequest {
            target,
            raise_fence: request.raise_fence.map(proto::Fence::from),
            slot: request.slot.to_stored().into(),
            record_key: codec::encode_record_key(&request.record_key),
            selector: Some(request.selector.into()),
            omit_large_frames: request.frames == InlineFrames::Small,
            membership: request.membership.as_u64(),
        }));
        let mut records = DriveRecords::new();
        for page in pages.await? {
            let Outcome::Records(page) = page else {
                return Err(MALFORMED_RESPONSE);
            };
            pages::append_records(&mut records, page)?;
        }
        Ok(records)
    }

    async fn heal_watermarks(&self) -> Result<HealWatermarks, Error> {
        let target = self.target()?;
        let mut client = self.client(&self.node.calls.first).await?;
        let marks = client.get_heal_watermarks(target).await;
        let marks = marks.map_err(|status| self.map_status(&status))?;
        codec::decode_heal_watermarks(marks.into_inner()).ok_or(MALFORMED_RESPONSE)
    }

    async fn scan(&self, scan: Scan, above: Option<&HealWatermarks>) -> Result<ScanPage, Error> {
        let target = Some(self.target()?);
        let mut client = self.client(&self.node.calls.first).await?;
        let pages = client.scan(proto::ScanRequest {
            target,
            start: Bytes::copy_from_slice(&scan.start),
            prefix: scan.prefix.into(),
            delimiter: scan.delimiter.map(|bytes| Bytes::copy_from_slice(&bytes)),
            selector: Some(scan.selector.into()),
            records_max: u64::try_from(scan.max_records).unwrap_or(u64::MAX),
            above: above.map(proto::HealWatermarks::from),
            membership: scan.membership.as_u64(),
        });
        let pages = pages.await.map_err(|status| self.map_status(&status))?;
        let mut pages = pages.into_inner();
        let mut merged = ScanPage::default();
        while let Some(page) = pages.message().await.transpose() {
            pages::append_scan(
                &mut merged,
                page.map_err(|status| self.map_status(&status))?,
            )?;
        }
        // A continuation key that does not advance would make the caller loop forever.
        if merged.next.as_ref().is_some_and(|next| *next <= scan.start) {
            Err(MALFORMED_RESPONSE)
        } else {
            Ok(merged)
        }
    }

    async fn discard(&self, discard: Discard) -> Result<(), Error> {
        let target = self.target()?;
        let records = discard.records.into_iter().map(proto::RecordId::from);
        let done = self.call(Op::Discard(proto::DiscardRequest {
            target: Some(proto::DriveTarget {
                for_quorum: false,
                ..target
            }),
            fence: Some(discard.fence.into()),
            record_key: codec::encode_record_key(&discard.record_key),
            records: records.collect(),
            files_to_keep: codec::encode_files(&discard.keep),
        }));
        done.await.map(|_| ())
    }

    async fn write_queue(&self, write: QueueWrite) -> Result<(), Error> {
        let done = self.call(Op::WriteQueue(proto::WriteQueueRequest {
            target: Some(proto::DriveTarget {
                for_quorum: false,
                ..self.target()?
            }),
            fence: write.fence.to_proto(),
            insert: write.insert.to_proto(),
            remove: write.remove.to_proto(),
        }));
        done.await.map(|_| ())
    }

    async fn scan_queue(&self, scan: QueueScan) -> Result<QueuePage, Error> {
        let responses = self.call(Op::ScanQueue(proto::ScanQueueRequest {
            // A leaseholder learns of an admission from the drive's fences.
            target: Some(proto::DriveTarget {
                membership_epoch: 0,
                ..self.target()?
            }),
            fences: scan.fences.iter().map(|fence| (*fence).into()).collect(),
            start: scan.start.to_proto(),
            entries_max: scan.max_entries.to_proto(),
        }));
        let Some(Outcome::QueuePage(page)) = responses.await?.pop() else {
            return Err(MALFORMED_RESPONSE);
        };
        // A continuation that does not advance would make the caller loop forever.
        let advances = |page: &QueuePage| page.next.is_none_or(|next| next > scan.start);
        let page = QueuePage::from_proto(page).filter(advances);
        page.ok_or(MALFORMED_RESPONSE)
    }

    async fn read_queue(&self, read: QueueRead) -> Result<Vec<QueueEntry>, Error> {
        let responses = self.call(Op::ReadQueue(proto::ReadQueueRequest {
            target: Some(self.target()?),
            changes: read.changes.to_proto(),
            queue_target: read.target,
            membership: read.membership.as_u64(),
        }));
        let Some(Outcome::QueueEntries(found)) = responses.await?.pop() else {
            return Err(MALFORMED_RESPONSE);
        };
        Convert::from_proto(found.entries).ok_or(MALFORMED_RESPONSE)
    }

    async fn unstage(&self, data: DataId) -> Result<(), Error> {
        let done = self.call(Op::Unstage(proto::UnstageRequest {
            target: Some(proto::DriveTarget {
                for_quorum: false,
                ..self.target()?
            }),
            data_id: Some(data.to_bytes().into()),
        }));
        done.await.map(|_| ())
    }

    /// Sends the pending watermarks that no commit has carried.
    pub(crate) async fn flush_watermarks(&self) -> Result<(), Error> {
        if self.watermarks.is_empty() {
            return Ok(());
        }
        let target = self.target()?;
        let (watermarks, version) = self.watermarks.snapshot();
        let sent = self.call(Op::MarkCommitted(proto::MarkCommittedRequest {
            target: Some(proto::DriveTarget {
                for_quorum: false,
                ..target
            }),
            watermarks: Some((&watermarks).into()),
        }));
        sent.await?;
        self.watermarks.acknowledge(version);
        Ok(())
    }
}

impl RemoteDrive {
    /// Runs a request with a timeout.
    fn with_timeout<T: Send + 'static, F>(
        &self,
        time_limit: Duration,
        request: impl FnOnce(Arc<DriveClient>) -> F + Send + 'static,
    ) -> DriveFuture<T>
    where
        F: Future<Output = Result<T, Error>> + Send + 'static,
    {
        // Create the future inside the box. Moving it in would double the size of the allocation.
        let inner = Arc::clone(&self.inner);
        Box::pin(async move {
            let response = timeout(time_limit, request(inner)).await;
            response.unwrap_or(Err(Error::Timeout))
        })
    }
}

impl Drive for RemoteDrive {
    fn endpoint(&self) -> String {
        self.inner.node.address.clone()
    }

    fn identity(&self) -> Identity {
        self.inner.cached.lock().identity.clone()
    }

    fn status(&self) -> Status {
        let admission = self.inner.admissions.get(self.inner.number);
        let is_expired = self.inner.admissions.is_expired();
        self.inner.cached.lock().status(admission, is_expired)
    }

    fn commit(&self, commit: Commit) -> DriveFuture<CommitAck> {
        self.with_timeout(
            DISK_TIMEOUT,
            |inner| async move { inner.commit(commit).await },
        )
    }

    fn read_records(&self, request: RecordsRequest) -> DriveFuture<DriveRecords> {
        self.with_timeout(DISK_TIMEOUT, |inner| async move {
            inner.read_records(request).await
        })
    }

    fn scan(&self, scan: Scan) -> DriveFuture<ScanPage> {
        self.with_timeout(
            DISK_TIMEOUT,
            |inner| async move { inner.scan(scan, None).await },
        )
    }

    fn scan_above(&self, scan: Scan, marks: Arc<HealWatermarks>) -> DriveFuture<ScanPage> {
        self.with_timeout(DISK_TIMEOUT, |inner| async move {
            inner.scan(scan, Some(&marks)).await
        })
    }

    fn heal_watermarks(&self) -> DriveFuture<HealWatermarks> {
        self.with_timeout(DISK_TIMEOUT, |inner| async move {
            inner.heal_watermarks().await
        })
    }

    fn mark_committed(&self, watermarks: WatermarkUpdate) {
        self.inner.watermarks.add(watermarks);
        self.inner.node.flush_due.notify_one();
    }

    fn discard(&self, discard: Discard) -> DriveFuture<()> {
        self.with_timeout(
            DISK_TIMEOUT,
            |inner| async move { inner.discard(discard).await },
        )
    }

    fn write_queue(&self, write: QueueWrite) -> DriveFuture<()> {
        self.with_timeout(DISK_TIMEOUT, |inner| async move {
            inner.write_queue(write).await
        })
    }

    fn scan_queue(&self, scan: QueueScan) -> DriveFuture<QueuePage> {
        self.with_timeout(
            DISK_TIMEOUT,
            |inner| async move { inner.scan_queue(scan).await },
        )
    }

    fn read_queue(&self, read: QueueRead) -> DriveFuture<Vec<QueueEntry>> {
        self.with_timeout(
            DISK_TIMEOUT,
            |inner| async move { inner.read_queue(read).await },
        )
    }

    fn stage(&self, request: StageRequest) -> DriveFuture<Box<dyn ShardStager>> {
        // A node that is about to stop would accept the shard, and the write would then depend on
        // it.
        if self.status() == Status::ReadOnly {
            return Box::pin(async { Err(Error::ReadOnly) });
        }
        self.with_timeout(CONTROL_TIMEOUT, move |inner| async move {
            let stage = RemoteStage::begin(inner, &request).await?;
            Ok(Box::new(stage) as Box<dyn ShardStager>)
        })
    }

    fn stage_copy(&self, request: StageRequest, source: ShardCopy) -> DriveFuture<StagedShard> {
        if self.status() == Status::ReadOnly {
            return Box::pin(async { Err(Error::ReadOnly) });
        }
        Box::pin(shard_copy::request(
            Arc::clone(&self.inner),
            request,
            source,
        ))
    }

    fn unstage(&self, data: DataId) -> DriveFuture<()> {
        self.with_timeout(DISK_TIMEOUT, move |inner| async move {
            inner.unstage(data).await
        })
    }

    fn read_shards(&self, files: Arc<[DataId]>) -> Box<dyn ShardReader> {
        Box::new(RemoteReader::new(&self.inner, files))
    }

    fn meta_write(&self, _: Vec<MetaWrite>) -> DriveFuture<()> {
        Box::pin(async { Err(METADATA_UNSUPPORTED) })
    }

    fn meta_scan(&self, _: Bytes) -> DriveFuture<Vec<(Bytes, Bytes)>> {
        Box::pin(async { Err(METADATA_UNSUPPORTED) })
    }

    fn log_positions(&self) -> (u64, Vec<(DriveNumber, u64)>) {
        let cached = self.inner.cached.lock();
        (cached.log_position, cached.peers.clone())
    }
}

/// The error for metadata KV requests, which only the drive's own node may make.
const METADATA_UNSUPPORTED: Error = Error::Io(std::io::ErrorKind::Unsupported);
