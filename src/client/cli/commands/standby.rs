//! `standby`: keeps a second site current, and fails over to it.

use std::sync::Arc;
use std::time::{Duration, Instant};

use admin_types::replication::{BucketTarget, TargetCredentials};
use admin_types::routes::{
    AddStandby, DiscardStandbyBucket, FollowPrimary, GetStandbyStatus, PromoteStandby,
    RemoveStandby, RetryStandby,
};
use admin_types::standby::{
    AddStandbyRequest, FollowRequest, PeerSite, Promotion, SiteProgress, SiteStatus,
};
use clap::{Args, Subcommand};
use s3_client::{S3Client, is_loopback};
use serde_json::json;
use tokio::time::sleep;
use types::Timestamp;

use crate::commands::find::parse_size;
use crate::commands::migrate::connect;
use crate::commands::parse_duration;
use crate::error::Error;
use crate::output::one_line;
use crate::session::Session;

const POLL_INTERVAL: Duration = Duration::from_millis(500);
/// How often a wait prints its progress.
const PROGRESS_INTERVAL: Duration = Duration::from_secs(10);
/// How long a write that was authorized before its site became read-only may take to commit.
const LAST_WRITE_MS: u64 = 5000;

/// The two ways in which a replaced primary continues.
const REPLACED_REMEDY: &str = "Copy its last writes with `replicate restore`, then make it the \
    standby with `standby add --force NEW OLD`. To let both sites accept writes instead, run \
    `standby promote --force OLD`";

/// Subcommands of `standby`.
#[derive(Subcommand)]
pub(crate) enum StandbyCommand {
    /// Make STANDBY a read-only copy of PRIMARY: buckets, versions, bucket settings, users and keys.
    Add {
        #[command(flatten)]
        pair: PairArgs,
        /// Accept a STANDBY that has buckets or users. Its users and bucket settings are replaced.
        #[arg(long)]
        force: bool,
    },
    /// Show the time up to which the standby is complete. Either site reports it.
    Status {
        /// Wait until the standby has every change made so far. Fail if it has exceptions.
        #[arg(long)]
        wait: bool,
        /// How long to wait (default: without limit).
        #[arg(long, value_name = "DURATION", value_parser = parse_duration, requires = "wait")]
        timeout: Option<Duration>,
        /// Alias of either site.
        alias: String,
    },
    /// After the loss of the primary, let clients write to the standby. The primary becomes
    /// read-only when it reaches the standby again.
    Promote {
        /// Promote a standby whose first copy has not finished, or let a replaced primary accept
        /// writes again.
        #[arg(long)]
        force: bool,
        /// Alias of the standby.
        alias: String,
    },
    /// Exchange the roles of two running sites without losing a write.
    Switch {
        #[command(flatten)]
        pair: PairArgs,
        /// Switch although the standby has exceptions.
        #[arg(long)]
        force: bool,
        /// How long writes may pause before the switch is undone.
        #[arg(long, value_name = "DURATION", value_parser = parse_duration, default_value = "2m")]
        timeout: Duration,
    },
    /// Attempt the failed versions again, and clear the warnings about versions in excess.
    Retry {
        /// Alias of the primary.
        alias: String,
    },
    /// Permanently delete a bucket that only the standby has, with all its versions.
    Discard {
        /// Confirm the deletion.
        #[arg(long, required = true)]
        force: bool,
        /// Alias of the primary, with its root credentials.
        alias: String,
        /// Name of the bucket on the standby.
        bucket: String,
    },
    /// Stop updating the standby. It keeps its data, and stays read-only until it is promoted.
    #[command(visible_alias = "rm")]
    Remove {
        /// Alias of the primary.
        alias: String,
    },
}

/// The two sites, and the connection between them.
#[derive(Args)]
pub(crate) struct PairArgs {
    /// Alias of the primary, with its root credentials.
    primary: String,
    /// Alias of the standby, with its root credentials.
    standby: String,
    /// URL at which the other site reaches the new standby (default: that of its alias).
    #[arg(long, value_name = "URL")]
    address: Option<String>,
    /// Bandwidth limit for all nodes together, in bytes per second, such as 50MiB.
    #[arg(long, value_name = "SIZE", value_parser = parse_size)]
    bandwidth: Option<u64>,
    /// Time between the progress reports that the standby receives.
    #[arg(long, value_name = "SECONDS", default_value = "10", value_parser = clap::value_parser!(u64).range(1..=60))]
    report_seconds: u64,
    /// Send objects and secret keys to another machine without TLS.
    #[arg(long)]
    allow_http: bool,
}

