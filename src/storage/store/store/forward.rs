//! Forwards operations to a slot's leaseholder, and executes those that other nodes forward.

use std::pin::Pin;
use std::sync::Arc;
use std::time::Duration;

use drive::{KeySpace, RecordKey};
use futures_util::future::BoxFuture;
use proto::Convert;
use proto::forward::{ForwardRequest, ForwardResponse};
use tokio::time::{Instant, sleep};
use types::{BucketId, NamespaceId, SequenceNumber, Slot};

use crate::error::{Cause, Error};
use crate::heal::damage::resolve_damage;
use crate::heal::forward::serve_heal;
use crate::heal::rebuild::repair_queue;
use crate::heal::{HealMode, heal, heal_and_report};
use crate::multipart::SetUploads;
use crate::parity::serve_parity_change;
use crate::protocol::UNEXPECTED_MESSAGE;
use crate::protocol::codec::{decode_response, encode_response};
use crate::protocol::messages::{ForwardedRequest, ForwardedResponse, KeyOp};
use crate::protocol::transport::ForwardError;
use crate::protocol::write::PutOutput;
use crate::record::location::{KeyLocation, UploadLocation, locate_record};
use crate::set::ErasureSet;
use crate::set::bucket_state::LEVEL_TOO_LOW;
use crate::set::leaseholder::{NOT_LEASEHOLDER, is_lease_error};
use crate::store::Store;
use crate::store::drain::BucketWriteGuard;

/// How long a request is retried until a leaseholder accepts it. A failover takes up to three
/// seconds.
const LEASEHOLDER_TIMEOUT: Duration = Duration::from_secs(5);
/// The delay between two attempts.
const RETRY_DELAY: Duration = Duration::from_millis(50);
/// The write's shards were staged in a namespace that does not own the key.
const WRONG_NAMESPACE: Error = Error::Unavailable(Cause::KeyRelocated);
/// The outcome is unknown: the request may have been executed.
const NO_RESPONSE: Error = Error::Unavailable(Cause::LeaseholderUnreachable);

/// The result of a forwarded request.
type ForwardResult = Result<ForwardedResponse, Error>;

impl ForwardedResponse {
    /// Extracts the result of a write, and fails on any other response.
    pub(crate) fn into_put_output(self) -> Result<PutOutput, Error> {
        match self {
            Self::Written(written) => Ok(written),
            _ => Err(UNEXPECTED_MESSAGE),
        }
    }
}

