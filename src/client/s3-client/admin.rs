//! Requests to the MinIO-compatible admin API. Bodies that contain secrets are encrypted.

use admin_types::lifecycle::DryRunReport;
use admin_types::routes::DryRunLifecycle;
use auth::{Salt, SecretKey, decrypt_payload, encrypt_payload};
use bytes::Bytes;
use http::Method;
use serde::Serialize;
use serde::de::DeserializeOwned;
use serde_json::{Value, json};

use crate::client::S3Client;
use crate::error::Error;
use crate::json_lines::JsonLines;
use crate::request::ApiRequest;

/// Path prefix of API version 3, which all servers support.
const ADMIN_API_PREFIX: &str = "minio/admin/v3/";

/// Builder for an admin API request. Sending it fails if the alias has no credentials.
#[derive(Clone)]
pub struct AdminRequest<'a> {
    client: &'a S3Client,
    request: ApiRequest,
}

impl<'a> AdminRequest<'a> {
    /// Creates a request for `path`, which is relative to `/minio/admin/v3/`.
    pub fn new(client: &'a S3Client, method: Method, path: &str) -> Self {
        Self {
            client,
            request: ApiRequest::service(method, &format!("{ADMIN_API_PREFIX}{path}")),
        }
    }

    /// Creates a request to the KMS API.
    pub fn kms(client: &'a S3Client, method: Method, path: &str) -> Self {
        let request = ApiRequest::service(method, &format!("minio/kms/v1/{path}"));
        Self { client, request }
    }

    /// Appends a query parameter.
    pub fn query(mut self, name: &str, value: &str) -> Self {
        self.request = self.request.query(name, value);
        self
    }

    /// Sets an unencrypted JSON body.
    pub fn json(mut self, document: &impl Serialize) -> Self {
        self.request = self.request.body(json!(document).to_string());
        self
    }

    /// Sets a JSON body, encrypted with the alias's secret key.
    pub fn encrypted_json(self, document: &impl Serialize) -> Result<Self, Error> {
        self.encrypted_text(&json!(document).to_string())
    }

    /// Sets a text body, encrypted with the alias's secret key.
    pub fn encrypted_text(mut self, text: &str) -> Result<Self, Error> {
        let ciphertext = encrypt_request(self.client.require_secret()?, text.as_bytes())?;
        // Without this content type, servers treat the body as JSON.
        let content_type = http::HeaderValue::from_static("application/octet-stream");
        self.request = self
            .request
            .header("content-type", content_type)
            .body(ciphertext);
        Ok(self)
    }

    /// Sets a body that is sent unmodified.
    pub fn raw_body(mut self, bytes: Vec<u8>) -> Self {
        self.request = self.request.body(bytes);
        self
    }

    /// Sends the request and returns the raw response body.
    pub async fn read_bytes(self) -> Result<Bytes, Error> {
        self.client.require_secret()?;
        self.client
            .send(&self.request)
            .await
            .map(|response| response.body)
    }

    /// Sends the request and discards the response body.
    pub async fn send(self) -> Result<(), Error> {
        self.client.require_secret()?;
        self.client.send(&self.request).await.map(drop)
    }

    /// Sends the request and returns the server's warning, which is empty if there is none.
    pub async fn read_warning(self) -> Result<String, Error> {
        self.client.require_secret()?;
        let response = self.client.send(&self.request).await?;
        Ok(response.header(s3_types::WARNING_HEADER).to_owned())
    }

    /// Sends the request and parses the JSON response.
    pub async fn read_json<T: DeserializeOwned>(self) -> Result<T, Error> {
        self.client.require_secret()?;
        let response = self.client.send(&self.request).await?;
        serde_json::from_slice(&response.body).map_err(|_| self.invalid_response())
    }

    /// Returns the parsed response, and the original for `--json` output.
    pub async fn read_document<T: DeserializeOwned + Default>(self) -> Result<(T, Value), Error> {
        let invalid = self.invalid_response();
        let json = self.read_json().await?;
        Ok((
            admin_types::from_response(&json).map_err(|_| invalid)?,
            json,
        ))
    }