/// A deployment and its role.
pub(super) struct Site {
    client: Arc<S3Client>,
    status: SiteStatus,
}

impl Site {
    pub(super) async fn fetch(client: Arc<S3Client>) -> Result<Self, Error> {
        match client.call(GetStandbyStatus).await {
            Err(error) if matches!(error.status(), Some(404 | 426 | 501)) => {
                Err(Error::Usage(format!(
                    "`{}` does not support standby sites. For MinIO, use `replicate add`",
                    client.name()
                )))
            }
            status => Ok(Self {
                status: status?,
                client,
            }),
        }
    }

    pub(super) fn follows(&self, other: &Self) -> bool {
        self.status
            .primary
            .as_ref()
            .is_some_and(|primary| primary.deployment == other.status.deployment)
    }

    pub(super) fn standby_url(&self) -> Option<&str> {
        Some(&self.status.standby.as_ref()?.url)
    }

    async fn promote(&self, request: PromoteStandby) -> Result<(), Error> {
        Ok(self.client.call(request).send().await?)
    }

    async fn add_standby(&self, request: &AddStandbyRequest) -> Result<(), s3_client::Error> {
        self.client.call_with(AddStandby, request).send().await
    }

    fn refuse(&self, reason: &str) -> Error {
        Error::Usage(format!("`{}` {reason}", self.client.name()))
    }

    /// Fails if the standby of this site was promoted.
    fn check_not_replaced(&self) -> Result<(), Error> {
        match &self.status.replaced {
            None => Ok(()),
            Some(_) => Err(self.refuse(&format!(
                "is read-only, because its standby was promoted. {REPLACED_REMEDY}"
            ))),
        }
    }

    /// Ends [`Self::follow`], without making the other site read-only.
    async fn undo_follow(&self) -> Result<(), Error> {
        self.promote(PromoteStandby {
            force: false,
            undo: true,
        })
        .await
    }

    fn peer(&self) -> Result<&PeerSite, Error> {
        let peer = self
            .status
            .standby
            .as_ref()
            .or(self.status.primary.as_ref());
        peer.ok_or_else(|| self.refuse("has no standby, and is none. `standby add` sets one up"))
    }

    /// Makes this site read-only, and returns the credential with which `primary` writes to it.
    async fn follow(&self, primary: &Self, force: bool) -> Result<TargetCredentials, Error> {
        let request = FollowRequest {
            deployment: primary.status.deployment.clone(),
            url: primary.client.url(),
            force,
        };
        Ok(self.client.call_with(FollowPrimary, &request).await?)
    }

    /// Waits until the standby is complete up to `margin_ms` from now. Returns the status then.
    async fn wait(
        &self,
        session: &Session,
        margin_ms: u64,
        limit: Duration,
    ) -> Result<Self, Error> {
        let mut goal_ms = None;
        self.wait_until(session, limit, |progress, now_ms| {
            progress.complete_ms > Some(*goal_ms.get_or_insert(now_ms + margin_ms))
        })
        .await
    }

    /// Waits until `is_reached` accepts the progress and the site's time. Returns the status then.
    async fn wait_until(
        &self,
        session: &Session,
        limit: Duration,
        mut is_reached: impl FnMut(&SiteProgress, u64) -> bool,
    ) -> Result<Self, Error> {
        let started = Instant::now();
        let mut printed = Instant::now();
        loop {
            let site = Self::fetch(Arc::clone(&self.client)).await?;
            // `standby add` removes the link of a replaced site before its first report arrives.
            if site.status.standby.is_some() {
                site.check_not_replaced()?;
            }
            if is_reached(&site.peer()?.progress, site.status.now_ms) {
                return Ok(site);
            } else if started.elapsed() > limit {
                site.print(session)?;
                return Err(Error::Usage(
                    "the standby has not caught up in time".to_owned(),
                ));
            } else if printed.elapsed() > PROGRESS_INTERVAL && !session.output.quiet {
                printed = Instant::now();
                site.print(session)?;
            }
            sleep(POLL_INTERVAL).await;
        }
    }