impl ErasureSet {
    /// Runs a read or heal operation on this set, locally or on the slot's current leaseholder.
    pub(crate) fn dispatch<'a>(
        self: &'a Arc<Self>,
        loc: &'a KeyLocation,
        op: KeyOp,
    ) -> Pin<Box<dyn Future<Output = ForwardResult> + Send + 'a>> {
        // Boxed because of recursion: an operation may dispatch another.
        Box::pin(async move {
            let deadline = RetryDeadline::new();
            loop {
                let response = if self.leaseholder.holds(loc.slot) {
                    self.execute(&loc.record_key, &op).await
                } else {
                    self.forward(loc.slot, self.encode_request(loc, &op)).await
                };
                if !deadline.wait_for_retry(&response).await {
                    return response;
                }
            }
        })
    }

    /// Encodes an operation on a key of this set.
    fn encode_request(&self, loc: &KeyLocation, op: &KeyOp) -> ForwardRequest {
        let request = ForwardedRequest::KeyOp {
            namespace: self.id,
            may_relocate: self.leaseholder.may_relocate(),
            record_key: Arc::clone(&loc.record_key),
            op: op.clone(),
        };
        request.to_proto()
    }

    async fn forward(&self, slot: Slot, request: ForwardRequest) -> ForwardResult {
        match self.services.transport.send(slot, request).await {
            Ok(response) => decode_response(response),
            Err(ForwardError::NotExecuted(reason)) => {
                tracing::debug!(
                    slot = slot.number(),
                    reason,
                    "forwarded request was not accepted"
                );
                Err(NOT_LEASEHOLDER)
            }
            Err(ForwardError::OutcomeUnknown(reason)) => {
                tracing::warn!(
                    slot = slot.number(),
                    reason,
                    "request forwarded to another node received no response; its outcome is unknown"
                );
                Err(NO_RESPONSE)
            }
        }
    }

    /// Executes an operation under this process's lease.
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
                let change = staged.change();
                let content = staged.content()?;
                ForwardedResponse::Written(self.commit_version(&loc, &change, &content).await?)
            }
            KeyOp::Delete(delete) => ForwardedResponse::Deleted(self.delete(&loc, delete).await?),
            KeyOp::UpdateMetadata(version, update, context, revision) => {
                let revision = revision.as_deref();
                let updated =
                    self.update_metadata(&loc, *version, revision, update, context.as_deref());
                ForwardedResponse::Version(updated.await?)
            }
            KeyOp::CreateUpload(new) => {
                let placeholder = UploadLocation::new(bucket, &key, location, SequenceNumber::ZERO);
                ForwardedResponse::Upload(SetUploads::new(self).create(&placeholder, new).await?)
            }
            KeyOp::PutPart(staged) => {
                let change = staged.change();
                let content = staged.content()?;
                let upload_loc = upload()?;
                let number = staged.part_number()?;
                let uploads = SetUploads::new(self);
                let written = uploads.commit_part(&upload_loc, number, &change, &content);
                ForwardedResponse::Written(written.await?)
            }
            KeyOp::CompleteUpload(complete) => ForwardedResponse::Written(
                SetUploads::new(self).complete(&upload()?, complete).await?,
            ),
            KeyOp::FindCompletedUpload(etag, now) => ForwardedResponse::Written(
                SetUploads::new(self)
                    .find_completed(&upload()?, *etag, *now)
                    .await?,
            ),
            KeyOp::AbortUpload(now) => {
                SetUploads::new(self).abort(&upload()?, *now).await?;
                ForwardedResponse::Done
            }
            KeyOp::Expire(window) => {
                ForwardedResponse::Expired(self.expire(&loc, &key, window.as_deref()).await?)
            }
            KeyOp::ReadVersion(selector) => {
                let decided = self.read_version_fenced(&loc, *selector).await?;
                ForwardedResponse::Current(decided.map(|(header, _)| header))
            }
            KeyOp::ReadHistory(window, page) => {
                let headers = self.read_history_page(&loc, &window.range(), *page).await?;
                ForwardedResponse::History(headers)
            }
            KeyOp::HealDryRun(depth) => ForwardedResponse::HealReport(
                heal(self, record_key, loc.slot, *depth, HealMode::DryRun).await?,
            ),
            KeyOp::FindDamage(depth) => {
                let report = heal_and_report(self, record_key, loc.slot, *depth, HealMode::DryRun);
                ForwardedResponse::Damage(report.await?.1)
            }
            KeyOp::ResolveDamage(resolution) => {
                resolve_damage(self, &loc, resolution).await?;
                ForwardedResponse::Done
            }
            KeyOp::ChangeParity {
                version,
                limits,
                is_resumed,
            } => serve_parity_change(self, loc, *version, *limits, *is_resumed).await?,
            KeyOp::Heal(request) => serve_heal(self, record_key, loc.slot, *request).await?,
        })
    }
}

/// The deadline for resending a request that was definitely not sequenced (commit rule 9,
/// forwarding).
struct RetryDeadline(Instant);

impl RetryDeadline {
    fn new() -> Self {
        Self(Instant::now() + LEASEHOLDER_TIMEOUT)
    }

    /// Returns whether to retry after `response`, and sleeps first if so.
    async fn wait_for_retry(&self, response: &ForwardResult) -> bool {
        // The sender can apply a new format level before the leaseholder does.
        let is_transient = |error| is_lease_error(error) || *error == LEVEL_TOO_LOW;
        let not_sequenced = response.as_ref().err().is_some_and(is_transient);
        let retry = not_sequenced && Instant::now() < self.0;
        if retry {
            sleep(RETRY_DELAY).await;
        }
        retry
    }
}

