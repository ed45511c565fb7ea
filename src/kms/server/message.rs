//! Requests and responses. Their bodies hold secrets, so they are wiped and never printed.

use std::time::Duration;

use auth::{SecretKey, url_encode};
use base64::Engine;
use base64::prelude::BASE64_STANDARD;
use bytes::Bytes;
use http::{HeaderMap, HeaderValue, Method};
use serde_json::Value;
use zeroize::{Zeroize, Zeroizing};

use super::wrap::Key;
use crate::Error;

/// Where the vendors put the text of an error.
const ERROR_MESSAGE_FIELDS: [&str; 6] = [
    "/errors/0",
    "/error/message",
    "/error_description",
    "/message",
    "/Message",
    "/__type",
];
const MESSAGE_LEN_MAX: usize = 300;
/// A body that outgrows its buffer leaves a copy behind.
const BODY_CAPACITY: usize = 8 << 10;

pub(super) struct Request {
    pub(super) method: Method,
    /// Path and query.
    pub(super) target: String,
    pub(super) headers: HeaderMap,
    pub(super) body: Bytes,
}

impl Request {
    pub(super) fn get(target: impl Into<String>) -> Self {
        Self {
            method: Method::GET,
            target: target.into(),
            headers: HeaderMap::new(),
            body: Bytes::new(),
        }
    }

    pub(super) fn post(target: impl Into<String>) -> Self {
        Self {
            method: Method::POST,
            ..Self::get(target)
        }
    }

    pub(super) fn put(target: impl Into<String>) -> Self {
        Self {
            method: Method::PUT,
            ..Self::get(target)
        }
    }

    /// A value that no header can carry is left out, and the server refuses the request.
    pub(super) fn header(mut self, name: &'static str, value: &str) -> Self {
        let value = Bytes::from_owner(Zeroizing::new(value.as_bytes().to_vec()));
        if let Ok(mut value) = HeaderValue::from_maybe_shared(value) {
            value.set_sensitive(true);
            self.headers.insert(name, value);
        }
        self
    }

    pub(super) fn bearer(self, token: &SecretKey) -> Self {
        self.header(
            "authorization",
            &Zeroizing::new(["Bearer ", token.reveal()].concat()),
        )
    }

    pub(super) fn json(mut self, mut json: Value) -> Self {
        let mut body = Zeroizing::new(Vec::with_capacity(BODY_CAPACITY));
        serde_json::to_writer(&mut *body, &json).expect("a vector takes any JSON");
        wipe(&mut json);
        self.body = Bytes::from_owner(body);
        self.header("content-type", "application/json")
    }

    pub(super) fn form(mut self, fields: &[(&str, &str)]) -> Self {
        let mut body = Zeroizing::new(Vec::with_capacity(BODY_CAPACITY));
        for &(name, value) in fields {
            let value = Zeroizing::new(url_encode(value));
            body.extend([name, "=", &value, "&"].into_iter().flat_map(str::bytes));
        }
        body.pop();
        self.body = Bytes::from_owner(body);
        self.header("content-type", "application/x-www-form-urlencoded")
    }
}

/// Fields are named by JSON pointers (RFC 6901).
pub(super) struct Response {
    pub(super) status: u16,
    body: Zeroizing<Vec<u8>>,
    json: Value,
}

impl Response {
    pub(super) fn new(status: u16, body: Zeroizing<Vec<u8>>) -> Self {
        let json = serde_json::from_slice(&body).unwrap_or_default();
        Self { status, body, json }
    }

    /// Itself, if it reports success.
    pub(super) fn check_status(self) -> Result<Self, Error> {
        match self.status {
            200..300 => Ok(self),
            401 | 403 => Err(Error::Denied(self.summary())),
            _ => Err(Error::Unavailable(self.summary())),
        }
    }

    /// The same for a login, where wrong credentials count as a bad request too.
    pub(super) fn check_login_status(self) -> Result<Self, Error> {
        match self.status {
            400 | 401 | 403 => Err(Error::Denied(format!("login: {}", self.summary()))),
            _ => self.check_status(),
        }
    }

    /// The text of the error, or nothing.
    pub(super) fn message(&self) -> &str {
        let message = ERROR_MESSAGE_FIELDS
            .iter()
            .find_map(|field| self.optional_text(field));
        message
            .or_else(|| self.xml_element("Message").ok())
            .unwrap_or_default()
    }

    /// Status and error in one short line.
    pub(super) fn summary(&self) -> String {
        let message = self.message().chars().take(MESSAGE_LEN_MAX);
        let line = format!("HTTP {} {}", self.status, String::from_iter(message));
        line.split_whitespace().collect::<Vec<_>>().join(" ")
    }

    pub(super) fn body(&self) -> &str {
        str::from_utf8(&self.body).unwrap_or_default()
    }

    pub(super) fn optional_text(&self, field: &str) -> Option<&str> {
        self.json
            .pointer(field)?
            .as_str()
            .filter(|text| !text.is_empty())
    }

    pub(super) fn text(&self, field: &str) -> Result<&str, Error> {
        self.optional_text(field).ok_or_else(|| malformed(field))
    }

    /// A number, in quotes or not.
    pub(super) fn number(&self, field: &str) -> Result<u64, Error> {
        let number = self.json.pointer(field).and_then(Value::as_u64);
        let number = number.or_else(|| self.optional_text(field)?.parse().ok());
        number.ok_or_else(|| malformed(field))
    }

    /// Bytes in base64.
    pub(super) fn bytes(&self, field: &str) -> Result<Vec<u8>, Error> {
        BASE64_STANDARD
            .decode(self.text(field)?)
            .map_err(|_| malformed(field))
    }

    pub(super) fn key(&self, field: &str) -> Result<Key, Error> {
        Key::from_base64(self.text(field)?).ok_or_else(|| malformed(field))
    }

    /// One field of every item of a list. Vendors leave empty lists out.
    pub(super) fn list_field(&self, list: &str, field: &str) -> impl Iterator<Item = &str> {
        let items = self.json.pointer(list).and_then(Value::as_array);
        items
            .into_iter()
            .flatten()
            .filter_map(move |item| item.pointer(field)?.as_str())
    }

    /// The text of an element, if the body is XML.
    pub(super) fn xml_element(&self, name: &str) -> Result<&str, Error> {
        let rest = self.body().split_once(&format!("<{name}>"));
        let text = rest.and_then(|(_, rest)| rest.split('<').next());
        text.map(str::trim).ok_or_else(|| malformed(name))
    }

    /// An OAuth 2.0 access token and its lifetime (RFC 6749, 5.1).
    pub(super) fn access_token(&self) -> Result<(SecretKey, Duration), Error> {
        let ttl = Duration::from_secs(self.number("/expires_in")?);
        Ok((SecretKey::new(self.text("/access_token")?), ttl))
    }
}

impl Drop for Response {
    fn drop(&mut self) {
        wipe(&mut self.json);
    }
}

pub(super) fn malformed(field: &str) -> Error {
    Error::Unavailable(format!("its answer has no valid {field}"))
}

pub(super) fn base64(bytes: impl AsRef<[u8]>) -> String {
    BASE64_STANDARD.encode(bytes)
}

/// What follows the last slash of a resource's name.
pub(super) fn last_segment(path: &str) -> &str {
    path.rsplit('/').next().unwrap_or(path)
}

pub(super) fn wipe(json: &mut Value) {
    match json {
        Value::String(text) => text.zeroize(),
        Value::Array(items) => items.iter_mut().for_each(wipe),
        Value::Object(fields) => fields.values_mut().for_each(wipe),
        _ => {}
    }
}
