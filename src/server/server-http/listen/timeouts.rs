//! A stream wrapper that enforces the header, idle and stall timeouts of a connection, and counts
//! its traffic.

use std::io;
use std::mem::MaybeUninit;
use std::pin::Pin;
use std::sync::Arc;
use std::sync::atomic::{AtomicBool, AtomicU8, AtomicUsize, Ordering};
use std::task::{Context, Poll, ready};
use std::time::Duration;

use admission::{Buffering, Connection, SlowClientDetector};
use futures_util::task::AtomicWaker;
use tokio::io::{AsyncRead, AsyncWrite, ReadBuf};
use tokio::time::{Instant, Sleep, sleep, sleep_until};

use crate::counters::Metrics;
use crate::listen::socket::ClientStream;

/// The timeouts of one connection.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub(crate) struct Timeouts {
    /// From the first byte of a request to the end of its headers.
    pub(crate) header: Duration,
    /// Between requests.
    pub(crate) idle: Duration,
    /// While the client reads no byte of a large response.
    pub(crate) stall: Duration,
}

/// How long a closing connection discards incoming bytes.
///
/// Closing with unread bytes would reset it, and a client that is still sending would never see the
/// error response.
const LINGER: Duration = Duration::from_secs(10);

/// How often a stalled write is checked against the timeouts.
const STALL_CHECK_INTERVAL: Duration = Duration::from_secs(1);

/// The bytes that an unbuffered download may have in the write buffer and still add a piece.
const UNFLUSHED_LEN_MAX: usize = 8 << 10;

/// What a connection is doing; shared by its stream and its requests.
#[derive(Debug)]
pub(crate) struct Activity {
    connection: Arc<Connection>,
    phase: AtomicU8,
    shutting_down: AtomicBool,
    /// Whether the response is large. Those may stall for longer, as when a user pauses a video.
    large_response: AtomicBool,
    /// The bytes of response bodies that have been buffered since the last flush.
    unflushed: AtomicUsize,
    flushed: AtomicWaker,
    /// Set from the start of a request until its whole response has been flushed.
    unsent_response: AtomicBool,
}

const IDLE: u8 = 0;
const READING_HEADERS: u8 = 1;
const BUSY: u8 = 2;

impl Activity {
    pub(crate) fn new(connection: Arc<Connection>) -> Self {
        Self {
            connection,
            phase: AtomicU8::new(IDLE),
            shutting_down: AtomicBool::new(false),
            large_response: AtomicBool::new(false),
            unflushed: AtomicUsize::new(0),
            flushed: AtomicWaker::new(),
            unsent_response: AtomicBool::new(false),
        }
    }

    /// Records that the request headers have arrived. Read timeouts are now up to the API handler.
    pub(crate) fn begin_request(&self) {
        self.connection.begin_request();
        self.phase.store(BUSY, Ordering::Relaxed);
        self.unsent_response.store(true, Ordering::Relaxed);
    }

    /// Returns whether any of the service's response is still to be written.
    pub(crate) fn has_unsent_response(&self) -> bool {
        self.unsent_response.load(Ordering::Relaxed)
    }

    /// Records that the server is shutting down, so that closing does not wait for the client.
    pub(crate) fn begin_shutdown(&self) {
        self.shutting_down.store(true, Ordering::Relaxed);
    }

    /// Records that the response is complete.
    pub(crate) fn end_request(&self) {
        self.connection.end_request();
        self.phase.store(IDLE, Ordering::Relaxed);
    }

    /// Records whether the response that starts now is large.
    pub(crate) fn begin_response(&self, is_large: bool) {
        self.connection.begin_response();
        let is_large = is_large || self.connection.is_download();
        self.large_response.store(is_large, Ordering::Relaxed);
    }

    /// Makes an unbuffered download wait until its last piece has been written. hyper would
    /// otherwise fill its write buffer.
    pub(crate) fn poll_write_room(&self, cx: &Context<'_>) -> Poll<()> {
        if self.unflushed.load(Ordering::Relaxed) > UNFLUSHED_LEN_MAX
            && self.connection.is_unbuffered()
        {
            // The flush happens in this task, so it cannot come between the check and this.
            self.flushed.register(cx.waker());
            return Poll::Pending;
        }
        Poll::Ready(())
    }

    /// Records that hyper has taken `len` bytes of a response body.
    pub(crate) fn record_buffered(&self, len: usize) {
        self.unflushed.fetch_add(len, Ordering::Relaxed);
    }

    /// Records that all buffered bytes have been written.
    fn record_flush(&self) {
        self.connection.release_written();
        self.unflushed.store(0, Ordering::Relaxed);
        self.unsent_response
            .store(self.is_busy(), Ordering::Relaxed);
        self.flushed.wake();
    }

