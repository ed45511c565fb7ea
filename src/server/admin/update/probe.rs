//! The PUT and GET probe of a restarted node.
//!
//! Signed HTTP requests pass over an in-memory connection to a private instance of the S3 service.
//! The probe therefore also works while the service is frozen or root access is disabled,
//! and on a standby. One anonymous request also takes the path of a real client.

use std::error::Error;
use std::net::{IpAddr, Ipv4Addr, Ipv6Addr};
use std::sync::Arc;
use std::time::Duration;

use auth::{AccessKey, PayloadHash, SecretKey, Signer};
use bytes::Bytes;
use http::header::HOST;
use http::{Method, Request, StatusCode};
use http_body_util::{BodyExt, Full};
use http_client::{CertVerifier, Client, tls_config};
use hyper::client::conn::http1::handshake;
use hyper_util::rt::TokioIo;
use s3_api::S3HandlerConfig;
use s3_types::Domains;
use server_http::counters::Metrics;
use server_http::listen::{Caller, HttpServer};
use server_node::s3_service::{S3Service, s3_handler_config};
use tokio::sync::watch;
use tokio::time::timeout;

use crate::update::Updater;

/// The keys and sizes of the objects. One is stored inline, and one in shard files.
const OBJECTS: [(&str, usize); 2] = [("/small", 4 << 10), ("/large", 1 << 20)];
const REQUEST_TIMEOUT: Duration = Duration::from_secs(10);

type Response = (StatusCode, Bytes);

impl Updater {
    /// Writes objects to a temporary bucket, and reads them back.
    pub(crate) async fn probe(&self) -> Result<(), String> {
        self.check_port().await?;
        self.send(Method::PUT, "", Bytes::new(), StatusCode::CONFLICT)
            .await?;
        for (key, size) in OBJECTS {
            let mut data = vec![0; size];
            getrandom::fill(&mut data).map_err(|error| error.to_string())?;
            // Full drives must not block the restart that adds capacity.
            let full = StatusCode::INSUFFICIENT_STORAGE;
            if self
                .send(Method::PUT, key, data.clone().into(), full)
                .await?
                .0
                != full
                && self
                    .send(Method::GET, key, Bytes::new(), StatusCode::OK)
                    .await?
                    .1
                    != data
            {
                return Err("GET returned other data than was written".to_owned());
            }
        }
        Ok(())
    }

    /// Fails if a request to this node's S3 port hangs. Any other outcome counts as a response,
    /// because it may be due to other nodes, to overload or to the TLS settings.
    pub(crate) async fn check_port(&self) -> Result<(), String> {
        let address = self
            .process
            .inherited_address
            .or(self.node.listening.first().copied());
        let mut address = address.ok_or("the node has no S3 port")?;
        match address.ip() {
            IpAddr::V4(Ipv4Addr::UNSPECIFIED) => address.set_ip(Ipv4Addr::LOCALHOST.into()),
            IpAddr::V6(Ipv6Addr::UNSPECIFIED) => address.set_ip(Ipv6Addr::LOCALHOST.into()),
            _ => {}
        }
        let scheme = if self.node.certificates.is_some() {
            "https"
        } else {
            "http"
        };
        let path = if *self.node.control.frozen().borrow() {
            "minio/health/live".to_owned()
        } else {
            format!("{}/heartbeat", self.probe_bucket())
        };
        let time_limit = self.config.update.timeout;
        let client = Client::new(tls_config(CertVerifier::accept_any()), time_limit);
        let client = client.map_err(|error| error.to_string())?;
        let request = Request::get(format!("{scheme}://{address}/{path}")).body(Bytes::new());
        let response = client.send(request.map_err(|error| error.to_string())?);
        timeout(time_limit / 2, response)
            .await
            .map(drop)
            .map_err(|_| format!("a request to {address} timed out"))
    }

    /// Deletes the probe's objects and bucket. The coordinator does this, because the probing node
    /// may crash.
    pub(crate) async fn remove_probe_bucket(&self) -> Result<(), String> {
        for key in OBJECTS.map(|(key, _)| key).into_iter().chain([""]) {
            self.send(Method::DELETE, key, Bytes::new(), StatusCode::NOT_FOUND)
                .await?;
        }
        Ok(())
    }

    pub(crate) fn probe_bucket(&self) -> String {
        format!("sarsen-probe-{}", self.node.topology.deployment)
    }

    /// Sends a request. Fails unless the status is a success or `tolerated`.
    async fn send(
        &self,
        method: Method,
        key: &str,
        body: Bytes,
        tolerated: StatusCode,
    ) -> Result<Response, String> {
        let path = format!("/{}{key}", self.probe_bucket());
        match timeout(REQUEST_TIMEOUT, self.round_trip(&method, &path, body)).await {
            Ok(Ok((status, body))) if status.is_success() || status == tolerated => {
                Ok((status, body))
            }
            Ok(Ok((status, _))) => Err(format!("{method} returned {status}")),
            Ok(Err(error)) => Err(format!("{method} failed: {error}")),
            Err(_) => Err(format!("{method} timed out")),
        }
    }

    async fn round_trip(
        &self,
        method: &Method,
        path: &str,
        body: Bytes,
    ) -> Result<Response, Box<dyn Error + Send + Sync>> {
        let state = self.node.cluster_state.view();
        // A standby accepts writes only with the credential of its primary, which has root's rights.
        let primary = state.sites.primary.as_ref().map(|site| &site.credential);
        let root = primary.or(state.root.as_ref());
        let root = root.ok_or("there is no root credential")?;
        let access_key =
            AccessKey::parse(&root.access_key).ok_or("the root access key is invalid")?;
        let request = Request::builder()
            .method(method)
            .uri(path)
            .header(HOST, "localhost");
        let mut request = request.body(Full::new(body))?;
        let headers = request.headers_mut();
        let now = self.node.cluster_state.now();
        Signer::new(access_key, SecretKey::new(&root.secret_key), "us-east-1").sign(
            method,
            path,
            "",
            headers,
            PayloadHash::Unsigned,
            now,
        );
        let (mut sender, connection) = handshake(TokioIo::new(
            self.s3_server().connect_in_memory(Caller::LOCAL),
        ))
        .await?;
        tokio::spawn(connection);
        let response = sender.send_request(request).await?;
        Ok((response.status(), response.collect().await?.to_bytes()))
    }

    fn s3_server(&self) -> HttpServer<S3Service> {
        let node = &self.node;
        let limits = &self.config.limits;
        let mut handler = S3HandlerConfig {
            iam: Arc::new(iam::Iam::new(Arc::clone(&node.cluster_state), None)),
            region: None,
            domains: Domains::default(),
            ..s3_handler_config(node, &self.config)
        };
        // An outage of the key server must not look like a bad release.
        if node.keyring.health().last_error.is_some() {
            handler.encryption = None;
        }
        let metrics = Arc::new(Metrics::new());
        let (_, not_frozen) = watch::channel(false);
        let service = S3Service::new(
            handler,
            Arc::clone(&metrics),
            OBJECTS.len(),
            limits,
            not_frozen,
        );
        HttpServer::new(service, None, Vec::new(), metrics, limits)
    }
}
