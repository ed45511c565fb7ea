//! Typed calls of the operations in [`admin_types::routes`].

use std::marker::PhantomData;

use admin_types::routes::Request;
use admin_types::routes::body::{
    Binary, Either, Empty, Encrypted, Form, Json, Lines, NoContent, Optional, Text, Xml, Yaml, Zip,
};
use auth::decrypt_payload;
use bytes::Bytes;
use futures_util::TryFutureExt;
use futures_util::future::BoxFuture;
use http::{HeaderValue, Method};
use serde::Serialize;
use serde::de::DeserializeOwned;
use serde_json::{Value, json};

use crate::admin::encrypt_request;
use crate::client::S3Client;
use crate::error::Error;
use crate::json_lines::JsonLines;
use crate::request::{ApiRequest, ApiResponse};

impl S3Client {
    /// Prepares an admin request without a body. Awaiting the result sends it.
    pub fn call<R: Request<Body: Omissible>>(&self, request: R) -> Call<'_, R::Response> {
        Call::new(self, to_api_request(&request))
    }

    /// Like [`Self::call`], with a body, which is encrypted if the route requires that.
    pub fn call_with<R: Request<Body: Encode>>(
        &self,
        request: R,
        body: &<R::Body as Encode>::Value,
    ) -> Call<'_, R::Response> {
        self.call_raw(request, <R::Body as Encode>::encode(body))
    }

    /// Like [`Self::call_with`], for a body that is already encoded or that the server must judge.
    pub fn call_raw<R: Request<Body: Encode>>(
        &self,
        request: R,
        body: Vec<u8>,
    ) -> Call<'_, R::Response> {
        let is_encrypted = <R::Body as Encode>::IS_ENCRYPTED;
        let request = to_api_request(&request);
        Call::new(
            self,
            request.and_then(|request| self.attach(request, body, is_encrypted)),
        )
    }

    fn attach(
        &self,
        request: ApiRequest,
        body: Vec<u8>,
        is_encrypted: bool,
    ) -> Result<ApiRequest, Error> {
        if !is_encrypted {
            return Ok(request.body(body));
        }
        let ciphertext = encrypt_request(self.require_secret()?, &body)?;
        // Without this content type, servers treat the body as JSON.
        let content_type = HeaderValue::from_static("application/octet-stream");
        Ok(request
            .header("content-type", content_type)
            .body(ciphertext))
    }

    /// Sends an admin request. Returns the decrypted response, and the error for a malformed body.
    fn send_admin(
        &self,
        request: Result<ApiRequest, Error>,
        is_encrypted: fn(&[u8]) -> bool,
    ) -> BoxFuture<'_, Result<(ApiResponse, Error), Error>> {
        Box::pin(async move {
            let (secret, request) = (self.require_secret()?, request?);
            let mut response = self.send(&request).await?;
            let invalid = Error::InvalidResponse(request.key);
            if is_encrypted(&response.body) {
                let Some(plaintext) = decrypt_payload(secret, &response.body) else {
                    return Err(invalid);
                };
                response.body = Bytes::copy_from_slice(&plaintext);
            }
            Ok((response, invalid))
        })
    }
}

fn to_api_request<R: Request>(request: &R) -> Result<ApiRequest, Error> {
    let method = Method::from_bytes(R::ROUTE.method.as_bytes());
    let method = method.map_err(|error| Error::Config(error.to_string()))?;
    let target = request.target();
    let request = ApiRequest::service(method, target.path.trim_start_matches('/'));
    let query = target.query.iter();
    Ok(query.fold(request, |request, (name, value)| request.query(name, value)))
}

/// An admin request whose response is of the kind `Kind`. Sending it fails if the alias has no
/// credentials.
///
/// Awaiting it yields [`Decode::Value`]. Its methods yield other views of the response.
#[must_use = "a call is sent only when it is awaited"]
pub struct Call<'a, Kind> {
    client: &'a S3Client,
    request: Result<ApiRequest, Error>,
    kind: PhantomData<fn() -> Kind>,
}

impl<'a, Kind> Call<'a, Kind> {
    fn new(client: &'a S3Client, request: Result<ApiRequest, Error>) -> Self {
        Self {
            client,
            request,
            kind: PhantomData,
        }
    }

    /// Adds a query parameter unless the row has rendered one of that name, or `value` is `None`.
    /// For a parameter that only MinIO has, and for a default that is to be spelled out.
    pub fn or_query<'v>(mut self, name: &str, value: impl Into<Option<&'v str>>) -> Self {
        self.request = self
            .request
            .map(|request| add_if_absent(request, name, value.into()));
        self
    }

    /// Sets the size limit of the response.
    pub fn response_len_max(mut self, len: usize) -> Self {
        if let Ok(request) = &mut self.request {
            request.response_len_max = len;
        }
        self
    }

    /// Omits query parameters that the row renders even if they are empty.
    pub fn without(mut self, names: &[&str]) -> Self {
        self.request = self.request.map(|request| omit(request, names));
        self
    }
}

