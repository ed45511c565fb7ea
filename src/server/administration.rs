//! The admin API, and what gives out temporary credentials, as parts of this port.

use admin::{AnswerBody, TokenService};
use http::{Request, Response};
use http_body_util::Either;
use hyper::body::Incoming;
use tokio::task::JoinSet;

use crate::listen::{Caller, Scheme, Service};

/// A service that has the admin API answered apart from all else, and temporary credentials given out.
pub(crate) struct Administration<S> {
    door: admin::Door,
    tokens: TokenService,
    inner: S,
    _watches: JoinSet<()>,
}

impl<S> Administration<S> {
    /// Stands in front of `inner`. What it has to watch ends with it.
    pub(crate) fn new(
        door: admin::Door,
        tokens: TokenService,
        inner: S,
        watches: JoinSet<()>,
    ) -> Self {
        Self {
            door,
            tokens,
            inner,
            _watches: watches,
        }
    }
}

/// A caller as doors know them.
pub(crate) fn known(caller: Caller) -> access::Caller {
    access::Caller {
        address: caller.address.ip(),
        secure: caller.scheme == Scheme::Https,
    }
}

impl<S: Service> Service for Administration<S> {
    type Body = Either<AnswerBody, S::Body>;

    async fn call(&self, request: Request<Incoming>, caller: Caller) -> Response<Self::Body> {
        if admin::Door::takes(request.uri().path()) {
            let answer = self.door.call(request, known(caller)).await;
            answer.map(Either::Left)
        } else if TokenService::takes(&request) {
            // Boxed, or every request of S3 would carry the room for a talk with a provider, and copy it twice.
            let answer = Box::pin(self.tokens.call(request, known(caller))).await;
            answer.map(Either::Left)
        } else {
            self.inner.call(request, caller).await.map(Either::Right)
        }
    }
}
