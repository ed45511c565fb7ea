//! Hedged reads of a key's records from the drives of a set.

use drive::{DriveRecords, InlineFrames, RecordsRequest, VersionSelector};
use futures_util::stream::FuturesUnordered;
use futures_util::{FutureExt, StreamExt};
use quorum::{DriveMask, ProtocolRule, is_rule_disabled};
use tokio::time::{Instant, timeout};

use crate::error::{Cause, Error};
use crate::set::hedge::HedgeTimer;
use crate::set::leaseholder::FENCED;
use crate::set::{DriveResponses, ErasureSet, QuorumRole};

/// A drive's index, its quorum role at the time of the request, and its result.
type Response = (usize, QuorumRole, Result<DriveRecords, drive::Error>);

/// The requests of one read.
struct Requests<Q, F> {
    /// The drives in the order in which they are queried.
    order: Vec<usize>,
    /// How many of them have been queried.
    sent: usize,
    running: FuturesUnordered<F>,
    /// The drives that had been queried when the first hedged request was sent.
    hedged: DriveMask,
    query: Q,
}

impl<Q: Fn(usize) -> F, F: Future<Output = Response>> Requests<Q, F> {
    /// Queries up to `count` more drives.
    fn send(&mut self, count: usize) {
        let drive_indices = self.order.iter().skip(self.sent).take(count);
        self.sent += drive_indices.len();
        self.running.extend(drive_indices.copied().map(&self.query));
    }

    fn queried(&self) -> DriveMask {
        self.order.iter().take(self.sent).copied().collect()
    }

    /// Waits for the next response, and queries more drives each time that it is late.
    async fn next(&mut self, hedge: &HedgeTimer, is_lookup: bool) -> Option<Response> {
        while self.sent < self.order.len() {
            if let Ok(next) = timeout(hedge.delay(), self.running.next()).await {
                return next;
            }
            if self.hedged.is_empty() {
                self.hedged = self.queried();
            }
            // A lookup depends on few nodes, so one stalled node delays several drives.
            self.send(if is_lookup { self.running.len() } else { 1 });
        }
        self.running.next().await
    }
}

impl ErasureSet {
    /// Reads records from drives until `decide` returns a result.
    ///
    /// Queries the first `initial` drives of `drive_indices` concurrently, with stragglers moved to
    /// the end. More are added when a drive fails or stalls, or when all have responded without a
    /// decision.
    pub(crate) fn query_drives<T>(
        &self,
        request: &RecordsRequest,
        drive_indices: &[usize],
        initial: usize,
        decide: impl FnMut(&DriveResponses) -> Option<T>,
    ) -> impl Future<Output = Result<(T, DriveResponses), Error>> {
        self.query_drives_for_data(request, drive_indices, initial, decide, |_, _| false)
    }

    /// Like [`Self::query_drives`], but waits briefly for the requests in flight while `lacks_data`
    /// holds for the decision, which they do not change.
    ///
    /// If an unfenced lookup of one version starts with a local drive that responds immediately,
    /// that response determines `initial`.
    pub(crate) async fn query_drives_for_data<T>(
        &self,
        request: &RecordsRequest,
        drive_indices: &[usize],
        initial: usize,
        mut decide: impl FnMut(&DriveResponses) -> Option<T>,
        lacks_data: impl Fn(&T, &DriveResponses) -> bool,
    ) -> Result<(T, DriveResponses), Error> {
        loop {
            let membership = self.row().membership;
            let result = self
                .query_row(request, drive_indices, initial, &mut decide, &lacks_data)
                .await;
            // A lost drive may have responded for the old row, and the others for the new one. Only
            // a fence keeps such responses from forming a quorum (counterexample 19).
            if request.raise_fence.is_some() || self.row().membership == membership {
                return result;
            }
        }
    }

