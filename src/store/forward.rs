//! The way of errands: to the holder of a slot and back, and what it does there.

use std::pin::Pin;
use std::sync::Arc;
use std::time::Duration;

use bytes::Bytes;
use drive::{KeySpace, RecordKey};
use futures_util::future::BoxFuture;
use tokio::time::{Instant, sleep};
use types::{BucketId, SequenceNumber, Slot};

use crate::active_writes::BucketWriteGuard;
use crate::error::{Cause, Error};
use crate::heal::{HealMode, heal, heal_and_report};
use crate::leaseholder::{NOT_LEASEHOLDER, is_lease_error};
use crate::location::{KeyLocation, UploadLocation, locate_record};
use crate::messages::{ForwardedRequest, ForwardedResponse, KeyOp};
use crate::put::PutOutput;
use crate::set::ErasureSet;
use crate::store::Store;
use crate::transport::ForwardError;
use crate::wire::{DecodeError, decode_message, encode_message};

/// How long an errand looks for its holder: a take-over takes up to three seconds.
const LEASEHOLDER_TIMEOUT: Duration = Duration::from_secs(5);
/// Between two attempts.
const RETRY_DELAY: Duration = Duration::from_millis(50);

/// An answer to another question.
pub(crate) const UNEXPECTED_MESSAGE: Error = Error::Unavailable(Cause::InvalidResponse);
/// What a write ends with whose bytes are on drives of a pool in which its key is not, or no more.
const WRONG_POOL: Error = Error::Unavailable(Cause::KeyMigrated);
/// What was asked may have been done.
const NO_RESPONSE: Error = Error::Unavailable(Cause::LeaseholderUnreachable);

/// What an errand comes back with.
type ForwardResult = Result<ForwardedResponse, Error>;

impl ForwardedResponse {
    /// The version that was written.
    pub(crate) fn into_put_output(self) -> Result<PutOutput, Error> {
        match self {
            Self::Written(written) => Ok(written),
            _ => Err(UNEXPECTED_MESSAGE),
        }
    }
}

impl ErasureSet {
    /// Whether an attempt made here counts. It does not if the slot turned out to be another's before
    /// anything was ordered: then that one is asked (rule 9).
    pub(crate) fn is_final_result<T>(&self, slot: Slot, result: &Result<T, Error>) -> bool {
        let not_sequenced = result.as_ref().err().is_some_and(is_lease_error);
        !not_sequenced || self.leaseholder.holds(slot)
    }

