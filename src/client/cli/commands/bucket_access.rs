//! `public-access` and `ownership`: manage the bucket settings that restrict public policies and
//! ACLs.

use clap::{Args, Subcommand, ValueEnum};
use http::Method;
use s3_client::ApiRequest;
use s3_types::{
    ObjectOwnership, PublicAccessBlock, S3Error, ownership_controls, parse_ownership_controls,
    parse_public_access_block, public_access_block_configuration,
};
use serde_json::json;

use crate::error::Error;
use crate::session::Session;

/// A sub-resource of a bucket.
struct Setting {
    query: &'static str,
    /// Its name in messages.
    title: &'static str,
    /// The error code for a bucket that lacks it.
    missing_code: &'static str,
}

const PUBLIC_ACCESS_BLOCK: Setting = Setting {
    query: "publicAccessBlock",
    title: "public access block",
    missing_code: "NoSuchPublicAccessBlockConfiguration",
};

const OWNERSHIP: Setting = Setting {
    query: "ownershipControls",
    title: "object ownership",
    missing_code: "OwnershipControlsNotFoundError",
};

/// The bucket that a command applies to.
#[derive(Args)]
pub(crate) struct BucketPath {
    /// ALIAS/BUCKET.
    path: String,
}

/// Subcommands of `public-access`.
#[derive(Subcommand)]
pub(crate) enum PublicAccessCommand {
    /// Replace a bucket's public access block. Without flags, all four settings are turned on.
    Set {
        #[command(flatten)]
        bucket: BucketPath,
        /// Reject requests with a public ACL.
        #[arg(long)]
        block_public_acls: bool,
        /// Ignore public ACLs.
        #[arg(long)]
        ignore_public_acls: bool,
        /// Reject new public bucket policies.
        #[arg(long)]
        block_public_policy: bool,
        /// Deny anonymous requests while the bucket policy is public.
        #[arg(long)]
        restrict_public_buckets: bool,
    },
    /// Show a bucket's public access block.
    Get(BucketPath),
    /// Remove a bucket's public access block.
    Remove(BucketPath),
}

/// Subcommands of `ownership`.
#[derive(Subcommand)]
pub(crate) enum OwnershipCommand {
    /// Set a bucket's object ownership.
    Set {
        #[command(flatten)]
        bucket: BucketPath,
        /// BucketOwnerEnforced rejects requests that set an ACL. The other values enable ACLs.
        #[arg(ignore_case = true)]
        ownership: OwnershipArg,
    },
    /// Show a bucket's object ownership.
    Get(BucketPath),
    /// Remove a bucket's ownership controls.
    Remove(BucketPath),
}

/// The values of [`ObjectOwnership`].
#[derive(Clone, Copy, ValueEnum)]
#[value(rename_all = "verbatim")]
pub(crate) enum OwnershipArg {
    BucketOwnerEnforced,
    BucketOwnerPreferred,
    ObjectWriter,
}

impl PublicAccessCommand {
    pub(crate) async fn run(self, session: &Session) -> Result<(), Error> {
        let setting = PUBLIC_ACCESS_BLOCK;
        match self {
            Self::Set {
                bucket,
                block_public_acls: acls,
                ignore_public_acls: ignore,
                block_public_policy: policy,
                restrict_public_buckets: restrict,
            } => {
                let all = !(acls || ignore || policy || restrict);
                let document = public_access_block_configuration(PublicAccessBlock {
                    block_public_acls: acls || all,
                    ignore_public_acls: ignore || all,
                    block_public_policy: policy || all,
                    restrict_public_buckets: restrict || all,
                });
                setting.write(session, &bucket, Some(document)).await
            }
            Self::Remove(bucket) => setting.write(session, &bucket, None).await,
            Self::Get(bucket) => {
                let block = setting.read(session, &bucket, parse_public_access_block);
                let Some(block) = block.await? else {
                    return setting.print_missing(session);
                };
                let record = json!({
                    "BlockPublicAcls": block.block_public_acls,
                    "IgnorePublicAcls": block.ignore_public_acls,
                    "BlockPublicPolicy": block.block_public_policy,
                    "RestrictPublicBuckets": block.restrict_public_buckets,
                });
                let fields = record.as_object().into_iter().flatten();
                let lines: Vec<_> = fields.map(|(name, on)| format!("{name}: {on}")).collect();
                let record = json!({ "publicAccessBlock": record });
                session.output.print(record, lines.join("\n"))
            }
        }
    }
}

impl OwnershipCommand {
    pub(crate) async fn run(self, session: &Session) -> Result<(), Error> {
        let setting = OWNERSHIP;
        match self {
            Self::Set { bucket, ownership } => {
                let document = ownership_controls(match ownership {
                    OwnershipArg::BucketOwnerEnforced => ObjectOwnership::BucketOwnerEnforced,
                    OwnershipArg::BucketOwnerPreferred => ObjectOwnership::BucketOwnerPreferred,
                    OwnershipArg::ObjectWriter => ObjectOwnership::ObjectWriter,
                });
                setting.write(session, &bucket, Some(document)).await
            }
            Self::Remove(bucket) => setting.write(session, &bucket, None).await,
            Self::Get(bucket) => {
                let ownership = setting.read(session, &bucket, parse_ownership_controls);
                match ownership.await?.map(ObjectOwnership::as_str) {
                    Some(name) => session.output.print(json!({ "ownership": name }), name),
                    None => setting.print_missing(session),
                }
            }
        }
    }
}

/// Returns whether the object ownership of a bucket enables ACLs; `false` if it cannot be read.
pub(super) async fn has_acls(session: &Session, path: &str) -> bool {
    let bucket = BucketPath {
        path: path.to_owned(),
    };
    let ownership = OWNERSHIP
        .read(session, &bucket, parse_ownership_controls)
        .await;
    matches!(ownership, Ok(Some(ownership)) if ownership.enables_acls())
}

impl Setting {
    /// Replaces the setting, or removes it if there is no document.
    async fn write(
        &self,
        session: &Session,
        bucket: &BucketPath,
        document: Option<String>,
    ) -> Result<(), Error> {
        let (client, target) = session.resolve_bucket(&bucket.path)?;
        let request = |method| ApiRequest::new(method, &target.bucket, "").query(self.query, "");
        let (request, verb) = match document {
            Some(document) => (
                request(Method::PUT).body(document).with_content_md5(),
                "Set",
            ),
            None => (request(Method::DELETE), "Removed"),
        };
        client.send(&request).await?;
        let line = format!("{verb} the {} of `{}`.", self.title, bucket.path);
        session.output.print(json!({}), line)
    }

    /// Returns the parsed setting, or `None` if the bucket lacks it.
    async fn read<T>(
        &self,
        session: &Session,
        bucket: &BucketPath,
        parse: fn(&[u8]) -> Result<T, S3Error>,
    ) -> Result<Option<T>, Error> {
        let (client, target) = session.resolve_bucket(&bucket.path)?;
        let request = ApiRequest::new(Method::GET, &target.bucket, "").query(self.query, "");
        match client.send(&request).await {
            Err(error) if error.code() == self.missing_code => Ok(None),
            response => parse(&response?.body)
                .map(Some)
                .map_err(|error| Error::InvalidResponse(error.to_string())),
        }
    }

    fn print_missing(&self, session: &Session) -> Result<(), Error> {
        let line = format!("No {} is set.", self.title);
        session.output.print(json!({ "status": "not found" }), line)
    }
}
