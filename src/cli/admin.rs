//! The admin API of MinIO, which Sarsen has, too. Documents with secrets are encrypted.

use auth::{Salt, SecretKey, decrypt_payload, encrypt_payload};
use bytes::Bytes;
use http::Method;
use serde::de::DeserializeOwned;
use serde_json::Value;

use crate::error::Error;
use crate::json_lines::JsonLines;
use crate::request::ApiRequest;
use crate::s3_client::S3Client;

/// The version that all servers speak.
const ADMIN_API_PREFIX: &str = "minio/admin/v3/";

/// What is asked of it.
pub(crate) struct AdminRequest<'a> {
    client: &'a S3Client,
    request: ApiRequest,
}

impl<'a> AdminRequest<'a> {
    pub(crate) fn new(client: &'a S3Client, method: Method, path: &str) -> Self {
        Self {
            client,
            request: ApiRequest::service(method, &format!("{ADMIN_API_PREFIX}{path}")),
        }
    }

    /// Something of the API for master keys.
    pub(crate) fn kms(client: &'a S3Client, method: Method, path: &str) -> Self {
        let request = ApiRequest::service(method, &format!("minio/kms/v1/{path}"));
        Self { client, request }
    }

    pub(crate) fn query(mut self, name: &str, value: &str) -> Self {
        self.request = self.request.query(name, value);
        self
    }

    /// Adds a document that everybody may read.
    pub(crate) fn json(mut self, document: &Value) -> Self {
        self.request = self.request.body(document.to_string());
        self
    }

    /// Adds a document that nobody but the server reads.
    pub(crate) fn encrypted_json(self, document: &Value) -> Result<Self, Error> {
        self.encrypted_text(&document.to_string())
    }

    /// Likewise, a text.
    pub(crate) fn encrypted_text(mut self, text: &str) -> Result<Self, Error> {
        let ciphertext = encrypt_request(self.client.require_secret()?, text.as_bytes())?;
        // Servers take it for a document of JSON otherwise.
        let content_type = http::HeaderValue::from_static("application/octet-stream");
        self.request = self
            .request
            .header("content-type", content_type)
            .body(ciphertext);
        Ok(self)
    }

    /// Adds a file as it is.
    pub(crate) fn raw_body(mut self, bytes: Vec<u8>) -> Self {
        self.request = self.request.body(bytes);
        self
    }

    /// The answer as it is.
    pub(crate) async fn read_bytes(self) -> Result<Bytes, Error> {
        self.client.require_secret()?;
        self.client
            .send(&self.request)
            .await
            .map(|response| response.body)
    }

    /// Does it.
    pub(crate) async fn send(self) -> Result<(), Error> {
        self.client.require_secret()?;
        self.client.send(&self.request).await.map(drop)
    }

    /// The document of the answer.
    pub(crate) async fn read_json<T: DeserializeOwned>(self) -> Result<T, Error> {
        self.client.require_secret()?;
        let response = self.client.send(&self.request).await?;
        serde_json::from_slice(&response.body).map_err(|_| self.invalid_response())
    }

    /// The same, or `null` from an old server that only does it.
    pub(crate) async fn read_optional_json(self) -> Result<Value, Error> {
        self.client.require_secret()?;
        match &*self.client.send(&self.request).await?.body {
            [] => Ok(Value::Null),
            body => serde_json::from_slice(body).map_err(|_| self.invalid_response()),
        }
    }

    /// The answer line by line, as it comes.
    pub(crate) async fn stream_json(self) -> Result<JsonLines, Error> {
        self.client.require_secret()?;
        self.client.send_streaming(&self.request).await
    }

    /// The document of the answer, which is encrypted. Old servers leave some out.
    pub(crate) async fn read_encrypted_json<T: DeserializeOwned + Default>(
        self,
    ) -> Result<T, Error> {
        let secret = self.client.require_secret()?;
        let response = self.client.send(&self.request).await?;
        if response.body.is_empty() {
            return Ok(T::default());
        }
        let plaintext =
            decrypt_payload(secret, &response.body).ok_or_else(|| self.invalid_response())?;
        serde_json::from_slice(&plaintext).map_err(|_| self.invalid_response())
    }

    /// The text of the answer, which is encrypted.
    pub(crate) async fn read_encrypted_text(self) -> Result<String, Error> {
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

/// Encrypts a document for whoever knows a secret.
pub(crate) fn encrypt_request(secret: &SecretKey, plaintext: &[u8]) -> Result<Vec<u8>, Error> {
    let mut salt: Salt = [0; _];
    getrandom::fill(&mut salt).map_err(|error| std::io::Error::other(error.to_string()))?;
    let ciphertext = encrypt_payload(secret, &salt, plaintext);
    ciphertext
        .ok_or_else(|| Error::Usage("there is too little memory to encrypt a document".to_owned()))
}

/// A text in a document; empty if there is none.
pub(crate) fn str_field<'a>(value: &'a Value, name: &str) -> &'a str {
    value[name].as_str().unwrap_or_default()
}

/// What is in a list. Servers leave out those that are empty.
pub(crate) fn array_items(value: &Value) -> impl Iterator<Item = &Value> {
    value.as_array().into_iter().flatten()
}
