//! Connects to a remote target, and checks that it can receive replicas.

use std::net::IpAddr;
use std::time::Duration;

use cluster_state::{Bucket, TargetConfig, Versioning};
use http::uri::Authority;
use http::{HeaderValue, Method};
use rustls::ClientConfig;
use s3_client::{
    ApiRequest, ApiResponse, Endpoint, Error, NULL_VERSION, S3Client, TransportOptions, child_text,
};
use s3_client::{ForeignVersion, VersionAttributes};
use s3_types::{ErrorCode, S3Error, TagSet, TagTarget};
use tokio::sync::{Mutex, OnceCell};
use tokio::time::{Instant, timeout};

/// How long a request may make no progress.
const IDLE_TIMEOUT: Duration = Duration::from_secs(60);
/// Time limit for all requests of a check.
const CHECK_TIMEOUT: Duration = Duration::from_secs(20);
/// Object key of the probe writes, which carry a wrong MD5 so that the target stores nothing.
const PROBE_KEY: &str = "sarsen-replication-check";
/// How long the result of the probe for encryption is used.
const PROBE_TTL: Duration = Duration::from_secs(600);
/// Maximum size of a bucket setting, in bytes.
const DOCUMENT_LEN_MAX: usize = 1 << 20;

/// A client for the bucket of a remote target.
pub(crate) struct Remote {
    pub(crate) client: S3Client,
    pub(crate) bucket: String,
    /// Whether requests are encrypted, or do not leave this machine.
    pub(crate) is_private: bool,
    is_sarsen: OnceCell<bool>,
    /// The time and result of the latest probe.
    supports_encryption: Mutex<Option<(Instant, bool)>>,
}

impl Remote {
    pub(crate) fn new(config: &TargetConfig, tls: &ClientConfig) -> Result<Self, Error> {
        let scheme = if config.secure { "https" } else { "http" };
        let endpoint = Endpoint {
            name: config.endpoint.clone(),
            url: format!("{scheme}://{}", config.endpoint),
            access_key: config.credential.access_key.clone(),
            secret_key: config.credential.secret_key.clone(),
            session_token: String::new(),
            region: config.region.clone(),
            virtual_hosted: config.virtual_hosted,
        };
        let mut transport = TransportOptions {
            block_link_local: true,
            idle_timeout: Some(IDLE_TIMEOUT),
            // The queue retries. A second attempt covers a connection that the target has closed,
            // but could store a duplicate in plain S3.
            max_attempts: Some(if config.is_plain_s3 { 1 } else { 2 }),
            ..TransportOptions::default()
        };
        // MinIO would otherwise answer for a missing version from its own target.
        let no_proxy = HeaderValue::from_static("false");
        transport
            .headers
            .insert("x-minio-source-proxy-request", no_proxy);
        Ok(Self {
            client: S3Client::new(&endpoint, tls.clone(), transport)?,
            bucket: config.bucket.clone(),
            is_private: config.secure || is_loopback(&config.endpoint),
            is_sarsen: OnceCell::new(),
            supports_encryption: Mutex::default(),
        })
    }

    pub(crate) fn request(&self, method: Method, key: &str) -> ApiRequest {
        let mut request = ApiRequest::new(method, &self.bucket, key);
        request.response_len_max = DOCUMENT_LEN_MAX;
        request
    }

    /// Sends a HEAD for a version, or for the current one. Returns `None` unless it is an object.
    pub(crate) async fn head(
        &self,
        key: &str,
        version: Option<&str>,
    ) -> Result<Option<ApiResponse>, Error> {
        let mut request = self.request(Method::HEAD, key);
        if let Some(version) = version {
            request = request.query("versionId", version);
        }
        match self.client.send(&request).await {
            Err(error) if matches!(error.status(), Some(404 | 405)) => Ok(None),
            response => response.map(Some),
        }
    }

    /// Returns whether the version with this ID exists and is a delete marker.
    pub(crate) async fn has_marker(&self, key: &str, id: &str) -> Result<bool, Error> {
        let request = self.request(Method::HEAD, key).query("versionId", id);
        match self.client.send(&request).await {
            Err(error) if error.status() == Some(405) => Ok(true),
            Err(error) if error.status() != Some(404) => Err(error),
            _ => Ok(false),
        }
    }