    /// Returns how long the client may read nothing. A client that does not read a small response
    /// only ties up memory, so it gets the idle timeout.
    fn stall_timeout(&self, timeouts: Timeouts) -> Duration {
        if self.large_response.load(Ordering::Relaxed) {
            timeouts.stall
        } else {
            timeouts.idle
        }
    }

    fn is_busy(&self) -> bool {
        self.phase.load(Ordering::Relaxed) == BUSY
    }

    /// Records incoming bytes, and returns whether they start a new request.
    fn on_bytes_received(&self) -> bool {
        self.phase
            .compare_exchange(IDLE, READING_HEADERS, Ordering::Relaxed, Ordering::Relaxed)
            .is_ok()
    }
}

/// A stream that fails with `TimedOut` when its client is too slow.
pub(crate) struct TimeoutStream<S> {
    inner: S,
    activity: Arc<Activity>,
    metrics: Arc<Metrics>,
    timeouts: Timeouts,
    /// The current header or idle deadline. `None` while a request is being handled.
    deadline: Option<Instant>,
    /// Fires at or before the deadline, so that most requests never touch the timer.
    timer: Pin<Box<Sleep>>,
    /// When writes stalled, and the timer for the next check. `None` while the client is reading.
    stalled: Option<(Instant, Pin<Box<Sleep>>)>,
    throughput: SlowClientDetector,
    /// What the socket is set to.
    buffering: Buffering,
    /// When a closing connection stops discarding input.
    lingering: Option<Pin<Box<Sleep>>>,
}

impl<S> TimeoutStream<S> {
    pub(crate) fn new(
        inner: S,
        activity: Arc<Activity>,
        metrics: Arc<Metrics>,
        timeouts: Timeouts,
    ) -> Self {
        let deadline = Instant::now() + timeouts.header;
        let timer = Box::pin(sleep_until(deadline));
        Self {
            inner,
            activity,
            metrics,
            timeouts,
            deadline: Some(deadline),
            timer,
            stalled: None,
            throughput: SlowClientDetector::default(),
            buffering: Buffering::Full,
            lingering: None,
        }
    }

    /// Accounts for a completed write, or checks the stall timeout if the write is pending.
    fn poll_write_progress(
        &mut self,
        written: Poll<io::Result<usize>>,
        cx: &mut Context<'_>,
    ) -> Poll<io::Result<usize>> {
        let Poll::Ready(written) = written else {
            return self.poll_stall(cx).map(Err);
        };
        let len = written.as_ref().copied().unwrap_or(0);
        let waited = self.stalled.take().map(|(since, _)| since.elapsed());
        let waited = waited.unwrap_or_default();
        self.throughput.record(len, waited);
        self.activity.connection.record_write(len, waited);
        self.metrics.sent.inc_by(len as u64);
        Poll::Ready(written)
    }

    /// Fails a stalled write after the stall timeout, or earlier if the client is slow and holds a
    /// resource that other requests are waiting for.
    fn poll_stall(&mut self, cx: &mut Context<'_>) -> Poll<io::Error> {
        let begin = || (Instant::now(), Box::pin(sleep(STALL_CHECK_INTERVAL)));
        let (since, next_check) = self.stalled.get_or_insert_with(begin);
        loop {
            ready!(next_check.as_mut().poll(cx));
            let waited = since.elapsed();
            let should_evict =
                self.throughput.is_slow(waited) && self.activity.connection.is_contended();
            if should_evict || waited >= self.activity.stall_timeout(self.timeouts) {
                return Poll::Ready(io::ErrorKind::TimedOut.into());
            }
            next_check
                .as_mut()
                .reset(Instant::now() + STALL_CHECK_INTERVAL);
        }
    }

    /// Checks the header or idle deadline while a read is pending.
    ///
    /// The end of a request does not wake this task, so the timer fires periodically during
    /// requests. An idle connection is therefore closed after one to two times the idle timeout.
    fn poll_read_timeout(&mut self, cx: &mut Context<'_>) -> Poll<io::Error> {
        loop {
            let busy = self.activity.is_busy();
            if busy {
                self.deadline = None;
            }
            let next_check = self
                .deadline
                .unwrap_or_else(|| Instant::now() + self.timeouts.idle);
            if !busy {
                self.deadline = Some(next_check);
            }
            if next_check < self.timer.deadline() {
                self.timer.as_mut().reset(next_check);
            }
            ready!(self.timer.as_mut().poll(cx));
            if !busy && Instant::now() >= next_check {
                return Poll::Ready(io::ErrorKind::TimedOut.into());
            }
            self.timer.as_mut().reset(next_check);
        }
    }
}

