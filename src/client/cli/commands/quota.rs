//! `quota` and the legacy `admin bucket quota`: manage the size and object limits of buckets, and
//! those that the buckets with one tag share.

use std::num::NonZeroU64;
use std::sync::Arc;

use admin_types::buckets::BucketQuota;
use admin_types::routes::{GetQuota, GetTagQuota, ListTagQuotas, SetQuota, SetTagQuota};
use admin_types::tenants::{TagQuota, TagQuotaStatus};
use clap::{Args, Subcommand};
use s3_client::S3Client;
use serde_json::json;

use crate::commands::find::parse_size;
use crate::error::Error;
use crate::location::RemotePath;
use crate::output::{Output, format_size, format_table, one_line};
use crate::session::Session;
use crate::tags;

/// Subcommands of `quota`.
#[derive(Subcommand)]
pub(crate) enum QuotaCommand {
    /// Set the hard quota of a bucket or tag. A limit that is omitted stays, and 0 removes it.
    Set {
        /// ALIAS/BUCKET, or ALIAS with --tag.
        path: String,
        /// Select the quota that all buckets with this tag share.
        #[arg(long, value_name = "KEY=VALUE", value_parser = parse_tag)]
        tag: Option<String>,
        /// Maximum size, such as 10GiB.
        #[arg(long, value_name = "SIZE", value_parser = parse_size, required_unless_present = "objects")]
        size: Option<u64>,
        /// Maximum number of versions, delete markers and open uploads.
        #[arg(long, value_name = "COUNT")]
        objects: Option<u64>,
    },
    /// Show the quota of a bucket or tag, and how much of it is used.
    Info {
        /// ALIAS/BUCKET, or ALIAS with --tag.
        path: String,
        /// Select the quota that all buckets with this tag share.
        #[arg(long, value_name = "KEY=VALUE", value_parser = parse_tag)]
        tag: Option<String>,
    },
    /// Remove the quota of a bucket or tag.
    Clear {
        /// ALIAS/BUCKET, or ALIAS with --tag.
        path: String,
        /// Select the quota that all buckets with this tag share.
        #[arg(long, value_name = "KEY=VALUE", value_parser = parse_tag)]
        tag: Option<String>,
    },
    /// List the quotas of tags, and how much of each is used.
    #[command(alias = "list")]
    Ls {
        /// Server alias.
        alias: String,
    },
}

/// Checks a bucket tag that is given as `KEY=VALUE`.
pub(crate) fn parse_tag(text: &str) -> Result<String, String> {
    admin_types::tenants::parse_tag(text).map(|_| text.to_owned())
}

impl QuotaCommand {
    pub(crate) async fn run(self, session: &Session) -> Result<(), Error> {
        let (path, tag, op, size, objects) = match self {
            Self::Set {
                path,
                tag,
                size,
                objects,
            } => (path, tag, "set", size, objects),
            Self::Info { path, tag } => (path, tag, "info", None, None),
            Self::Clear { path, tag } => (path, tag, "clear", Some(0), Some(0)),
            Self::Ls { alias } => return list_tags(&*connect(&alias, session)?, session).await,
        };
        if let Some(tag) = tag {
            let client = connect(&path, session)?;
            return run_for_tag(tag, op, [size, objects], &client, session).await;
        }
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
        let mut text = describe(&path, &quota);
        if op != "set" && !session.output.json {
            // Neither the server nor the caller's policy need support the requests for these.
            let shared = shared_quotas(&client, target).await.unwrap_or_default();
            if !shared.is_empty() && quota.size_limit().or(quota.object_limit()).is_none() {
                text = format!("`{path}` has no quota of its own.");
            }
            for status in &shared {
                text += &format!("\nIts tag {}", describe_tag(status));
            }
        }
        session.output.print(record, text)
    }
}

/// Returns the quotas of a bucket's tags.
async fn shared_quotas(
    client: &S3Client,
    mut bucket: RemotePath,
) -> Result<Vec<TagQuotaStatus>, Error> {
    let mut all = client.call(ListTagQuotas).await?;
    if !all.is_empty() {
        bucket.key.clear();
        let set = tags::read(client, &bucket, None).await?;
        all.retain(|status| {
            let mut pairs = set.pairs().iter();
            pairs.any(|(key, value)| {
                status.tag.split_once('=') == Some((key.as_str(), value.as_str()))
            })
        });
    }
    Ok(all)
}

/// Returns the client of an alias that names no bucket.
fn connect(alias: &str, session: &Session) -> Result<Arc<S3Client>, Error> {
    let remote = session.parse_remote(alias)?;
    if !remote.bucket.is_empty() {
        let message = "the quota of a tag spans buckets; give only the alias";
        return Err(Error::Usage(message.to_owned()));
    }
    session.client(&remote.alias)
}

/// Changes the size and object limits that are given, and prints the result.
async fn run_for_tag(
    tag: String,
    op: &str,
    [size, objects]: [Option<u64>; 2],
    client: &S3Client,
    session: &Session,
) -> Result<(), Error> {
    if op != "info" {
        let current = client.call(GetTagQuota { tag: tag.clone() }).await?;
        let quota = TagQuota {
            size: size.map_or(current.size, NonZeroU64::new),
            objects: objects.map_or(current.objects, NonZeroU64::new),
        };
        client
            .call_with(SetTagQuota { tag: tag.clone() }, &quota)
            .await?;
    }
    let all = client.call(ListTagQuotas).await?;
    let status = all.into_iter().find(|status| status.tag == tag);
    let status = TagQuotaStatus {
        tag,
        ..status.unwrap_or_default()
    };
    if !status.quota.is_unlimited() && status.buckets == 0 {
        Output::print_warning(&session.program, "no bucket has this tag yet");
    }
    let limits = limits_of(&status);
    let record = json!({
        "op": op,
        "tag": status.tag,
        "quota": limits.size,
        "type": "hard",
        "objects": limits.objects,
        "buckets": status.buckets,
        "used": status.used,
    });
    let text = format!("The tag {}", describe_tag(&status));
    session.output.print(record, text)
}

fn limits_of(status: &TagQuotaStatus) -> BucketQuota {
    BucketQuota {
        objects: Some(status.quota.objects.map_or(0, u64::from)),
        used: status.used,
        ..BucketQuota::new(status.quota.size.map(u64::from))
    }
}

fn describe_tag(status: &TagQuotaStatus) -> String {
    describe(&one_line(&status.tag), &limits_of(status))
}

async fn list_tags(client: &S3Client, session: &Session) -> Result<(), Error> {
    let all = client.call(ListTagQuotas).await?;
    let cell = |text: Option<String>| text.unwrap_or_else(|| "-".to_owned());
    let rows = all.iter().map(|status| {
        [
            status.tag.clone(),
            status.buckets.to_string(),
            cell(status.used.map(|used| format_size(used.size))),
            cell(status.quota.size.map(|size| format_size(size.get()))),
            cell(status.used.map(|used| used.objects.to_string())),
            cell(status.quota.objects.map(|count| count.to_string())),
        ]
    });
    let heading = [
        "TAG",
        "BUCKETS",
        "SIZE",
        "SIZE LIMIT",
        "OBJECTS",
        "OBJECT LIMIT",
    ];
    let text = if all.is_empty() {
        "No tag has a quota.".to_owned()
    } else {
        format_table(heading, rows.collect())
    };
    session.output.print(json!({ "quotas": all }), text)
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
                tag: None,
                size: Some(size),
                objects: None,
            },
            None if clear => QuotaCommand::Clear { path, tag: None },
            None => QuotaCommand::Info { path, tag: None },
        };
        command.run(session).await
    }
}