    /// Has the holder of the register's slot say or mend what this set has of it, wherever that holder is
    /// by now.
    pub(crate) fn dispatch<'a>(
        self: &'a Arc<Self>,
        loc: &'a KeyLocation,
        op: KeyOp,
    ) -> Pin<Box<dyn Future<Output = ForwardResult> + Send + 'a>> {
        // In a box: what is done there may need another errand.
        Box::pin(async move {
            let (request, deadline) = (self.encode_request(loc, &op), RetryDeadline::new());
            loop {
                let response = match self.leaseholder.holds(loc.slot) {
                    true => self.execute(&loc.record_key, &op).await,
                    false => self.forward(loc.slot, request.clone()).await,
                };
                if !deadline.wait_for_retry(&response).await {
                    return response;
                }
            }
        })
    }

    /// Something to be done to a register, in this set, by the holder of its slot.
    fn encode_request(&self, loc: &KeyLocation, op: &KeyOp) -> Bytes {
        encode_message(&ForwardedRequest::KeyOp {
            set: self.global_id,
            record_key: Arc::clone(&loc.record_key),
            op: op.clone(),
        })
    }

    async fn forward(&self, slot: Slot, request: Bytes) -> ForwardResult {
        match self.transport.send(slot, request).await {
            Ok(response) => decode_message(response).unwrap_or(Err(UNEXPECTED_MESSAGE)),
            Err(ForwardError::NotExecuted(reason)) => {
                tracing::debug!(slot = slot.number(), reason, "an errand was not taken");
                Err(NOT_LEASEHOLDER)
            }
            Err(ForwardError::OutcomeUnknown(reason)) => {
                tracing::warn!(slot = slot.number(), reason, "an errand has no answer");
                Err(NO_RESPONSE)
            }
        }
    }

    /// Does what only the holder may, by the lease that this process has.
    async fn execute(self: &Arc<Self>, record_key: &Arc<RecordKey>, op: &KeyOp) -> ForwardResult {
        let located = locate_record(self.deployment, record_key);
        let (bucket, key, location) = located.ok_or(Error::Damaged)?;
        let loc = KeyLocation::new(RecordKey::clone(record_key), &location, 0);
        let upload = || {
            let upload = record_key.space() == KeySpace::Uploads;
            let upload =
                upload.then(|| UploadLocation::from_record_key(self.deployment, record_key));
            upload.flatten().ok_or(Error::Damaged)
        };
        Ok(match op {
            KeyOp::Put(staged) => {
                let (change, content) = (staged.change(), staged.content()?);
                ForwardedResponse::Written(self.commit_version(&loc, &change, &content).await?)
            }
            KeyOp::Delete(delete) => ForwardedResponse::Deleted(self.delete(&loc, delete).await?),
            KeyOp::UpdateMetadata(version, update) => {
                ForwardedResponse::Version(self.update_metadata(&loc, *version, update).await?)
            }
            KeyOp::CreateUpload(new) => {
                let placeholder = UploadLocation::new(bucket, &key, location, SequenceNumber::ZERO);
                ForwardedResponse::Upload(self.create_upload(&placeholder, new).await?)
            }
            KeyOp::PutPart(staged) => {
                let (change, content) = (staged.change(), staged.content()?);
                let (upload_loc, number) = (upload()?, staged.part_number()?);
                ForwardedResponse::Written(
                    self.commit_part(&upload_loc, number, &change, &content)
                        .await?,
                )
            }
            KeyOp::CompleteUpload(complete) => {
                ForwardedResponse::Written(self.complete_upload(&upload()?, complete).await?)
            }
            KeyOp::FindCompleted(etag, now) => ForwardedResponse::Written(
                self.find_completed_upload(&upload()?, *etag, *now).await?,
            ),
            KeyOp::AbortUpload(now) => {
                self.abort_upload(&upload()?, *now).await?;
                ForwardedResponse::Done
            }
            KeyOp::ReadVersion(selector) => {
                let decided = self.read_version_fenced(&loc, *selector).await?;
                ForwardedResponse::Current(decided.map(|(header, _)| header))
            }
            KeyOp::ReadHistory => ForwardedResponse::History(self.read_history_fenced(&loc).await?),
            KeyOp::HealDryRun(depth) => ForwardedResponse::Healed(
                heal(self, record_key, loc.slot, *depth, HealMode::DryRun).await?,
            ),
            KeyOp::FindDamage(depth) => {
                let report = heal_and_report(self, record_key, loc.slot, *depth, HealMode::DryRun);
                ForwardedResponse::Damage(report.await?.1)
            }
            KeyOp::ResolveDamage(resolution) => {
                self.resolve_damage(&loc, resolution).await?;
                ForwardedResponse::Done
            }
            KeyOp::Heal(depth) => {
                let report = heal(self, record_key, loc.slot, *depth, HealMode::Repair).await?;
                if !report.clean {
                    self.heal_queue.request_scan();
                }
                ForwardedResponse::Healed(report)
            }
        })
    }
}

/// Until when an errand is sent again that was not ordered (rule 9): there may be another holder soon.
struct RetryDeadline(Instant);

impl RetryDeadline {
    fn new() -> Self {
        Self(Instant::now() + LEASEHOLDER_TIMEOUT)
    }

    /// Whether to try again after that answer; waits a little before.
    async fn wait_for_retry(&self, response: &ForwardResult) -> bool {
        let not_sequenced = response.as_ref().err().is_some_and(is_lease_error);
        let retry = not_sequenced && Instant::now() < self.0;
        if retry {
            sleep(RETRY_DELAY).await;
        }
        retry
    }
}