    fn print(&self, session: &Session) -> Result<(), Error> {
        let status = &self.status;
        let is_single = status.standby.is_none() && status.primary.is_none();
        let rows = match (&status.replaced, &status.promoted) {
            (Some(replaced), _) => {
                let role = format!(
                    "read-only; replaced by {}, which was promoted",
                    replaced.url
                );
                let mut rows = vec![("Role:", role)];
                rows.extend(failover_rows("Replaced:", replaced));
                rows.push(("Next:", REPLACED_REMEDY.to_owned()));
                rows
            }
            (None, Some(promoted)) => {
                let mut rows = if is_single {
                    vec![("Role:", "primary without a standby".to_owned())]
                } else {
                    self.pair_rows()?
                };
                rows.push(("Took over from:", promoted.url.clone()));
                rows.extend(failover_rows("Promoted:", promoted));
                rows
            }
            (None, None) => self.pair_rows()?,
        };
        let lines = rows
            .iter()
            .map(|(name, value)| format!("{name:<17}{}", one_line(value)));
        session
            .output
            .print(json!(status), Vec::from_iter(lines).join("\n"))
    }

    /// Describes this site's role, and how current the standby is.
    fn pair_rows(&self) -> Result<Vec<Row>, Error> {
        let peer = self.peer()?;
        let status = &self.status;
        let progress = &peer.progress;
        let role = match (&status.standby, &status.primary) {
            (None, _) => "read-only standby of",
            (_, None) => "primary of",
            _ => "read-only during a switch with",
        };
        let complete = progress.complete_ms.map_or(
            "not yet; the first copy has not finished".to_owned(),
            |ms| {
                format!(
                    "{} ({}s ago)",
                    format_time(ms),
                    peer.lag_seconds(status.now_ms)
                )
            },
        );
        let mut rows = vec![
            ("Role:", format!("{role} {}", peer.url)),
            ("Complete up to:", complete),
        ];
        rows.extend(
            progress
                .exceptions
                .iter()
                .map(|exception| ("Except:", exception.clone())),
        );
        rows.extend(
            status
                .standby
                .as_ref()
                .map(|_| ("Queued:", format!("{} changes", progress.queued))),
        );
        if progress.scanning_buckets > 0 {
            rows.push((
                "Copying:",
                format!(
                    "{} buckets, {} versions so far",
                    progress.scanning_buckets, progress.scanned
                ),
            ));
        }
        rows.extend((!progress.error.is_empty()).then(|| ("Error:", progress.error.clone())));
        Ok(rows)
    }
}