    /// Sends the tags, retention and legal hold that have changed, with S3's ordinary operations.
    /// Omits those that equal the `stored` ones.
    pub(crate) async fn put_attributes(
        &self,
        key: &str,
        remote_version: &str,
        version: &ForeignVersion,
        stored: Option<&VersionAttributes>,
        now: types::Timestamp,
    ) -> Result<(), Error> {
        let (VersionAttributes { tags, lock, .. }, changed) =
            (&version.attributes, version.changed);
        let tag_set = TagSet::new(tags.clone().into_iter().collect(), TagTarget::Object);
        let is_held = lock.legal_hold == Some(true);
        // S3 rejects a retention that has ended.
        let retention = lock.retention.filter(|it| it.until > now);
        let updates = [
            (
                "tagging",
                changed.tags.is_some() && stored.is_none_or(|it| it.tags != *tags),
                s3_types::tagging(&tag_set.unwrap_or_default()),
            ),
            (
                "legal-hold",
                changed.legal_hold.is_some()
                    && stored.is_none_or(|it| (it.lock.legal_hold == Some(true)) != is_held),
                s3_types::legal_hold(is_held),
            ),
            (
                "retention",
                changed.retention.is_some()
                    && stored.is_none_or(|it| it.lock.retention != lock.retention),
                s3_types::retention(retention),
            ),
        ];
        for (name, _, document) in updates.into_iter().filter(|(_, is_due, _)| *is_due) {
            let request = self.request(Method::PUT, key).query(name, "");
            let request = request.query("versionId", remote_version).body(document);
            let request = request.bypass_governance(name == "retention");
            self.client.send(&request.with_content_md5()).await?;
        }
        Ok(())
    }

    /// Returns whether the server is Sarsen.
    pub(crate) async fn is_sarsen(&self) -> Result<bool, Error> {
        let fetch = async || Ok(!self.fetch_versioning().await?.1.is_empty());
        self.is_sarsen.get_or_try_init(fetch).await.copied()
    }

    /// Returns whether a server with MinIO's protocol would take `key` for another key. MinIO
    /// removes a leading slash.
    pub(crate) async fn alters_key(&self, key: &str) -> Result<bool, Error> {
        Ok(key.starts_with('/') && !self.is_sarsen().await?)
    }

    /// Returns whether versioning is enabled, and the deployment ID if the server is Sarsen.
    pub(crate) async fn fetch_versioning(&self) -> Result<(bool, String), Error> {
        let request = self.request(Method::GET, "").query("versioning", "");
        let response = self.client.send(&request).await?;
        let versioning = response.parse_xml("VersioningConfiguration")?;
        let deployment = response.header("x-sarsen-deployment-id").to_owned();
        Ok((child_text(&versioning, "Status") == "Enabled", deployment))
    }

    /// Checks that the target can receive the versions of a bucket of this deployment, and returns
    /// whether it is plain S3.
    pub(crate) async fn check(&self, source: &Bucket, deployment: &str) -> Result<bool, S3Error> {
        let checked = timeout(CHECK_TIMEOUT, self.check_bucket(source, deployment)).await;
        checked.unwrap_or_else(|_| Err(unusable("it did not respond in time")))
    }

    async fn check_bucket(&self, source: &Bucket, deployment: &str) -> Result<bool, S3Error> {
        if source.versioning != Versioning::Enabled {
            return Err(ErrorCode::ReplicationSourceNotVersionedError.into());
        }
        let (is_versioned, target_deployment) = self.fetch_versioning().await.map_err(unusable)?;
        // A deployment refuses foreign versions with IDs that it may issue itself.
        if target_deployment == deployment {
            let message = "A deployment cannot be its own replication target. Use another server.";
            return Err(S3Error::new(
                ErrorCode::XMinioAdminRemoteIdenticalToSource,
                message,
            ));
        }
        if !is_versioned {
            return Err(ErrorCode::RemoteTargetNotVersionedError.into());
        }
        if source.object_lock.is_some() && !self.has_object_lock().await.map_err(unusable)? {
            return Err(ErrorCode::ReplicationBucketLockMismatch.into());
        }
        let is_plain = self.probe_protocol().await.map_err(unusable)?;
        self.head(PROBE_KEY, Some(NULL_VERSION))
            .await
            .map_err(unusable)?;
        Ok(is_plain)
    }