impl<S: AsyncRead + Unpin> AsyncRead for TimeoutStream<S> {
    fn poll_read(
        mut self: Pin<&mut Self>,
        cx: &mut Context<'_>,
        buf: &mut ReadBuf<'_>,
    ) -> Poll<io::Result<()>> {
        let before = buf.filled().len();
        if let Poll::Ready(result) = Pin::new(&mut self.inner).poll_read(cx, buf) {
            let read = buf.filled().len().saturating_sub(before);
            self.metrics.received.inc_by(read as u64);
            if read > 0 && self.activity.on_bytes_received() {
                self.deadline = Some(Instant::now() + self.timeouts.header);
            }
            return Poll::Ready(result);
        }
        self.poll_read_timeout(cx).map(Err)
    }
}

impl<S: ClientStream> TimeoutStream<S> {
    /// Keeps the kernel from buffering more than the download may. Other responses leave the socket
    /// as it is, which saves system calls.
    fn update_unsent_limit(&mut self) {
        if let Some(buffering) = self.activity.connection.buffering()
            && std::mem::replace(&mut self.buffering, buffering) != buffering
        {
            self.inner.limit_unsent(buffering);
        }
    }
}

impl<S: ClientStream> AsyncWrite for TimeoutStream<S> {
    fn poll_write(
        mut self: Pin<&mut Self>,
        cx: &mut Context<'_>,
        buf: &[u8],
    ) -> Poll<io::Result<usize>> {
        self.update_unsent_limit();
        let written = Pin::new(&mut self.inner).poll_write(cx, buf);
        self.poll_write_progress(written, cx)
    }

    fn poll_write_vectored(
        mut self: Pin<&mut Self>,
        cx: &mut Context<'_>,
        bufs: &[io::IoSlice<'_>],
    ) -> Poll<io::Result<usize>> {
        self.update_unsent_limit();
        let written = Pin::new(&mut self.inner).poll_write_vectored(cx, bufs);
        self.poll_write_progress(written, cx)
    }

    fn is_write_vectored(&self) -> bool {
        self.inner.is_write_vectored()
    }

    fn poll_flush(mut self: Pin<&mut Self>, cx: &mut Context<'_>) -> Poll<io::Result<()>> {
        // hyper flushes only when its own write buffer is empty, but TLS has another one.
        let flushed = Pin::new(&mut self.inner).poll_flush(cx).map_ok(|()| 0);
        ready!(self.poll_write_progress(flushed, cx))?;
        self.activity.record_flush();
        Poll::Ready(Ok(()))
    }

    fn poll_shutdown(mut self: Pin<&mut Self>, cx: &mut Context<'_>) -> Poll<io::Result<()>> {
        if self.lingering.is_none() {
            ready!(Pin::new(&mut self.inner).poll_shutdown(cx))?;
        }
        if self.activity.shutting_down.load(Ordering::Relaxed) {
            return Poll::Ready(Ok(()));
        }
        let end = self
            .lingering
            .get_or_insert_with(|| Box::pin(sleep(LINGER)));
        if end.as_mut().poll(cx).is_ready() {
            return Poll::Ready(Ok(()));
        }
        loop {
            let mut discard = [MaybeUninit::uninit(); 4096];
            let mut discard = ReadBuf::uninit(&mut discard);
            let read = ready!(Pin::new(&mut self.inner).poll_read(cx, &mut discard));
            if read.is_err() || discard.filled().is_empty() {
                return Poll::Ready(Ok(()));
            }
        }
    }
}

#[cfg(test)]
mod tests {
    use admission::Resource;
    use tokio::io::{AsyncReadExt, AsyncWriteExt, BufWriter, DuplexStream, duplex};

    use super::*;

    const TIMEOUTS: Timeouts = Timeouts {
        header: Duration::from_secs(10),
        idle: Duration::from_secs(75),
        stall: Duration::from_secs(300),
    };

    impl ClientStream for BufWriter<DuplexStream> {}

    fn stream_pair() -> (TimeoutStream<DuplexStream>, DuplexStream, Arc<Activity>) {
        let (local, remote) = duplex(64);
        let metrics = Arc::new(Metrics::new());
        let connection = Connection::open(&metrics.admission, [127, 0, 0, 1].into());
        let activity = Arc::new(Activity::new(connection));
        (
            TimeoutStream::new(local, Arc::clone(&activity), metrics, TIMEOUTS),
            remote,
            activity,
        )
    }

    async fn seconds_until_timeout(stream: &mut TimeoutStream<DuplexStream>) -> u64 {
        let start = Instant::now();
        let mut byte = [0];
        while stream.read(&mut byte).await.map_err(|error| error.kind())
            != Err(io::ErrorKind::TimedOut)
        {}
        start.elapsed().as_secs()
    }

    #[tokio::test(start_paused = true)]
    async fn silent_client_times_out() {
        let (mut stream, _remote, _) = stream_pair();
        assert_eq!(seconds_until_timeout(&mut stream).await, 10);
    }

