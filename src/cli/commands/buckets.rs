//! `mb` and `rb`: buckets come and go.

use std::fs;

use clap::Args;
use http::{HeaderValue, Method};
use s3_types::{Versioning, versioning_configuration};
use serde_json::json;

use crate::buckets;
use crate::commands::rm::empty_bucket;
use crate::error::Error;
use crate::location::Location;
use crate::request::ApiRequest;
use crate::session::Session;

/// Makes buckets.
#[derive(Args)]
pub(crate) struct MbArgs {
    /// One that is there already is no failure.
    #[arg(short = 'p', long)]
    ignore_existing: bool,
    /// Where, for servers that have regions.
    #[arg(long)]
    region: Option<String>,
    /// Objects can be locked against removal.
    #[arg(short = 'l', long, alias = "with-locks")]
    with_lock: bool,
    /// Objects keep their versions.
    #[arg(long)]
    with_versioning: bool,
    /// ALIAS/BUCKET, ALIAS/BUCKET/FOLDER, or a directory.
    #[arg(value_name = "PATH", required = true)]
    paths: Vec<String>,
}

impl MbArgs {
    pub(crate) async fn run(self, session: &Session) -> Result<(), Error> {
        for path in &self.paths {
            let region = match session.parse_location(path) {
                // Else it is an alias that is missing, and no directory that is wanted.
                Location::Local(path)
                    if path.is_absolute() || path.starts_with(".") || path.starts_with("..") =>
                {
                    fs::create_dir_all(&path).map_err(Error::file(&path))?;
                    String::new()
                }
                _ => self.create(session, path).await?,
            };
            let record = json!({ "bucket": path, "region": region });
            session
                .output
                .print(record, format!("Bucket created successfully `{path}`."))?;
        }
        Ok(())
    }

    /// Says in which region.
    async fn create(&self, session: &Session, path: &str) -> Result<String, Error> {
        let (client, target) = session.resolve_bucket(path)?;
        let region = client.select_region(&target.bucket, self.region.as_deref());
        // Whoever may write there need not be let make buckets.
        let folder = ApiRequest::new(
            Method::PUT,
            &target.bucket,
            &format!("{}/", target.key.trim_end_matches('/')),
        );
        if !target.key.is_empty() {
            match client.send(&folder).await {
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
            client.send(&folder).await?;
        }
        Ok(region)
    }
}

/// Removes buckets.
#[derive(Args)]
pub(crate) struct RbArgs {
    /// Also what is in them, all versions of it.
    #[arg(long)]
    force: bool,
    /// Also all buckets of a server.
    #[arg(long)]
    dangerous: bool,
    /// ALIAS/BUCKET.
    #[arg(value_name = "PATH", required = true)]
    paths: Vec<String>,
}

impl RbArgs {
    pub(crate) async fn run(self, session: &Session) -> Result<(), Error> {
        for path in &self.paths {
            let target = session.parse_remote(path)?;
            let client = session.client(&target.alias)?;
            let buckets = match (target.bucket.as_str(), self.force && self.dangerous) {
                ("", true) => {
                    let all = buckets::list(&client).await?;
                    all.into_iter()
                        .map(|(name, _)| target.join(&name))
                        .collect()
                }
                ("", false) => {
                    return Err(Error::Usage(format!(
                        "`{target}` is a whole server: name a bucket, or add --force --dangerous"
                    )));
                }
                _ if !target.key.is_empty() => {
                    return Err(Error::Usage(format!(
                        "`{target}` is more than a bucket: `rm` removes what is in one"
                    )));
                }
                _ => vec![target],
            };
            for bucket in buckets {
                if self.force {
                    empty_bucket(&client, &bucket).await?;
                }
                client
                    .send(&ApiRequest::new(Method::DELETE, &bucket.bucket, ""))
                    .await?;
                let record = json!({ "bucket": bucket.to_string() });
                session
                    .output
                    .print(record, format!("Removed `{bucket}` successfully."))?;
            }
        }
        Ok(())
    }
}
