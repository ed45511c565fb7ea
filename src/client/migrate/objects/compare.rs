//! Compares two copies of a bucket, and repairs or restores the second from the first.

use std::sync::Arc;
use std::time::Duration;

use admin_types::replication::DiffEntry;
use admin_types::routes::ListUnreplicated;
use futures_util::future::BoxFuture;
use futures_util::{TryStreamExt, stream};
use http::Method;
use s3_client::{
    ApiRequest, Error, ListedVersion, NULL_VERSION, S3Client, ServerKind, now, parse_document,
};
use tokio::sync::Mutex;
use tokio::time::{Instant, sleep_until};
use types::Timestamp;

use super::diff::Delta;
use super::listing::{MergedListing, list_key};
use super::transfer::{Copier, KeyPair};
use crate::report::{FindingKind, Phase, Reporter};
use crate::site::SiteInfo;

/// How many keys are processed concurrently.
const WORKERS: usize = 32;
/// How long replication may take to deliver a change that preceded the comparison.
const SETTLE_TIME: Duration = Duration::from_secs(2);

/// What a [`Comparison`] does about a difference.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub enum Remedy {
    /// Reports it.
    Report,
    /// Copies missing versions, tags and locks, and reports the rest.
    Repair,
    /// Also removes the copies of versions that the source lacks.
    RepairAndRemove,
    /// Reports only missing versions.
    PreviewRestore,
    /// Copies missing versions, and changes none that the target has.
    Restore,
}

/// One side of a [`Comparison`].
pub struct SiteBucket {
    /// The server.
    pub client: Arc<S3Client>,
    /// The bucket name.
    pub name: String,
}

/// A comparison of the versions in two buckets on Sarsen or MinIO.
pub struct Comparison {
    /// The copy that counts as correct. It is only read.
    pub source: SiteBucket,
    /// The other copy.
    pub target: SiteBucket,
    /// Only keys with this prefix are compared.
    pub prefix: String,
    /// Only versions that were modified at this time or later are compared.
    pub since: Timestamp,
    /// Only versions that were modified before this time are compared. By default, the start.
    pub before: Option<Timestamp>,
    /// The ARN by which the source's replication rules refer to the target, if they do.
    pub arn: Option<String>,
    /// What to do about differences.
    pub remedy: Remedy,
    /// Whether the data of every version is compared too.
    pub compares_data: bool,
    /// Whether versions that only the target has are expected.
    pub ignores_extra: bool,
    /// Whether the target must have every object, whatever the source's rules select.
    pub expects_all: bool,
}

struct Run {
    task: Comparison,
    copier: Copier,
    before: Timestamp,
    started: Instant,
    /// Held during a query of the source's rules, because a server allows few streams.
    rules: Mutex<()>,
}

impl Comparison {
    /// Runs the comparison. Findings and progress go to `reporter`.
    ///
    /// # Errors
    ///
    /// Fails if a listing fails, or if removals are requested while the source is degraded.
    pub fn run(self, reporter: Arc<Reporter>) -> BoxFuture<'static, Result<(), Error>> {
        Box::pin(async move {
            let source = &self.source;
            let target = &self.target;
            let request = ApiRequest::new(Method::GET, &target.name, "").query("versioning", "");
            let response = match target.client.send(&request).await {
                Err(error) if error.code() == "NoSuchBucket" => {
                    reporter.report(
                        FindingKind::Difference,
                        format_args!("bucket {}", target.name),
                        "is missing on the target",
                    );
                    return Ok(());
                }
                response => response?,
            };
            let kind = match response.header("x-sarsen-deployment-id") {
                "" => ServerKind::Minio,
                _ => ServerKind::Sarsen,
            };
            if self.remedy == Remedy::RepairAndRemove
                && SiteInfo::fetch(&source.client).await?.is_degraded()
            {
                let name = source.client.name();
                return Err(Error::Config(format!(
                    "`{name}` has offline or healing drives: repair it before you use --remove"
                )));
            }
            reporter.count(|progress| progress.phase = Phase::Verify);
            let mut copier = Copier::new(reporter, kind);
            copier.overrides_changes = true;
            copier.writes_replicas |= self.arn.is_some();
            let before = self.before.unwrap_or_else(now);
            let started = Instant::now();
            let listing = MergedListing::start(
                (&source.client, &source.name),
                Some((&target.client, &target.name)),
                &self.prefix,
            )
            .await?;
            let run = &Run {
                task: self,
                copier,
                before,
                started,
                rules: Mutex::default(),
            };
            let next = |mut listing: MergedListing| async {
                Ok(listing.next().await?.map(|entry| (entry, listing)))
            };
            stream::try_unfold(listing, next)
                .try_for_each_concurrent(WORKERS, |entry| async move {
                    run.compare_key(&entry.key, &entry.source, &entry.target)
                        .await
                })
                .await
        })
    }
}