    #[tokio::test(start_paused = true)]
    async fn header_timeout_is_not_extended_by_slow_bytes() {
        let (mut stream, mut remote, _) = stream_pair();
        let dribble = async {
            for _ in 0..30 {
                remote.write_all(b"x").await.ok();
                tokio::time::sleep(Duration::from_secs(1)).await;
            }
        };
        let (seconds, ()) = tokio::join!(seconds_until_timeout(&mut stream), dribble);
        assert_eq!(seconds, 10);
    }

    #[tokio::test(start_paused = true)]
    async fn only_idle_connection_times_out() {
        let (mut stream, mut remote, activity) = stream_pair();
        remote.write_all(b"head").await.unwrap();
        stream.read_exact(&mut [0; 4]).await.unwrap();
        activity.begin_request();
        let hour = Duration::from_secs(3600);
        let waited = tokio::time::timeout(hour, stream.read(&mut [0])).await;
        assert!(waited.is_err(), "reads must not time out during a request");
        activity.end_request();
        assert!((75..=150).contains(&seconds_until_timeout(&mut stream).await));
    }

    #[tokio::test(start_paused = true)]
    async fn stalled_reader_times_out_but_slow_reader_does_not() {
        let (mut stream, mut remote, activity) = stream_pair();
        activity.begin_request();
        activity.begin_response(true);
        let start = Instant::now();
        let slow = async {
            for _ in 0..4 {
                sleep(Duration::from_secs(200)).await;
                remote.read_exact(&mut [0; 64]).await.unwrap();
            }
        };
        let (written, ()) = tokio::join!(stream.write_all(&[0; 64 * 6]), slow);
        assert_eq!(
            written.map_err(|error| error.kind()),
            Err(io::ErrorKind::TimedOut)
        );
        assert_eq!(start.elapsed().as_secs(), 800 + 300);
    }

    #[tokio::test(start_paused = true)]
    async fn stall_timeout_depends_on_response_size_and_contention() {
        for (is_large, contended, seconds) in
            [(true, true, 5), (false, false, 75), (true, false, 300)]
        {
            let (mut stream, _remote, activity) = stream_pair();
            activity.begin_request();
            activity.begin_response(is_large);
            let acquire = || activity.connection.try_acquire(Resource::AdminRequests, 1);
            activity.connection.hold(acquire().unwrap());
            if contended {
                acquire().unwrap_err();
            }
            let start = Instant::now();
            stream.write_all(&[0; 65]).await.unwrap_err();
            assert_eq!(start.elapsed().as_secs(), seconds, "{is_large} {contended}");
        }
    }

    #[tokio::test(start_paused = true)]
    async fn a_response_keeps_its_reservations_until_the_inner_buffer_is_flushed() {
        for reads in [true, false] {
            let (plain, mut remote, activity) = stream_pair();
            let buffered = BufWriter::new(plain.inner);
            let mut stream = TimeoutStream::new(buffered, plain.activity, plain.metrics, TIMEOUTS);
            let acquire = || activity.connection.try_acquire(Resource::AdminRequests, 1);
            activity.begin_request();
            let permit = acquire().unwrap();
            activity.connection.hold(permit);
            stream.write_all(&[0; 100]).await.unwrap();
            activity.end_request();
            let client = async {
                sleep(Duration::from_secs(1)).await;
                acquire().unwrap_err();
                if reads {
                    remote.read_exact(&mut [0; 100]).await.unwrap();
                }
            };
            assert_eq!(tokio::join!(stream.flush(), client).0.is_ok(), reads);
            assert_eq!(acquire().is_ok(), reads);
        }
    }

    #[tokio::test(start_paused = true)]
    async fn times_out_if_request_ends_during_pending_read() {
        let (mut stream, mut remote, activity) = stream_pair();
        remote.write_all(b"head").await.unwrap();
        stream.read_exact(&mut [0; 4]).await.unwrap();
        activity.begin_request();
        let end = async {
            tokio::time::sleep(Duration::from_secs(1)).await;
            activity.end_request();
        };
        let (seconds, ()) = tokio::join!(seconds_until_timeout(&mut stream), end);
        assert!((75..=150).contains(&seconds), "{seconds}");
    }

    #[tokio::test(start_paused = true)]
    async fn header_timeout_restarts_after_idle_period() {
        let (mut stream, mut remote, activity) = stream_pair();
        activity.begin_request();
        let moment = Duration::from_millis(1);
        tokio::time::timeout(moment, stream.read(&mut [0]))
            .await
            .unwrap_err();
        activity.end_request();
        let minute = Duration::from_secs(60);
        tokio::time::timeout(minute, stream.read(&mut [0]))
            .await
            .unwrap_err();
        remote.write_all(b"x").await.unwrap();
        assert_eq!(seconds_until_timeout(&mut stream).await, 10);
    }
}
