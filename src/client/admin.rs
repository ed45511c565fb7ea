//! The admin API of MinIO, which Sarsen has, too. Documents with secrets are encrypted.

use auth::{Salt, SecretKey, open_document, seal_document};
use bytes::Bytes;
use http::Method;
use serde::de::DeserializeOwned;
use serde_json::Value;

use crate::ask::Ask;
use crate::error::Error;
use crate::lines::Lines;
use crate::server::Server;

/// The version that all servers speak.
const PATH: &str = "minio/admin/v3/";

/// What is asked of it.
pub(crate) struct Admin<'a> {
    server: &'a Server,
    ask: Ask,
}

impl<'a> Admin<'a> {
    pub(crate) fn new(server: &'a Server, method: Method, path: &str) -> Self {
        Self {
            server,
            ask: Ask::service(method, &format!("{PATH}{path}")),
        }
    }

    /// Something of the API for master keys.
    pub(crate) fn kms(server: &'a Server, method: Method, path: &str) -> Self {
        let ask = Ask::service(method, &format!("minio/kms/v1/{path}"));
        Self { server, ask }
    }

    pub(crate) fn query(mut self, name: &str, value: &str) -> Self {
        self.ask = self.ask.query(name, value);
        self
    }

    /// Adds a document that everybody may read.
    pub(crate) fn document(mut self, document: &Value) -> Self {
        self.ask = self.ask.body(document.to_string());
        self
    }

    /// Adds a document that nobody but the server reads.
    pub(crate) fn secret(self, document: &Value) -> Result<Self, Error> {
        self.secret_text(&document.to_string())
    }

    /// Likewise, a text.
    pub(crate) fn secret_text(mut self, text: &str) -> Result<Self, Error> {
        let sealed = seal(self.server.secret()?, text.as_bytes())?;
        // Servers take it for a document of JSON otherwise.
        let kind = http::HeaderValue::from_static("application/octet-stream");
        self.ask = self.ask.header("content-type", kind).body(sealed);
        Ok(self)
    }

    /// Adds a file as it is.
    pub(crate) fn file(mut self, bytes: Vec<u8>) -> Self {
        self.ask = self.ask.body(bytes);
        self
    }

    /// The answer as it is.
    pub(crate) async fn archive(self) -> Result<Bytes, Error> {
        self.server.secret()?;
        self.server.ask(&self.ask).await.map(|reply| reply.body)
    }

    /// Does it.
    pub(crate) async fn done(self) -> Result<(), Error> {
        self.server.secret()?;
        self.server.ask(&self.ask).await.map(drop)
    }

    /// The document of the answer.
    pub(crate) async fn read<T: DeserializeOwned>(self) -> Result<T, Error> {
        self.server.secret()?;
        let reply = self.server.ask(&self.ask).await?;
        serde_json::from_slice(&reply.body).map_err(|_| self.unclear())
    }

    /// The same, or `null` from an old server that only does it.
    pub(crate) async fn report(self) -> Result<Value, Error> {
        self.server.secret()?;
        match &*self.server.ask(&self.ask).await?.body {
            [] => Ok(Value::Null),
            body => serde_json::from_slice(body).map_err(|_| self.unclear()),
        }
    }

    /// The answer line by line, as it comes.
    pub(crate) async fn follow(self) -> Result<Lines, Error> {
        self.server.secret()?;
        self.server.follow(&self.ask).await
    }

    /// The document of the answer, which is encrypted. Old servers leave some out.
    pub(crate) async fn read_secret<T: DeserializeOwned + Default>(self) -> Result<T, Error> {
        let secret = self.server.secret()?;
        let reply = self.server.ask(&self.ask).await?;
        if reply.body.is_empty() {
            return Ok(T::default());
        }
        let opened = open_document(secret, &reply.body).ok_or_else(|| self.unclear())?;
        serde_json::from_slice(&opened).map_err(|_| self.unclear())
    }

    /// The text of the answer, which is encrypted.
    pub(crate) async fn read_text(self) -> Result<String, Error> {
        let secret = self.server.secret()?;
        let reply = self.server.ask(&self.ask).await?;
        let opened = open_document(secret, &reply.body).ok_or_else(|| self.unclear())?;
        let text = str::from_utf8(&opened).map_err(|_| self.unclear())?;
        Ok(text.to_owned())
    }

    fn unclear(&self) -> Error {
        Error::Unclear(self.ask.key.clone())
    }
}

/// Encrypts a document for whoever knows a secret.
pub(crate) fn seal(secret: &SecretKey, plain: &[u8]) -> Result<Vec<u8>, Error> {
    let mut salt: Salt = [0; _];
    getrandom::fill(&mut salt).map_err(|error| std::io::Error::other(error.to_string()))?;
    let sealed = seal_document(secret, &salt, plain);
    sealed
        .ok_or_else(|| Error::Usage("there is too little memory to encrypt a document".to_owned()))
}

/// A text in a document; empty if there is none.
pub(crate) fn field<'a>(of: &'a Value, name: &str) -> &'a str {
    of[name].as_str().unwrap_or_default()
}

/// What is in a list. Servers leave out those that are empty.
pub(crate) fn items(of: &Value) -> impl Iterator<Item = &Value> {
    of.as_array().into_iter().flatten()
}
