//! Request and response bodies: rate limits, progress and the idle timeout.

use std::future::pending;
use std::io;
use std::pin::Pin;
use std::sync::Arc;
use std::task::{Context, Poll, ready};
use std::time::Duration;

use bytes::Bytes;
use futures_util::future::BoxFuture;
use futures_util::stream::BoxStream;
use futures_util::{StreamExt, stream};
use http_body_util::BodyExt;
use hyper::body::{Body, Frame, Incoming, SizeHint};
use indicatif::ProgressBar;
use parking_lot::Mutex;
use support::RateLimiter;
use tokio::time::{Instant, sleep, timeout};

use crate::client::{TransportOptions, root_cause};
use crate::request::ApiRequest;

/// Bytes per frame under a rate limit or with a progress bar, which then move smoothly.
const FRAME_LEN: usize = 64 << 10;
/// Bytes per frame otherwise. The idle timeout counts from the start of the last frame.
const UNTHROTTLED_FRAME_LEN: usize = 1 << 20;

/// The data of an object or part.
pub type ByteStream = BoxStream<'static, io::Result<Bytes>>;

/// Decides whether a signed request may be completed.
pub type Confirmation = BoxFuture<'static, io::Result<()>>;

/// Returns the [`Confirmation`] that a request needs, if any. It is awaited as late as possible:
/// before the end of the body, or before a request without one is sent.
pub type ConfirmRequest = Arc<dyn Fn(&ApiRequest) -> Option<Confirmation> + Send + Sync>;

/// The state of a request body, for the task that waits for the response.
pub(crate) struct Activity {
    /// Since when the body waits for the server, or `None` while it waits for its source or limit.
    waiting_since: Mutex<Option<Instant>>,
    source_error: Mutex<Option<io::Error>>,
}

impl Activity {
    /// Completes once the server has accepted no data for `idle_timeout`.
    pub(crate) async fn stalled(&self, idle_timeout: Option<Duration>) -> io::Error {
        let Some(limit) = idle_timeout else {
            return pending().await;
        };
        loop {
            let idle = self.waiting_since.lock().map(|since| since.elapsed());
            match limit.saturating_sub(idle.unwrap_or_default()) {
                Duration::ZERO => return timed_out(limit),
                left => sleep(left).await,
            }
        }
    }

    pub(crate) fn take_source_error(&self) -> Option<io::Error> {
        self.source_error.lock().take()
    }
}

fn timed_out(limit: Duration) -> io::Error {
    io::Error::new(
        io::ErrorKind::TimedOut,
        format!("no response for {limit:?}"),
    )
}

/// A request body of known length that applies the upload rate limit and reports progress.
pub(crate) struct RequestBody {
    /// The bytes that have been read from the source, but not sent.
    chunk: Bytes,
    source: ByteStream,
    /// The number of bytes not yet sent, including `chunk`.
    remaining: u64,
    limiter: Option<RateLimiter>,
    /// Completes when the rate limit allows the next frame.
    delay: Option<BoxFuture<'static, ()>>,
    /// Must succeed before the last frame.
    pub(crate) confirmation: Option<Confirmation>,
    pub(crate) progress: Option<ProgressBar>,
    activity: Arc<Activity>,
}

impl RequestBody {
    pub(crate) fn buffered(request: &ApiRequest, limiter: Option<RateLimiter>) -> Self {
        Self {
            chunk: request.body.clone(),
            progress: request.progress.clone(),
            ..Self::streamed(request.body.len() as u64, stream::empty().boxed(), limiter)
        }
    }

    pub(crate) fn streamed(len: u64, source: ByteStream, limiter: Option<RateLimiter>) -> Self {
        Self {
            chunk: Bytes::new(),
            source,
            remaining: len,
            limiter,
            delay: None,
            confirmation: None,
            progress: None,
            activity: Arc::new(Activity {
                waiting_since: Mutex::new(Some(Instant::now())),
                source_error: Mutex::default(),
            }),
        }
    }

    pub(crate) fn activity(&self) -> Arc<Activity> {
        Arc::clone(&self.activity)
    }

    fn poll_data(&mut self, context: &mut Context<'_>) -> Poll<io::Result<Bytes>> {
        while self.chunk.is_empty() {
            let chunk = ready!(self.source.poll_next_unpin(context)).transpose()?;
            let chunk = chunk.filter(|chunk| chunk.len() as u64 <= self.remaining);
            self.chunk = chunk.ok_or_else(|| io::Error::other("it has an unexpected length"))?;
        }
        let len = if self.limiter.is_some() || self.progress.is_some() {
            self.chunk.len().min(FRAME_LEN)
        } else {
            self.chunk.len().min(UNTHROTTLED_FRAME_LEN)
        };
        if let Some(confirmation) = &mut self.confirmation
            && len as u64 == self.remaining
        {
            let confirmed = ready!(confirmation.as_mut().poll(context));
            self.confirmation = None;
            confirmed?;
        }
        if let Some(limiter) = &self.limiter {
            let wait = self
                .delay
                .get_or_insert_with(|| Box::pin(limiter.acquire(len)));
            ready!(wait.as_mut().poll(context));
            self.delay = None;
        }
        if let Some(progress) = &self.progress {
            progress.inc(len as u64);
        }
        self.remaining -= len as u64;
        Poll::Ready(Ok(self.chunk.split_to(len)))
    }
}

impl Body for RequestBody {
    type Data = Bytes;
    type Error = io::Error;

    fn poll_frame(
        mut self: Pin<&mut Self>,
        context: &mut Context<'_>,
    ) -> Poll<Option<io::Result<Frame<Bytes>>>> {
        if self.remaining == 0 {
            return Poll::Ready(None);
        }
        let polled = self.poll_data(context);
        *self.activity.waiting_since.lock() = polled.is_ready().then(Instant::now);
        Poll::Ready(Some(ready!(polled).map(Frame::data).map_err(|error| {
            let kind = error.kind();
            *self.activity.source_error.lock() = Some(error);
            kind.into()
        })))
    }

    fn is_end_stream(&self) -> bool {
        self.remaining == 0
    }

    fn size_hint(&self) -> SizeHint {
        SizeHint::with_exact(self.remaining)
    }
}

/// Streams a response body under the download limit and the idle timeout.
pub(crate) fn response_stream(incoming: Incoming, transport: &TransportOptions) -> ByteStream {
    let limit = transport.idle_timeout.unwrap_or(Duration::MAX);
    let start = (incoming, transport.download_limit.clone());
    let chunks = stream::try_unfold(start, move |(mut incoming, limiter)| async move {
        let frame = timeout(limit, incoming.frame()).await;
        let Some(frame) = frame.map_err(|_| timed_out(limit))? else {
            return Ok(None);
        };
        let frame = frame.map_err(|error| io::Error::other(root_cause(&error)))?;
        let data = frame.into_data().unwrap_or_default();
        if let Some(limiter) = &limiter {
            limiter.acquire(data.len()).await;
        }
        Ok(Some((data, (incoming, limiter))))
    });
    chunks.boxed()
}
