//! Keeps clients away from a partial copy.

use std::net::{IpAddr, Ipv4Addr, SocketAddr};
use std::sync::Arc;

use admin_types::import::ImportPhase;
use admin_types::routes::{self, Property};
use bytes::Bytes;
use http::{Request, Response};
use http_body_util::{Either, Full};
use iam::IncomingBody;
use server_http::listen::{Caller, Scheme, Service};
use server_telemetry::router::is_metrics_request;
use server_telemetry::startup_gate::starting_response;

use crate::importer::Importer;

/// The caller of the import's own requests. No socket has this peer address.
pub const IMPORT_CALLER: Caller = Caller {
    address: SocketAddr::new(IpAddr::V4(Ipv4Addr::UNSPECIFIED), 1),
    scheme: Scheme::Https,
    is_tls13: true,
    via: "import",
};

/// Responds like a starting node until the import admits clients.
pub struct ImportGate<S> {
    importer: Arc<Importer>,
    inner: S,
}

impl<S> ImportGate<S> {
    /// Wraps `inner`. No layer around the gate may replace the caller's address.
    pub fn new(importer: &Arc<Importer>, inner: S) -> Self {
        Self {
            importer: Arc::clone(importer),
            inner,
        }
    }

    fn admits(&self, request: &Request<IncomingBody>, caller: Caller) -> bool {
        let cluster_state = &self.importer.node.cluster_state;
        let phase = self.importer.phase();
        if caller == IMPORT_CALLER {
            // A replaced coordinator must not change what its successor has given to clients.
            let is_active = matches!(
                phase,
                ImportPhase::Importing | ImportPhase::Merging | ImportPhase::Freeing
            );
            is_active && cluster_state.is_leader()
        } else {
            !phase.is_partial() || is_open(request)
        }
    }
}

fn is_open(request: &Request<IncomingBody>) -> bool {
    let (method, path) = (request.method(), request.uri().path());
    routes::find(method.as_str(), path).is_some_and(|route| route.has(Property::DuringImport))
        || path.starts_with("/minio/kms/")
        || is_metrics_request(method, path)
}

impl<S: Service> Service for ImportGate<S> {
    type Body = Either<Full<Bytes>, S::Body>;

    async fn call(&self, request: Request<IncomingBody>, caller: Caller) -> Response<Self::Body> {
        if self.admits(&request, caller) {
            self.inner.call(request, caller).await.map(Either::Right)
        } else {
            starting_response(&request, &self.importer.wait_reason()).map(Either::Left)
        }
    }
}
