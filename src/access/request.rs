//! Which request something is done for. Its span knows, so that no room below has to.

use http::HeaderName;
use tracing::{Dispatch, Id, Span};
use tracing_subscriber::Registry;
use tracing_subscriber::registry::{LookupSpan, SpanRef};
use types::RequestId;

/// Where an answer names its request.
pub const REQUEST_ID: HeaderName = HeaderName::from_static("x-amz-request-id");

/// For a request that has just come.
pub fn new_request() -> RequestId {
    // Without randomness an id is useless, but a request is still served.
    RequestId::new(getrandom::u64().unwrap_or_default())
}

/// What is logged in it names the request, however little is logged.
pub fn request_span(id: RequestId) -> Span {
    let span = tracing::error_span!("request", request_id = %id);
    span.with_subscriber(|span| registered(span)?.extensions_mut().replace(id));
    span
}

/// The request in whose span this runs, if any, and if anything is logged.
pub fn current_request() -> Option<RequestId> {
    Span::current().with_subscriber(|span| request_of(&registered(span)?))?
}

/// The request whose span this is, or lies in.
pub fn request_of<'a, R: LookupSpan<'a>>(span: &SpanRef<'a, R>) -> Option<RequestId> {
    span.scope()
        .find_map(|span| span.extensions().get().copied())
}

fn registered<'a>((id, logs): (&Id, &'a Dispatch)) -> Option<SpanRef<'a, Registry>> {
    logs.downcast_ref::<Registry>()?.span(id)
}

#[cfg(test)]
mod tests {
    use tracing_subscriber::filter::LevelFilter;
    use tracing_subscriber::layer::SubscriberExt;

    use super::*;

    #[test]
    fn a_request_is_known_in_its_span_and_those_within_and_nowhere_else() {
        let logs = tracing_subscriber::registry().with(LevelFilter::ERROR);
        let _logging = tracing::subscriber::set_default(logs);
        let id = RequestId::new(0xab);
        let span = request_span(id);
        assert_eq!(current_request(), None);
        let _entered = span.enter();
        assert_eq!(current_request(), Some(id));
        let within = tracing::error_span!("within");
        assert_eq!(within.in_scope(current_request), Some(id));
        assert_eq!(id.to_string(), "00000000000000AB");
    }
}
