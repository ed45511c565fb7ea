//! Selects the requests that the audit history keeps, and copies their essentials to it.

use std::net::IpAddr;
use std::sync::Arc;

use audit_history::{Kind, Record, Recorder};
use http::header::{AUTHORIZATION, HOST};
use http::{HeaderValue, Method, Request, Response, StatusCode, Uri};
use iam::{ConsoleRequest, ObjectChange, ObjectSink, RequestInfo, WebsiteRequest};
use s3_types::{Domains, ErrorCode, Query, decode_path};
use server_http::listen::Caller;

use super::record::{RequestRecord, client_closed_request};
use super::redact;

/// The error of a change whose client left before the response.
const OUTCOME_UNKNOWN: &str = "OutcomeUnknown";
/// The detail of a deletion that names its version.
const PERMANENT: &str = "permanent";

/// Returns what sent a request on the user's behalf, or an empty name.
pub(super) fn sender<B>(request: &Request<B>, caller: Caller) -> &'static str {
    if request.extensions().get::<ConsoleRequest>().is_some() {
        "console"
    } else if request.extensions().get::<WebsiteRequest>().is_some() {
        "website"
    } else {
        caller.via
    }
}

/// Returns whether the history keeps a request with this method only if it is denied.
pub(super) fn is_read(method: &Method) -> bool {
    matches!(*method, Method::GET | Method::HEAD | Method::OPTIONS)
}

fn is_denial(status: StatusCode, info: Option<&RequestInfo>) -> bool {
    matches!(status, StatusCode::UNAUTHORIZED | StatusCode::FORBIDDEN)
        || (status.is_client_error() && info.is_some_and(|info| info.failed_login.is_some()))
}

/// What the record of a read needs if it is denied. Taking it allocates nothing.
pub(super) struct ReadHead {
    method: Method,
    uri: Uri,
    host: Option<HeaderValue>,
    authorization: Option<HeaderValue>,
}

impl ReadHead {
    pub(super) fn of<B>(request: &Request<B>) -> Self {
        Self {
            method: request.method().clone(),
            uri: request.uri().clone(),
            host: request.headers().get(HOST).cloned(),
            authorization: request.headers().get(AUTHORIZATION).cloned(),
        }
    }

    /// Returns the record of the request, if `response` denies it.
    pub(super) fn into_denial<B>(
        self,
        caller: Caller,
        response: &Response<B>,
    ) -> Option<RequestRecord> {
        let status = response.status();
        if !status.is_client_error() || !is_denial(status, response.extensions().get()) {
            return None;
        }
        let mut request = Request::new(());
        *request.method_mut() = self.method;
        *request.uri_mut() = self.uri;
        for (name, value) in [(HOST, self.host), (AUTHORIZATION, self.authorization)] {
            request.headers_mut().extend(value.map(|it| (name, it)));
        }
        let mut record = RequestRecord::begin(&mut request, caller, None);
        record.set_response(response);
        Some(record)
    }
}

/// Returns a record with the facts about the caller.
fn describe_caller<'a>(info: &'a RequestInfo, address: &'a str, via: &'a str) -> Record<'a> {
    let mut record = Record {
        request_id: info.request_id.map_or(0, |id| id.as_u64()),
        operation: info.operation.unwrap_or_default(),
        address,
        via: if info.is_foreign && via.is_empty() {
            "replication"
        } else {
            via
        },
        ..Record::default()
    };
    if let Some(ctx) = &info.ctx {
        if record.via.is_empty() && ctx.identity().session().is_some() {
            record.via = "session";
        }
        record.user = ctx.user_name().unwrap_or_default();
        record.login = ctx.login_name().unwrap_or_default();
        record.access_key = ctx.identity().access_key().map_or("", |key| key.as_str());
    } else if let Some(session) = &info.issued {
        record.user = &session.user;
        record.login = &session.login;
        record.access_key = &session.access_key;
    }
    record
}

fn format_address(address: IpAddr) -> String {
    address.to_canonical().to_string()
}

/// Returns the receiver of the keys that a request changes, although its path does not name them.
pub(super) fn object_sink(recorder: Arc<Recorder>, caller: Caller) -> ObjectSink {
    Box::new(move |info: &RequestInfo, change: &ObjectChange<'_>| {
        let address = format_address(caller.address.ip());
        let version = change.version.map(|version| version.to_string());
        let (status, error) = match change.result {
            None => (client_closed_request(), OUTCOME_UNKNOWN),
            Some(Ok(())) => (StatusCode::OK, ""),
            Some(Err(code)) => (ErrorCode::status(code), code.as_str()),
        };
        let is_denied = is_denial(status, None);
        recorder.record(Record {
            kind: match () {
                () if is_denied => Kind::Denied,
                () if change.is_deletion => Kind::Delete,
                () => Kind::Write,
            },
            bucket: change.bucket,
            key: change.key,
            version: version.as_deref().unwrap_or_default(),
            is_marker: change.is_marker,
            size: change.size,
            status: status.as_u16(),
            error,
            action: if is_denied { change.action } else { "" },
            detail: if change.is_permanent { PERMANENT } else { "" },
            ..describe_caller(info, &address, caller.via)
        });
    })
}

