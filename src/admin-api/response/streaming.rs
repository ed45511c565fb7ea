//! Streaming responses, and the limit on their number.

use std::convert::Infallible;
use std::pin::Pin;
use std::sync::Arc;
use std::task::{Context, Poll};
use std::time::Duration;

use bytes::Bytes;
use http::header::CONTENT_TYPE;
use http::{HeaderValue, Response};
use http_body::{Body, Frame};
use http_body_util::Either;
use s3_types::{ErrorCode, S3Error};
use tokio::sync::{OwnedSemaphorePermit, Semaphore, mpsc};
use tokio::time::{Interval, MissedTickBehavior, interval};

use crate::response::AdminResponse;

/// Maximum number of concurrent streaming responses per node.
const STREAMS_MAX: usize = 32;

/// How often an idle stream sends a space, so that proxies keep the connection open.
const KEEP_ALIVE_INTERVAL: Duration = Duration::from_secs(5);

/// Limits concurrent streaming responses, which the request limit stops counting once they start.
#[derive(Clone)]
pub(crate) struct StreamLimiter(Arc<Semaphore>);

impl Default for StreamLimiter {
    fn default() -> Self {
        Self(Arc::new(Semaphore::new(STREAMS_MAX)))
    }
}

impl StreamLimiter {
    /// Streams lines, with keep-alive spaces, until the channel closes or the client disconnects.
    pub(crate) fn stream_lines(
        &self,
        lines: impl FnOnce() -> mpsc::Receiver<Bytes>,
    ) -> Result<AdminResponse, S3Error> {
        let mut keep_alive = interval(KEEP_ALIVE_INTERVAL);
        // Do not catch up on ticks missed while lines were being sent.
        keep_alive.set_missed_tick_behavior(MissedTickBehavior::Delay);
        self.start_stream(lines, Some(keep_alive))
    }

    /// Streams a slowly produced body unchanged, without keep-alive spaces.
    pub(crate) fn stream_raw(
        &self,
        parts: impl FnOnce() -> mpsc::Receiver<Bytes>,
    ) -> Result<AdminResponse, S3Error> {
        self.start_stream(parts, None)
    }

    fn start_stream(
        &self,
        lines: impl FnOnce() -> mpsc::Receiver<Bytes>,
        keep_alive: Option<Interval>,
    ) -> Result<AdminResponse, S3Error> {
        let permit = Arc::clone(&self.0).try_acquire_owned();
        let permit = permit.map_err(|_| ErrorCode::SlowDown)?;
        let mut response = Response::new(Either::Right(StreamingBody {
            lines: lines(),
            keep_alive,
            _permit: permit,
        }));
        let kind = HeaderValue::from_static("application/json");
        response.headers_mut().insert(CONTENT_TYPE, kind);
        Ok(response)
    }
}

/// The body of a streaming response.
pub struct StreamingBody {
    lines: mpsc::Receiver<Bytes>,
    /// `None` if the format does not allow spaces between chunks.
    keep_alive: Option<Interval>,
    _permit: OwnedSemaphorePermit,
}

impl Body for StreamingBody {
    type Data = Bytes;
    type Error = Infallible;

    fn poll_frame(
        mut self: Pin<&mut Self>,
        context: &mut Context<'_>,
    ) -> Poll<Option<Result<Frame<Bytes>, Infallible>>> {
        if let Poll::Ready(line) = self.lines.poll_recv(context) {
            return Poll::Ready(line.map(|line| Ok(Frame::data(line))));
        }
        let space = Frame::data(Bytes::from_static(b" "));
        match &mut self.keep_alive {
            Some(keep_alive) => keep_alive.poll_tick(context).map(|_| Some(Ok(space))),
            None => Poll::Pending,
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[tokio::test(start_paused = true)]
    async fn idle_stream_sends_keep_alives() {
        use http_body_util::BodyExt;

        let limiter = StreamLimiter::default();
        let (sender, lines) = mpsc::channel(1);
        let mut body = limiter.stream_lines(|| lines).unwrap().into_body();
        let mut next = async || {
            body.frame()
                .await
                .map(|frame| frame.unwrap().into_data().unwrap())
        };
        assert_eq!(next().await.unwrap(), " ");
        assert_eq!(next().await.unwrap(), " ");
        sender.send(Bytes::from_static(b"{}\n")).await.unwrap();
        drop(sender);
        assert_eq!(next().await.unwrap(), "{}\n");
        assert_eq!(next().await, None, "the stream must end with its channel");
    }

    #[test]
    fn concurrent_streams_are_limited() {
        let runtime = tokio::runtime::Builder::new_current_thread();
        let runtime = { runtime }.enable_time().build().unwrap();
        let _runtime = runtime.enter();
        let limiter = StreamLimiter::default();
        let open = || limiter.stream_lines(|| mpsc::channel(1).1);
        let responses: Vec<_> = (0..STREAMS_MAX).map(|_| open().unwrap()).collect();
        assert_eq!(open().err().unwrap().code, ErrorCode::SlowDown);
        drop(responses);
        assert!(open().is_ok());
    }
}
