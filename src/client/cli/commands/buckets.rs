//! `mb` and `rb`: create and remove buckets.

use std::fs;

use clap::Args;
use http::{HeaderMap, HeaderValue, Method};
use s3_client::ApiRequest;
use s3_types::{Versioning, versioning_configuration};
use serde_json::json;

use crate::buckets;
use crate::commands::rm::empty_bucket;
use crate::copy::CopyOptions;
use crate::error::Error;
use crate::location::{Location, RemotePath};
use crate::session::Session;

/// Arguments of `mb`.
#[derive(Args)]
pub(crate) struct MbArgs {
    /// Succeed if the bucket already exists.
    #[arg(short = 'p', long)]
    ignore_existing: bool,
    /// Region to create the bucket in.
    #[arg(long)]
    region: Option<String>,
    /// Enable object lock.
    #[arg(short = 'l', long, alias = "with-locks")]
    with_lock: bool,
    /// Enable versioning.
    #[arg(long)]
    with_versioning: bool,
    /// ALIAS/BUCKET, ALIAS/BUCKET/FOLDER, or a directory.
    #[arg(value_name = "PATH", required = true)]
    paths: Vec<String>,
}

impl MbArgs {
    pub(crate) async fn run(self, session: &Session) -> Result<(), Error> {
        let create = async |path: &str| {
            let region = match session.parse_location(path) {
                // Require an explicit local path, so that a mistyped alias does not create a
                // directory.
                Location::Local(path)
                    if path.is_absolute() || path.starts_with(".") || path.starts_with("..") =>
                {
                    fs::create_dir_all(&path).map_err(Error::file(&path))?;
                    String::new()
                }
                // Scripts for MinIO run `mb NAME` inside a drive, where the directory becomes a bucket.
                Location::Local(directory) if !path.contains('/') => {
                    fs::create_dir_all(&directory).map_err(Error::file(&directory))?;
                    session.warn(&format!(
                        "`{path}` has no alias, so it was created as a local directory."
                    ));
                    String::new()
                }
                _ => self.create(session, path).await?,
            };
            let record = json!({ "bucket": path, "region": region });
            session
                .output
                .print(record, format!("Bucket created successfully `{path}`."))
        };
        session.for_each(&self.paths, create).await
    }

    /// Creates the bucket, and a folder marker if the path has a key. Returns the region.
    async fn create(&self, session: &Session, path: &str) -> Result<String, Error> {
        let (client, target) = session.resolve_bucket(path)?;
        let region = client.select_region(&target.bucket, self.region.as_deref());
        // Try the folder first: the user may be allowed to write objects but not create buckets.
        let folder = RemotePath {
            key: format!("{}/", target.key.trim_end_matches('/')),
            ..target.clone()
        };
        let folder = CopyOptions::default().new_upload(session, &folder, HeaderMap::new())?;
        if !target.key.is_empty() {
            match folder.put_empty().await {
                Err(error) if error.code() == "NoSuchBucket" => {}
                result => return result.map(|_| region),
            }
        }
        let mut request = buckets::create_request(&target.bucket, &region);
        if self.with_lock {
            request = request.header(
                "x-amz-bucket-object-lock-enabled",
                HeaderValue::from_static("true"),
            );
        }
        match client.send(&request).await {
            Err(error) if self.ignore_existing && error.code().starts_with("BucketAlready") => {}
            result => drop(result?),
        }
        if self.with_versioning {
            let document = versioning_configuration(Some(Versioning::Enabled));
            let request = ApiRequest::new(Method::PUT, &target.bucket, "").query("versioning", "");
            client
                .send(&request.body(document).with_content_md5())
                .await?;
        }
        if !target.key.is_empty() {
            folder.put_empty().await?;
        }
        Ok(region)
    }
}

/// Arguments of `rb`.
#[derive(Args)]
pub(crate) struct RbArgs {
    /// Also delete the bucket's contents, including all versions.
    #[arg(long)]
    force: bool,
    /// With --force, allow removing all buckets of a server.
    #[arg(long)]
    dangerous: bool,
    /// ALIAS/BUCKET.
    #[arg(value_name = "PATH", required = true)]
    paths: Vec<String>,
}

impl RbArgs {
    pub(crate) async fn run(self, session: &Session) -> Result<(), Error> {
        let remove = async |path: &str| {
            let target = session.parse_remote(path)?;
            let client = session.client(&target.alias)?;
            let buckets = match (target.bucket.as_str(), self.force && self.dangerous) {
                ("", true) => {
                    let all = client.list_buckets().await?;
                    all.into_iter()
                        .map(|(name, _)| target.join(&name))
                        .collect()
                }
                ("", false) => {
                    return Err(Error::Usage(format!(
                        "`{target}` refers to all buckets: specify one, or add --force \
                         --dangerous"
                    )));
                }
                _ if !target.key.is_empty() => {
                    return Err(Error::Usage(format!(
                        "`{target}` is not a bucket: use `rm` to remove objects"
                    )));
                }
                _ => vec![target],
            };
            for bucket in buckets {
                if self.force {
                    super::replicate::check_keeps_replicas(session, &bucket.to_string()).await?;
                    match empty_bucket(&client, &bucket).await {
                        Err(error) if error.code() == "NoSuchBucket" => continue,
                        emptied => emptied?,
                    }
                }
                client
                    .send_delete(&ApiRequest::new(Method::DELETE, &bucket.bucket, ""))
                    .await?;
                let record = json!({ "bucket": bucket.to_string() });
                session
                    .output
                    .print(record, format!("Removed `{bucket}` successfully."))?;
            }
            Ok(())
        };
        session.for_each(&self.paths, remove).await
    }
}
