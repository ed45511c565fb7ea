//! The sockets of clients, and the memory that they hold.

use std::io;
use std::pin::Pin;
use std::task::{Context, Poll, ready};

use admission::Buffering;
use bytes::{Buf, BytesMut};
use socket2::SockRef;
use tokio::io::{AsyncRead, AsyncWrite, DuplexStream, ReadBuf};
use tokio::net::TcpStream;
use tokio_rustls::server::TlsStream;

/// Bytes read from an HTTPS client per system call. Without a buffer, rustls reads 4 KiB at a time.
const READ_BUFFER_LEN: usize = 64 << 10;

/// The stream of a client connection.
pub(crate) trait ClientStream: AsyncRead + AsyncWrite + Unpin {
    /// Returns the socket, if there is one.
    fn socket(&self) -> Option<&TcpStream> {
        None
    }

    /// Sets above how many unsent bytes the kernel accepts no more. Data in flight does not count,
    /// so this does not limit a distant client.
    fn limit_unsent(&self, buffering: Buffering) {
        let len = match buffering {
            Buffering::Piece => 16 << 10,
            Buffering::Probing => 256 << 10,
            // The default of the system, which is up to several MiB.
            Buffering::Full => 0,
        };
        if let Some(socket) = self.socket()
            && let Err(error) = SockRef::from(socket).set_tcp_notsent_lowat(len)
        {
            tracing::debug!(%error, "failed to set TCP_NOTSENT_LOWAT");
        }
    }
}

impl ClientStream for DuplexStream {}

impl ClientStream for TcpStream {
    fn socket(&self) -> Option<&TcpStream> {
        Some(self)
    }
}

impl ClientStream for Box<TlsStream<BufferedSocket>> {
    fn socket(&self) -> Option<&TcpStream> {
        Some(&self.get_ref().0.socket)
    }
}

/// A socket with a read buffer that exists only while its client sends much data.
pub(super) struct BufferedSocket {
    socket: TcpStream,
    /// Has no capacity until a read fills its destination, and again once the socket is drained.
    buffer: BytesMut,
    is_buffering: bool,
}

impl BufferedSocket {
    pub(super) fn new(socket: TcpStream) -> Self {
        Self {
            socket,
            buffer: BytesMut::new(),
            is_buffering: false,
        }
    }

    /// Reads into the empty buffer. It stays empty at the end of the stream.
    fn poll_fill(&mut self, cx: &mut Context<'_>) -> Poll<io::Result<()>> {
        loop {
            if self.socket.poll_read_ready(cx)?.is_pending() {
                self.buffer = BytesMut::new();
                self.is_buffering = false;
                return Poll::Pending;
            }
            self.buffer.reserve(READ_BUFFER_LEN);
            match self.socket.try_read_buf(&mut self.buffer) {
                Err(error) if error.kind() == io::ErrorKind::WouldBlock => {}
                read => return Poll::Ready(read.map(drop)),
            }
        }
    }
}

impl AsyncRead for BufferedSocket {
    fn poll_read(
        mut self: Pin<&mut Self>,
        cx: &mut Context<'_>,
        buf: &mut ReadBuf<'_>,
    ) -> Poll<io::Result<()>> {
        if !self.is_buffering {
            ready!(Pin::new(&mut self.socket).poll_read(cx, buf))?;
            self.is_buffering = buf.remaining() == 0;
            return Poll::Ready(Ok(()));
        }
        if self.buffer.is_empty() {
            ready!(self.poll_fill(cx))?;
        }
        let len = self.buffer.len().min(buf.remaining());
        buf.put_slice(&self.buffer[..len]);
        self.buffer.advance(len);
        Poll::Ready(Ok(()))
    }
}

impl AsyncWrite for BufferedSocket {
    fn poll_write(
        mut self: Pin<&mut Self>,
        cx: &mut Context<'_>,
        buf: &[u8],
    ) -> Poll<io::Result<usize>> {
        Pin::new(&mut self.socket).poll_write(cx, buf)
    }

    fn poll_write_vectored(
        mut self: Pin<&mut Self>,
        cx: &mut Context<'_>,
        bufs: &[io::IoSlice<'_>],
    ) -> Poll<io::Result<usize>> {
        Pin::new(&mut self.socket).poll_write_vectored(cx, bufs)
    }

    fn is_write_vectored(&self) -> bool {
        self.socket.is_write_vectored()
    }

    fn poll_flush(mut self: Pin<&mut Self>, cx: &mut Context<'_>) -> Poll<io::Result<()>> {
        Pin::new(&mut self.socket).poll_flush(cx)
    }

    fn poll_shutdown(mut self: Pin<&mut Self>, cx: &mut Context<'_>) -> Poll<io::Result<()>> {
        Pin::new(&mut self.socket).poll_shutdown(cx)
    }
}
