//! Request IDs. They are stored in the tracing span, so lower layers need not pass them along.

use http::HeaderName;
use tracing::{Dispatch, Id, Span};
use tracing_subscriber::Registry;
use tracing_subscriber::registry::{LookupSpan, SpanRef};
use types::RequestId;

/// The response header that carries the request ID.
pub const REQUEST_ID: HeaderName = HeaderName::from_static("x-amz-request-id");

/// Generates a random request ID.
pub fn new_request_id() -> RequestId {
    // If the RNG fails, serve the request anyway, with ID 0.
    RequestId::new(getrandom::u64().unwrap_or_default())
}

/// Creates a span that adds the request ID to log events. It has error level, so that it is enabled
/// under every log level.
pub fn request_span(id: RequestId) -> Span {
    let span = tracing::error_span!("request", request_id = %id);
    span.with_subscriber(|span| lookup_span(span)?.extensions_mut().replace(id));
    span
}

/// Returns the request ID of the current span; `None` outside a request or if logging is off.
pub fn current_request_id() -> Option<RequestId> {
    Span::current().with_subscriber(|span| span_request_id(&lookup_span(span)?))?
}

/// Returns the request ID stored in a span or one of its ancestors.
pub fn span_request_id<'a, R: LookupSpan<'a>>(span: &SpanRef<'a, R>) -> Option<RequestId> {
    span.scope()
        .find_map(|span| span.extensions().get().copied())
}

fn lookup_span<'a>(current: (&Id, &'a Dispatch)) -> Option<SpanRef<'a, Registry>> {
    let (id, subscriber) = current;
    subscriber.downcast_ref::<Registry>()?.span(id)
}

#[cfg(test)]
mod tests {
    use tracing_subscriber::filter::LevelFilter;
    use tracing_subscriber::layer::SubscriberExt;

    use super::*;

    #[test]
    fn request_id_is_visible_only_within_its_span() {
        let subscriber = tracing_subscriber::registry().with(LevelFilter::ERROR);
        let _logging = tracing::subscriber::set_default(subscriber);
        let id = RequestId::new(0xab);
        let span = request_span(id);
        assert_eq!(current_request_id(), None);
        let _entered = span.enter();
        assert_eq!(current_request_id(), Some(id));
        let child = tracing::error_span!("within");
        assert_eq!(child.in_scope(current_request_id), Some(id));
        assert_eq!(id.to_string(), "00000000000000AB");
    }
}
