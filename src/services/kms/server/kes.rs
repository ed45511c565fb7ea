//! A client for the KES server API (<https://min.io/docs/kes/concepts/server-api/>).

use async_trait::async_trait;
use crypto::KeyEncryptionKey;
use serde_json::{Value, json};

use super::message::{Request, Response, base64};
use super::transport::Transport;
use super::{GeneratedKey, KeyName, VendorApi};
use crate::Error;

pub(super) struct Kes(pub(super) Transport);

impl Kes {
    async fn send(&self, name: KeyName<'_>, request: Request) -> Result<Response, Error> {
        let response = self.0.send(request).await?;
        match response.status {
            404 if response.message().contains("key does not exist") => Err(name.not_found()),
            400 | 409 if response.message().contains("already exist") => Err(name.already_exists()),
            _ => Ok(response),
        }
    }
}

#[async_trait]
impl VendorApi for Kes {
    async fn generate(&self, name: KeyName<'_>, context: &[u8]) -> Result<GeneratedKey, Error> {
        let body = json!({ "context": base64(context) });
        let request = Request::post(format!("/v1/key/generate/{name}")).json(body);
        let response = self.send(name, request).await?.check_status()?;
        Ok(GeneratedKey {
            key: response.key("/plaintext")?.to_outer(),
            wrapped: response.bytes("/ciphertext")?,
        })
    }

    async fn decrypt(
        &self,
        name: KeyName<'_>,
        wrapped: &[u8],
        context: &[u8],
    ) -> Result<KeyEncryptionKey, Error> {
        let body = json!({ "ciphertext": base64(wrapped), "context": base64(context) });
        let request = Request::post(format!("/v1/key/decrypt/{name}")).json(body);
        let response = self.send(name, request).await?;
        match response.status {
            400 if response.message().contains("ciphertext") => Err(name.wrong_key()),
            _ => Ok(response.check_status()?.key("/plaintext")?.to_outer()),
        }
    }

    async fn create(&self, name: KeyName<'_>) -> Result<(), Error> {
        let request = Request::post(format!("/v1/key/create/{name}"));
        self.send(name, request).await?.check_status().map(drop)
    }

    async fn rotate(&self, _: KeyName<'_>) -> Result<(), Error> {
        Err(Error::Unsupported(
            "KES keys have no versions; create another key and re-wrap",
        ))
    }

    /// Accepts both a list of names (newer servers) and one JSON line per key (older ones).
    async fn list(&self) -> Result<Vec<String>, Error> {
        let response = self
            .0
            .send(Request::get("/v1/key/list/*"))
            .await?
            .check_status()?;
        let name = |line| {
            let key: Value = serde_json::from_str(line).ok()?;
            key.get("name")?.as_str().map(str::to_owned)
        };
        let listed = response.list_field("/names", "").map(str::to_owned);
        Ok(listed
            .chain(response.body().lines().filter_map(name))
            .collect())
    }
}
