//! `replicate verify` and `replicate restore`.

use std::sync::Arc;

use admin_types::replication::BucketTarget;
use clap::Args;
use migrate::{Comparison, FindingKind, Progress, Remedy, STATE_BUCKET, SiteBucket};
use s3_client::{S3Client, now};
use serde_json::json;
use types::Timestamp;

use super::Source;
use crate::commands::migrate::{connect, counters, print_summary, run_reported};
use crate::commands::parse_rewind;
use crate::commands::standby::Site;
use crate::error::Error;
use crate::session::Session;

/// Arguments of `replicate verify`.
#[derive(Args)]
pub(crate) struct VerifyArgs {
    /// The correct copy, as ALIAS[/BUCKET[/PREFIX]].
    source: String,
    /// The other copy, as ALIAS[/BUCKET] (default: the standby or the remote target of SOURCE).
    target: Option<String>,
    /// Copy the versions, tags and locks that TARGET lacks.
    #[arg(long)]
    repair: bool,
    /// Also delete the replicas of versions that SOURCE lacks, and lift locks that it has lifted.
    #[arg(long, requires = "repair")]
    remove: bool,
    /// Accept versions that only TARGET has, as after lifecycle rules or unreplicated deletions.
    #[arg(long, conflicts_with = "remove")]
    ignore_extra: bool,
    /// Expect every object at TARGET, even if the replication rules of SOURCE skip it.
    #[arg(long)]
    all_objects: bool,
    /// Also read every version from both sites and compare the data.
    #[arg(long)]
    verify_bytes: bool,
}

/// Arguments of `replicate restore`.
#[derive(Args)]
pub(crate) struct RestoreArgs {
    /// The copy that has the versions, as ALIAS[/BUCKET[/PREFIX]].
    from: String,
    /// The copy that lacks them, as ALIAS[/BUCKET]. Its buckets must exist.
    to: String,
    /// Only restore versions that were written at or after this date, or this long ago.
    #[arg(long, value_name = "TIME", value_parser = parse_time)]
    since: Option<Timestamp>,
    /// Only restore versions that were written before this date, or this long ago.
    #[arg(long, value_name = "TIME", value_parser = parse_time)]
    before: Option<Timestamp>,
    /// Only list the versions.
    #[arg(long)]
    dry_run: bool,
}

fn parse_time(text: &str) -> Result<Timestamp, &'static str> {
    parse_rewind(text, now())
}

/// Returns one comparison per bucket, which only reports.
async fn pair_buckets(
    session: &Session,
    source: &str,
    target: &str,
) -> Result<Vec<Comparison>, Error> {
    let from = session.parse_remote(source)?;
    let to = session.parse_remote(target)?;
    if from.bucket.is_empty() && !to.bucket.is_empty() || !to.key.is_empty() && to.key != from.key {
        return Err(Error::Usage(format!(
            "`{target}` does not correspond to `{source}`: versions keep their keys"
        )));
    }
    let source = connect(session, &from.alias)?;
    let target = connect(session, &to.alias)?;
    let mut names = vec![from.bucket];
    if names[0].is_empty() {
        let buckets = source.list_buckets().await?.into_iter();
        names = buckets
            .map(|(name, _)| name)
            .filter(|name| name != STATE_BUCKET)
            .collect();
    }
    let pair = |name: String| Comparison {
        target: SiteBucket {
            client: Arc::clone(&target),
            name: if to.bucket.is_empty() {
                &name
            } else {
                &to.bucket
            }
            .clone(),
        },
        source: SiteBucket {
            client: Arc::clone(&source),
            name,
        },
        prefix: from.key.clone(),
        since: Timestamp::default(),
        before: None,
        arn: None,
        remedy: Remedy::Report,
        compares_data: false,
        ignores_extra: false,
        expects_all: false,
    };
    Ok(names.into_iter().map(pair).collect())
}

async fn run_all(
    session: &Session,
    comparisons: Vec<Comparison>,
    extra_buckets: &[String],
) -> Result<Progress, Error> {
    run_reported(session.output, async |reporter| {
        for name in extra_buckets {
            reporter.report(
                FindingKind::Difference,
                format_args!("bucket {name}"),
                "exists only on the target",
            );
        }
        for comparison in comparisons {
            comparison.run(Arc::clone(&reporter)).await?;
        }
        Ok(())
    })
    .await
}

/// Returns the remote targets of a bucket.
async fn targets_of(client: &Arc<S3Client>, bucket: &str) -> Result<Vec<BucketTarget>, Error> {
    let source = Source {
        client: Arc::clone(client),
        bucket: bucket.to_owned(),
        prefix: String::new(),
    };
    Ok(source.fetch_targets().await?.0)
}

fn has_endpoint(url: &str, endpoint: &str) -> bool {
    url.trim_end_matches('/')
        .ends_with(&format!("://{endpoint}"))
}

