//! The lifetime of one request, from its headers to the last byte of its response.

use std::convert::Infallible;
use std::panic::AssertUnwindSafe;
use std::pin::Pin;
use std::sync::Arc;
use std::task::{Context, Poll, ready};

use bytes::Bytes;
use futures_util::FutureExt;
use http::header::{CONNECTION, CONTENT_TYPE, HOST};
use http::{Extensions, HeaderValue, Request, Response, StatusCode, Version};
use http_body::{Body, Frame, SizeHint};
use http_body_util::combinators::UnsyncBoxBody;
use http_body_util::{BodyExt, Full};
use iam::IncomingBody;

use crate::counters::Metrics;
use crate::listen::timeouts::Activity;
use crate::listen::{BUFFER_LEN_MAX, BodyError, Caller, Service};

/// Marks a request as in flight until it is dropped.
pub(super) struct InFlightGuard {
    activity: Arc<Activity>,
    metrics: Arc<Metrics>,
}

impl InFlightGuard {
    pub(super) fn new(activity: Arc<Activity>, metrics: Arc<Metrics>) -> Self {
        activity.begin_request();
        metrics.in_flight.inc();
        Self { activity, metrics }
    }
}

impl Drop for InFlightGuard {
    fn drop(&mut self) {
        self.activity.end_request();
        self.metrics.in_flight.dec();
    }
}

/// Calls `service`, and converts a panic into a 500 response.
pub(super) async fn respond<S: Service>(
    service: &S,
    request: Request<IncomingBody>,
    caller: Caller,
    guard: InFlightGuard,
    header_spellings: &Extensions,
) -> Result<Response<GuardedBody>, Infallible> {
    let mut response = if has_single_host(&request) {
        let future = AssertUnwindSafe(async { service.call(request, caller).await });
        match server_host::panics::contain(future.catch_unwind()).await {
            Ok(response) => response.map(|body| body.map_err(Into::into).boxed_unsync()),
            Err(_) => {
                guard.metrics.panics.inc();
                tracing::error!(address = %caller.address, "request handler panicked");
                error_response(StatusCode::INTERNAL_SERVER_ERROR, INTERNAL_ERROR)
            }
        }
    } else {
        let mut response = error_response(StatusCode::BAD_REQUEST, NO_HOST);
        let close = HeaderValue::from_static("close");
        response.headers_mut().insert(CONNECTION, close);
        response
    };
    response.extensions_mut().extend(header_spellings.clone());
    let is_large = response.body().size_hint().lower() > BUFFER_LEN_MAX as u64;
    guard.activity.begin_response(is_large);
    Ok(response.map(|body| GuardedBody { body, guard }))
}

/// Returns whether the request has the single `Host` header that HTTP/1.1 requires (RFC 9112,
/// section 3.2). With several, a proxy and this server could disagree about the target.
fn has_single_host(request: &Request<IncomingBody>) -> bool {
    request.version() < Version::HTTP_11 || request.headers().get_all(HOST).iter().count() == 1
}

const INTERNAL_ERROR: &str = "<?xml version=\"1.0\" encoding=\"UTF-8\"?>\n<Error>\
    <Code>InternalError</Code>\
    <Message>We encountered an internal error. Please try again.</Message></Error>";
const NO_HOST: &str = "<?xml version=\"1.0\" encoding=\"UTF-8\"?>\n<Error>\
    <Code>InvalidRequest</Code>\
    <Message>A request must have exactly one Host header.</Message></Error>";

fn error_response(
    status: StatusCode,
    text: &'static str,
) -> Response<UnsyncBoxBody<Bytes, BodyError>> {
    let body = Full::new(Bytes::from_static(text.as_bytes())).map_err(|never| match never {});
    let mut response = Response::new(body.boxed_unsync());
    *response.status_mut() = status;
    response
        .headers_mut()
        .insert(CONTENT_TYPE, HeaderValue::from_static("application/xml"));
    response
}

/// A body that keeps its request in flight until it is sent or dropped.
pub(super) struct GuardedBody {
    body: UnsyncBoxBody<Bytes, BodyError>,
    guard: InFlightGuard,
}

impl Body for GuardedBody {
    type Data = Bytes;
    type Error = BodyError;

    fn poll_frame(
        mut self: Pin<&mut Self>,
        cx: &mut Context<'_>,
    ) -> Poll<Option<Result<Frame<Bytes>, BodyError>>> {
        ready!(self.guard.activity.poll_write_room(cx));
        let frame = ready!(Pin::new(&mut self.body).poll_frame(cx));
        if let Some(Ok(frame)) = &frame {
            let len = frame.data_ref().map_or(0, Bytes::len);
            self.guard.activity.record_buffered(len);
        }
        Poll::Ready(frame)
    }

    fn is_end_stream(&self) -> bool {
        self.body.is_end_stream()
    }

    fn size_hint(&self) -> SizeHint {
        self.body.size_hint()
    }
}