    async fn has_object_lock(&self) -> Result<bool, Error> {
        let request = self.request(Method::GET, "").query("object-lock", "");
        match self.client.send(&request).await {
            Err(error) if matches!(error.status(), Some(404 | 501)) => Ok(false),
            response => {
                let config = response?.parse_xml("ObjectLockConfiguration")?;
                Ok(child_text(&config, "ObjectLockEnabled") == "Enabled")
            }
        }
    }

    /// Checks the permission to write, and returns whether the server is plain S3.
    ///
    /// MinIO's protocol reserves an error for this probe. Other servers ignore its headers, and
    /// reject its wrong MD5.
    async fn probe_protocol(&self) -> Result<bool, Error> {
        let headers = [
            ("x-minio-source-replication-request", "true"),
            ("x-minio-source-replication-check", "true"),
            ("x-minio-source-mtime", "2000-01-01T00:00:00Z"),
        ];
        match self.probe_write(&headers).await {
            Err(error) if error.code() == "ReplicationPermissionCheck" => Ok(false),
            result => result.map(|()| true),
        }
    }

    /// Returns whether the server accepts SSE-S3. MinIO does so only if it has a key server.
    pub(crate) async fn supports_encryption(&self) -> Result<bool, Error> {
        let mut known = self.supports_encryption.lock().await;
        if let Some((_, result)) = known.filter(|(time, _)| time.elapsed() < PROBE_TTL) {
            return Ok(result);
        }
        let result = match self
            .probe_write(&[("x-amz-server-side-encryption", "AES256")])
            .await
        {
            Err(error) if error.status() == Some(501) => false,
            Err(error) if error.is_retryable() => return Err(error),
            // Any other rejection is left for the upload to report.
            _ => true,
        };
        *known = Some((Instant::now(), result));
        Ok(result)
    }

    /// Sends a write with a wrong MD5. Succeeds if the server has no other objection to it.
    async fn probe_write(&self, headers: &[(&'static str, &'static str)]) -> Result<(), Error> {
        let mut request = self.request(Method::PUT, PROBE_KEY).body("probe");
        for (name, value) in headers
            .iter()
            .chain(&[("content-md5", "1B2M2Y8AsgTpgAmY7PhCfg==")])
        {
            request = request.header(name, HeaderValue::from_static(value));
        }
        match self.client.send(&request).await {
            Err(error) if matches!(error.code(), "BadDigest" | "InvalidDigest") => Ok(()),
            Err(error) => Err(error),
            Ok(stored) => {
                let version = stored.header("x-amz-version-id");
                let delete = self
                    .request(Method::DELETE, PROBE_KEY)
                    .query("versionId", version);
                self.client.send(&delete).await.map(drop)
            }
        }
    }
}

/// Returns the error for a target that cannot be reached, or that rejects a request.
pub(crate) fn unusable(reason: impl std::fmt::Display) -> S3Error {
    let reason = reason.to_string();
    let message = format!(
        "The remote target cannot be used: {}. Check its address, bucket, credential and \
         permissions.",
        reason.trim_end_matches('.')
    );
    S3Error::new(
        ErrorCode::XMinioAdminReplicationRemoteConnectionError,
        message,
    )
}

fn is_loopback(endpoint: &str) -> bool {
    endpoint.parse::<Authority>().is_ok_and(|authority| {
        let host = authority.host().trim_matches(['[', ']']);
        host == "localhost" || host.parse::<IpAddr>().is_ok_and(|ip| ip.is_loopback())
    })
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn only_this_machine_counts_as_loopback() {
        let endpoints = [
            "localhost",
            "127.0.0.2:9000",
            "[::1]:1",
            "10.0.0.1",
            "localhost.example.org",
        ];
        assert_eq!(endpoints.map(is_loopback), [true, true, true, false, false]);
    }
}
