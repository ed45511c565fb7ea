//! The record of one request, and its conversion to MinIO's trace and audit formats.

use std::borrow::Cow;
use std::thread::panicking;
use std::time::{Duration, Instant};

use admin_types::diagnostics::{HttpTrace, TraceEntry, TracedRequest, TracedResponse, TracedStats};
use http::header::{CONTENT_LENGTH, HOST, HeaderName, USER_AGENT};
use http::{HeaderMap, Method, Request, Response, StatusCode, Uri, Version};
use iam::{
    ObjectSink, OutcomeInBody, RequestInfo, RequestInfoCell, claimed_key, redact_unknown_key,
};
use s3_types::{Domains, ErrorCode, decode_path, iso8601};
use serde_json::{Value, json};
use server_host::clock_ms;
use server_http::listen::Caller;
use types::Timestamp;

use super::redact;
use crate::node_context::NodeContext;
use crate::stream_request::TraceKind;

/// Returns the conventional status for a client that disconnected before the response.
pub(super) fn client_closed_request() -> StatusCode {
    StatusCode::from_u16(499).unwrap_or(StatusCode::REQUEST_TIMEOUT)
}

/// One request and its response. It contains secrets, so it is exposed only through methods that
/// redact them.
pub struct RequestRecord {
    pub(super) method: Method,
    pub(super) uri: Uri,
    version: Version,
    pub(super) headers: HeaderMap,
    pub(super) caller: Caller,
    received_at: Timestamp,
    started: Instant,
    first_byte: Duration,
    duration: Duration,
    pub(super) status: StatusCode,
    pub(super) response_headers: HeaderMap,
    pub(super) outcome: RequestInfo,
    partial_outcome: RequestInfoCell,
    pub(super) bytes_sent: u64,
    /// Whether the response has started, but its operation has not finished.
    pub(super) is_running: bool,
}

impl RequestRecord {
    /// Returns the trace kind under which the request is reported.
    pub fn kind(&self) -> TraceKind {
        if self.is_internal() {
            TraceKind::Internal
        } else {
            TraceKind::S3
        }
    }

    pub(super) fn begin<B>(
        request: &mut Request<B>,
        caller: Caller,
        sink: Option<ObjectSink>,
    ) -> Self {
        let partial_outcome = RequestInfoCell::new(sink);
        request.extensions_mut().insert(partial_outcome.clone());
        Self {
            method: request.method().clone(),
            uri: request.uri().clone(),
            version: request.version(),
            headers: request.headers().clone(),
            caller,
            received_at: Timestamp::from_millis(clock_ms()),
            started: Instant::now(),
            first_byte: Duration::ZERO,
            duration: Duration::ZERO,
            status: client_closed_request(),
            response_headers: HeaderMap::new(),
            outcome: RequestInfo::default(),
            partial_outcome,
            bytes_sent: 0,
            is_running: false,
        }
    }

    /// Records the response status and headers.
    pub(super) fn set_response<B>(&mut self, response: &Response<B>) {
        self.first_byte = self.started.elapsed();
        self.status = response.status();
        self.response_headers = response.headers().clone();
        self.outcome = response.extensions().get().cloned().unwrap_or_default();
        self.is_running = response.extensions().get::<OutcomeInBody>().is_some();
    }

    /// Records the error that aborted the response.
    pub(super) fn set_failure(&mut self, code: ErrorCode) {
        self.is_running = false;
        self.status = code.status();
        self.outcome.error_code = Some(code.as_str());
        self.response_headers.remove("x-amz-version-id");
    }

    /// Completes the record when the response ends or the client disconnects.
    pub(super) fn finish(&mut self) {
        self.duration = self.started.elapsed();
        let partial_outcome = self.partial_outcome.get();
        match self.outcome.ctx {
            Some(_) => {
                self.outcome.objects = partial_outcome.objects;
                self.outcome.has_reported_keys = partial_outcome.has_reported_keys;
            }
            None if partial_outcome.ctx.is_some() => self.outcome = partial_outcome,
            None => {}
        }
        if self.is_running {
            self.status = client_closed_request();
        }
        if panicking() {
            self.status = StatusCode::INTERNAL_SERVER_ERROR;
        }
    }

    /// Returns whether this is a health probe or metrics scrape.
    pub(crate) fn is_internal(&self) -> bool {
        let path = self.uri.path();
        path.starts_with("/minio/") && !admin_types::routes::is_admin_path(path)
    }