impl RequestRecord {
    /// Returns the kind of the request's record, or `None` if the history does not keep it.
    fn history_kind(&self, key: &str) -> Option<Kind> {
        let info = &self.outcome;
        if is_denial(self.status, Some(info)) {
            return (!self.is_internal()).then_some(Kind::Denied);
        }
        if info.issued.is_some() {
            return Some(Kind::Session);
        }
        if info.ctx.is_none() || is_read(&self.method) {
            return None;
        }
        match info.operation {
            None => info.is_admin_change.then_some(Kind::Admin),
            // The completion of the upload is the write.
            Some("UploadPart" | "SelectObjectContent") => None,
            Some("DeleteObjects" | "PostObject") if info.has_reported_keys => None,
            Some("DeleteObject" | "DeleteObjects") => Some(Kind::Delete),
            Some(operation) if key.is_empty() && operation != "PostObject" => Some(Kind::Bucket),
            Some(_) => Some(Kind::Write),
        }
    }

    fn response_header(&self, name: &str) -> Option<&str> {
        self.response_headers.get(name)?.to_str().ok()
    }

    /// Returns the source of a copy. Of its query, only the version is kept.
    fn copy_source(&self) -> Option<String> {
        let source = self.headers.get("x-amz-copy-source")?.to_str().ok()?;
        let (path, query) = source.split_once('?').unwrap_or((source, ""));
        let path = decode_path(path.trim_start_matches('/')).ok()?;
        let version = self.response_header("x-amz-copy-source-version-id");
        let requested = query.strip_prefix("versionId=");
        Some(
            match version.or(requested.and_then(|it| it.split('&').next())) {
                Some(version) => format!("{path}?versionId={version}"),
                None => path,
            },
        )
    }

    /// Returns the method, the redacted query and the summary of the changes.
    fn describe_admin_request(&self) -> String {
        let parameters = redact::parameters(&self.uri).into_iter();
        let parameters = parameters.filter_map(|(name, value)| {
            let value = value.as_str().filter(|value| !value.is_empty())?;
            Some(format!(" {name}={value}"))
        });
        let mut text = format!("{} {}", self.method, self.uri.path());
        text.extend(parameters);
        let changes = self.outcome.changes.as_ref();
        if let Some(changes) = changes.and_then(iam::RequestedChanges::summary) {
            text = format!("{changes} ({text})");
        }
        text
    }

    /// Adds the finished request to the history, if that keeps it.
    pub(super) fn add_to_history(&self, recorder: &Recorder, domains: &Domains) {
        let info = &self.outcome;
        if self.status.is_success() && is_read(&self.method) {
            return;
        }
        let (bucket, key) = self.target(domains);
        let Some(kind) = self.history_kind(&key) else {
            return;
        };
        let (operation, address) = (self.operation(), format_address(self.caller.address.ip()));
        let query = self.uri.query().and_then(|query| Query::parse(query).ok());
        let requested = query.as_ref().and_then(|query| query.value("versionId"));
        let source = self.copy_source().unwrap_or_default();
        let is_admin = admin_types::routes::is_admin_path(self.uri.path());
        let admin_request = is_admin.then(|| self.describe_admin_request());
        let (access_key, _) = self.access_key_and_parent();
        let mut record = Record {
            kind,
            operation: &operation,
            bucket: &bucket,
            key: &key,
            version: (self.response_header("x-amz-version-id").or(requested)).unwrap_or_default(),
            is_marker: self.response_header("x-amz-delete-marker").is_some(),
            source: &source,
            status: self.status.as_u16(),
            error: info.error_code.unwrap_or_default(),
            detail: (admin_request.as_deref().or(info.extension)).unwrap_or_default(),
            ..describe_caller(info, &address, self.caller.via)
        };
        if self.status == client_closed_request() {
            record.error = OUTCOME_UNKNOWN;
        }
        match kind {
            Kind::Denied => {
                record.action = info.action.unwrap_or_default();
                record.access_key = &access_key;
                // Authentication fails before the operation is known.
                if operation == "Unknown" {
                    record.operation = self.method.as_str();
                }
            }
            Kind::Delete if requested.is_some() && !info.is_foreign => record.detail = PERMANENT,
            Kind::Write if operation == "PutObject" => {
                let decoded = self.headers.get("x-amz-decoded-content-length");
                let decoded = decoded.and_then(|len| len.to_str().ok()?.parse().ok());
                record.size = decoded.unwrap_or_else(|| self.bytes_received());
            }
            _ => {}
        }
        recorder.record(record);
    }
}
