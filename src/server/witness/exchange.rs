//! One request and its answer, in the two shapes in which MinIO's tools read them.

use std::thread::panicking;
use std::time::{Duration, Instant};

use access::{Begun, Served, claimed_key};
use admin::Traced;
use http::header::{CONTENT_LENGTH, HOST, HeaderName, USER_AGENT};
use http::{HeaderMap, Method, Request, Response, StatusCode, Uri, Version};
use s3wire::{Domains, decode_path, iso8601};
use serde_json::{Value, json};
use types::Timestamp;

use super::redact;
use crate::cluster::clock_ms;
use crate::listen::Caller;

/// How others say that a client was gone before its answer.
const CLIENT_GONE: u16 = 499;

/// One request and its answer. It has secrets in it, and is shown only by what leaves them out.
pub(crate) struct Exchange {
    method: Method,
    uri: Uri,
    version: Version,
    headers: HeaderMap,
    caller: Caller,
    at: Timestamp,
    began: Instant,
    first_byte: Duration,
    took: Duration,
    status: StatusCode,
    answered: HeaderMap,
    served: Served,
    begun: Begun,
    pub(super) sent: u64,
}

/// Where something happened.
#[derive(Debug, Clone)]
pub(crate) struct Scene {
    /// The deployment's id.
    pub(crate) deployment: String,
    /// This node, as others name it.
    pub(crate) node: String,
    /// The domains under which names are buckets.
    pub(crate) domains: Domains,
}

impl Scene {
    /// Something that whoever follows requests should know.
    pub(crate) fn notice(&self, what: &str) -> Value {
        json!({
            "type": Traced::Clients as u64,
            "nodename": self.node,
            "funcname": "trace.Notice",
            "time": iso8601(Timestamp::from_millis(clock_ms())),
            "path": "",
            "dur": 0,
            "msg": what,
            "error": what,
        })
    }
}

impl Exchange {
    pub(crate) fn kind(&self) -> Traced {
        if self.is_internal() {
            Traced::Internal
        } else {
            Traced::Clients
        }
    }

    pub(super) fn begin<B>(request: &mut Request<B>, caller: Caller) -> Self {
        let begun = Begun::default();
        request.extensions_mut().insert(begun.clone());
        let gone = StatusCode::from_u16(CLIENT_GONE);
        Self {
            method: request.method().clone(),
            uri: request.uri().clone(),
            version: request.version(),
            headers: request.headers().clone(),
            caller,
            at: Timestamp::from_millis(clock_ms()),
            began: Instant::now(),
            first_byte: Duration::ZERO,
            took: Duration::ZERO,
            status: gone.unwrap_or(StatusCode::REQUEST_TIMEOUT),
            answered: HeaderMap::new(),
            served: Served::default(),
            begun,
            sent: 0,
        }
    }

    /// The head of the answer is there.
    pub(super) fn answer<B>(&mut self, response: &Response<B>) {
        self.first_byte = self.began.elapsed();
        self.status = response.status();
        self.answered = response.headers().clone();
        self.served = response.extensions().get().cloned().unwrap_or_default();
    }

    /// Nothing more comes.
    pub(super) fn end(&mut self) {
        self.took = self.began.elapsed();
        let begun = self.begun.take();
        match self.served.asker {
            Some(_) => self.served.named = begun.named,
            None if begun.asker.is_some() => self.served = begun,
            None => {}
        }
        if panicking() {
            self.status = StatusCode::INTERNAL_SERVER_ERROR;
        }
    }

    /// Whether it is a probe's or a scraper's.
    pub(crate) fn is_internal(&self) -> bool {
        let path = self.uri.path();
        path.starts_with("/minio/") && !admin::Door::takes(path)
    }

    pub(crate) fn has_failed(&self) -> bool {
        self.status.as_u16() >= 400
    }

    pub(crate) fn took(&self) -> Duration {
        self.took
    }

    fn header(&self, name: HeaderName) -> &str {
        let value = self.headers.get(name);
        value
            .and_then(|value| value.to_str().ok())
            .unwrap_or_default()
    }

    /// Bytes that the client sent, as it said.
    fn received(&self) -> u64 {
        self.header(CONTENT_LENGTH).parse().unwrap_or(0)
    }

