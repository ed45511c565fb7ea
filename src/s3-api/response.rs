//! What the door answers with.

use std::pin::Pin;
use std::task::{Context, Poll};

use bytes::Bytes;
use futures_util::Stream;
use futures_util::stream::BoxStream;
use http::header::{CONTENT_LENGTH, CONTENT_TYPE, HeaderName};
use http::{HeaderValue, Response, StatusCode};
use http_body::{Body, Frame, SizeHint};
use tracing::Span;

/// A broken body: the connection is cut, so that nobody takes it for whole.
pub(crate) type BodyError = Box<dyn std::error::Error + Send + Sync>;

/// The body of an answer: in hand, or streamed from drives.
pub enum ResponseBody {
    /// Bytes in hand.
    Full(Option<Bytes>),
    /// So many bytes to come, and the request that they answer.
    Stream(u64, BoxStream<'static, Result<Bytes, store::Error>>, Span),
    /// Nobody knows yet how many.
    Unsized(BoxStream<'static, Result<Bytes, BodyError>>),
}

impl Body for ResponseBody {
    type Data = Bytes;
    type Error = BodyError;

    fn poll_frame(
        self: Pin<&mut Self>,
        context: &mut Context<'_>,
    ) -> Poll<Option<Result<Frame<Bytes>, BodyError>>> {
        match self.get_mut() {
            Self::Full(bytes) => Poll::Ready(bytes.take().map(|bytes| Ok(Frame::data(bytes)))),
            Self::Unsized(stream) => Pin::new(stream).poll_next(context).map_ok(Frame::data),
            Self::Stream(remaining, stream, span) => {
                let _request = span.enter();
                match Pin::new(stream).poll_next(context) {
                    Poll::Pending => Poll::Pending,
                    Poll::Ready(Some(Ok(bytes))) => {
                        *remaining = remaining
                            .saturating_sub(u64::try_from(bytes.len()).unwrap_or(u64::MAX));
                        Poll::Ready(Some(Ok(Frame::data(bytes))))
                    }
                    Poll::Ready(Some(Err(error))) => {
                        tracing::error!(%error, "a body breaks off");
                        Poll::Ready(Some(Err(error.into())))
                    }
                    Poll::Ready(None) if *remaining > 0 => {
                        Poll::Ready(Some(Err(store::Error::Damaged.into())))
                    }
                    Poll::Ready(None) => Poll::Ready(None),
                }
            }
        }
    }

    fn is_end_stream(&self) -> bool {
        match self {
            Self::Full(bytes) => bytes.is_none(),
            Self::Stream(remaining, ..) => *remaining == 0,
            Self::Unsized(_) => false,
        }
    }

    fn size_hint(&self) -> SizeHint {
        match self {
            Self::Full(bytes) => {
                let len = bytes.as_ref().map_or(0, Bytes::len);
                SizeHint::with_exact(u64::try_from(len).unwrap_or(u64::MAX))
            }
            Self::Stream(remaining, ..) => SizeHint::with_exact(*remaining),
            Self::Unsized(_) => SizeHint::default(),
        }
    }
}

/// An answer under construction.
pub(crate) struct S3Response {
    inner: Response<ResponseBody>,
}

impl S3Response {
    /// An answer without a body.
    pub(crate) fn empty(status: StatusCode) -> Self {
        let mut inner = Response::new(ResponseBody::Full(None));
        *inner.status_mut() = status;
        Self { inner }
    }

    /// An XML document.
    pub(crate) fn xml(status: StatusCode, document: String) -> Self {
        Self::document(status, "application/xml", document)
    }

    /// A JSON document.
    pub(crate) fn json(document: String) -> Self {
        Self::document(StatusCode::OK, "application/json", document)
    }

    fn document(status: StatusCode, content_type: &str, document: String) -> Self {
        let mut response = Self::empty(status).with_header(CONTENT_TYPE, content_type);
        *response.inner.body_mut() = ResponseBody::Full(Some(document.into()));
        response
    }

    /// The same answer with a stream of `len` bytes.
    pub(crate) fn with_stream(
        mut self,
        len: u64,
        stream: BoxStream<'static, Result<Bytes, store::Error>>,
    ) -> Self {
        *self.inner.body_mut() = ResponseBody::Stream(len, stream, Span::current());
        self
    }

    /// The same answer with a stream whose length is not known.
    pub(crate) fn with_unsized_stream(
        mut self,
        stream: BoxStream<'static, Result<Bytes, BodyError>>,
    ) -> Self {
        *self.inner.body_mut() = ResponseBody::Unsized(stream);
        self
    }

    /// The document that it has in hand, without status and headers.
    pub(crate) fn into_document(self) -> Bytes {
        match self.inner.into_body() {
            ResponseBody::Full(Some(document)) => document,
            _ => Bytes::new(),
        }
    }

    /// Adds a header; a value that no header can hold is left out.
    pub(crate) fn with_header(mut self, name: HeaderName, value: &str) -> Self {
        if let Ok(value) = HeaderValue::from_str(value) {
            self.inner.headers_mut().insert(name, value);
        } else if let Ok(value) = HeaderValue::from_bytes(value.as_bytes()) {
            self.inner.headers_mut().insert(name, value);
        }
        self
    }

    /// Adds a header whose name is not known beforehand.
    pub(crate) fn with_header_str(self, name: &str, value: &str) -> Self {
        match HeaderName::from_bytes(name.as_bytes()) {
            Ok(name) => self.with_header(name, value),
            Err(_) => self,
        }
    }

    /// Adds the headers of another answer.
    pub(crate) fn with_headers_of(mut self, other: Self) -> Self {
        self.inner
            .headers_mut()
            .extend(other.inner.into_parts().0.headers);
        self
    }

    /// Says how long the body would be, for an answer to HEAD.
    pub(crate) fn with_length(self, len: u64) -> Self {
        self.with_header(CONTENT_LENGTH, &len.to_string())
    }

    pub(crate) fn finish(self) -> Response<ResponseBody> {
        self.inner
    }
}