impl Store {
    /// Runs a change on the key's current leaseholder, in whichever set owns the key. `set` is
    /// where the caller expects the key to be.
    pub(crate) fn dispatch<'a>(
        &'a self,
        set: &'a Arc<ErasureSet>,
        loc: &'a KeyLocation,
        op: KeyOp,
    ) -> BoxFuture<'a, ForwardResult> {
        Box::pin(async move {
            let deadline = RetryDeadline::new();
            // Makes bucket deletion wait for this write.
            let _guard =
                written_bucket(&loc.record_key, &op).map(|bucket| self.start_bucket_write(bucket));
            loop {
                let response = if self.holds_lease(loc.slot) {
                    Box::pin(self.execute(set.id, &loc.record_key, &op)).await
                } else {
                    set.forward(loc.slot, set.encode_request(loc, &op)).await
                };
                if !deadline.wait_for_retry(&response).await {
                    return response;
                }
            }
        })
    }

    /// Decodes a request that another node sent through its
    /// [`ForwardTransport`](crate::ForwardTransport).
    pub fn decode_forwarded(&self, request: ForwardRequest) -> IncomingRequest {
        let request = ForwardedRequest::from_proto(request);
        let bucket = match &request {
            Some(ForwardedRequest::KeyOp { record_key, op, .. }) => written_bucket(record_key, op),
            _ => None,
        };
        let guard = bucket.map(|bucket| self.start_bucket_write(bucket));
        IncomingRequest { request, guard }
    }

    /// Executes a forwarded request and returns the encoded response or error.
    pub fn handle_forwarded(&self, incoming: IncomingRequest) -> BoxFuture<'_, ForwardResponse> {
        // Boxed so that the future is compiled in this crate and not in the caller's.
        Box::pin(self.process_forwarded(incoming))
    }

    async fn process_forwarded(&self, incoming: IncomingRequest) -> ForwardResponse {
        let IncomingRequest {
            request,
            guard: _guard,
        } = incoming;
        let response: ForwardResult = match request {
            Some(ForwardedRequest::KeyOp {
                namespace,
                may_relocate,
                record_key,
                op,
            }) => {
                let map = self.namespaces.snapshot();
                let response = self.execute(namespace, &record_key, &op).await;
                // After this response, the sender drops the key from its list of unhealed keys.
                if matches!(op, KeyOp::Heal(_))
                    && let Ok(namespace) = self.namespace(namespace)
                    && namespace.unhealed.is_unrepaired(&record_key)
                {
                    self.healer().save_unhealed().await;
                }
                // The sender would take a key that has relocated for absent.
                let is_sender_behind =
                    !may_relocate && (map.other.is_some() || !self.namespaces.is_current(&map));
                if is_sender_behind && op.targets_specific_set() {
                    Err(NOT_LEASEHOLDER)
                } else {
                    response
                }
            }
            Some(ForwardedRequest::Drain(bucket)) => self
                .drain_local(bucket)
                .await
                .map(ForwardedResponse::Drained),
            Some(ForwardedRequest::ListUnhealedKeys(start)) => Ok(ForwardedResponse::UnhealedKeys(
                self.healer().local_unhealed_keys(&start),
            )),
            Some(ForwardedRequest::RepairQueue(namespace)) => match self.namespace(namespace) {
                Ok(namespace) => Ok(ForwardedResponse::QueueCoverage(
                    Box::pin(repair_queue(&namespace, &self.queue)).await,
                )),
                Err(error) => Err(error),
            },
            Some(ForwardedRequest::ManageQueue(action, selection, slots)) => {
                let (report, slots) = Box::pin(self.queue.manage(action, &selection, slots)).await;
                Ok(ForwardedResponse::QueueReport(report, slots))
            }
            Some(ForwardedRequest::PurgeQueue(target)) => {
                let (entries, slots) = Box::pin(self.queue.purge(target, false)).await;
                Ok(ForwardedResponse::PurgedQueue { entries, slots })
            }
            None => {
                tracing::warn!("rejected an unsupported or malformed forwarded request");
                Err(Error::Unavailable(Cause::UnsupportedOperation))
            }
        };
        let error = response.as_ref().err().map(tracing::field::display);
        tracing::debug!(error, "handled forwarded request");
        encode_response(&response)
    }

    async fn execute(
        &self,
        namespace: NamespaceId,
        record_key: &Arc<RecordKey>,
        op: &KeyOp,
    ) -> ForwardResult {
        let located = locate_record(self.deployment, record_key);
        let (bucket, key, location) = located.ok_or(Error::Damaged)?;
        if op.targets_specific_set() {
            let set = self.namespace(namespace)?.set(location.slot);
            return if set.leaseholder.holds(location.slot) {
                set.execute(record_key, op).await
            } else {
                Err(NOT_LEASEHOLDER)
            };
        }
        let permit = self
            .acquire_write_permit(record_key, (bucket, key, location), op)
            .await?;
        if permit.set.id != namespace && op.has_staged_files() {
            return Err(WRONG_NAMESPACE);
        }
        permit.set.execute(record_key, op).await
    }
}

/// A decoded request from another node. If it adds data to a bucket, it holds the guard from
/// [`Store::start_bucket_write`].
pub struct IncomingRequest {
    /// `None` if this release cannot decode it.
    request: Option<ForwardedRequest>,
    guard: Option<BucketWriteGuard>,
}

impl IncomingRequest {
    /// Returns whether the request drains a bucket. Before handling it, the caller must ensure that
    /// no new write to that bucket can start.
    pub fn is_drain(&self) -> bool {
        matches!(self.request, Some(ForwardedRequest::Drain(_)))
    }

    /// Returns the bucket to which the request may add data. Before handling it, the caller must
    /// check that the bucket still exists, because the sender's view may be stale.
    pub fn bucket(&self) -> Option<BucketId> {
        self.guard.as_ref().map(BucketWriteGuard::bucket)
    }
}

fn written_bucket(record_key: &RecordKey, op: &KeyOp) -> Option<BucketId> {
    op.may_add_data().then(|| record_key.bucket())
}