    /// Returns whether the response had a 4xx or 5xx status.
    pub fn has_failed(&self) -> bool {
        self.status.as_u16() >= 400
    }

    /// Returns how long the request took.
    pub fn duration(&self) -> Duration {
        self.duration
    }

    fn header(&self, name: HeaderName) -> &str {
        let value = self.headers.get(name);
        value
            .and_then(|value| value.to_str().ok())
            .unwrap_or_default()
    }

    /// Returns the size of the request body according to `Content-Length`.
    pub(super) fn bytes_received(&self) -> u64 {
        self.header(CONTENT_LENGTH).parse().unwrap_or(0)
    }

    /// Returns the S3 operation, such as `PutObject`, or a name derived from the path.
    pub(super) fn operation(&self) -> String {
        let path = self.uri.path();
        if let Some(operation) = self.outcome.operation {
            return operation.to_owned();
        }
        match path.strip_prefix("/minio/admin/") {
            Some(path) => {
                let path = path.split_once('/').map_or("", |(_, path)| path);
                // Drop the bucket and prefix that follow.
                let path = if path.starts_with("heal/") {
                    "heal"
                } else {
                    path
                };
                camel_case(path)
            }
            None if path == "/" && self.method == Method::POST => "SecurityToken".to_owned(),
            None => match path.strip_prefix("/minio/") {
                Some(path) => camel_case(path),
                None => "Unknown".to_owned(),
            },
        }
    }

    /// Returns the operation with its API prefix, such as `s3.PutObject`.
    fn function_name(&self) -> String {
        let api = match self.outcome.operation {
            Some(_) => "s3",
            None if admin_types::routes::is_admin_path(self.uri.path()) => "admin",
            None if self.is_internal() => "internal",
            None if self.uri.path() == "/" => "sts",
            None => "s3",
        };
        format!("{api}.{}", self.operation())
    }

    /// Returns the caller's access key and parent user.
    ///
    /// If authentication failed, this is the claimed key, which helps to investigate intrusions.
    pub(super) fn access_key_and_parent(&self) -> (Cow<'_, str>, &str) {
        let identity = self
            .outcome
            .ctx
            .as_ref()
            .map(|requester| requester.identity());
        let key = identity.and_then(|identity| identity.access_key());
        let key = match (identity, &self.outcome.failed_login) {
            (Some(_), _) => Cow::Borrowed(key.map_or("", |key| key.as_str())),
            (None, Some(name)) => Cow::Borrowed(name.as_str()),
            (None, None) => redact_unknown_key(claimed_key(&self.headers, &self.uri)),
        };
        let user = identity.and_then(|identity| identity.user());
        let parent = user.filter(|user| *user != &*key).unwrap_or_default();
        (key, parent)
    }

    /// Formats the record as a trace event.
    pub fn to_trace(&self, node: &NodeContext) -> TraceEntry {
        let at = iso8601(self.received_at);
        let path = self.uri.path();
        let duration = nanos(self.duration);
        let ended = Timestamp::from_millis(self.received_at.as_millis() + duration / 1_000_000);
        let http = HttpTrace {
            request: TracedRequest {
                time: at.clone(),
                proto: format!("{:?}", self.version),
                method: self.method.to_string(),
                path: path.to_owned(),
                rawquery: redact::query(&self.uri),
                headers: redact::headers(&self.headers),
                client: self.caller.address.ip().to_canonical().to_string(),
            },
            response: TracedResponse {
                time: iso8601(ended),
                headers: redact::headers(&self.response_headers),
                statuscode: Some(self.status.as_u16()),
            },
            stats: TracedStats {
                inputbytes: self.bytes_received(),
                outputbytes: self.bytes_sent,
                latency: duration,
                timetofirstbyte: nanos(self.first_byte),
            },
        };
        let user = self.outcome.ctx.as_ref().and_then(|ctx| ctx.user_name());
        let login = self.outcome.ctx.as_ref().and_then(|ctx| ctx.login_name());
        let (key, _) = self.access_key_and_parent();
        let access_key = Some(&*key);
        let custom = [("accessKey", access_key), ("user", user), ("login", login)].into_iter();
        let custom = custom.filter_map(|(name, value)| Some((name.to_owned(), value?.to_owned())));
        TraceEntry {
            kind: self.kind() as u64,
            nodename: node.node.clone(),
            funcname: self.function_name(),
            time: at,
            path: path.to_owned(),
            dur: duration,
            bytes: Some(self.bytes_received().saturating_add(self.bytes_sent)),
            msg: None,
            error: Some(self.outcome.error_code.unwrap_or_default().to_owned()),
            custom: Some(custom.collect()),
            http: Some(http),
        }
    }

