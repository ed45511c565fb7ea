//! `mb` and `rb`: buckets come and go.

use std::fs;

use clap::Args;
use http::{HeaderValue, Method};
use s3wire::{Versioning, versioning_configuration};
use serde_json::json;

use crate::ask::Ask;
use crate::buckets;
use crate::commands::rm::empty;
use crate::error::Error;
use crate::place::Place;
use crate::session::Session;

/// Makes buckets.
#[derive(Args)]
pub(crate) struct Mb {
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

impl Mb {
    pub(crate) async fn run(self, session: &Session) -> Result<(), Error> {
        for path in &self.paths {
            let region = match session.place(path) {
                // Else it is an alias that is missing, and no directory that is wanted.
                Place::Local(path)
                    if path.is_absolute() || path.starts_with(".") || path.starts_with("..") =>
                {
                    fs::create_dir_all(&path).map_err(Error::file(&path))?;
                    String::new()
                }
                _ => self.make(session, path).await?,
            };
            let record = json!({ "bucket": path, "region": region });
            session
                .say
                .tell(record, format!("Bucket created successfully `{path}`."))?;
        }
        Ok(())
    }

    /// Says in which region.
    async fn make(&self, session: &Session, path: &str) -> Result<String, Error> {
        let (server, at) = session.in_bucket(path)?;
        let region = server.locate(&at.bucket, self.region.as_deref());
        // Whoever may write there need not be let make buckets.
        let folder = Ask::new(
            Method::PUT,
            &at.bucket,
            &format!("{}/", at.key.trim_end_matches('/')),
        );
        if !at.key.is_empty() {
            match server.ask(&folder).await {
                Err(error) if error.code() == "NoSuchBucket" => {}
                made => return made.map(|_| region),
            }
        }
        let mut ask = buckets::make(&at.bucket, &region);
        if self.with_lock {
            ask = ask.header(
                "x-amz-bucket-object-lock-enabled",
                HeaderValue::from_static("true"),
            );
        }
        match server.ask(&ask).await {
            Err(error) if self.ignore_existing && error.code().starts_with("BucketAlready") => {}
            made => drop(made?),
        }
        if self.with_versioning {
            let document = versioning_configuration(Some(Versioning::Enabled));
            let ask = Ask::new(Method::PUT, &at.bucket, "").query("versioning", "");
            server.ask(&ask.body(document).summed()).await?;
        }
        if !at.key.is_empty() {
            server.ask(&folder).await?;
        }
        Ok(region)
    }
}

/// Removes buckets.
#[derive(Args)]
pub(crate) struct Rb {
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

impl Rb {
    pub(crate) async fn run(self, session: &Session) -> Result<(), Error> {
        for path in &self.paths {
            let at = session.remote(path)?;
            let server = session.server(&at.alias)?;
            let buckets = match (at.bucket.as_str(), self.force && self.dangerous) {
                ("", true) => {
                    let all = buckets::all(&server).await?;
                    all.into_iter().map(|(name, _)| at.join(&name)).collect()
                }
                ("", false) => {
                    return Err(Error::Usage(format!(
                        "`{at}` is a whole server: name a bucket, or add --force --dangerous"
                    )));
                }
                _ if !at.key.is_empty() => {
                    return Err(Error::Usage(format!(
                        "`{at}` is more than a bucket: `rm` removes what is in one"
                    )));
                }
                _ => vec![at],
            };
            for bucket in buckets {
                if self.force {
                    empty(&server, &bucket).await?;
                }
                server
                    .ask(&Ask::new(Method::DELETE, &bucket.bucket, ""))
                    .await?;
                let record = json!({ "bucket": bucket.to_string() });
                session
                    .say
                    .tell(record, format!("Removed `{bucket}` successfully."))?;
            }
        }
        Ok(())
    }
}
