//! `quota` and the legacy `admin bucket quota`: manage the size and object limits of buckets.

use admin_types::buckets::BucketQuota;
use admin_types::routes::{GetQuota, SetQuota};
use clap::{Args, Subcommand};
use serde_json::json;

use crate::commands::find::parse_size;
use crate::error::Error;
use crate::output::format_size;
use crate::session::Session;

/// Subcommands of `quota`.
#[derive(Subcommand)]
pub(crate) enum QuotaCommand {
    /// Set a bucket's hard quota. A limit that is omitted stays, and 0 removes it.
    Set {
        /// ALIAS/BUCKET.
        path: String,
        /// Maximum bucket size, such as 10GiB.
        #[arg(long, value_name = "SIZE", value_parser = parse_size, required_unless_present = "objects")]
        size: Option<u64>,
        /// Maximum number of versions, delete markers and open uploads.
        #[arg(long, value_name = "COUNT")]
        objects: Option<u64>,
    },
    /// Show a bucket's quota and how much of it is used.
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
        let (path, op, size, objects) = match self {
            Self::Set {
                path,
                size,
                objects,
            } => (path, "set", size, objects),
            Self::Info { path } => (path, "info", None, None),
            Self::Clear { path } => (path, "clear", Some(0), Some(0)),
        };
        let (client, target) = session.resolve_bucket(&path)?;
        let get = |with_usage| {
            let bucket = target.bucket.clone();
            client.call(GetQuota { bucket, with_usage })
        };
        let quota = if op == "info" {
            get(true).await?
        } else {
            let mut size = size;
            if op == "set" && objects.is_some() {
                let current = get(false).await?;
                if current.objects.is_none() {
                    let message = "the server does not support object limits; omit --objects";
                    return Err(Error::Usage(message.to_owned()));
                }
                size = size.or(current.size_limit());
            }
            let quota = BucketQuota {
                objects,
                ..BucketQuota::new(size.filter(|bytes| *bytes > 0))
            };
            let bucket = target.bucket.clone();
            client.call_with(SetQuota { bucket }, &quota).await?;
            quota
        };
        let record = json!({
            "op": op,
            "bucket": target.bucket,
            "quota": quota.size_limit().unwrap_or(0),
            "type": "hard",
            "objects": quota.objects,
            "used": quota.used,
        });
        session.output.print(record, describe(&path, &quota))
    }
}

fn describe(path: &str, quota: &BucketQuota) -> String {
    let limits = match (quota.size_limit().map(format_size), quota.object_limit()) {
        (None, None) if quota.objects.is_none() => return format!("`{path}` has no size limit."),
        (None, None) => return format!("`{path}` has no quota."),
        (Some(size), None) => size,
        (None, Some(objects)) => format_objects(objects),
        (Some(size), Some(objects)) => format!("{size} and {}", format_objects(objects)),
    };
    let used = quota.used.filter(|used| used.size > 0).map(|used| {
        format!(
            " Used: {} and {}.",
            format_size(used.size),
            format_objects(used.objects)
        )
    });
    format!(
        "`{path}` has a quota of {limits}.{}",
        used.unwrap_or_default()
    )
}

fn format_objects(count: u64) -> String {
    format!("{count} {}", if count == 1 { "object" } else { "objects" })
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
            Some(size) => QuotaCommand::Set {
                path,
                size: Some(size),
                objects: None,
            },
            None if clear => QuotaCommand::Clear { path },
            None => QuotaCommand::Info { path },
        };
        command.run(session).await
    }
}