    /// Formats the record as an audit entry.
    pub(crate) fn to_audit(&self, node: &NodeContext) -> Value {
        let (key, parent) = self.access_key_and_parent();
        let (bucket, object) = self.target(&node.domains);
        let status = self
            .status
            .canonical_reason()
            .unwrap_or("Client Closed Request");
        let first_byte = nanos(self.first_byte);
        let duration = nanos(self.duration);
        let session = self.outcome.ctx.as_ref();
        let session = session.and_then(|requester| requester.identity().session());
        let claims = session.map(|session| {
            json!({ "accessKey": session.access_key, "parent": parent, "exp": session.expires_ms / 1000 })
        });
        let id = self.response_headers.get(iam::REQUEST_ID);
        let changes = self.outcome.changes.as_ref();
        let changes = changes.and_then(iam::RequestedChanges::summary);
        let tags = changes.map(|changes| json!({ "changes": changes }));
        let entry = json!({
            "version": "1",
            "deploymentid": node.deployment,
            "time": iso8601(self.received_at),
            "event": "",
            "trigger": "incoming",
            "api": {
                "name": self.operation(),
                "bucket": bucket,
                "object": object,
                "objects": self.listed_objects(),
                "status": status,
                "statusCode": self.status.as_u16(),
                "rx": self.bytes_received(),
                "tx": self.bytes_sent,
                "timeToFirstByte": format!("{first_byte}ns"),
                "timeToFirstByteInNS": first_byte.to_string(),
                "timeToResponse": format!("{duration}ns"),
                "timeToResponseInNS": duration.to_string(),
            },
            "remotehost": self.caller.address.ip().to_canonical().to_string(),
            "requestID": id.and_then(|id| id.to_str().ok()).unwrap_or_default(),
            "userAgent": self.header(USER_AGENT),
            "requestPath": self.uri.path(),
            "requestHost": self.header(HOST),
            "requestNode": node.node,
            "requestClaims": claims,
            "requestQuery": redact::parameters(&self.uri),
            "requestHeader": redact::joined_headers(&self.headers),
            "responseHeader": redact::joined_headers(&self.response_headers),
            "accessKey": key,
            "parentUser": parent,
            "tags": tags,
            "error": self.outcome.error_code,
        });
        omit_empty(entry)
    }

    /// Returns the objects listed in the request body.
    fn listed_objects(&self) -> Option<Vec<Value>> {
        let objects = self.outcome.objects.as_ref()?.0.iter();
        let object = |(key, version): &(String, Option<String>)| {
            omit_empty(json!({ "objectName": key, "versionId": version }))
        };
        Some(objects.map(object).collect())
    }

    /// Returns the bucket and key of an S3 request. Missing parts are empty.
    pub(super) fn target(&self, domains: &Domains) -> (String, String) {
        let path = self.uri.path().trim_start_matches('/');
        if self.uri.path().starts_with("/minio/") {
            return Default::default();
        }
        let decode = |text: &str| decode_path(text).unwrap_or_else(|_| text.to_owned());
        match domains.bucket_from_headers(&self.headers) {
            Some(bucket) => (bucket, decode(path)),
            None => {
                let (bucket, key) = path.split_once('/').unwrap_or((path, ""));
                (decode(bucket), decode(key))
            }
        }
    }
}

/// Removes null and empty fields, also within `api`.
fn omit_empty(mut entry: Value) -> Value {
    if let Some(fields) = entry.as_object_mut() {
        fields.retain(|_, value| !value.is_null() && value != "");
        if let Some(api) = fields.get_mut("api") {
            *api = omit_empty(api.take());
        }
    }
    entry
}

fn nanos(time: Duration) -> u64 {
    u64::try_from(time.as_nanos()).unwrap_or(u64::MAX)
}

/// Converts `add-canned-policy` to `AddCannedPolicy`.
fn camel_case(path: &str) -> String {
    let words = path.split(|c: char| !c.is_ascii_alphanumeric());
    words.map(redact::capitalize).collect()
}
