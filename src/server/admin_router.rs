//! The admin API, and what gives out temporary credentials, as parts of this port.

use admin_api::{ResponseBody, StsHandler};
use http::{Request, Response};
use http_body_util::Either;
use hyper::body::Incoming;
use tokio::task::JoinSet;

use crate::listen::{Caller, Scheme, Service};

/// A service that has the admin API answered apart from all else, and temporary credentials given out.
pub(crate) struct AdminRouter<S> {
    admin: admin_api::AdminHandler,
    sts: StsHandler,
    inner: S,
    _tasks: JoinSet<()>,
}

impl<S> AdminRouter<S> {
    /// Stands in front of `inner`. What it has to watch ends with it.
    pub(crate) fn new(
        admin: admin_api::AdminHandler,
        sts: StsHandler,
        inner: S,
        tasks: JoinSet<()>,
    ) -> Self {
        Self {
            admin,
            sts,
            inner,
            _tasks: tasks,
        }
    }
}

/// A caller as doors know them.
pub(crate) fn iam_caller(caller: Caller) -> iam::ClientConnection {
    iam::ClientConnection {
        address: caller.address.ip(),
        secure: caller.scheme == Scheme::Https,
    }
}

impl<S: Service> Service for AdminRouter<S> {
    type Body = Either<ResponseBody, S::Body>;

    async fn call(&self, request: Request<Incoming>, caller: Caller) -> Response<Self::Body> {
        if admin_api::AdminHandler::handles_path(request.uri().path()) {
            let response = self.admin.call(request, iam_caller(caller)).await;
            response.map(Either::Left)
        } else if StsHandler::handles(&request) {
            // Boxed, or every request of S3 would carry the room for a talk with a provider, and copy it twice.
            let response = Box::pin(self.sts.call(request, iam_caller(caller))).await;
            response.map(Either::Left)
        } else {
            self.inner.call(request, caller).await.map(Either::Right)
        }
    }
}
