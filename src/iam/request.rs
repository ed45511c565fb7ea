//! Which request something is done for. Its span knows, so that no room below has to.

use http::HeaderName;
use tracing::{Dispatch, Id, Span};
use tracing_subscriber::Registry;
use tracing_subscriber::registry::{LookupSpan, SpanRef};
use types::RequestId;

/// Where an answer names its request.
pub const REQUEST_ID: HeaderName = HeaderName::from_static("x-amz-request-id");

/// For a request that has just come.
pub fn new_request_id() -> RequestId {
    // Without randomness an id is useless, but a request is still served.
    RequestId::new(getrandom::u64().unwrap_or_default())
}

/// What is logged in it names the request, however little is logged.
pub fn request_span(id: RequestId) -> Span {
    let span = tracing::error_span!("request", request_id = %id);
    span.with_subscriber(|span| lookup_span(span)?.extensions_mut().replace(id));
    span
}

/// The request in whose span this runs, if any, and if anything is logged.
pub fn current_request_id() -> Option<RequestId> {
    Span::current().with_subscriber(|span| span_request_id(&lookup_span(span)?))?
}

/// The request whose span this is, or lies in.
pub fn span_request_id<'a, R: LookupSpan<'a>>(span: &SpanRef<'a, R>) -> Option<RequestId> {
    span.scope()
        .find_map(|span| span.extensions().get().copied())
}

fn lookup_span<'a>((id, subscriber): (&Id, &'a Dispatch)) -> Option<SpanRef<'a, Registry>> {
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
