//! Response bodies, and a builder for responses.

use std::pin::Pin;
use std::task::{Context, Poll};

use admission::Connection;
use bytes::Bytes;
use futures_util::Stream;
use futures_util::stream::BoxStream;
use http::header::{CONTENT_LENGTH, CONTENT_TYPE, HeaderName};
use http::{HeaderValue, Response, StatusCode};
use http_body::{Body, Frame, SizeHint};
use iam::OutcomeInBody;
use s3_types::S3Error;
use tracing::Span;

/// A stream of object data.
pub(crate) type ObjectBytes = BoxStream<'static, Result<Bytes, store::Error>>;

/// An error while streaming a body. It aborts the connection, so that the client cannot mistake a
/// partial body for a complete one.
pub(crate) type BodyError = Box<dyn std::error::Error + Send + Sync>;

/// The body of an S3 response.
pub enum ResponseBody {
    /// An in-memory body; `None` if it is empty or already sent.
    Full(Option<Bytes>),
    /// Object data: the bytes remaining, their stream, and the request's tracing span.
    Stream(u64, BoxStream<'static, Result<Bytes, store::Error>>, Span),
    /// A stream of unknown length.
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
                        tracing::error!(%error, "failed to read object data; aborting response");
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

/// A response under construction.
pub(crate) struct S3Response {
    inner: Response<ResponseBody>,
}

impl S3Response {
    /// Creates a response without a body.
    pub(crate) fn empty(status: StatusCode) -> Self {
        let mut inner = Response::new(ResponseBody::Full(None));
        *inner.status_mut() = status;
        Self { inner }
    }

    /// Creates an XML response.
    pub(crate) fn xml(status: StatusCode, document: String) -> Self {
        Self::document(status, "application/xml", document)
    }

    /// Creates a JSON response with status 200.
    pub(crate) fn json(document: String) -> Self {
        Self::document(StatusCode::OK, "application/json", document)
    }

    fn document(status: StatusCode, content_type: &str, document: String) -> Self {
        let mut response = Self::empty(status).with_header(CONTENT_TYPE, content_type);
        *response.inner.body_mut() = ResponseBody::Full(Some(document.into()));
        response
    }

    /// Sets the body to a stream of `len` bytes.
    pub(crate) fn with_stream(
        mut self,
        len: u64,
        stream: BoxStream<'static, Result<Bytes, store::Error>>,
    ) -> Self {
        *self.inner.body_mut() = ResponseBody::Stream(len, stream, Span::current());
        self
    }

    /// Sets the body to a stream of unknown length.
    pub(crate) fn with_unsized_stream(
        mut self,
        stream: BoxStream<'static, Result<Bytes, BodyError>>,
    ) -> Self {
        *self.inner.body_mut() = ResponseBody::Unsized(stream);
        self
    }

    /// Marks the status as provisional: the operation has succeeded only if the body is complete.
    pub(crate) fn with_outcome_in_body(mut self) -> Self {
        self.inner.extensions_mut().insert(OutcomeInBody);
        self
    }

    /// Charges an in-memory body to the caller until it is sent, or fails with `SlowDown`.
    pub(crate) fn charge_memory(mut self, connection: &Connection) -> Result<Self, S3Error> {
        if let ResponseBody::Full(Some(document)) = self.inner.body_mut() {
            *document = connection.charge_response(std::mem::take(document))?;
        }
        Ok(self)
    }

    /// Returns the in-memory body, discarding status and headers.
    pub(crate) fn into_document(self) -> Bytes {
        match self.inner.into_body() {
            ResponseBody::Full(Some(document)) => document,
            _ => Bytes::new(),
        }
    }

    /// Sets a header. An invalid value is skipped.
    pub(crate) fn with_header(mut self, name: HeaderName, value: &str) -> Self {
        if let Ok(value) = HeaderValue::from_bytes(value.as_bytes()) {
            self.inner.headers_mut().insert(name, value);
        }
        self
    }

    /// Sets a header whose name is a string. An invalid name is skipped.
    pub(crate) fn with_header_str(self, name: &str, value: &str) -> Self {
        match HeaderName::from_bytes(name.as_bytes()) {
            Ok(name) => self.with_header(name, value),
            Err(_) => self,
        }
    }

    /// Logs and reports a part of a bucket's new configuration that has no effect.
    pub(crate) fn with_warning(self, bucket: &str, warning: Option<String>) -> Self {
        let Some(warning) = warning else {
            return self;
        };
        tracing::warn!(
            bucket,
            warning,
            "part of a bucket configuration has no effect"
        );
        self.with_header_str(s3_types::WARNING_HEADER, &warning)
    }

    /// Adds the headers of another response.
    pub(crate) fn with_headers_of(mut self, other: Self) -> Self {
        self.inner
            .headers_mut()
            .extend(other.inner.into_parts().0.headers);
        self
    }

    /// Sets `Content-Length` explicitly, for a response to HEAD.
    pub(crate) fn with_length(self, len: u64) -> Self {
        self.with_header(CONTENT_LENGTH, &len.to_string())
    }

    /// Returns the value of a header that has been set.
    pub(crate) fn header(&self, name: &HeaderName) -> Option<&str> {
        self.inner.headers().get(name)?.to_str().ok()
    }

    pub(crate) fn finish(self) -> Response<ResponseBody> {
        self.inner
    }
}
