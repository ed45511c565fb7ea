//! Counts the traffic and failures of connections between nodes.

use std::io::{self, IoSlice};
use std::iter::Sum;
use std::pin::Pin;
use std::sync::Arc;
use std::sync::atomic::{AtomicU64, Ordering};
use std::task::{Context, Poll, ready};

use metrics_page::{Page, Scope};
use tokio::io::{AsyncRead, AsyncWrite, ReadBuf};

/// Totals of connections to or from other nodes. Bytes are HTTP/2 frames, without TLS overhead.
#[derive(Debug, Clone, Copy, Default, PartialEq, Eq)]
pub struct Traffic {
    /// Bytes sent.
    pub sent_bytes: u64,
    /// Bytes received.
    pub received_bytes: u64,
    /// Failed connection attempts.
    pub connect_failures: u64,
    /// Outgoing connections that ended after they were established.
    pub disconnects: u64,
}

impl Traffic {
    /// Writes the totals as those of all connections of this node.
    pub fn write_metrics(self, page: &mut Page) {
        if !page.covers(&[Scope::Cluster, Scope::Node]) {
            return;
        }
        let help = "Bytes sent to other nodes.";
        page.counter("minio_inter_node_traffic_sent_bytes", help, self.sent_bytes);
        let name = "minio_inter_node_traffic_received_bytes";
        let help = "Bytes received from other nodes.";
        page.counter(name, help, self.received_bytes);
        let name = "minio_inter_node_traffic_dial_errors";
        let help = "Failed attempts to connect to another node.";
        page.counter(name, help, self.connect_failures);
        let name = "minio_inter_node_traffic_errors_total";
        let help = "Failed attempts to connect, and lost connections.";
        page.counter(name, help, self.connect_failures + self.disconnects);
    }
}

impl Sum for Traffic {
    fn sum<I: Iterator<Item = Self>>(all: I) -> Self {
        all.fold(Self::default(), |sum, traffic| Self {
            sent_bytes: sum.sent_bytes + traffic.sent_bytes,
            received_bytes: sum.received_bytes + traffic.received_bytes,
            connect_failures: sum.connect_failures + traffic.connect_failures,
            disconnects: sum.disconnects + traffic.disconnects,
        })
    }
}

/// The counters behind [`Traffic`].
#[derive(Default)]
pub(crate) struct TrafficCounters {
    sent_bytes: AtomicU64,
    received_bytes: AtomicU64,
    connect_failures: AtomicU64,
    disconnects: AtomicU64,
}

impl TrafficCounters {
    /// Wraps `stream` so that its bytes are counted here.
    pub(crate) fn count<S>(self: &Arc<Self>, stream: S) -> CountedStream<S> {
        let counters = Arc::clone(self);
        CountedStream { stream, counters }
    }

    pub(crate) fn record_connect_failure(&self) {
        self.connect_failures.fetch_add(1, Ordering::Relaxed);
    }

    pub(crate) fn record_disconnect(&self) {
        self.disconnects.fetch_add(1, Ordering::Relaxed);
    }

    fn record_sent(&self, len: usize) -> usize {
        self.sent_bytes.fetch_add(len as u64, Ordering::Relaxed);
        len
    }

    pub(crate) fn read(&self) -> Traffic {
        Traffic {
            sent_bytes: self.sent_bytes.load(Ordering::Relaxed),
            received_bytes: self.received_bytes.load(Ordering::Relaxed),
            connect_failures: self.connect_failures.load(Ordering::Relaxed),
            disconnects: self.disconnects.load(Ordering::Relaxed),
        }
    }
}

/// A stream that counts the bytes that pass through it.
pub(crate) struct CountedStream<S> {
    stream: S,
    counters: Arc<TrafficCounters>,
}

impl<S: AsyncRead + Unpin> AsyncRead for CountedStream<S> {
    fn poll_read(
        mut self: Pin<&mut Self>,
        cx: &mut Context<'_>,
        buf: &mut ReadBuf<'_>,
    ) -> Poll<io::Result<()>> {
        let before = buf.filled().len();
        let result = ready!(Pin::new(&mut self.stream).poll_read(cx, buf));
        let len = (buf.filled().len() - before) as u64;
        self.counters
            .received_bytes
            .fetch_add(len, Ordering::Relaxed);
        Poll::Ready(result)
    }
}

impl<S: AsyncWrite + Unpin> AsyncWrite for CountedStream<S> {
    fn poll_write(
        mut self: Pin<&mut Self>,
        cx: &mut Context<'_>,
        buf: &[u8],
    ) -> Poll<io::Result<usize>> {
        let written = Pin::new(&mut self.stream).poll_write(cx, buf);
        written.map_ok(|len| self.counters.record_sent(len))
    }

    fn poll_write_vectored(
        mut self: Pin<&mut Self>,
        cx: &mut Context<'_>,
        bufs: &[IoSlice<'_>],
    ) -> Poll<io::Result<usize>> {
        let written = Pin::new(&mut self.stream).poll_write_vectored(cx, bufs);
        written.map_ok(|len| self.counters.record_sent(len))
    }

    fn is_write_vectored(&self) -> bool {
        self.stream.is_write_vectored()
    }

    fn poll_flush(mut self: Pin<&mut Self>, cx: &mut Context<'_>) -> Poll<io::Result<()>> {
        Pin::new(&mut self.stream).poll_flush(cx)
    }

    fn poll_shutdown(mut self: Pin<&mut Self>, cx: &mut Context<'_>) -> Poll<io::Result<()>> {
        Pin::new(&mut self.stream).poll_shutdown(cx)
    }
}
