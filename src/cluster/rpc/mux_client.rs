//! Multiplexes small requests to one node over a single gRPC stream.
//!
//! Each message carries all requests that are queued when it is sent, so the cost per request falls
//! as the load rises.

use std::collections::HashMap;
use std::ops::Deref;
use std::pin::Pin;
use std::sync::Arc;
use std::task::{Context, Poll};

use futures_util::future::try_join_all;
use futures_util::stream::{self, Stream};
use futures_util::task::AtomicWaker;
use parking_lot::Mutex;
use prost::Message;
use proto::mux_request::Op;
use proto::mux_response::Outcome;
use support::IoOwner;
use tokio::sync::oneshot;
use tokio::task::JoinSet;
use tonic::Status;

use crate::bulk::{self, MessageReader};
use crate::channel::{Connection, NotSent};
use crate::channel_group::ChannelGroup;

/// Maximum size of a batch in bytes, unless it holds a single item.
const BATCH_LEN_MAX: usize = 1 << 20;
/// Maximum number of outstanding requests, including cancelled ones.
const PENDING_MAX: usize = 16 << 10;

/// The parts of a response, or an error.
type MuxResult = Result<Vec<Outcome>, Status>;

/// A stream of requests to a node, which starts them in the order in which they were queued.
/// Dropping it ends the stream.
pub(crate) struct MuxSession(Arc<RequestQueue>);

impl Drop for MuxSession {
    fn drop(&mut self) {
        self.close(&Status::cancelled("the RPC session was dropped"));
    }
}

impl Deref for MuxSession {
    type Target = RequestQueue;

    fn deref(&self) -> &RequestQueue {
        &self.0
    }
}

impl MuxSession {
    /// Starts a session on the connection at `index` of `calls`. Shard reads are returned on all
    /// connections of `reads`. The session fails at once if the node is unreachable.
    pub(crate) fn start(calls: &ChannelGroup, index: usize, reads: &ChannelGroup) -> Self {
        let queue = Arc::<RequestQueue>::default();
        let reads = (0..reads.size()).map(|index| reads.connection(index));
        tokio::spawn(run_session(
            calls.connection(index),
            reads.collect(),
            Arc::clone(&queue),
        ));
        Self(queue)
    }
}

pub(crate) fn not_sent_status(unsent: NotSent) -> Status {
    Status::from_error(Box::new(unsent))
}

/// The queued and outstanding requests of one stream.
#[derive(Default)]
pub(crate) struct RequestQueue {
    state: Mutex<SessionState>,
    /// Wakes the request stream to send the next batch.
    send_waker: AtomicWaker,
}

#[derive(Default)]
struct SessionState {
    last_id: u64,
    queue: Vec<proto::MuxRequest>,
    pending: HashMap<u64, PendingRequest>,
    ended: bool,
}

struct PendingRequest {
    sender: oneshot::Sender<MuxResult>,
    parts: Vec<Outcome>,
}

impl RequestQueue {
    /// Sends queued unpins without waiting for another request.
    pub(crate) fn flush(&self) {
        self.send_waker.wake();
    }

    pub(crate) fn has_ended(&self) -> bool {
        self.state.lock().ended
    }

    /// Sends a request and waits for its complete response.
    pub(crate) async fn call(&self, op: Op) -> MuxResult {
        let (sender, receiver) = oneshot::channel();
        let parts = Vec::new();
        self.enqueue(op, Some(PendingRequest { sender, parts }))?;
        // Not expected: `close` completes every pending request.
        let closed = |_| Err(Status::cancelled("the RPC session ended"));
        receiver.await.unwrap_or_else(closed)
    }

    /// Sends a request that has no response, and returns its ID.
    pub(crate) fn send_one_way(&self, op: Op) -> Result<u64, Status> {
        self.enqueue(op, None)
    }

    fn enqueue(&self, op: Op, waiter: Option<PendingRequest>) -> Result<u64, Status> {
        let mut state = self.state.lock();
        if state.ended || state.pending.len() >= PENDING_MAX {
            return Err(not_sent_status(NotSent(
                "the RPC session is closed or overloaded".into(),
            )));
        }
        // IDs start at 1, because unpins use 0. Otherwise a queued unpin could make `close` report
        // a sent request as not sent.
        state.last_id += 1;
        let id = state.last_id;
        state.pending.extend(waiter.map(|waiter| (id, waiter)));
        let op = Some(op);
        let io_owner = IoOwner::current().as_u64();
        state.queue.push(proto::MuxRequest { id, op, io_owner });
        drop(state);
        self.send_waker.wake();
        Ok(id)
    }

    /// Queues the release of a pin. It is not urgent, so it is sent with the next batch.
    pub(crate) fn unpin(&self, pin_id: u64) {
        let mut state = self.state.lock();
        if !state.ended {
            let op = Some(Op::Unpin(pin_id));
            state.queue.push(proto::MuxRequest {
                op,
                ..Default::default()
            });
        }
    }

    fn dispatch_responses(&self, responses: impl IntoIterator<Item = proto::MuxResponse>) {
        let mut state = self.state.lock();
        let mut done = Vec::new();
        for response in responses {
            let id = response.id;
            let failure = match response.outcome {
                Some(Outcome::Error(error)) => Some(error.into()),
                Some(part) => {
                    if let Some(waiter) = state.pending.get_mut(&id) {
                        waiter.parts.push(part);
                    }
                    if response.more {
                        continue;
                    }
                    None
                }
                None => Some(Status::failed_precondition(
                    "malformed response, possibly from an incompatible release",
                )),
            };
            let waiter = state.pending.remove(&id);
            done.extend(waiter.map(|waiter| (waiter, failure)));
        }
        drop(state);
        for (waiter, failure) in done {
            let response = failure.map_or(Ok(waiter.parts), Err);
            // The caller may have cancelled.
            let _ = waiter.sender.send(response);
        }
    }