impl Run {
    fn is_restore(&self) -> bool {
        matches!(self.task.remedy, Remedy::Restore | Remedy::PreviewRestore)
    }

    fn diff(&self, source: &[ListedVersion], target: &[ListedVersion]) -> Vec<Delta> {
        let is_selected =
            |version: &ListedVersion| (self.task.since..self.before).contains(&version.modified);
        let mut deltas = self.copier.diff(source, target, self.task.compares_data);
        deltas.retain(|delta| match delta {
            Delta::Missing { version, .. } => is_selected(version),
            Delta::Unconfirmed(version, copy) if self.is_restore() => {
                is_held(version) && !is_held(copy)
            }
            _ if self.is_restore() => false,
            Delta::Unconfirmed(version, _) => is_selected(version),
            Delta::Extra(copy) => is_selected(copy) && !self.task.ignores_extra,
            Delta::Misordered => true,
            // The marker is reported as an extra version.
            Delta::Shadowed => false,
        });
        deltas
    }

    async fn compare_key(
        &self,
        key: &str,
        versions: &[ListedVersion],
        copies: &[ListedVersion],
    ) -> Result<(), Error> {
        let Comparison { source, target, .. } = &self.task;
        self.copier
            .reporter
            .count(|progress| progress.listed += versions.len() as u64);
        let mut deltas = self.diff(versions, copies);
        if !self.is_restore()
            && deltas
                .iter()
                .any(|delta| !matches!(delta, Delta::Unconfirmed(..)))
        {
            // The two listings were read at different times.
            sleep_until(self.started + SETTLE_TIME).await;
            let versions = list_key(&source.client, &source.name, key).await?;
            deltas = self.diff(
                &versions,
                &list_key(&target.client, &target.name, key).await?,
            );
            self.drop_skipped(key, &mut deltas).await?;
        }
        let pair = KeyPair {
            copier: &self.copier,
            source: source.client.key(&source.name, key),
            target: target.client.key(&target.name, key),
        };
        // The removal of a later version or marker would expose an earlier one that stays.
        let mut may_remove = self.task.remedy == Remedy::RepairAndRemove;
        for delta in &deltas {
            let (version, result) = match delta {
                Delta::Missing {
                    version,
                    rank,
                    stale,
                } => (
                    Some(version),
                    self.resolve_missing(pair, version, *rank, stale.as_ref())
                        .await,
                ),
                Delta::Unconfirmed(_, copy) if self.is_restore() => {
                    let message = "has a legal hold that its existing copy lacks".to_owned();
                    (Some(copy), Ok(Some((FindingKind::Warning, message))))
                }
                Delta::Unconfirmed(_, copy) => {
                    (Some(copy), self.resolve_unconfirmed(pair, copy).await)
                }
                Delta::Extra(copy) => {
                    (Some(copy), self.resolve_extra(pair, copy, may_remove).await)
                }
                Delta::Misordered | Delta::Shadowed => {
                    (None, Ok(differs("its versions are in another order")))
                }
            };
            let finding =
                result.unwrap_or_else(|error| Some((FindingKind::Failure, error.to_string())));
            if let Some((kind, message)) = finding {
                may_remove &= !matches!(kind, FindingKind::Failure | FindingKind::Difference);
                self.copier.reporter.report_version(
                    kind,
                    &source.name,
                    key,
                    version.map(|version| &*version.id),
                    message,
                );
            }
        }
        Ok(())
    }

    /// Counts and drops the missing versions that the source's rules do not send.
    async fn drop_skipped(&self, key: &str, deltas: &mut Vec<Delta>) -> Result<(), Error> {
        let lacks_any = deltas
            .iter()
            .any(|delta| matches!(delta, Delta::Missing { .. }));
        let Some(arn) = self.task.arn.as_ref().filter(|_| lacks_any) else {
            return Ok(());
        };
        let source = &self.task.source;
        let count = deltas.len();
        let _guard = self.rules.lock().await;
        let request = ListUnreplicated {
            bucket: source.name.clone(),
            prefix: key.to_owned(),
            arn: arn.clone(),
            verbose: true,
            skipped: true,
        };
        let mut lines = source.client.call(request).lines().await?;
        while let Some(line) = lines.next().await? {
            let entry: DiffEntry = parse_document("replication/diff", &line)?;
            if !entry.error.is_empty() {
                return Err(Error::Source(std::io::Error::other(entry.error)));
            } else if entry.object != key {
                break;
            }
            if self.task.expects_all && !entry.is_delete_marker {
                continue;
            }
            // The site that a replica came from should still have it.
            if entry
                .targets
                .values()
                .any(|target| !matches!(&*target.reason, "" | "replica"))
            {
                deltas.retain(|delta| match delta {
                    Delta::Missing { version, .. } => version.id != entry.version_id,
                    _ => true,
                });
            }
        }
        self.copier
            .reporter
            .count(|progress| progress.versions_skipped += (count - deltas.len()) as u64);
        Ok(())
    }

