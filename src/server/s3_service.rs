//! The S3 door as a service of this port: admission, and what belongs to a connection.

use std::pin::Pin;
use std::sync::Arc;
use std::task::{Context, Poll};
use std::time::Duration;

use access::Served;
use bytes::Bytes;
use http::{Extensions, Request, Response};
use http_body::{Body, Frame, SizeHint};
use hyper::body::Incoming;
use parking_lot::Mutex;
use s3::{AnswerBody, Door};
use tokio::sync::{OwnedSemaphorePermit, Semaphore, watch};

use crate::administration::known;
use crate::config::Limits;
use crate::demand::UnderWay;
use crate::listen::{Caller, Service};
use crate::metrics::Metrics;

/// Requests served at once, where nobody says otherwise: one for so many bytes of memory, of which a slow download holds a
/// quarter, and between these bounds.
const MEMORY_A_REQUEST: u64 = 8 << 20;
const REQUESTS_MIN: usize = 4;
const REQUESTS_MAX: usize = 512;

/// How many requests are served at once, which operators may change.
pub(crate) struct Turns {
    free: Arc<Semaphore>,
    all: Mutex<usize>,
    usual: usize,
}

impl Turns {
    /// None yet, in a process that may have so many bytes of memory.
    pub(crate) fn new(memory: u64) -> Self {
        let usual = usize::try_from(memory / MEMORY_A_REQUEST).unwrap_or(usize::MAX);
        Self {
            usual: usual.clamp(REQUESTS_MIN, REQUESTS_MAX),
            free: Arc::new(Semaphore::new(0)),
            all: Mutex::new(0),
        }
    }

    /// From now on there are so many. If these are fewer, the next requests wait until enough others have ended.
    fn set(&self, requests_max: Option<usize>) {
        let wanted = requests_max.unwrap_or(self.usual);
        let mut all = self.all.lock();
        self.free.add_permits(wanted.saturating_sub(*all));
        let extra = u32::try_from(all.saturating_sub(wanted)).unwrap_or(u32::MAX);
        *all = wanted;
        if extra > 0 {
            let free = Arc::clone(&self.free);
            tokio::spawn(async move {
                if let Ok(turns) = free.acquire_many_owned(extra).await {
                    turns.forget();
                }
            });
        }
    }
}

/// Admits requests, and passes them to the door.
pub(crate) struct S3Service {
    door: Arc<Door>,
    metrics: Arc<Metrics>,
    turns: Arc<Semaphore>,
    wait: Duration,
    /// Whether requests have to wait until an operator lets them.
    frozen: watch::Receiver<bool>,
}

impl S3Service {
    pub(crate) fn new(
        door: Door,
        metrics: Arc<Metrics>,
        turns: &Turns,
        limits: &Limits,
        frozen: watch::Receiver<bool>,
    ) -> Self {
        turns.set(limits.requests_max);
        Self {
            door: Arc::new(door),
            metrics,
            turns: Arc::clone(&turns.free),
            wait: limits.request_wait,
            frozen,
        }
    }

    /// A turn, if there is one in time. Slow clients make way for it.
    async fn turn(&self) -> Option<OwnedSemaphorePermit> {
        if let Ok(turn) = Arc::clone(&self.turns).try_acquire_owned() {
            return Some(turn);
        }
        let _waiting = self.metrics.wait();
        let turn = Arc::clone(&self.turns).acquire_owned();
        tokio::time::timeout(self.wait, turn).await.ok()?.ok()
    }
}

impl Service for S3Service {
    type Body = Admitted;

    async fn call(&self, request: Request<Incoming>, caller: Caller) -> Response<Admitted> {
        let caller = known(caller);
        if *self.frozen.borrow() {
            // Whoever can let them go on lives as long as the process.
            let _ = self.frozen.clone().wait_for(|frozen| !frozen).await;
        }
        let (turn, response) = match self.turn().await {
            Some(turn) => (
                Some((turn, self.metrics.demand.begin())),
                self.door.call(request, caller).await,
            ),
            None => (None, Door::slow_down(&request)),
        };
        let operation = operation(response.extensions());
        response.map(|body| Admitted {
            body,
            operation,
            metrics: Arc::clone(&self.metrics),
            _turn: turn,
        })
    }
}

/// Which operation, such as `PutObject`, an answer of the door belongs to.
pub(crate) fn operation(answer: &Extensions) -> Option<&'static str> {
    answer.get::<Served>()?.operation
}

/// An answer's body, which keeps its turn until it is sent.
pub(crate) struct Admitted {
    body: AnswerBody,
    operation: Option<&'static str>,
    metrics: Arc<Metrics>,
    _turn: Option<(OwnedSemaphorePermit, UnderWay)>,
}

impl Body for Admitted {
    type Data = Bytes;
    type Error = <AnswerBody as Body>::Error;

    fn poll_frame(
        mut self: Pin<&mut Self>,
        context: &mut Context<'_>,
    ) -> Poll<Option<Result<Frame<Bytes>, Self::Error>>> {
        let polled = Pin::new(&mut self.body).poll_frame(context);
        if let (Poll::Ready(Some(Err(_))), Some(operation)) = (&polled, self.operation) {
            self.metrics.broke_off(operation);
        }
        polled
    }

    fn is_end_stream(&self) -> bool {
        self.body.is_end_stream()
    }

    fn size_hint(&self) -> SizeHint {
        self.body.size_hint()
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[tokio::test]
    async fn fewer_turns_are_had_once_enough_requests_have_ended() {
        let turns = Turns::new(256 << 20);
        turns.set(Some(3));
        let free = Arc::clone(&turns.free);
        let begin = || Arc::clone(&free).try_acquire_owned().ok();
        let mut under_way: Vec<_> = (0..3).map(|_| begin().unwrap()).collect();
        turns.set(Some(1));
        tokio::task::yield_now().await;
        for _ in 0..2 {
            under_way.pop();
            tokio::task::yield_now().await;
            assert!(begin().is_none());
        }
        under_way.pop();
        tokio::task::yield_now().await;
        let last = begin();
        assert!(last.is_some() && begin().is_none());
        turns.set(None);
        assert_eq!(free.available_permits(), 32 - 1);
    }
}