    /// Fails all pending requests. Those still queued are reported as not sent, so that they can be
    /// retried safely.
    fn close(&self, reason: &Status) {
        let mut state = self.state.lock();
        state.ended = true;
        let queue = std::mem::take(&mut state.queue);
        let mut pending = std::mem::take(&mut state.pending);
        drop(state);
        self.send_waker.wake();
        for request in queue {
            if let Some(waiter) = pending.remove(&request.id) {
                let reason = NotSent(reason.message().into());
                let _ = waiter.sender.send(Err(not_sent_status(reason)));
            }
        }
        for waiter in pending.into_values() {
            let reason = Status::new(reason.code(), reason.message());
            let _ = waiter.sender.send(Err(reason));
        }
    }
}

/// Opens a stream for the responses to shard reads, and returns it with its ID.
async fn open_frame_stream(
    connection: impl Future<Output = Result<Connection, NotSent>>,
) -> Result<(u64, MessageReader<proto::MuxResponse>), Status> {
    let connection = connection.await.map_err(not_sent_status)?;
    let request = stream::iter([proto::Empty {}]);
    let mut frames: MessageReader<proto::MuxResponse> =
        bulk::call(connection, bulk::READ_PATH, request).await?;
    Ok((frames.next().await?.map_or(0, |first| first.id), frames))
}

async fn run_session(
    calls: impl Future<Output = Result<Connection, NotSent>>,
    reads: Vec<impl Future<Output = Result<Connection, NotSent>>>,
    session: Arc<RequestQueue>,
) {
    let exchange = async {
        let opened = try_join_all(reads.into_iter().map(open_frame_stream)).await?;
        let (frame_stream_ids, frame_streams): (_, Vec<_>) = opened.into_iter().unzip();
        let requests = RequestStream {
            session: Arc::clone(&session),
            frame_stream_ids,
        };
        let mut calls = calls.await.map_err(not_sent_status)?.into_client();
        let mut responses = calls.batch(requests).await?.into_inner();
        // Read the streams in separate tasks, so that frames do not delay small responses. The
        // session ends when any stream does.
        let mut receivers = JoinSet::new();
        let receiver = Arc::clone(&session);
        receivers.spawn(async move {
            while let Some(responses) = responses.message().await? {
                receiver.dispatch_responses(responses.responses);
            }
            Ok(())
        });
        for mut frames in frame_streams {
            let receiver = Arc::clone(&session);
            receivers.spawn(async move {
                while let Some(response) = frames.next().await? {
                    receiver.dispatch_responses([response]);
                }
                Ok(())
            });
        }
        let ended = receivers.join_next().await.and_then(Result::ok);
        ended.unwrap_or_else(|| Err(Status::cancelled("the response reader task stopped")))
    };
    let ended: Result<(), Status> = exchange.await;
    let closed_by_peer = || Status::cancelled("the peer closed the RPC session");
    session.close(&ended.err().unwrap_or_else(closed_by_peer));
}

/// Removes and returns the leading items that fit in one message.
pub(crate) fn take_batch<M: Message>(queue: &mut Vec<M>) -> Vec<M> {
    let mut len = 0;
    let fits = queue.iter().take_while(|message| {
        let first = len == 0;
        len += message.encoded_len();
        first || len <= BATCH_LEN_MAX
    });
    let rest = queue.split_off(fits.count());
    std::mem::replace(queue, rest)
}

/// The outgoing request batches of a session.
struct RequestStream {
    session: Arc<RequestQueue>,
    /// The IDs of the session's frame streams that have not been sent. Each batch carries one.
    frame_stream_ids: Vec<u64>,
}

impl Stream for RequestStream {
    type Item = proto::RequestBatch;

    fn poll_next(
        mut self: Pin<&mut Self>,
        context: &mut Context<'_>,
    ) -> Poll<Option<proto::RequestBatch>> {
        self.session.send_waker.register(context.waker());
        let mut state = self.session.state.lock();
        if state.queue.is_empty() {
            return if state.ended {
                Poll::Ready(None)
            } else {
                Poll::Pending
            };
        }
        let requests = take_batch(&mut state.queue);
        drop(state);
        let frame_stream_id = self.frame_stream_ids.pop().unwrap_or(0);
        Poll::Ready(Some(proto::RequestBatch {
            requests,
            frame_stream_id,
        }))
    }
}

#[cfg(test)]
mod tests {
    use futures_util::FutureExt;

    use super::*;
    use crate::channel::as_not_sent;

    /// A forwarded request that is reported as not sent is retried (commit rule 9, forwarding), and
    /// would run twice.
    #[test]
    fn sent_request_is_never_reported_as_not_sent() {
        let session = RequestQueue::default();
        let mut pending = Box::pin(session.call(Op::Unpin(1)));
        assert!((&mut pending).now_or_never().is_none());
        assert_eq!(take_batch(&mut session.state.lock().queue).len(), 1);
        session.unpin(2);
        session.close(&Status::unavailable("cut"));
        let reason = pending.now_or_never().unwrap().unwrap_err();
        assert!(as_not_sent(&reason).is_none(), "{reason}");
    }
}
