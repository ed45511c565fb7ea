//! The values that handlers read and return for each kind of body.

use admin_types::routes::body::{Empty, Encrypted, Json, NoContent, Text};
use http::StatusCode;
use s3_types::S3Error;
use serde::Serialize;
use serde::de::DeserializeOwned;
use zeroize::Zeroizing;

use crate::context::AdminContext;
use crate::response::{
    AdminResponse, confidential_response, empty_response, json_response, to_json,
};

/// A kind of request body that has a decoded form. Handlers read the others from
/// [`AdminContext::body`].
pub(crate) trait Readable {
    type Value;

    fn read(ctx: &AdminContext) -> impl Future<Output = Result<Self::Value, S3Error>> + Send;
}

impl<T: DeserializeOwned> Readable for Json<T> {
    type Value = T;

    async fn read(ctx: &AdminContext) -> Result<T, S3Error> {
        ctx.json_body()
    }
}

impl<T: DeserializeOwned> Readable for Encrypted<Json<T>> {
    type Value = T;

    async fn read(ctx: &AdminContext) -> Result<T, S3Error> {
        ctx.decrypt_json_body().await
    }
}

impl Readable for Encrypted<Text> {
    type Value = Zeroizing<String>;

    async fn read(ctx: &AdminContext) -> Result<Self::Value, S3Error> {
        ctx.decrypt_text_body().await
    }
}

/// A value that can be sent as a response of the kind `Kind`.
pub(crate) trait Reply<Kind> {
    fn encode(self) -> Result<AdminResponse, S3Error>;
}

/// For streams and files, and for responses whose form depends on the request.
impl<Kind> Reply<Kind> for AdminResponse {
    fn encode(self) -> Result<AdminResponse, S3Error> {
        Ok(self)
    }
}

impl Reply<Empty> for () {
    fn encode(self) -> Result<AdminResponse, S3Error> {
        Ok(empty_response())
    }
}

impl Reply<NoContent> for () {
    fn encode(self) -> Result<AdminResponse, S3Error> {
        Ok(AdminResponse {
            status: StatusCode::NO_CONTENT,
            ..empty_response()
        })
    }
}

impl<T: Serialize> Reply<Json<T>> for T {
    fn encode(self) -> Result<AdminResponse, S3Error> {
        json_response(&self)
    }
}

impl<T: Serialize> Reply<Encrypted<Json<T>>> for T {
    fn encode(self) -> Result<AdminResponse, S3Error> {
        to_json(&self).map(confidential_response)
    }
}

impl Reply<Encrypted<Text>> for String {
    fn encode(self) -> Result<AdminResponse, S3Error> {
        Ok(confidential_response(self.into_bytes()))
    }
}
