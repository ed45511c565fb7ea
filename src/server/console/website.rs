//! Tests whether the visitors of a bucket's website get its documents.

use http::Method;
use iam::WebsiteRequest;
use s3_types::parse_website;
use serde_json::{Map, Value};

use crate::api_client::{ApiClient, ApiRequest, read_document};
use crate::context::RequestContext;
use crate::error::Error;
use crate::response::{ConsoleResponse, json_response};

/// Returns the status that a visitor gets for the `index` and the `error` document, if they are
/// configured. The user must be allowed to read the configuration.
pub(crate) async fn probe(
    ctx: &RequestContext<'_>,
    client: &ApiClient,
) -> Result<ConsoleResponse, Error> {
    let bucket = ctx.required("bucket")?;
    let request = ApiRequest::s3(bucket, "", &[("website", "")])?;
    let website = parse_website(&read_document(client.send(request).await?).await?)?;
    let mut visitor = ctx.client(None);
    visitor.extensions.insert(WebsiteRequest);
    let mut statuses = Map::new();
    for (name, key) in [
        ("index", website.index_suffix),
        ("error", website.error_key),
    ] {
        let Some(key) = key else { continue };
        let request = ApiRequest {
            method: Method::HEAD,
            ..ApiRequest::s3(bucket, &key, &[])?
        };
        let status = visitor.send(request).await?.status();
        statuses.insert(name.to_owned(), status.as_u16().into());
    }
    Ok(json_response(&Value::Object(statuses)))
}