    /// `PutObject`, or what the path of a request for operators says.
    fn operation(&self) -> String {
        let path = self.uri.path();
        if let Some(operation) = self.served.operation {
            return operation.to_owned();
        }
        match path.strip_prefix("/minio/admin/") {
            Some(path) => {
                let path = path.split_once('/').map_or("", |(_, path)| path);
                // What is healed follows.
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

    /// `s3.PutObject`.
    fn function(&self) -> String {
        let door = match self.served.operation {
            Some(_) => "s3",
            None if admin::Door::takes(self.uri.path()) => "admin",
            None if self.is_internal() => "internal",
            None if self.uri.path() == "/" => "sts",
            None => "s3",
        };
        format!("{door}.{}", self.operation())
    }

    /// The access key of whoever asked, and whose it is. Where the signature proves nothing, it is the key that they named: who
    /// looks for intruders wants to know.
    fn names(&self) -> (&str, &str) {
        let identity = self.served.asker.as_ref().map(|asker| asker.identity());
        let key = identity.and_then(|identity| identity.access_key());
        let key = match (identity, &self.served.failed_sign_in) {
            (Some(_), _) => key.map_or("", |key| key.as_str()),
            (None, Some(name)) => name,
            (None, None) => claimed_key(&self.headers, &self.uri),
        };
        let user = identity.and_then(|identity| identity.user());
        (key, user.filter(|user| *user != key).unwrap_or_default())
    }

    /// For whoever follows requests.
    pub(crate) fn to_trace(&self, scene: &Scene) -> Value {
        let (at, path) = (iso8601(self.at), self.uri.path());
        let took = nanos(self.took);
        let ended = Timestamp::from_millis(self.at.as_millis() + took / 1_000_000);
        json!({
            "type": self.kind() as u64,
            "nodename": scene.node,
            "funcname": self.function(),
            "time": at,
            "path": path,
            "dur": took,
            "bytes": self.received().saturating_add(self.sent),
            "error": self.served.refusal.unwrap_or_default(),
            "custom": { "accessKey": self.names().0 },
            "http": {
                "request": {
                    "time": at,
                    "proto": format!("{:?}", self.version),
                    "method": self.method.as_str(),
                    "path": path,
                    "rawquery": redact::query(&self.uri),
                    "headers": redact::headers(&self.headers),
                    "client": self.caller.address.ip().to_canonical().to_string(),
                },
                "response": {
                    "time": iso8601(ended),
                    "headers": redact::headers(&self.answered),
                    "statuscode": self.status.as_u16(),
                },
                "stats": {
                    "inputbytes": self.received(),
                    "outputbytes": self.sent,
                    "latency": took,
                    "timetofirstbyte": nanos(self.first_byte),
                },
            },
        })
    }

    /// For whoever keeps what was done.
    pub(crate) fn to_audit(&self, scene: &Scene) -> Value {
        let (key, parent) = self.names();
        let (bucket, object) = self.target(&scene.domains);
        let status = self
            .status
            .canonical_reason()
            .unwrap_or("Client Closed Request");
        let (first_byte, took) = (nanos(self.first_byte), nanos(self.took));
        let session = self.served.asker.as_ref();
        let session = session.and_then(|asker| asker.identity().session());
        let claims = session.map(|session| {
            json!({ "accessKey": session.access_key, "parent": parent, "exp": session.ends_ms / 1000 })
        });
        let id = self.answered.get(access::REQUEST_ID);
        let entry = json!({
            "version": "1",
            "deploymentid": scene.deployment,
            "time": iso8601(self.at),
            "event": "",
            "trigger": "incoming",
            "api": {
                "name": self.operation(),
                "bucket": bucket,
                "object": object,
                "objects": self.named(),
                "status": status,
                "statusCode": self.status.as_u16(),
                "rx": self.received(),
                "tx": self.sent,
                "timeToFirstByte": format!("{first_byte}ns"),
                "timeToFirstByteInNS": first_byte.to_string(),
                "timeToResponse": format!("{took}ns"),
                "timeToResponseInNS": took.to_string(),
            },
            "remotehost": self.caller.address.ip().to_canonical().to_string(),
            "requestID": id.and_then(|id| id.to_str().ok()).unwrap_or_default(),
            "userAgent": self.header(USER_AGENT),
            "requestPath": self.uri.path(),
            "requestHost": self.header(HOST),
            "requestNode": scene.node,
            "requestClaims": claims,
            "requestQuery": redact::parameters(&self.uri),
            "requestHeader": redact::header_texts(&self.headers),
            "responseHeader": redact::header_texts(&self.answered),
            "accessKey": key,
            "parentUser": parent,
            "error": self.served.refusal,
        });
        without_blanks(entry)
    }

    /// The objects that the document of a request names.
    fn named(&self) -> Option<Vec<Value>> {
        let named = self.served.named.as_ref()?.0.iter();
        let object = |(key, version): &(String, Option<String>)| {
            without_blanks(json!({ "objectName": key, "versionId": version }))
        };
        Some(named.map(object).collect())
    }

    /// The bucket and the key that a request of S3 names; empty where it names none.
    fn target(&self, domains: &Domains) -> (String, String) {
        let path = self.uri.path().trim_start_matches('/');
        if self.uri.path().starts_with("/minio/") {
            return Default::default();
        }
        let plain = |text: &str| decode_path(text).unwrap_or_else(|_| text.to_owned());
        match domains.bucket_in(&self.headers) {
            Some(bucket) => (bucket, plain(path)),
            None => {
                let (bucket, key) = path.split_once('/').unwrap_or((path, ""));
                (plain(bucket), plain(key))
            }
        }
    }
}

/// What there is nothing to say about is left out.
fn without_blanks(mut entry: Value) -> Value {
    if let Some(fields) = entry.as_object_mut() {
        fields.retain(|_, value| !value.is_null() && value != "");
        if let Some(api) = fields.get_mut("api") {
            *api = without_blanks(api.take());
        }
    }
    entry
}

fn nanos(time: Duration) -> u64 {
    u64::try_from(time.as_nanos()).unwrap_or(u64::MAX)
}

/// `AddCannedPolicy` of `add-canned-policy`.
fn camel_case(path: &str) -> String {
    let words = path.split(|sign: char| !sign.is_ascii_alphanumeric());
    words.map(redact::capitalised).collect()
}