    /// Like [`Self::read_json`], but returns `null` for the empty body that older servers send.
    pub async fn read_optional_json(self) -> Result<Value, Error> {
        self.client.require_secret()?;
        match &*self.client.send(&self.request).await?.body {
            [] => Ok(Value::Null),
            body => serde_json::from_slice(body).map_err(|_| self.invalid_response()),
        }
    }

    /// Sends the request and streams the newline-delimited JSON response.
    pub async fn stream_json(self) -> Result<JsonLines, Error> {
        self.client.require_secret()?;
        self.client.send_streaming(&self.request).await
    }

    /// Sends the request, then decrypts and parses the JSON response.
    ///
    /// Older servers send an empty body for some operations, which yields `T::default()`.
    pub async fn read_encrypted_json<T: DeserializeOwned + Default>(self) -> Result<T, Error> {
        let secret = self.client.require_secret()?;
        let response = self.client.send(&self.request).await?;
        if response.body.is_empty() {
            return Ok(T::default());
        }
        let plaintext =
            decrypt_payload(secret, &response.body).ok_or_else(|| self.invalid_response())?;
        serde_json::from_slice(&plaintext).map_err(|_| self.invalid_response())
    }

    /// Like [`Self::read_document`], for an encrypted response.
    pub async fn read_encrypted_document<T: DeserializeOwned + Default>(
        self,
    ) -> Result<(T, Value), Error> {
        let invalid = self.invalid_response();
        let json = self.read_encrypted_json().await?;
        Ok((
            admin_types::from_response(&json).map_err(|_| invalid)?,
            json,
        ))
    }

    /// Sends the request and decrypts the text response.
    pub async fn read_encrypted_text(self) -> Result<String, Error> {
        let secret = self.client.require_secret()?;
        let response = self.client.send(&self.request).await?;
        let plaintext =
            decrypt_payload(secret, &response.body).ok_or_else(|| self.invalid_response())?;
        let text = str::from_utf8(&plaintext).map_err(|_| self.invalid_response())?;
        Ok(text.to_owned())
    }

    fn invalid_response(&self) -> Error {
        Error::InvalidResponse(self.request.key.clone())
    }
}

impl S3Client {
    /// Returns what the rules in a lifecycle configuration would change in a bucket on Sarsen now.
    ///
    /// # Errors
    ///
    /// Fails if the rules are invalid, or the caller may not list the bucket.
    pub async fn dry_run_lifecycle(
        &self,
        bucket: &str,
        document: &str,
    ) -> Result<DryRunReport, Error> {
        let mut report = DryRunReport::default();
        loop {
            let request = DryRunLifecycle {
                bucket: bucket.to_owned(),
                marker: report.next_marker.clone(),
                days_ahead: None,
            };
            report.merge(self.call_with(request, document).await?);
            if report.next_marker.is_none() {
                return Ok(report);
            }
        }
    }
}

/// Parses a response of `route`, or a line or entry of it.
pub fn parse_document<T: DeserializeOwned + Default>(
    route: &str,
    json: &Value,
) -> Result<T, Error> {
    admin_types::from_response(json)
        .map_err(|_| Error::InvalidResponse(format!("{ADMIN_API_PREFIX}{route}")))
}

/// Encrypts an admin API payload with a key derived from `secret` and a random salt.
pub fn encrypt_request(secret: &SecretKey, plaintext: &[u8]) -> Result<Vec<u8>, Error> {
    let mut salt: Salt = [0; _];
    getrandom::fill(&mut salt).map_err(|error| Error::Config(error.to_string()))?;
    let ciphertext = encrypt_payload(secret, &salt, plaintext);
    ciphertext.ok_or_else(|| Error::Config("not enough memory to encrypt the payload".to_owned()))
}

/// Returns a string field of a JSON object, or `""` if it is missing.
pub fn str_field<'a>(value: &'a Value, name: &str) -> &'a str {
    value[name].as_str().unwrap_or_default()
}

/// Iterates over a JSON array. Any other value yields nothing, since servers omit empty arrays.
pub fn array_items(value: &Value) -> impl Iterator<Item = &Value> {
    value.as_array().into_iter().flatten()
}