/// The label and the value of a line of the status.
type Row = (&'static str, String);

/// Describes when a failover happened, and what the standby lacked then.
fn failover_rows(label: &'static str, promotion: &Promotion) -> Vec<Row> {
    let at_ms = Some(promotion.at_ms).filter(|ms| *ms > 0);
    let format = |ms: Option<u64>| ms.map_or("unknown".to_owned(), format_time);
    let mut rows = vec![
        (label, format(at_ms)),
        ("Restore since:", format(promotion.complete_ms)),
    ];
    let exceptions = promotion.exceptions.iter();
    rows.extend(exceptions.map(|exception| ("Lacked:", exception.clone())));
    rows
}

fn format_time(ms: u64) -> String {
    s3_types::iso8601(Timestamp::from_millis(ms))
}

impl StandbyCommand {
    pub(crate) async fn run(self, session: &Session) -> Result<(), Error> {
        let open = async |alias: &str| Site::fetch(connect(session, alias)?).await;
        let line = match &self {
            Self::Add { pair, force } => {
                pair.add(
                    &open(&pair.primary).await?,
                    &open(&pair.standby).await?,
                    *force,
                )
                .await?
            }
            Self::Switch {
                pair,
                force,
                timeout,
            } => {
                let old = open(&pair.primary).await?;
                let new = open(&pair.standby).await?;
                pair.switch(session, &old, &new, *force, *timeout).await?
            }
            Self::Status {
                wait: false, alias, ..
            } => return open(alias).await?.print(session),
            Self::Status { timeout, alias, .. } => {
                let site = open(alias)
                    .await?
                    .wait(session, 0, timeout.unwrap_or(Duration::MAX))
                    .await?;
                site.print(session)?;
                return site
                    .peer()?
                    .progress
                    .exceptions
                    .first()
                    .map_or(Ok(()), |_| Err(Error::PartialFailure(1)));
            }
            Self::Promote { force, alias } => promote(session, &open(alias).await?, *force).await?,
            Self::Discard { alias, bucket, .. } => {
                let client = open(alias).await?.client;
                client
                    .call_with(DiscardStandbyBucket, bucket)
                    .send()
                    .await?;
                format!("`{alias}` is deleting the bucket `{bucket}` from its standby.")
            }
            Self::Retry { alias } | Self::Remove { alias } => {
                let site = open(alias).await?;
                site.standby_url()
                    .ok_or_else(|| site.refuse("has no standby. Name the primary"))?;
                site.check_not_replaced()?;
                let (call, effect) = match self {
                    Self::Retry { .. } => (
                        site.client.call(RetryStandby),
                        "is attempting the failed versions again",
                    ),
                    _ => (
                        site.client.call(RemoveStandby),
                        "no longer updates its standby",
                    ),
                };
                call.send().await?;
                format!("`{alias}` {effect}.")
            }
        };
        session.output.print(json!({ "message": line }), &line)
    }
}

async fn promote(session: &Session, site: &Site, force: bool) -> Result<String, Error> {
    if let Some(replaced) = site.status.replaced.as_ref().filter(|_| force) {
        site.promote(PromoteStandby { force, undo: false }).await?;
        return Ok(format!(
            "`{}` accepts writes again, and has no standby. {} accepts writes too.",
            site.client.name(),
            replaced.url
        ));
    }
    site.check_not_replaced()?;
    let primary = site
        .status
        .primary
        .as_ref()
        .ok_or_else(|| site.refuse("is not a standby"))?;
    // The primary of an interrupted switch has all data.
    if primary.progress.complete_ms.is_none() && site.status.standby.is_none() && !force {
        return Err(site.refuse(
            "has not finished its first copy, and may lack any object. To promote it \
             nevertheless, add --force",
        ));
    }
    site.print(session)?;
    site.promote(PromoteStandby::default()).await?;
    Ok(format!(
        "`{}` accepts writes now. Keep clients away from {}, which becomes read-only once it \
         reaches this site.",
        site.client.name(),
        primary.url
    ))
}

/// Returns whether a standby has rejected `standby/add` because it must be promoted first: it is
/// below format level 10, or runs release 0.1.0. Neither case has an error code of its own.
fn is_link_unsupported(error: &s3_client::Error) -> bool {
    let s3_client::Error::Api(error) = error else {
        return false;
    };
    match error.code.as_str() {
        "InvalidRequest" => error.message.contains("needs a higher format level"),
        "XMinioAdminInvalidArgument" => error.message.contains("A standby cannot have a standby"),
        _ => false,
    }
}

impl PairArgs {
    /// Describes the connection to the new standby, without the credential.
    fn target(&self, standby: &Site) -> Result<BucketTarget, Error> {
        let url = self.address.clone().unwrap_or_else(|| standby.client.url());
        let Some((scheme @ ("http" | "https"), endpoint)) =
            url.trim_end_matches('/').split_once("://")
        else {
            return Err(Error::Usage(format!(
                "`{url}` is not of the form https://HOST:PORT"
            )));
        };
        if scheme == "http" && !self.allow_http && !is_loopback(endpoint) {
            return Err(Error::Usage(format!(
                "objects and secret keys would travel to {url} unencrypted. Use https, or add --allow-http"
            )));
        }
        Ok(BucketTarget {
            endpoint: endpoint.to_owned(),
            secure: scheme == "https",
            kind: "replication".to_owned(),
            path: "on".to_owned(),
            bandwidth_limit: self.bandwidth.unwrap_or(0),
            health_check_duration: self.report_seconds * 1_000_000_000,
            ..BucketTarget::default()
        })
    }

    async fn add(&self, primary: &Site, standby: &Site, force: bool) -> Result<String, Error> {
        let mut target = self.target(standby)?;
        let is_new = !standby.follows(primary);
        primary.check_not_replaced()?;
        if primary.status.primary.is_some() {
            return Err(
                primary.refuse("is a standby. Name the primary first, or use `standby switch`")
            );
        }
        let is_other = |site: &PeerSite| site.deployment != standby.status.deployment;
        if primary.status.standby.as_ref().is_some_and(is_other) {
            return Err(primary.refuse("has another standby. Run `standby rm` first"));
        } else if is_new && primary.status.standby.is_some() {
            return Err(standby.refuse(
                "was promoted or restored, so it may have the newer data. To fail back, name it \
                 first. To discard its users and settings, run `standby rm` first",
            ));
        } else if (is_new || standby.status.replaced.is_some())
            && primary.client.list_buckets().await?.is_empty()
            && !standby.client.list_buckets().await?.is_empty()
        {
            return Err(primary
                .refuse("has no buckets, but the standby has. Name the site with the data first"));
        }
        target.credentials = standby.follow(primary, force).await?;
        let request = AddStandbyRequest {
            target,
            is_equal: false,
        };
        if let Err(error) = primary.add_standby(&request).await {
            if is_new && !error.is_retryable() {
                standby.undo_follow().await?;
            }
            return Err(error.into());
        }
        standby.client.call(RemoveStandby).send().await?;
        Ok(format!(
            "`{1}` is now the standby of `{0}`. Follow the copy with `standby status --wait {0}`.",
            self.primary, self.standby
        ))
    }

    /// Each step can be repeated, and at most one site accepts writes at any time.
    async fn switch(
        &self,
        session: &Session,
        old: &Site,
        new: &Site,
        force: bool,
        limit: Duration,
    ) -> Result<String, Error> {
        let mut target = self.target(old)?;
        old.check_not_replaced()?;
        let is_pending = new.follows(old);
        if !is_pending && !old.follows(new) {
            return Err(new.refuse(&format!("is not the standby of `{}`", self.primary)));
        } else if !is_pending && new.status.standby.is_some() && old.status.standby.is_none() {
            return Err(new.refuse("is the primary already"));
        }
        let catch_up = async |margin_ms| {
            let site = old.wait(session, margin_ms, limit).await?;
            match site.peer()?.progress.exceptions.first().filter(|_| !force) {
                Some(first) => Err(new.refuse(&format!(
                    "is incomplete, so the switch needs --force: {first}"
                ))),
                None => Ok(()),
            }
        };
        if is_pending {
            // Clients keep writing during this wait.
            catch_up(0).await?;
        }
        target.credentials = old.follow(new, true).await?;
        if is_pending && let Err(error) = catch_up(LAST_WRITE_MS).await {
            old.undo_follow().await?;
            return Err(error);
        }
        let old_name = &self.primary;
        let new_name = &self.standby;
        let mut request = AddStandbyRequest {
            target,
            is_equal: is_pending && !force,
        };
        // The standby takes over once its buckets queue deletions for the former primary.
        let mut added = new.add_standby(&request).await;
        if let Err(error) = &added {
            if !is_link_unsupported(error) {
                return Err(new.refuse(&format!(
                    "has not confirmed the switch, so both sites may be read-only. Correct the \
                     cause and repeat the command. To give up while `{new_name}` is still a \
                     standby, run `standby promote {old_name}`: {error}"
                )));
            }
            // Deletions may be missed until it is linked, which the status reports unless the
            // sites are declared equal.
            new.undo_follow().await?;
            request.is_equal = false;
            added = new.add_standby(&request).await;
        }
        old.client.call(RemoveStandby).send().await?;
        added.map_err(|error| {
            new.refuse(&format!(
                "is now the primary, but has no standby. Run \
                 `standby add {new_name} {old_name}`: {error}"
            ))
        })?;
        new.wait_until(session, limit, |progress, _| progress.has_finished_round())
            .await
            .map_err(|error| {
                new.refuse(&format!(
                    "is now the primary, but does not update `{old_name}` yet: {error}"
                ))
            })?;
        Ok(format!(
            "`{new_name}` is now the primary, and `{old_name}` its standby. \
             Point the clients at `{new_name}`."
        ))
    }
}
