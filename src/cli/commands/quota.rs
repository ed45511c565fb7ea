//! `quota`, and what it was before, `admin bucket quota`: how much a bucket may hold.

use clap::{Args, Subcommand};
use http::Method;
use serde_json::{Value, json};

use crate::admin::AdminRequest;
use crate::commands::find::parse_size;
use crate::error::Error;
use crate::output::format_size;
use crate::session::Session;

/// What is done about a quota.
#[derive(Subcommand)]
pub(crate) enum QuotaCommand {
    /// Let a bucket hold so much and no more.
    Set {
        /// ALIAS/BUCKET.
        path: String,
        /// How much, such as 10GiB.
        #[arg(long, value_name = "SIZE", value_parser = parse_size)]
        size: u64,
    },
    /// Say how much a bucket may hold.
    Info {
        /// ALIAS/BUCKET.
        path: String,
    },
    /// Let a bucket hold as much as there is room.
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
                let kind = if bytes > 0 { "hard" } else { "" };
                let document = json!({ "quota": bytes, "size": bytes, "quotatype": kind });
                let set = request(Method::PUT, "set-bucket-quota").json(&document);
                set.send().await?;
                bytes
            }
            None => {
                let response: Value = request(Method::GET, "get-bucket-quota").read_json().await?;
                // Older servers know only the second name.
                let nonzero = |name: &str| response[name].as_u64().filter(|bytes| *bytes > 0);
                nonzero("size").or_else(|| nonzero("quota")).unwrap_or(0)
            }
        };
        let record = json!({ "op": op, "bucket": target.bucket, "quota": quota, "type": "hard" });
        session.output.print(
            record,
            match quota {
                0 => format!("`{path}` has no quota."),
                quota => format!("`{path}` may hold {}.", format_size(quota)),
            },
        )
    }
}

/// What `quota` was before.
#[derive(Subcommand)]
pub(crate) enum LegacyBucketCommand {
    /// Let a bucket hold so much and no more, or say how much that is.
    Quota(LegacyQuotaArgs),
}

/// Of which bucket, and how much.
#[derive(Args)]
pub(crate) struct LegacyQuotaArgs {
    /// ALIAS/BUCKET.
    path: String,
    /// How much, such as 10GiB.
    #[arg(long, value_name = "SIZE", value_parser = parse_size, conflicts_with = "clear")]
    hard: Option<u64>,
    /// Let it hold as much as there is room.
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