/// Returns the path of the only copy that `source` is configured to have.
async fn find_target(session: &Session, source: &str) -> Result<String, Error> {
    let path = session.parse_remote(source)?;
    let client = session.client(&path.alias)?;
    let mut copies = Vec::new();
    if !path.bucket.is_empty() {
        let targets = targets_of(&client, &path.bucket).await?.into_iter();
        copies.extend(targets.map(|target| (target.endpoint, target.target_bucket)));
    }
    let site = Site::fetch(client).await.ok();
    let standby = site
        .as_ref()
        .and_then(|site| site.standby_url()?.split_once("://"));
    copies.extend(standby.map(|(_, endpoint)| (endpoint.to_owned(), path.bucket)));
    let [(endpoint, bucket)] = &copies[..] else {
        return Err(Error::Usage(format!(
            "`{source}` has {} targets: name the copy to compare it with",
            copies.len()
        )));
    };
    let mut aliases = session.config.aliases().into_iter();
    match aliases.find(|(_, alias)| has_endpoint(&alias.url, endpoint)) {
        Some((name, _)) => Ok(format!("{name}/{bucket}")),
        None => Err(Error::Usage(format!(
            "no alias has the address {endpoint}: create one with `alias set`, or name the target"
        ))),
    }
}

impl VerifyArgs {
    pub(super) async fn run(self, session: &Session) -> Result<(), Error> {
        let target = match &self.target {
            Some(target) => target.clone(),
            None => find_target(session, &self.source).await?,
        };
        let mut comparisons = pair_buckets(session, &self.source, &target).await?;
        for comparison in &mut comparisons {
            comparison.arn = self
                .check_relation(session, &comparison.source, &comparison.target)
                .await?;
            comparison.expects_all = self.all_objects;
            comparison.compares_data = self.verify_bytes;
            comparison.ignores_extra = self.ignore_extra;
            comparison.remedy = match (self.repair, self.remove) {
                (_, true) => Remedy::RepairAndRemove,
                (true, _) => Remedy::Repair,
                _ => Remedy::Report,
            };
        }
        let mut extra = Vec::new();
        if session.parse_remote(&self.source)?.bucket.is_empty() && !self.ignore_extra {
            let buckets = connect(session, &target)?
                .list_buckets()
                .await?
                .into_iter()
                .map(|(name, _)| name);
            extra.extend(buckets.filter(|name| {
                name != STATE_BUCKET
                    && comparisons
                        .iter()
                        .all(|comparison| comparison.source.name != *name)
            }));
        }
        let progress = run_all(session, comparisons, &extra).await?;
        let problems = progress.differences + progress.failures;
        let mut text = format!(
            "Compared {} versions; the rules skip {} of them.\n",
            progress.listed, progress.versions_skipped
        );
        if self.repair {
            text += &format!(
                "Repaired: {} copied, {} updated, {} removed.\n",
                progress.versions_copied, progress.versions_updated, progress.versions_removed
            );
        }
        let mut record = counters("summary", &progress);
        record["versionsListed"] = json!(progress.listed);
        record["versionsSkipped"] = json!(progress.versions_skipped);
        print_summary(
            session.output,
            record,
            &format!("{text}Differences: {problems}."),
            problems,
        )
    }

    /// Checks that the options suit the way in which `target` gets its versions. Returns its ARN if it
    /// is a remote target.
    async fn check_relation(
        &self,
        session: &Session,
        source: &SiteBucket,
        target: &SiteBucket,
    ) -> Result<Option<String>, Error> {
        let site = |bucket: &SiteBucket| Site::fetch(Arc::clone(&bucket.client));
        if let (Ok(primary), Ok(standby)) = tokio::join!(site(source), site(target))
            && standby.follows(&primary)
            && source.name == target.name
        {
            return Ok(None);
        }
        // A comparison needs no administrative rights.
        let mut targets = targets_of(&source.client, &source.name)
            .await
            .unwrap_or_default()
            .into_iter();
        let known = targets.find(|remote| {
            remote.target_bucket == target.name
                && has_endpoint(&target.client.url(), &remote.endpoint)
        });
        // A target without an enabled rule is not kept current, so its rules excuse nothing.
        let rules = Source::resolve(
            session,
            &format!("{}/{}", source.client.name(), source.name),
        )?
        .fetch_rules()
        .await
        .unwrap_or_default();
        let known = known.filter(|remote| {
            rules
                .iter()
                .any(|rule| rule.enabled && rule.target == remote.arn)
        });
        let obstacle = match &known {
            Some(remote) if remote.plain_s3 => {
                "assigns its own version IDs. Use `diff` and `replicate resync`"
            }
            None if self.repair => {
                "is neither the standby nor the target of an enabled rule, at least at this \
                 address. To copy missing versions, use `replicate restore`"
            }
            Some(_)
                if self.remove && !targets_of(&target.client, &target.name).await?.is_empty() =>
            {
                "has remote targets itself, so --remove could delete what it has yet to send"
            }
            _ => return Ok(known.map(|remote| remote.arn)),
        };
        Err(Error::Usage(format!(
            "`{}/{}` {obstacle}",
            target.client.name(),
            target.name
        )))
    }
}

impl RestoreArgs {
    pub(super) async fn run(self, session: &Session) -> Result<(), Error> {
        let mut comparisons = pair_buckets(session, &self.from, &self.to).await?;
        for comparison in &mut comparisons {
            comparison.since = self.since.unwrap_or_default();
            comparison.before = self.before.or(Some(Timestamp::from_millis(u64::MAX)));
            comparison.remedy = if self.dry_run {
                Remedy::PreviewRestore
            } else {
                Remedy::Restore
            };
        }
        let progress = run_all(session, comparisons, &[]).await?;
        let problems = progress.differences + progress.failures;
        let text = if self.dry_run {
            "Nothing was changed.".to_owned()
        } else {
            format!(
                "Restored {} versions. Not restored: {problems}.",
                progress.versions_copied
            )
        };
        print_summary(
            session.output,
            counters("summary", &progress),
            &text,
            problems,
        )
    }
}
