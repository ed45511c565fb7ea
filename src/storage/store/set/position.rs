//! A position in a slot's row, which passes each request to the drive that holds it at the time.
//!
//! To the operations on a key, a move therefore looks like a drive replacement (commit rule 10).

use std::future::ready;
use std::sync::Arc;

use drive::{
    Commit, CommitAck, Discard, Drive, DriveFuture, DriveRecords, Error, QueueEntry, QueueRead,
    QueueWrite, RecordKey, RecordsRequest, ShardCopy, ShardReader, ShardStager, StageRequest,
    StagedShard, Status,
};
use layout::PositionState;
use types::{DataId, Epoch, Slot};

use crate::set::member::{FailingReader, Member};
use crate::set::rows::{Rows, VACANT};

/// One drive of an erasure set. The methods are those of [`Drive`] that concern a single slot.
#[derive(Clone)]
pub(crate) struct Position {
    pub(super) rows: Arc<Rows>,
    pub(super) slot: Slot,
    pub(super) index: usize,
}

impl Position {
    /// Returns the drive that the row names now.
    pub(crate) fn member(&self) -> Arc<Member> {
        self.rows
            .with_row(self.slot, |row| Arc::clone(&row.members[self.index]))
    }

    pub(crate) fn endpoint(&self) -> String {
        self.member().endpoint()
    }

    pub(crate) fn status(&self) -> Status {
        self.rows.with_row(self.slot, |row| row.status(self.index))
    }

    /// Sends a commit, whose [`Commit::row_position`] it sets.
    pub(crate) fn commit(&self, commit: Commit) -> DriveFuture<CommitAck> {
        let row_position = u8::try_from(self.index).ok();
        self.call(move |drive, _| {
            drive.commit(Commit {
                row_position,
                ..commit
            })
        })
    }

    /// Reads records. Without a fence, the request gets the row's membership index, and is repeated
    /// once if that was outdated.
    pub(crate) fn read_records(&self, request: RecordsRequest) -> DriveFuture<DriveRecords> {
        let is_fenced = request.raise_fence.is_some();
        let read = move |drive: &Member, membership| {
            drive.read_records(RecordsRequest {
                membership,
                ..request
            })
        };
        if is_fenced {
            self.call(read)
        } else {
            self.call_until_current(read)
        }
    }

    pub(crate) fn discard(&self, discard: Discard) -> DriveFuture<()> {
        self.call(|drive, _| drive.discard(discard))
    }

    pub(crate) fn write_queue(&self, write: QueueWrite) -> DriveFuture<()> {
        self.call(|drive, _| drive.write_queue(write))
    }

    pub(crate) fn read_queue(&self, read: QueueRead) -> DriveFuture<Vec<QueueEntry>> {
        self.call_until_current(move |drive, membership| {
            drive.read_queue(QueueRead { membership, ..read })
        })
    }

    pub(crate) fn stage(
        &self,
        data: DataId,
        record_key: Arc<RecordKey>,
    ) -> DriveFuture<Box<dyn ShardStager>> {
        self.stage_batched(data, record_key, None)
    }

    /// Like [`Self::stage`], with a [`StageRequest::batched_len`].
    pub(crate) fn stage_batched(
        &self,
        data: DataId,
        record_key: Arc<RecordKey>,
        batched_len: Option<u64>,
    ) -> DriveFuture<Box<dyn ShardStager>> {
        let request = StageRequest {
            batched_len,
            ..self.stage_request(data, record_key)
        };
        self.call(|drive, _| drive.stage(request))
    }

    pub(crate) fn stage_copy(
        &self,
        data: DataId,
        record_key: Arc<RecordKey>,
        source: ShardCopy,
    ) -> DriveFuture<StagedShard> {
        let request = self.stage_request(data, record_key);
        self.call(move |drive, _| drive.stage_copy(request, source))
    }

    fn stage_request(&self, data: DataId, record_key: Arc<RecordKey>) -> StageRequest {
        StageRequest {
            data,
            record_key,
            row_position: u8::try_from(self.index).ok(),
            batched_len: None,
        }
    }

    pub(crate) fn unstage(&self, data: DataId) -> DriveFuture<()> {
        self.member().unstage(data)
    }

    /// Pins shard files. During a switch, the drive that the row names has all of them.
    pub(crate) fn read_shards(&self, files: Arc<[DataId]>) -> Box<dyn ShardReader> {
        let row = self.rows.row(self.slot);
        match row.state(self.index) {
            PositionState::Vacant => Box::new(FailingReader(Error::Offline(VACANT.into()))),
            _ if row.members[self.index].is_destroyed() => Box::new(FailingReader(Error::Missing)),
            _ => row.members[self.index].read_shards(files),
        }
    }

    /// Runs `op` with the drive and the membership index, after waiting for a switch to end.
    fn call<T: Send + 'static>(
        &self,
        op: impl FnOnce(&Member, Epoch) -> DriveFuture<T> + Send + 'static,
    ) -> DriveFuture<T> {
        let row = self.rows.row(self.slot);
        let (state, member) = (row.state(self.index), &row.members[self.index]);
        if matches!(state, PositionState::Serving | PositionState::Rebuilding) {
            return op(member, row.membership);
        }
        let may_wait = state == PositionState::Switching && !member.is_offline();
        let Some(deadline) = row.switch_deadline().filter(|_| may_wait) else {
            return Box::pin(ready(Err(Error::Offline(VACANT.into()))));
        };
        let this = self.clone();
        Box::pin(async move {
            this.rows
                .wait_until(deadline, |table| !Arc::ptr_eq(table.row(this.slot), &row))
                .await;
            this.call(op).await
        })
    }

    fn call_until_current<T: Send + 'static>(
        &self,
        op: impl FnOnce(&Member, Epoch) -> DriveFuture<T> + Clone + Send + 'static,
    ) -> DriveFuture<T> {
        let this = self.clone();
        let first = self.call(op.clone());
        Box::pin(async move {
            match first.await {
                Err(Error::Fenced { stored }) if this.rows.wait_for_membership(stored).await => {
                    this.call(op).await
                }
                result => result,
            }
        })
    }
}
