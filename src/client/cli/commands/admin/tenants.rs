//! `admin limit` and `admin top`: rate limits, and the busiest users and buckets.

use std::num::NonZeroU64;

use admin_types::routes::{
    ListRateLimits, ListTopBuckets, ListTopUsers, RemoveRateLimit, SetRateLimit,
};
use admin_types::tenants::{Activity, CallerClass, RateLimit, RateLimits};
use clap::{ArgGroup, Args, Subcommand, ValueEnum};
use s3_client::S3Client;
use serde_json::json;

use crate::commands::find::parse_size;
use crate::error::Error;
use crate::output::{format_size, format_table};
use crate::session::Session;

/// Subcommands of `admin limit`.
#[derive(Subcommand)]
pub(crate) enum LimitCommand {
    /// Replace the limits of a user or bucket. They apply to all nodes together.
    #[command(group = ArgGroup::new("limits").required(true).multiple(true))]
    Set {
        /// Server alias.
        alias: String,
        #[command(flatten)]
        subject: SubjectArgs,
        /// S3 requests per second. Further requests fail with SlowDown.
        #[arg(long, group = "limits")]
        requests: Option<NonZeroU64>,
        /// Bytes per second, such as 50MiB, for uploads and downloads together.
        #[arg(long, group = "limits", value_parser = parse_bandwidth)]
        bandwidth: Option<NonZeroU64>,
        /// Exempt the user or bucket from the default limits.
        #[arg(long, group = "limits", conflicts_with_all = ["requests", "bandwidth"])]
        unlimited: bool,
    },
    /// List the limits.
    #[command(alias = "list")]
    Ls {
        /// Server alias.
        alias: String,
    },
    /// Remove the limits of a user or bucket, so that the default applies.
    #[command(alias = "remove")]
    Rm {
        /// Server alias.
        alias: String,
        #[command(flatten)]
        subject: SubjectArgs,
    },
}

/// Selects a user or a bucket.
#[derive(Args)]
#[group(required = true, multiple = false)]
pub(crate) struct SubjectArgs {
    /// A user with their access keys and sessions, or '*' for the default of each user.
    #[arg(long)]
    user: Option<String>,
    /// A bucket, or '*' for the default of each bucket.
    #[arg(long)]
    bucket: Option<String>,
}

impl SubjectArgs {
    /// Sets or removes the limit, and reports it.
    async fn change(
        &self,
        limit: Option<RateLimit>,
        client: &S3Client,
        session: &Session,
    ) -> Result<(), Error> {
        let (scope, name) = match &self.user {
            Some(user) => ("user", user.as_str()),
            None => ("bucket", self.bucket.as_deref().unwrap_or_default()),
        };
        let user = self.user.clone();
        let bucket = user.is_none().then(|| name.to_owned());
        let line = if let Some(limit) = limit {
            client
                .call_with(SetRateLimit { user, bucket }, &limit)
                .await?;
            format!(
                "Set the limit of {scope} `{name}`: {}.",
                format_limit(limit)
            )
        } else {
            client.call(RemoveRateLimit { user, bucket }).await?;
            format!("Removed the limit of {scope} `{name}`.")
        };
        session
            .output
            .print(json!({ scope: name, "limit": limit }), line)
    }
}

impl LimitCommand {
    pub(crate) async fn run(self, session: &Session) -> Result<(), Error> {
        let (Self::Set { alias, .. } | Self::Ls { alias } | Self::Rm { alias, .. }) = &self;
        let client = session.client(&session.parse_remote(alias)?.alias)?;
        match self {
            Self::Set {
                subject,
                requests,
                bandwidth,
                ..
            } => {
                let limit = RateLimit {
                    requests,
                    bandwidth,
                };
                subject.change(Some(limit), &client, session).await
            }
            Self::Rm { subject, .. } => subject.change(None, &client, session).await,
            Self::Ls { .. } => {
                let limits = client.call(ListRateLimits).await?;
                session.output.print(json!(limits), format_limits(&limits))
            }
        }
    }
}

/// Arguments of `admin top`.
#[derive(Args)]
pub(crate) struct TopArgs {
    /// What to rank.
    kind: TopKind,
    /// Server alias.
    alias: String,
    /// Number of rows, up to 100.
    #[arg(long, default_value_t = 20)]
    count: usize,
}

#[derive(Clone, Copy, ValueEnum)]
enum TopKind {
    Users,
    Buckets,
}

impl TopArgs {
    pub(crate) async fn run(self, session: &Session) -> Result<(), Error> {
        let client = session.client(&session.parse_remote(&self.alias)?.alias)?;
        let (mut report, title) = match self.kind {
            TopKind::Users => (client.call(ListTopUsers).await?, "USER"),
            TopKind::Buckets => (client.call(ListTopBuckets).await?, "BUCKET"),
        };
        report.entries.truncate(self.count);
        let heading = [
            title,
            "CALLER",
            "REQUESTS/S",
            "BANDWIDTH",
            "REJECTED/S",
            "ACTIVE",
            "LIMIT",
        ];
        let mut lines = vec![format_table(
            heading,
            report.entries.iter().map(activity_row).collect(),
        )];
        let unreachable = report.unreachable_nodes.iter();
        lines.extend(unreachable.map(|node| format!("Warning: {node} did not respond.")));
        session.output.print(json!(report), lines.join("\n"))
    }
}

fn parse_bandwidth(text: &str) -> Result<NonZeroU64, String> {
    let bytes = parse_size(text.strip_suffix("/s").unwrap_or(text))?;
    NonZeroU64::new(bytes).ok_or_else(|| "expected more than 0 bytes".to_owned())
}

#[expect(
    clippy::cast_possible_truncation,
    clippy::cast_sign_loss,
    reason = "the cast saturates"
)]
fn activity_row(entry: &Activity) -> [String; 7] {
    let name = match entry.subject.class {
        CallerClass::Anonymous if entry.subject.name.is_empty() => "-",
        _ => display_name(&entry.subject.name),
    };
    [
        name.to_owned(),
        entry.subject.class.name().to_owned(),
        format!("{:.1}", entry.requests),
        format!("{}/s", format_size(entry.bandwidth as u64)),
        format!("{:.1}", entry.rejected),
        entry.active.to_string(),
        format_limit(entry.limit),
    ]
}

fn display_name(name: &str) -> &str {
    match name {
        "" => RateLimits::ROOT,
        RateLimits::DEFAULT => "* (default)",
        _ => name,
    }
}

fn format_limit(limit: RateLimit) -> String {
    let requests = limit.requests.map(|count| format!("{count} requests/s"));
    let bandwidth = limit
        .bandwidth
        .map(|bytes| format!("{}/s", format_size(bytes.get())));
    let parts = requests.into_iter().chain(bandwidth);
    parts
        .reduce(|left, right| format!("{left}, {right}"))
        .unwrap_or_else(|| "unlimited".to_owned())
}

fn format_limits(limits: &RateLimits) -> String {
    if limits.is_empty() {
        return "No rate limit is set.".to_owned();
    }
    let mut rows = Vec::new();
    for (scope, entries) in [("user", &limits.users), ("bucket", &limits.buckets)] {
        for (name, limit) in entries {
            rows.push([
                scope.to_owned(),
                display_name(name).to_owned(),
                format_limit(*limit),
            ]);
        }
    }
    format_table(["TYPE", "NAME", "LIMIT"], rows)
}
