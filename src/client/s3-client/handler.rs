//! A transport that passes requests to a function in this process.

use std::path::Path;
use std::sync::Arc;

use futures_util::future::BoxFuture;

use crate::body::ByteStream;
use crate::client::{Endpoint, S3Client, TransportOptions};
use crate::error::Error;
use crate::request::{ApiRequest, ApiResponse};
use crate::tls::{TlsVerification, tls_config};

/// Responds to requests without HTTP. They are not signed, and a streamed request body is not read.
pub trait Handler: Send + Sync {
    /// Returns the response, and a stream if that has the body.
    fn call<'a>(
        &'a self,
        request: &'a ApiRequest,
    ) -> BoxFuture<'a, (ApiResponse, Option<ByteStream>)>;
}

impl S3Client {
    /// Creates a client that passes its requests to `handler`. The URL of `endpoint` is not used.
    ///
    /// # Errors
    ///
    /// [`Error::Config`] if the access key is malformed.
    pub fn with_handler(endpoint: Endpoint, handler: Arc<dyn Handler>) -> Result<Self, Error> {
        let endpoint = Endpoint {
            url: "http://handler.invalid".to_owned(),
            ..endpoint
        };
        let unused_tls = tls_config(TlsVerification::Disabled, Path::new(""))?;
        let mut client = Self::new(&endpoint, unused_tls, TransportOptions::default())?;
        client.handler = Some(handler);
        Ok(client)
    }
}
