//! Sends an S3 error for a request that has too many or too large headers.
//!
//! hyper rejects such a request itself, with status 431 and no body, and has no hook to change that
//! response. S3 clients would show no reason.

use std::io::{self, IoSlice};
use std::pin::Pin;
use std::sync::Arc;
use std::task::{Context, Poll, ready};

use bytes::{Buf, Bytes};
use s3_types::ErrorCode;
use tokio::io::{AsyncRead, AsyncWrite, ReadBuf};

use crate::listen::timeouts::Activity;
use crate::listen::{HEADER_LEN_MAX, HEADERS_MAX};

/// A stream that replaces hyper's own response with status 431.
pub(super) struct LargeHeadStream<S> {
    inner: S,
    activity: Arc<Activity>,
    /// The part of the replacement that has not been written yet.
    unsent: Bytes,
}

impl<S> LargeHeadStream<S> {
    pub(super) fn new(inner: S, activity: Arc<Activity>) -> Self {
        Self {
            inner,
            activity,
            unsent: Bytes::new(),
        }
    }

    /// Returns whether `bytes` are the response to replace. The next flush then sends the error.
    fn try_replace(&mut self, bytes: &[u8]) -> bool {
        // The data of an object can look like a response too.
        let is_rejection = !self.activity.has_unsent_response()
            && bytes.starts_with(b"HTTP/1.1 431 ")
            && bytes.ends_with(b"\r\n\r\n");
        if is_rejection {
            self.unsent = error_response().into();
        }
        is_rejection
    }
}

fn error_response() -> String {
    let code = ErrorCode::RequestHeaderSectionTooLarge;
    let body = format!(
        "<?xml version=\"1.0\" encoding=\"UTF-8\"?>\n<Error><Code>{code}</Code><Message>{} The \
         limit is {HEADERS_MAX} headers, and {HEADER_LEN_MAX} bytes with the request line.\
         </Message></Error>",
        code.message()
    );
    format!(
        "HTTP/1.1 400 Bad Request\r\nContent-Type: application/xml\r\nContent-Length: {}\r\n\
         Connection: close\r\n\r\n{body}",
        body.len()
    )
}

impl<S: AsyncRead + Unpin> AsyncRead for LargeHeadStream<S> {
    fn poll_read(
        mut self: Pin<&mut Self>,
        cx: &mut Context<'_>,
        buf: &mut ReadBuf<'_>,
    ) -> Poll<io::Result<()>> {
        Pin::new(&mut self.inner).poll_read(cx, buf)
    }
}

impl<S: AsyncWrite + Unpin> AsyncWrite for LargeHeadStream<S> {
    fn poll_write(
        mut self: Pin<&mut Self>,
        cx: &mut Context<'_>,
        buf: &[u8],
    ) -> Poll<io::Result<usize>> {
        if self.try_replace(buf) {
            return Poll::Ready(Ok(buf.len()));
        }
        Pin::new(&mut self.inner).poll_write(cx, buf)
    }

    fn poll_write_vectored(
        mut self: Pin<&mut Self>,
        cx: &mut Context<'_>,
        bufs: &[IoSlice<'_>],
    ) -> Poll<io::Result<usize>> {
        if let [buf] = bufs
            && self.try_replace(buf)
        {
            return Poll::Ready(Ok(buf.len()));
        }
        Pin::new(&mut self.inner).poll_write_vectored(cx, bufs)
    }

    fn is_write_vectored(&self) -> bool {
        self.inner.is_write_vectored()
    }

    fn poll_flush(self: Pin<&mut Self>, cx: &mut Context<'_>) -> Poll<io::Result<()>> {
        let Self { inner, unsent, .. } = self.get_mut();
        while !unsent.is_empty() {
            match ready!(Pin::new(&mut *inner).poll_write(cx, unsent))? {
                0 => return Poll::Ready(Err(io::ErrorKind::WriteZero.into())),
                written => unsent.advance(written),
            }
        }
        Pin::new(inner).poll_flush(cx)
    }

    fn poll_shutdown(mut self: Pin<&mut Self>, cx: &mut Context<'_>) -> Poll<io::Result<()>> {
        if !self.unsent.is_empty() {
            ready!(self.as_mut().poll_flush(cx))?;
        }
        Pin::new(&mut self.inner).poll_shutdown(cx)
    }
}
