//! KES, by its "Server API" (<https://min.io/docs/kes/concepts/server-api/>).

use async_trait::async_trait;
use seal::OuterKey;
use serde_json::{Value, json};

use super::message::{Request, Response, base64};
use super::transport::Transport;
use super::{Api, Generated, Name};
use crate::Error;

pub(super) struct Kes(pub(super) Transport);

impl Kes {
    async fn send(&self, name: Name<'_>, request: Request) -> Result<Response, Error> {
        let response = self.0.send(request).await?;
        match response.status {
            404 if response.message().contains("key does not exist") => Err(name.missing()),
            400 | 409 if response.message().contains("already exist") => Err(name.taken()),
            _ => Ok(response),
        }
    }
}

#[async_trait]
impl Api for Kes {
    async fn generate(&self, name: Name<'_>, context: &[u8]) -> Result<Generated, Error> {
        let body = json!({ "context": base64(context) });
        let request = Request::post(format!("/v1/key/generate/{name}")).json(body);
        let response = self.send(name, request).await?.ok()?;
        Ok(Generated {
            key: response.key("/plaintext")?.to_outer(),
            wrapped: response.bytes("/ciphertext")?,
        })
    }

    async fn decrypt(
        &self,
        name: Name<'_>,
        wrapped: &[u8],
        context: &[u8],
    ) -> Result<OuterKey, Error> {
        let body = json!({ "ciphertext": base64(wrapped), "context": base64(context) });
        let request = Request::post(format!("/v1/key/decrypt/{name}")).json(body);
        let response = self.send(name, request).await?;
        match response.status {
            400 if response.message().contains("ciphertext") => Err(name.wrong()),
            _ => Ok(response.ok()?.key("/plaintext")?.to_outer()),
        }
    }

    async fn create(&self, name: Name<'_>) -> Result<(), Error> {
        let request = Request::post(format!("/v1/key/create/{name}"));
        self.send(name, request).await?.ok().map(drop)
    }

    async fn rotate(&self, _: Name<'_>) -> Result<(), Error> {
        Err(Error::Unsupported(
            "keys of KES have no versions; create another key and re-wrap",
        ))
    }

    /// Newer servers answer with a list of names, older ones with a line for each key.
    async fn list(&self) -> Result<Vec<String>, Error> {
        let response = self.0.send(Request::get("/v1/key/list/*")).await?.ok()?;
        let name = |line| {
            let key: Value = serde_json::from_str(line).ok()?;
            key.get("name")?.as_str().map(str::to_owned)
        };
        let listed = response.each("/names", "").map(str::to_owned);
        Ok(listed
            .chain(response.body().lines().filter_map(name))
            .collect())
    }
}