fn parameter_name(pair: &str) -> &str {
    pair.split_once('=').map_or(pair, |(name, _)| name)
}

fn add_if_absent(request: ApiRequest, name: &str, value: Option<&str>) -> ApiRequest {
    let is_present = request
        .query
        .split('&')
        .any(|pair| parameter_name(pair) == name);
    match value {
        Some(value) if !is_present => request.query(name, value),
        _ => request,
    }
}

fn omit(mut request: ApiRequest, names: &[&str]) -> ApiRequest {
    let pairs = request.query.split('&');
    let kept = pairs.filter(|pair| !names.contains(&parameter_name(pair)));
    request.query = Vec::from_iter(kept).join("&");
    request
}

/// A call of any operation whose response is discarded. It is sent only when it is awaited.
pub type Pending<'a> = BoxFuture<'a, Result<(), Error>>;

impl<'a, Kind: Buffered> Call<'a, Kind> {
    /// Discards the response without parsing it.
    pub fn send(self) -> Pending<'a> {
        let sent = self.client.send_admin(self.request, |_| false);
        Box::pin(sent.map_ok(drop))
    }

    /// Returns the headers and the decrypted body.
    pub async fn response(self) -> Result<ApiResponse, Error> {
        let sent = self.client.send_admin(self.request, Self::is_encrypted);
        Ok(sent.await?.0)
    }

    /// Returns the server's warning, which is empty if there is none.
    pub async fn warning(self) -> Result<String, Error> {
        let response = self.response().await?;
        Ok(response.header(s3_types::WARNING_HEADER).to_owned())
    }

    /// Returns the JSON document with all of its fields, or `null` for an empty body.
    pub async fn json(self) -> Result<Value, Error> {
        self.read(|body| parse_json(&body, true)).await
    }

    /// Parses the JSON document as another type than the row's. Only an encrypted one may be
    /// empty, and then counts as `null`.
    pub async fn read_as<T: DeserializeOwned>(self) -> Result<T, Error> {
        self.read(|body| parse_json(&body, Kind::IS_ENCRYPTED))
            .await
    }

    /// Like [`Self::document`], for another type than the row's.
    pub async fn document_as<T: DeserializeOwned + Default>(self) -> Result<(T, Value), Error> {
        self.read(|body| {
            let json = parse_json(&body, Kind::IS_ENCRYPTED)?;
            Some((admin_types::from_response(&json).ok()?, json))
        })
        .await
    }

    fn is_encrypted(body: &[u8]) -> bool {
        // Older servers send an empty body for some operations.
        Kind::IS_ENCRYPTED && !(Kind::IS_JSON && body.is_empty())
    }

    async fn read<T>(self, parse: fn(Bytes) -> Option<T>) -> Result<T, Error> {
        let sent = self.client.send_admin(self.request, Self::is_encrypted);
        let (response, invalid) = sent.await?;
        parse(response.body).ok_or(invalid)
    }
}

impl<Kind: Decode<Value: DeserializeOwned + Default>> Call<'_, Kind> {
    /// Returns the document as [`admin_types::from_response`] parses it, which tolerates MinIO's
    /// placeholders, and the original for `--json` output.
    pub async fn document(self) -> Result<(Kind::Value, Value), Error> {
        self.document_as().await
    }
}

impl<Kind> Call<'_, Lines<Kind>> {
    /// Streams the lines of the response.
    pub async fn lines(self) -> Result<JsonLines, Error> {
        self.client.require_secret()?;
        self.client.send_streaming(&self.request?).await
    }
}

impl<'a, Kind: Decode + 'a> IntoFuture for Call<'a, Kind> {
    type Output = Result<Kind::Value, Error>;
    type IntoFuture = BoxFuture<'a, Self::Output>;

    fn into_future(self) -> Self::IntoFuture {
        Box::pin(self.read(Kind::decode))
    }
}

fn parse_json<T: DeserializeOwned>(body: &[u8], may_be_empty: bool) -> Option<T> {
    let is_null = may_be_empty && body.is_empty();
    serde_json::from_slice(if is_null { b"null" } else { body }).ok()
}

/// A kind of request body that [`S3Client::call`] can leave out.
pub trait Omissible {}

impl Omissible for Empty {}
impl<Kind> Omissible for Optional<Kind> {}

/// A kind of request body that has content.
pub trait Encode {
    /// What the caller passes.
    type Value: ?Sized;
    /// Whether the body is encrypted with the caller's secret key.
    const IS_ENCRYPTED: bool = false;

    /// Returns the plaintext of the body.
    fn encode(value: &Self::Value) -> Vec<u8>;
}

impl<T: Serialize> Encode for Json<T> {
    type Value = T;

    fn encode(document: &T) -> Vec<u8> {
        json!(document).to_string().into_bytes()
    }
}

impl<Kind: Encode> Encode for Encrypted<Kind> {
    type Value = Kind::Value;
    const IS_ENCRYPTED: bool = true;

