//! `quota` and the legacy `admin bucket quota`: manage bucket size limits.

use admin_types::buckets::BucketQuota;
use clap::{Args, Subcommand};
use http::Method;
use s3_client::AdminRequest;
use serde_json::json;

use crate::commands::find::parse_size;
use crate::error::Error;
use crate::output::format_size;
use crate::session::Session;

/// Subcommands of `quota`.
#[derive(Subcommand)]
pub(crate) enum QuotaCommand {
    /// Set a bucket's hard quota.
    Set {
        /// ALIAS/BUCKET.
        path: String,
        /// Maximum bucket size, such as 10GiB.
        #[arg(long, value_name = "SIZE", value_parser = parse_size)]
        size: u64,
    },
    /// Show a bucket's quota.
    Info {
        /// ALIAS/BUCKET.
        path: String,
    },
    /// Remove a bucket's quota.
    Clear {
        /// ALIAS/BUCKET.
        path: String,
    },
}

impl QuotaCommand {
    pub(crate) async fn run(self, session: &Session) -> Result<(), Error> {
        let (path, op, requested) = match self {
            Self::Set { path, size } => (path, "set", Some(size)),
            Self::Info { path } => (path, "info", None),
            Self::Clear { path } => (path, "clear", Some(0)),
        };
        let (client, target) = session.resolve_bucket(&path)?;
        let request = |method, route| {
            AdminRequest::new(&client, method, route).query("bucket", &target.bucket)
        };
        let quota = match requested {
            Some(bytes) => {
                let document = BucketQuota::new((bytes > 0).then_some(bytes));
                let set = request(Method::PUT, "set-bucket-quota").json(&document);
                set.send().await?;
                bytes
            }
            None => {
                let response: BucketQuota =
                    request(Method::GET, "get-bucket-quota").read_json().await?;
                response.size_limit().unwrap_or(0)
            }
        };
        let record = json!({ "op": op, "bucket": target.bucket, "quota": quota, "type": "hard" });
        session.output.print(
            record,
            match quota {
                0 => format!("`{path}` has no quota."),
                quota => format!("`{path}` has a quota of {}.", format_size(quota)),
            },
        )
    }
}

/// Subcommands of the legacy `admin bucket`.
#[derive(Subcommand)]
pub(crate) enum LegacyBucketCommand {
    /// Set, show or remove a bucket's quota.
    Quota(LegacyQuotaArgs),
}

/// Arguments of `admin bucket quota`.
#[derive(Args)]
pub(crate) struct LegacyQuotaArgs {
    /// ALIAS/BUCKET.
    path: String,
    /// Maximum bucket size, such as 10GiB.
    #[arg(long, value_name = "SIZE", value_parser = parse_size, conflicts_with = "clear")]
    hard: Option<u64>,
    /// Remove the quota.
    #[arg(long)]
    clear: bool,
}

impl LegacyBucketCommand {
    pub(crate) async fn run(self, session: &Session) -> Result<(), Error> {
        let Self::Quota(LegacyQuotaArgs { path, hard, clear }) = self;
        let command = match hard {
            Some(size) => QuotaCommand::Set { path, size },
            None if clear => QuotaCommand::Clear { path },
            None => QuotaCommand::Info { path },
        };
        command.run(session).await
    }
}