    async fn query_row<T>(
        &self,
        request: &RecordsRequest,
        drive_indices: &[usize],
        mut initial: usize,
        mut decide: impl FnMut(&DriveResponses) -> Option<T>,
        lacks_data: impl Fn(&T, &DriveResponses) -> bool,
    ) -> Result<(T, DriveResponses), Error> {
        let mut responses = DriveResponses::new(self.len());
        let mut requests = Requests {
            order: drive_indices.to_vec(),
            sent: 0,
            running: FuturesUnordered::new(),
            hedged: DriveMask::NONE,
            query: |drive_index| self.query_drive(request, drive_index),
        };
        self.stragglers().sort_slow_last(&mut requests.order);
        let mut local_response = None;
        let is_lookup = is_lookup(request);
        if is_lookup
            && requests
                .order
                .first()
                .is_some_and(|index| self.is_local(*index))
        {
            requests.send(1);
            local_response = requests.running.next().now_or_never().flatten();
            if let Some((_, _, Ok(records))) = &local_response {
                initial = self.drives_needed(records, request.frames);
            }
        }
        requests.send(initial.saturating_sub(requests.sent));
        let decided = loop {
            let next = match local_response.take() {
                None => requests.next(&self.hedge, is_lookup).await,
                ready => ready,
            };
            match next.ok_or(Error::Unavailable(Cause::ReadQuorum))? {
                (drive_index, role, Ok(records)) => {
                    self.add_response(request, &mut responses, drive_index, role, records);
                }
                (_, _, Err(drive::Error::Fenced { .. })) => return Err(FENCED),
                (drive_index, _, Err(error)) => {
                    self.add_failure(request, &mut responses, drive_index, &error);
                    requests.send(1);
                }
            }
            if let Some(decided) = decide(&responses) {
                break decided;
            }
            if requests.running.is_empty() {
                // A recent write may need every drive to prove its commit: avoid a round trip each.
                requests.send(if requests.sent > initial {
                    self.len()
                } else {
                    1
                });
            }
        };
        let mut late = requests.hedged.intersection(responses.votes.pending());
        while request.frames == InlineFrames::All && lacks_data(&decided, &responses) {
            match timeout(self.hedge.delay(), requests.running.next()).await {
                Ok(Some((drive_index, role, Ok(records)))) => {
                    self.add_response(request, &mut responses, drive_index, role, records);
                }
                Ok(_) => break,
                Err(_) => {
                    late = late.union(requests.queried().intersection(responses.votes.pending()));
                    break;
                }
            }
        }
        self.stragglers().mark_slow(late);
        Ok((decided, responses))
    }

    /// Adds one drive's failure to `responses`.
    fn add_failure(
        &self,
        request: &RecordsRequest,
        responses: &mut DriveResponses,
        drive_index: usize,
        error: &drive::Error,
    ) {
        tracing::debug!(drive_index, %error, "failed to read records from drive");
        if matches!(error, drive::Error::Corrupt(_)) {
            responses.saw_corruption = true;
            self.report_corruption(&request.record_key, request.slot);
        }
        if is_rule_disabled(ProtocolRule::FailureIsNotAbsence) {
            responses.votes.add_vote(drive_index, Vec::new());
        } else {
            responses.votes.add_failure(drive_index);
        }
    }

    /// Queries one drive, and also returns its quorum role at the time of the request.
    async fn query_drive(&self, request: &RecordsRequest, drive_index: usize) -> Response {
        let role = self.quorum_role(drive_index);
        let started = Instant::now();
        let records = match self.drives.get(drive_index) {
            Some(drive) => drive.read_records(request.clone()).await,
            None => Err(drive::Error::Missing),
        };
        // Other requests can include a sync or a long history.
        if records.is_ok() && is_lookup(request) {
            self.hedge.record(
                self.drives[drive_index].member().number.index(),
                started.elapsed(),
            );
        }
        (drive_index, role, records)
    }
}

/// Returns whether a request is an unfenced read of one version.
fn is_lookup(request: &RecordsRequest) -> bool {
    let is_search = request.selector.is_history() || request.selector == VersionSelector::FirstLate;
    request.raise_fence.is_none() && !is_search
}