    fn encode(value: &Kind::Value) -> Vec<u8> {
        Kind::encode(value)
    }
}

impl<Kind: Encode> Encode for Optional<Kind> {
    type Value = Kind::Value;
    const IS_ENCRYPTED: bool = Kind::IS_ENCRYPTED;

    fn encode(value: &Kind::Value) -> Vec<u8> {
        Kind::encode(value)
    }
}

/// A kind of response that can be read at once.
pub trait Buffered {
    /// Whether the body is encrypted with the caller's secret key.
    const IS_ENCRYPTED: bool = false;
    /// Whether the body is one JSON document.
    const IS_JSON: bool = false;
}

impl<T> Buffered for Json<T> {
    const IS_JSON: bool = true;
}
impl<Kind> Buffered for Lines<Kind> {}
impl<Kind: Buffered> Buffered for Encrypted<Kind> {
    const IS_JSON: bool = Kind::IS_JSON;
    const IS_ENCRYPTED: bool = true;
}

/// A kind of response that has a typed value.
pub trait Decode: Buffered {
    /// What the caller receives.
    type Value: 'static;

    /// Parses the plaintext of the body. Returns `None` if it is malformed.
    fn decode(body: Bytes) -> Option<Self::Value>;
}

impl<T: DeserializeOwned + 'static> Decode for Json<T> {
    type Value = T;

    fn decode(body: Bytes) -> Option<T> {
        serde_json::from_slice(&body).ok()
    }
}

impl<Kind: Decode<Value: Default>> Decode for Encrypted<Kind> {
    type Value = Kind::Value;

    fn decode(body: Bytes) -> Option<Kind::Value> {
        if body.is_empty() {
            Some(Default::default())
        } else {
            Kind::decode(body)
        }
    }
}

impl<A, B> Buffered for Either<A, B> {}
impl<A, B> Decode for Either<A, B> {
    type Value = Value;

    fn decode(body: Bytes) -> Option<Value> {
        serde_json::from_slice(&body).ok()
    }
}

macro_rules! raw_requests {
    ($value:ty: $($kind:ty),+) => {$(
        impl Encode for $kind {
            type Value = $value;

            fn encode(value: &$value) -> Vec<u8> {
                value.into()
            }
        }
    )+};
}
raw_requests!(str: Form, Text, Xml, Yaml);
raw_requests!([u8]: Binary, Zip);

macro_rules! raw_responses {
    ($value:ty, $decode:expr, $($kind:ty),+) => {$(
        impl Buffered for $kind {}
        impl Decode for $kind {
            type Value = $value;

            fn decode(body: Bytes) -> Option<$value> {
                let decode: fn(Bytes) -> Option<$value> = $decode;
                decode(body)
            }
        }
    )+};
}
raw_responses!((), |_| Some(()), Empty, NoContent);
raw_responses!(
    String,
    |body| String::from_utf8(body.into()).ok(),
    Text,
    Yaml
);
raw_responses!(Bytes, Some, Binary, Zip);

#[cfg(test)]
mod tests {
    use admin_types::routes::{GetUser, Heal, ProbeMasterKey};

    use super::*;

    fn target(request: &impl Request) -> String {
        let request = to_api_request(request).unwrap();
        format!(
            "{} {}?{}",
            request.method,
            request.path(true),
            request.query
        )
    }

    #[test]
    fn encodes_path_and_query_once() {
        let access_key = "a+b c".to_owned();
        assert_eq!(
            target(&GetUser { access_key }),
            "GET /minio/admin/v3/user-info?accessKey=a%2Bb%20c"
        );
        let heal = Heal {
            scope: "b/a b/{scope}".to_owned(),
            force_start: true,
            ..Heal::default()
        };
        assert_eq!(
            target(&heal),
            "POST /minio/admin/v3/heal/b/a%20b/%7Bscope%7D?forceStart=true"
        );
        assert_eq!(
            target(&ProbeMasterKey::default()),
            "GET /minio/kms/v1/key/status?"
        );
    }

    #[test]
    fn adds_only_absent_parameters_and_omits_by_name() {
        let request = ApiRequest::service(Method::GET, "").query("force", "true");
        let request = add_if_absent(request, "force", Some("false"));
        let request = add_if_absent(request, "for", Some("a&force=b"));
        let request = add_if_absent(request, "node", None);
        assert_eq!(request.query, "force=true&for=a%26force%3Db");
        let request = omit(request, &["for"]);
        assert_eq!(request.query, "force=true");
        assert_eq!(omit(request, &["force"]).query, "");
    }

    #[test]
    fn only_an_encrypted_document_may_be_empty() {
        type Names = Json<Vec<String>>;
        assert_eq!(Names::decode(Bytes::new()), None);
        assert_eq!(<Encrypted<Names>>::decode(Bytes::new()), Some(Vec::new()));
        assert_eq!(<Encrypted<Names>>::decode("<html>".into()), None);
    }
}
