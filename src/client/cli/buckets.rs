//! Bucket operations shared by several commands.

use admin_types::routes::GetQuota;
use http::Method;
use s3_client::{ApiRequest, S3Client, child_text};
use s3_types::Document;

/// Builds a CreateBucket request.
pub(crate) fn create_request(bucket: &str, region: &str) -> ApiRequest {
    let request = ApiRequest::new(Method::PUT, bucket, "");
    if region == "us-east-1" {
        return request;
    }
    let mut document = Document::new("CreateBucketConfiguration");
    document.text("LocationConstraint", region);
    request.body(document.finish())
}

/// Returns the names of a bucket's settings that restrict access or protect or expire objects.
/// Settings that the caller cannot read are omitted.
pub(crate) async fn configured_settings(client: &S3Client, bucket: &str) -> Vec<&'static str> {
    let get = |setting| ApiRequest::new(Method::GET, bucket, "").query(setting, "");
    let mut settings = Vec::new();
    let mut has_admin_api = false;
    if let Ok(response) = client.send(&get("versioning")).await {
        has_admin_api = matches!(response.header("server"), "MinIO" | "Sarsen");
        let document = response.parse_xml("VersioningConfiguration");
        if document.is_ok_and(|document| child_text(&document, "Status") == "Enabled") {
            settings.push("versioning");
        }
    }
    for setting in ["policy", "lifecycle", "object-lock"] {
        if client.send(&get(setting)).await.is_ok() {
            settings.push(setting);
        }
    }
    if has_admin_api {
        let request = GetQuota {
            bucket: bucket.to_owned(),
            with_usage: false,
        };
        let quota = client.call(request).json().await.unwrap_or_default();
        if ["size", "quota", "objects"]
            .iter()
            .any(|limit| quota[limit].as_u64() > Some(0))
        {
            settings.push("quota");
        }
    }
    settings
}