    async fn resolve_missing(
        &self,
        pair: KeyPair<'_>,
        version: &ListedVersion,
        rank: u64,
        stale: Option<&ListedVersion>,
    ) -> Outcome {
        if let Some(obstacle) = self.copier.obstacle(version) {
            return Ok(differs(format!(
                "is missing, and cannot be copied: {obstacle}"
            )));
        }
        let is_outdated =
            |copy: &ListedVersion| copy.id == NULL_VERSION && copy.modified < version.modified;
        match (self.task.remedy, stale) {
            (Remedy::Report, None) => return Ok(differs("is missing on the target")),
            (Remedy::PreviewRestore, None) => {
                return Ok(Some((FindingKind::Warning, "would be restored".to_owned())));
            }
            (_, None) | (Remedy::RepairAndRemove, _)
                if stale.is_none_or(|stale| stale.modified < self.before) => {}
            (Remedy::Repair, Some(stale)) if is_outdated(stale) => {}
            _ => return Ok(differs("has another time, size or ETag on the target")),
        }
        pair.replace(stale, version, rank).await?;
        if stale.is_some_and(|stale| !is_outdated(stale)) {
            self.copier
                .reporter
                .count(|progress| progress.versions_removed += 1);
            return Ok(Some((
                FindingKind::Removal,
                "was replaced by the source's earlier version".to_owned(),
            )));
        }
        Ok(Some((FindingKind::Repair, "was copied".to_owned())))
    }

    async fn resolve_unconfirmed(&self, pair: KeyPair<'_>, copy: &ListedVersion) -> Outcome {
        let found = pair.compare_attributes(&copy.id).await?;
        if self.task.compares_data && !pair.has_equal_data(&copy.id).await? {
            return Ok(differs(
                "has other data on the target. Remove it there, and repair",
            ));
        } else if !found.fixed.is_empty() {
            return Ok(differs(format!("differs in {}", found.fixed)));
        } else if found.changeable.is_empty() {
            return Ok(None);
        }
        // A remote target may add its own default retention, which a repair must not lift.
        if (self.task.arn.is_some() || self.task.ignores_extra)
            && found.changeable == "retention"
            && found.protects_copy_more()
        {
            return Ok(None);
        }
        let may_weaken = self.task.remedy == Remedy::RepairAndRemove;
        if self.task.remedy == Remedy::Report || found.protects_copy_more() && !may_weaken {
            return Ok(differs(format!("differs in {}", found.changeable)));
        }
        pair.update(copy, &found.target, found.source).await?;
        if !pair
            .compare_attributes(&copy.id)
            .await?
            .changeable
            .is_empty()
        {
            return Ok(differs(format!(
                "the target has kept its {}",
                found.changeable
            )));
        }
        self.copier
            .reporter
            .count(|progress| progress.versions_updated += 1);
        Ok(Some((
            FindingKind::Repair,
            format!("got the source's {}", found.changeable),
        )))
    }

    async fn resolve_extra(
        &self,
        pair: KeyPair<'_>,
        copy: &ListedVersion,
        may_remove: bool,
    ) -> Outcome {
        if pair.source_has(&copy.id).await? {
            return Ok(None);
        }
        // Other clients can write to a remote target, but not to a standby.
        let is_own = async || {
            Ok::<_, Error>(
                self.task.arn.is_some()
                    && !copy.is_delete_marker
                    && !pair.target.describe(Some(&copy.id)).await?.is_replica,
            )
        };
        if !may_remove || is_own().await? {
            return Ok(differs("exists only on the target"));
        }
        pair.delete(copy).await?;
        self.copier
            .reporter
            .count(|progress| progress.versions_removed += 1);
        Ok(Some((
            FindingKind::Removal,
            "the source does not have it".to_owned(),
        )))
    }
}

/// The finding about a version, if any.
type Outcome = Result<Option<(FindingKind, String)>, Error>;

fn is_held(version: &ListedVersion) -> bool {
    version
        .attributes
        .as_ref()
        .is_some_and(|attributes| attributes.lock.legal_hold == Some(true))
}

fn differs(message: impl Into<String>) -> Option<(FindingKind, String)> {
    Some((FindingKind::Difference, message.into()))
}
