//! The request types that the listeners and the console gateway pass to the API handlers.

use std::pin::Pin;
use std::task::{Context, Poll};
use std::time::Duration;

use http_body_util::{BodyExt, LengthLimitError, Limited};
use hyper::body::{Body, Bytes, Frame, Incoming, SizeHint};
use s3_types::{ErrorCode, S3Error};
use tokio::time::timeout;

/// A request extension that marks an admin request as built by the console gateway (decision 0051).
///
/// No header or parameter sets it, so a request from the network never has it.
#[derive(Debug, Clone, Copy)]
pub struct ConsoleRequest;

/// A request extension that marks an S3 request as built by the website service.
///
/// It grants no access. A missing key that the caller could read is reported as missing, even if
/// the caller may not list the bucket.
#[derive(Debug, Clone, Copy)]
pub struct WebsiteRequest;

/// The body of an API request.
pub enum IncomingBody {
    /// A body that is read from a client connection.
    Connection(Incoming),
    /// A body that was built in this process.
    Buffered(Bytes),
}

impl Default for IncomingBody {
    /// Returns an empty body.
    fn default() -> Self {
        Self::Buffered(Bytes::new())
    }
}

impl Body for IncomingBody {
    type Data = Bytes;
    type Error = hyper::Error;

    fn poll_frame(
        self: Pin<&mut Self>,
        context: &mut Context<'_>,
    ) -> Poll<Option<Result<Frame<Bytes>, hyper::Error>>> {
        match self.get_mut() {
            Self::Connection(body) => Pin::new(body).poll_frame(context),
            Self::Buffered(bytes) if bytes.is_empty() => Poll::Ready(None),
            Self::Buffered(bytes) => Poll::Ready(Some(Ok(Frame::data(std::mem::take(bytes))))),
        }
    }

    fn is_end_stream(&self) -> bool {
        match self {
            Self::Connection(body) => body.is_end_stream(),
            Self::Buffered(bytes) => bytes.is_empty(),
        }
    }

    fn size_hint(&self) -> SizeHint {
        match self {
            Self::Connection(body) => body.size_hint(),
            Self::Buffered(bytes) => SizeHint::with_exact(bytes.len() as u64),
        }
    }
}

/// Timeout for receiving a request body.
const BODY_TIMEOUT: Duration = Duration::from_secs(10);

/// Reads the whole body of an admin or STS request.
///
/// # Errors
///
/// Fails if it exceeds `len_max` bytes, or does not arrive in time.
pub async fn read_body(incoming: IncomingBody, len_max: usize) -> Result<Bytes, S3Error> {
    let read = timeout(BODY_TIMEOUT, Limited::new(incoming, len_max).collect()).await;
    let read = read.map_err(|_| ErrorCode::RequestTimeout)?;
    let body = read.map_err(|error| {
        if error.is::<LengthLimitError>() {
            S3Error::too_large(ErrorCode::XMinioAdminConfigTooLarge, len_max as u64)
        } else {
            S3Error::from(ErrorCode::IncompleteBody)
        }
    })?;
    Ok(body.to_bytes())
}
