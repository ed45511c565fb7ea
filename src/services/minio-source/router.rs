//! The requests that a pass of `migrate` sends to a MinIO source.

use bucket_settings::SettingKind;
use futures_util::FutureExt;
use futures_util::future::BoxFuture;
use http::Method;
use s3_client::{ApiRequest, Handler};
use s3_types::{ErrorCode, ListBuckets, ListedBucket, Owner, Query, S3Error};
use serde_json::json;
use types::Timestamp;

use crate::response::{Reply, failure, ok};
use crate::source::Source;

const ADMIN_PREFIX: &str = "minio/admin/v3/";

impl Handler for Source {
    fn call<'a>(&'a self, request: &'a ApiRequest) -> BoxFuture<'a, Reply> {
        let route = self.route(request);
        route
            .map(|result| result.unwrap_or_else(|error| failure(&error)))
            .boxed()
    }
}

impl Source {
    async fn route(&self, request: &ApiRequest) -> Result<Reply, S3Error> {
        let ApiRequest {
            method,
            bucket,
            key,
            ..
        } = request;
        let query = Query::parse(&request.query)?;
        if !bucket.is_empty() {
            self.require_bucket(bucket).await?;
        }
        if !matches!(*method, Method::GET | Method::HEAD) {
            return self.route_write(request, &query).await;
        }
        match (bucket.as_str(), key.as_str()) {
            ("", "") => self.list_buckets().await,
            ("", path) => self.route_admin(path, &query).await,
            (_, "") if query.value("versions").is_some() => {
                self.list_versions(bucket, &query).await
            }
            (_, "") => {
                let mut kinds = SettingKind::ALL.iter();
                let kind = kinds.find(|kind| query.value(kind.row().name).is_some());
                self.get_setting(bucket, *kind.ok_or_else(unsupported)?)
                    .await
            }
            _ => self.get_object(request, &query).await,
        }
    }

    async fn route_admin(&self, path: &str, query: &Query) -> Result<Reply, S3Error> {
        match path.strip_prefix(ADMIN_PREFIX) {
            Some("info") => Ok(self.info()),
            Some("export-iam") => self.export_iam().await,
            Some("get-bucket-quota") => {
                let bucket = query.value("bucket").unwrap_or_default();
                self.require_bucket(bucket).await?;
                self.get_setting(bucket, SettingKind::Quota).await
            }
            // `tier` is not needed: tiered versions are obstacles, which name their tier.
            _ => Err(unsupported()),
        }
    }

    async fn route_write(&self, request: &ApiRequest, query: &Query) -> Result<Reply, S3Error> {
        let ApiRequest { bucket, key, .. } = request;
        let moves = self.0.options.moves;
        // A move stops the source's clients and events with these. A stopped MinIO has neither.
        let is_suspension = match (bucket.as_str(), key.as_str()) {
            ("", path) => path.strip_prefix(ADMIN_PREFIX) == Some("set-bucket-quota"),
            (_, "") => query.value(SettingKind::Notification.row().name).is_some(),
            _ => false,
        };
        match (&request.method, query.value("versionId")) {
            (&Method::PUT, _) if moves && is_suspension => Ok(ok("")),
            (&Method::DELETE, Some(id)) if moves && !bucket.is_empty() && !key.is_empty() => {
                self.delete_version(bucket, key, id).await
            }
            _ => Err(S3Error::new(
                ErrorCode::AccessDenied,
                "The drives of MinIO are read-only.",
            )),
        }
    }

    async fn require_bucket(&self, bucket: &str) -> Result<(), S3Error> {
        let exists = self.buckets().await?.contains(bucket);
        exists.then_some(()).ok_or(ErrorCode::NoSuchBucket.into())
    }

    /// Lists the buckets without their creation times, which a pass does not copy.
    async fn list_buckets(&self) -> Result<Reply, S3Error> {
        let created = Timestamp::default();
        let names = self.buckets().await?.iter();
        let buckets = Vec::from_iter(names.map(|name| ListedBucket { name, created }));
        let request = ListBuckets {
            prefix: String::new(),
            after: None,
            buckets_max: None,
            region: None,
        };
        let owner = Owner::of_deployment();
        Ok(ok(s3_types::bucket_list(&request, &buckets, None, &owner)))
    }

    fn info(&self) -> Reply {
        let deployment = &self.0.deployment;
        let drives = deployment.sets().into_iter().flat_map(|set| set.drives);
        // Very old drives have none.
        let id = Some(deployment.id()).filter(|id| !id.is_empty());
        let info = json!({
            "deploymentID": id.unwrap_or("minio"),
            "backend": { "offlineDisks": drives.filter(Option::is_none).count() },
        });
        ok(info.to_string())
    }
}

fn unsupported() -> S3Error {
    S3Error::not_implemented("this request on the drives of MinIO")
}
