//! Streaming responses.

use std::convert::Infallible;
use std::pin::Pin;
use std::task::{Context, Poll};
use std::time::Duration;

use admission::{Connection, Resource};
use bytes::Bytes;
use futures_util::future::BoxFuture;
use http_body::{Body, Frame};
use parking_lot::Mutex;
use s3_types::S3Error;
use tokio::sync::mpsc;
use tokio::time::{Interval, MissedTickBehavior, interval};

use crate::response::{AdminResponse, Content, JSON};

/// How often an idle stream sends a space, so that proxies keep the connection open.
const KEEP_ALIVE_INTERVAL: Duration = Duration::from_secs(5);

/// Streams lines, with keep-alive spaces, until the channel closes or the client disconnects.
pub(crate) fn stream_lines(
    connection: &Connection,
    lines: impl FnOnce() -> mpsc::Receiver<Bytes>,
) -> Result<AdminResponse, S3Error> {
    let mut keep_alive = interval(KEEP_ALIVE_INTERVAL);
    // Do not catch up on ticks missed while lines were being sent.
    keep_alive.set_missed_tick_behavior(MissedTickBehavior::Delay);
    start_stream(connection, JSON, lines, Some(keep_alive))
}

/// Streams the lines that `work` sends, with keep-alive spaces.
///
/// The task of the connection runs `work`. It is therefore charged to the caller, and is dropped
/// when the client disconnects.
pub(crate) fn stream_work(
    connection: &Connection,
    work: impl FnOnce(mpsc::Sender<Bytes>) -> BoxFuture<'static, ()>,
) -> Result<AdminResponse, S3Error> {
    let (sender, lines) = mpsc::channel(1);
    let mut response = stream_lines(connection, || lines)?;
    if let Content::Stream(body) = &mut response.content {
        body.work = Mutex::new(Some(work(sender)));
    }
    Ok(response)
}

/// Streams a slowly produced body unchanged, without keep-alive spaces.
pub(crate) fn stream_raw(
    connection: &Connection,
    content_type: &'static str,
    parts: impl FnOnce() -> mpsc::Receiver<Bytes>,
) -> Result<AdminResponse, S3Error> {
    start_stream(connection, content_type, parts, None)
}

fn start_stream(
    connection: &Connection,
    content_type: &'static str,
    lines: impl FnOnce() -> mpsc::Receiver<Bytes>,
    keep_alive: Option<Interval>,
) -> Result<AdminResponse, S3Error> {
    connection.hold(connection.try_acquire(Resource::AdminStreams, 1)?);
    let lines = lines();
    let content = Content::Stream(StreamingBody {
        lines,
        keep_alive,
        work: Mutex::new(None),
    });
    Ok(AdminResponse::new(content_type, content))
}

/// The body of a streaming response.
pub struct StreamingBody {
    lines: mpsc::Receiver<Bytes>,
    /// `None` if the format does not allow spaces between chunks.
    keep_alive: Option<Interval>,
    /// Sends the lines, unless another task does. The mutex only makes the body `Sync`.
    work: Mutex<Option<BoxFuture<'static, ()>>>,
}

impl Body for StreamingBody {
    type Data = Bytes;
    type Error = Infallible;

    fn poll_frame(
        mut self: Pin<&mut Self>,
        context: &mut Context<'_>,
    ) -> Poll<Option<Result<Frame<Bytes>, Infallible>>> {
        let work = self.work.get_mut();
        work.take_if(|work| work.as_mut().poll(context).is_ready());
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

        let connection = Connection::open(&Default::default(), [127, 0, 0, 1].into());
        let (sender, lines) = mpsc::channel(1);
        let Content::Stream(mut body) = stream_lines(&connection, || lines).unwrap().content else {
            panic!("the response is not a stream");
        };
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

    #[tokio::test(start_paused = true)]
    async fn work_advances_with_its_body_and_is_dropped_with_it() {
        use http_body_util::BodyExt;

        let connection = Connection::open(&Default::default(), [127, 0, 0, 1].into());
        let (guard, mut dropped) = mpsc::channel::<()>(1);
        let response = stream_work(&connection, |lines| {
            Box::pin(async move {
                let _guard = guard;
                while lines.send(Bytes::from_static(b"{}\n")).await.is_ok() {}
            })
        });
        let Content::Stream(mut body) = response.unwrap().content else {
            panic!("the response is not a stream");
        };
        for _ in 0..3 {
            let frame = body.frame().await.unwrap().unwrap();
            assert_eq!(frame.into_data().unwrap(), "{}\n");
        }
        assert!(!dropped.is_closed());
        drop(body);
        assert_eq!(dropped.recv().await, None);
    }

    #[test]
    fn concurrent_streams_are_limited() {
        let runtime = tokio::runtime::Builder::new_current_thread();
        let runtime = { runtime }.enable_time().build().unwrap();
        let _runtime = runtime.enter();
        let connection = Connection::open(&Default::default(), [127, 0, 0, 1].into());
        let open = || stream_lines(&connection, || mpsc::channel(1).1);
        let error = (0..=32).find_map(|_| open().err()).unwrap();
        assert_eq!(error.code, s3_types::ErrorCode::SlowDown);
        connection.end_request();
        connection.release_written();
        assert!(open().is_ok());
    }
}