impl Store {
    /// Has the holder of a key's slot change the key, wherever both are by now. `set` is where the sender
    /// takes the key to be.
    pub(crate) fn dispatch<'a>(
        &'a self,
        set: &'a Arc<ErasureSet>,
        loc: &'a KeyLocation,
        op: KeyOp,
    ) -> BoxFuture<'a, ForwardResult> {
        Box::pin(async move {
            let (request, deadline) = (set.encode_request(loc, &op), RetryDeadline::new());
            // Who deletes the bucket waits for it.
            let _guard =
                written_bucket(&loc.record_key, &op).map(|bucket| self.start_bucket_write(bucket));
            loop {
                let response = match set.leaseholder.holds(loc.slot) {
                    true => Box::pin(self.execute(set.number, &loc.record_key, &op)).await,
                    false => set.forward(loc.slot, request.clone()).await,
                };
                if !deadline.wait_for_retry(&response).await {
                    return response;
                }
            }
        })
    }

    /// Takes in an errand that another process's store sent by its [`Holders`](crate::Holders).
    pub fn decode_forwarded(&self, request: Bytes) -> IncomingRequest {
        let request = decode_message(request);
        let bucket = match &request {
            Ok(ForwardedRequest::KeyOp { record_key, op, .. }) => written_bucket(record_key, op),
            _ => None,
        };
        let guard = bucket.map(|bucket| self.start_bucket_write(bucket));
        IncomingRequest { request, guard }
    }

    /// Does an errand.
    pub fn handle_forwarded(&self, incoming: IncomingRequest) -> BoxFuture<'_, Bytes> {
        // Boxed, to be compiled here and not by whoever calls.
        Box::pin(self.process_forwarded(incoming))
    }

    async fn process_forwarded(&self, incoming: IncomingRequest) -> Bytes {
        let IncomingRequest {
            request,
            guard: _guard,
        } = incoming;
        let response: ForwardResult = match request {
            Ok(ForwardedRequest::KeyOp {
                set,
                record_key,
                op,
            }) => match self.local_set_index(set) {
                Some(set) => self.execute(set, &record_key, &op).await,
                None => Err(UNEXPECTED_MESSAGE),
            },
            Ok(ForwardedRequest::Drain(bucket)) => self
                .drain_local(bucket)
                .await
                .map(ForwardedResponse::Drained),
            Ok(ForwardedRequest::ListSuspects(start)) => {
                Ok(ForwardedResponse::Suspects(self.local_suspects(&start)))
            }
            Ok(ForwardedRequest::GetScanCoverage) => {
                Ok(ForwardedResponse::ScanCoverage(self.coverage_for_peers()))
            }
            Err(_) => {
                tracing::warn!("an errand that makes no sense here");
                Err(UNEXPECTED_MESSAGE)
            }
        };
        let error = response.as_ref().err().map(tracing::field::display);
        tracing::debug!(error, "an errand is answered");
        encode_message(&response)
    }

    async fn execute(
        &self,
        number: usize,
        record_key: &Arc<RecordKey>,
        op: &KeyOp,
    ) -> ForwardResult {
        let located = locate_record(self.deployment, record_key);
        let (bucket, key, location) = located.ok_or(Error::Damaged)?;
        let set = self.sets.get(number).ok_or(UNEXPECTED_MESSAGE)?;
        if op.targets_specific_set() {
            return match set.leaseholder.holds(location.slot) {
                true => set.execute(record_key, op).await,
                false => Err(NOT_LEASEHOLDER),
            };
        }
        let permit = self.acquire_write_permit(bucket, &key, location).await?;
        if permit.set.number != number && op.has_staged_files() {
            return Err(WRONG_POOL);
        }
        permit.set.execute(record_key, op).await
    }
}

/// An errand that arrived. A bucket into which it puts something was entered for it
/// ([`Store::enter`]).
pub struct IncomingRequest {
    request: Result<ForwardedRequest, DecodeError>,
    guard: Option<BucketWriteGuard>,
}

impl IncomingRequest {
    /// Whether it drains a bucket. Whoever has it answered sees to it first that no new write begins there.
    pub fn is_drain(&self) -> bool {
        matches!(self.request, Ok(ForwardedRequest::Drain(_)))
    }

    /// The bucket into which it would put something. Whoever has it answered looks first whether that still
    /// lives: its sender may have looked long ago.
    pub fn bucket(&self) -> Option<BucketId> {
        self.guard.as_ref().map(BucketWriteGuard::bucket)
    }
}

fn written_bucket(record_key: &RecordKey, op: &KeyOp) -> Option<BucketId> {
    op.may_add_data().then(|| record_key.bucket())
}
