//! One pass over MinIO's drives: survey, space check, server settings, and the `migrate` engine.

use std::collections::BTreeSet;
use std::fmt::Display;
use std::pin::pin;
use std::sync::Arc;
use std::time::Duration;

use admin_types::import::{ImportFinding, ImportList, ImportPhase};
use auth::SecretKey;
use base64::Engine;
use base64::engine::general_purpose::STANDARD;
use cluster_state::{ImportRecord, MINIO_DEFAULT_CREDENTIAL};
use http::uri::Scheme;
use migrate::{OwnData, Phase, Reporter, STATE_BUCKET};
use minio_drives::{Deployment, Secrets};
use minio_source::{Obstacle, Source, Survey};
use parking_lot::Mutex;
use s3_client::S3Client;
use server_host::clock_ms;
use tokio::time::{Instant, sleep};
use types::{NodeId, format_size};

use crate::findings::{Findings, finding};
use crate::importer::{Importer, POLL_INTERVAL, is_empty};
use crate::peers::{Detail, Reports, highest};
use crate::progress::{Meter, format_time};

/// How long a pass waits for a node before it tries to do without its drives.
const NODE_WAIT: Duration = Duration::from_secs(30);
/// How long a node may fail to report before the pass starts again without it.
const SILENCE_MAX: Duration = Duration::from_secs(5);
/// How long a request to this node may make no progress.
const REQUEST_TIMEOUT: Duration = Duration::from_secs(120);
/// How often the engine runs while its failures become fewer.
const RUNS_MAX: usize = 4;
/// The deployment ID that the source reports for old drives that have none.
const UNNAMED_SOURCE: &str = "minio";
/// How many unreadable keys a resumed move looks for among its copies.
const DOUBTFUL_MAX: usize = 10_000;
/// The usable space that a version takes besides its data, in bytes. An estimate.
const VERSION_OVERHEAD: u64 = 2 << 10;
/// The share of the capacity that drives keep free, as a divisor.
const RESERVE_DIVISOR: u64 = 100;

/// How a pass has ended.
pub(crate) enum Outcome {
    /// The record has its result. The drives of these nodes were left out.
    Finished(Vec<NodeId>),
    /// No drive holds anything of MinIO.
    NoMinio,
    /// A client has stored something before the first pass, which would overwrite it.
    InUse,
    /// Another node coordinates, or the operator has changed the record.
    Superseded,
}

fn text(error: impl Display) -> String {
    error.to_string()
}

impl Importer {
    /// Runs a pass, and puts its result into `record`. The caller stores that.
    ///
    /// # Errors
    ///
    /// Returns the cause and the remedy. Another pass continues the work.
    pub(crate) async fn run_pass(&self, record: &mut ImportRecord) -> Result<Outcome, String> {
        let mut meter = Meter::new(self);
        let started_ms = clock_ms();
        let reports = self.wait_for_nodes(&mut meter).await?;
        let (present, absent): (Vec<NodeId>, Vec<NodeId>) =
            reports.keys().partition(|node| reports[*node].is_ok());
        let has_minio = reports.values().flatten().any(|it| it.activity.has_minio);
        let mut drives = self.minio_drives();
        let has_seen_all = absent.is_empty() && drives.iter().all(|drive| drive.is_online);
        if !has_minio && has_seen_all && record.source.is_empty() {
            return Ok(Outcome::NoMinio);
        }
        drives.retain(|drive| present.contains(&drive.node));
        let drives = drives.iter().map(|drive| self.open_drive(drive)).collect();
        let deployment = Deployment::open(drives, self.secrets()).await;
        let deployment = deployment.map_err(|error| match self.list_silent(&reports) {
            Some(nodes) => format!("{error}; these nodes do not respond: {nodes}"),
            None => text(error),
        })?;
        let moves = self.config.import_move && record.phase == ImportPhase::Importing;
        let source = Some(deployment.id()).filter(|id| !id.is_empty());
        let source = source.unwrap_or(UNNAMED_SOURCE);
        if !record.source.is_empty() && record.source != source {
            return Err("the drives hold another MinIO deployment than before".to_owned());
        }
        // A node that was not started for the import serves clients until it has applied the record.
        if record.source.is_empty() && !is_empty(&self.node.cluster_state.view()) {
            return Ok(Outcome::InUse);
        }
        if record.source != source || moves && !record.has_moved {
            source.clone_into(&mut record.source);
            record.has_moved |= moves;
            self.store(record).await?;
        }
        let mut pass = Pass {
            importer: self,
            record,
            deployment,
            reports: &reports,
            moves,
            meter,
            has_all_settings: true,
        };
        let findings = tokio::select! {
            biased;
            () = self.wait_until_superseded(record.revision) => return Ok(Outcome::Superseded),
            reason = self.watch_nodes(&reports) => return Err(reason),
            findings = pass.run() => findings?,
        };
        let survey = pass.meter.survey;
        drop(pass);
        // A move changes the directories that a search for later writes reads.
        let covered_ms = if moves { clock_ms() } else { started_ms };
        record.covered_ms = covered_ms.max(highest(&reports, |it| it.last_ms));
        (record.versions, record.bytes) = (survey.versions, survey.bytes);
        let unlisted = unlisted_count(&record.missing).filter(|_| !record.phase.is_partial());
        record.missing = findings.missing.to_list();
        // The engine notes each version that it has passed over.
        let most = record.missing.count + findings.notes.versions();
        record.missing.count = record.missing.count.max(unlisted.unwrap_or(0).min(most));
        record.missing_digest = findings.missing.digest();
        record.notes = findings.notes.to_list();
        Ok(Outcome::Finished(absent))
    }

    /// Returns the reports once all nodes respond, or the time for that is over.
    async fn wait_for_nodes(&self, meter: &mut Meter<'_>) -> Result<Reports, String> {
        let started = Instant::now();
        loop {
            let reports = self.reports(Detail::Activity).await;
            self.check_not_running(&reports)?;
            match self.list_silent(&reports) {
                Some(nodes) if started.elapsed() < NODE_WAIT => {
                    meter.show_waiting("waiting for nodes", &nodes, "all nodes to respond");
                    sleep(POLL_INTERVAL).await;
                }
                _ => return Ok(reports),
            }
        }
    }

    /// Returns new reports of the nodes that gave one before. Fails if MinIO has run since.
    async fn check_unchanged(&self, before: &Reports) -> Result<Reports, String> {
        let nodes = before.iter().filter(|(_, report)| report.is_ok());
        let nodes = nodes.map(|(node, _)| *node).collect();
        let reports = self.reports_of(nodes, Detail::Activity).await;
        for (node, report) in &reports {
            if let (Ok(new), Some(Ok(old))) = (report, before.get(node))
                && new.activity.last_ms > old.activity.last_ms
            {
                return Err(self.describe_running(*node));
            }
        }
        Ok(reports)
    }

    /// Waits until MinIO runs or a node is lost, and returns which of the two.
    async fn watch_nodes(&self, before: &Reports) -> String {
        let mut complete_at = Instant::now();
        loop {
            sleep(POLL_INTERVAL).await;
            let reports = self.check_unchanged(before).await;
            match reports.map(|reports| self.list_silent(&reports)) {
                Err(reason) => return reason,
                Ok(None) => complete_at = Instant::now(),
                Ok(Some(nodes)) if complete_at.elapsed() > SILENCE_MAX => {
                    return format!("these nodes have stopped responding: {nodes}");
                }
                Ok(Some(_)) => {}
            }
        }
    }

    /// Returns the master key that MinIO took from the same environment.
    fn secrets(&self) -> Secrets {
        let key = self.config.keys.static_keys.first();
        let key = key.map(|(name, key)| format!("{name}:{}", STANDARD.encode(key.expose())));
        Secrets {
            kms_secret_key: key,
        }
    }

    pub(crate) fn target_client(&self) -> Result<S3Client, String> {
        self.node
            .root_client("sarsen", &Scheme::HTTPS, &self.connector, REQUEST_TIMEOUT)
            .map_err(text)
    }
}

fn is_about_object(entry: &ImportFinding) -> bool {
    let bucket = entry.subject.split_once('/');
    bucket.is_some_and(|(bucket, _)| !bucket.contains(' '))
}

/// Returns whether Sarsen is known to have the version or key that `entry` is about.
async fn has_copy(target: &S3Client, entry: &ImportFinding) -> bool {
    let (bucket, key) = entry.subject.split_once('/').unwrap_or_default();
    let object = target.key(bucket, key);
    matches!(object.head(entry.version_id.as_deref()).await, Ok(Some(_)))
}

/// Returns the number of missing objects, if the list has too many to name them all.
fn unlisted_count(list: &ImportList) -> Option<u64> {
    let others = list.entries.iter().filter(|it| !is_about_object(it));
    (list.count > list.entries.len() as u64).then(|| list.count - others.count() as u64)
}

struct Pass<'a> {
    importer: &'a Importer,
    record: &'a ImportRecord,
    deployment: Deployment,
    /// The reports from before the drives were read.
    reports: &'a Reports,
    moves: bool,
    meter: Meter<'a>,
    /// Whether all identities and settings are readable, so that an absent one was removed.
    has_all_settings: bool,
}

impl Pass<'_> {
    /// Returns whether clients may have written to Sarsen. A restored cluster state can be one from
    /// before they were admitted.
    fn is_in_use(&self) -> bool {
        self.record.phase == ImportPhase::Merging
            || self.importer.node.cluster_state.view().generation > 0
    }

    async fn run(&mut self) -> Result<Findings, String> {
        let importer = self.importer;
        if self.moves {
            self.wait_until_quiet().await?;
        }
        let mut found = self.initial_findings();
        let source = self.source();
        let target = Arc::new(importer.target_client()?);
        for entry in self.survey(&source, &mut found).await? {
            if !has_copy(&target, &entry).await {
                found.add_missing(&entry);
            }
        }
        let settings = source.server_settings().await.map_err(text)?;
        importer
            .import_settings(&settings, self.is_in_use(), &mut found)
            .await?;
        // This request also makes the node apply the settings, which may have another parity.
        if target.list_buckets().await.map_err(text)?.is_empty() {
            self.check_space(self.meter.survey.versions, self.meter.survey.bytes)?;
        }
        let mut options = self.options();
        if self.is_in_use() && !self.has_all_settings {
            let message = "stay in force on Sarsen, because some of MinIO's files are unreadable. \
                           Remove them by hand, or repair the files and repeat the import";
            found.add_missing(&finding(
                "users and settings that MinIO has removed",
                message,
            ));
        }
        if self.is_in_use() {
            options.buckets = self.select_buckets(&source, &target, &mut found).await?;
        }
        drop(source);
        let mut previous_failures = u64::MAX;
        let mut findings = Findings::default();
        for _ in 0..RUNS_MAX {
            let failures;
            (findings, failures) = self.copy(&target, options.clone(), found.clone()).await?;
            if failures == 0 || failures >= previous_failures {
                break;
            }
            previous_failures = failures;
        }
        if self.record.phase == ImportPhase::Merging {
            self.add_earlier_gaps(&target, &mut findings).await;
        }
        self.wait_until_quiet().await?;
        Ok(findings)
    }

    /// Waits until it is certain that MinIO has not run since before the drives were read.
    async fn wait_until_quiet(&mut self) -> Result<(), String> {
        loop {
            let reports = self.importer.check_unchanged(self.reports).await?;
            let seconds = highest(&reports, |activity| activity.wait_seconds);
            if seconds == 0 && reports.values().all(Result::is_ok) {
                return Ok(());
            }
            let detail = format!("{} left", format_time(seconds));
            let step = "making sure that MinIO has stopped";
            self.meter
                .show_waiting(step, &detail, "MinIO's drives to stay unchanged");
            sleep(POLL_INTERVAL).await;
        }
    }

    fn initial_findings(&self) -> Findings {
        let mut findings = Findings::default();
        if self.importer.config.root.is_none() && self.record.phase == ImportPhase::Importing {
            let message = "is generated, because MINIO_ROOT_USER and MINIO_ROOT_PASSWORD are not \
                           set. Clients that use MinIO's default, minioadmin, need a new credential";
            findings.add_note(&finding("the root credential", message));
        }
        for drive in self.deployment.unused_drives() {
            let message = format!("was not read: {}", drive.reason);
            findings.add_note(&finding(format!("drive {}", drive.name), message));
        }
        if let Some(nodes) = self.importer.list_silent(self.reports) {
            let message = "did not respond, so the data was read from the other nodes' drives";
            findings.add_note(&finding(format!("node {nodes}"), message));
        }
        let sets = self.deployment.sets();
        let drives = Vec::from_iter(sets.iter().flat_map(|set| &set.drives));
        let (read, all) = (drives.iter().copied().flatten().count(), drives.len());
        if read < all {
            let message = format!("was read from only {read} of its {all} drives, and its parity");
            findings.add_note(&finding("MinIO's data", message));
        }
        findings
    }

    /// Adds the objects that an earlier pass listed as missing, unless they have arrived.
    ///
    /// A merge may skip them, because it cannot distinguish them from objects that clients deleted.
    async fn add_earlier_gaps(&self, target: &S3Client, findings: &mut Findings) {
        let earlier = self.record.missing.entries.iter();
        for entry in earlier.filter(|entry| is_about_object(entry)) {
            if entry.version_id.is_none() || !has_copy(target, entry).await {
                findings.add_missing(entry);
            }
        }
    }

    /// Returns a source that omits what it cannot read. The findings name that.
    fn source(&self) -> Source {
        let (user, password) = match &self.importer.config.root {
            Some(root) => (root.access_key.as_str(), root.secret_key.expose()),
            None => (MINIO_DEFAULT_CREDENTIAL, MINIO_DEFAULT_CREDENTIAL),
        };
        let options = minio_source::Options {
            moves: self.record.has_moved && self.record.phase == ImportPhase::Importing,
            accepts: Arc::new(|_, _| true),
            ..minio_source::Options::new(user, SecretKey::new(password))
        };
        Source::new(self.deployment.clone(), options)
    }

    /// Counts what the drives hold, and lists what cannot be read. After a move, it returns the first
    /// of those instead: an interrupted deletion makes a moved key look damaged.
    async fn survey(
        &mut self,
        source: &Source,
        findings: &mut Findings,
    ) -> Result<Vec<ImportFinding>, String> {
        let mut doubtful = Vec::new();
        let has_moved = self.record.has_moved;
        let (meter, has_all_settings) = (&mut self.meter, &mut self.has_all_settings);
        let mut show = |survey| meter.show_survey(survey);
        show(Survey::default());
        let add = |obstacle: Obstacle| {
            let entry = ImportFinding {
                subject: obstacle.subject,
                version_id: obstacle.version_id,
                message: obstacle.message,
            };
            *has_all_settings &= is_about_object(&entry);
            if has_moved && is_about_object(&entry) && doubtful.len() < DOUBTFUL_MAX {
                doubtful.push(entry);
            } else {
                findings.add_missing(&entry);
            }
        };
        let survey = source.survey(add, show).await.map_err(text)?;
        self.meter.survey = survey;
        Ok(doubtful)
    }

    fn check_space(&self, versions: u64, bytes: u64) -> Result<(), String> {
        let (total, free) = self.importer.node.usable_space();
        let free = free.saturating_sub(total / RESERVE_DIVISOR);
        let needed = bytes.saturating_add(versions.saturating_mul(VERSION_OVERHEAD));
        if self.moves || needed <= free {
            return Ok(());
        }
        let remedy = if self.record.phase == ImportPhase::Importing {
            ", or restart all nodes with --import-move or SARSEN_IMPORT_MOVE=on, which deletes \
             MinIO's objects in verified batches and leaves no way back to MinIO"
        } else {
            ""
        };
        Err(format!(
            "the copy needs {} beside MinIO's files, and the drives have room for {}; enlarge \
             them{remedy}",
            format_size(needed),
            format_size(free)
        ))
    }

    fn options(&self) -> migrate::Options {
        let allowed = self.record.options;
        let own_data = if self.is_in_use() {
            OwnData::Keep
        } else if self.record.has_moved && !self.moves {
            // Only the engine's record would protect the moved objects, and that can be lost.
            OwnData::Refuse
        } else {
            // Everything on Sarsen comes from an earlier pass.
            OwnData::Overwrite
        };
        migrate::Options {
            own_data,
            is_forced: own_data == OwnData::Overwrite,
            moves: self.moves,
            applies_due_rules: allowed.applies_lifecycle,
            accepts_differences: allowed.accepts_differences,
            copies_mismatched_data: allowed.accepts_differences,
            trusts_admins: true,
            add_implied_actions: true,
            source_is_stopped: true,
            follows_revocations: self.has_all_settings,
            ..migrate::Options::default()
        }
    }

    /// Returns MinIO's buckets without those that clients have deleted, or none if that is all.
    ///
    /// Fails unless the engine can tell what clients have deleted from what MinIO has added.
    async fn select_buckets(
        &self,
        source: &Source,
        target: &S3Client,
        findings: &mut Findings,
    ) -> Result<BTreeSet<String>, String> {
        let sealed = migrate::sealed_buckets(target, &self.record.source).await;
        let sealed = match sealed.map_err(text)? {
            None if self.record.phase == ImportPhase::Merging => {
                return Err(format!(
                    "its record in the bucket `{STATE_BUCKET}` is gone, or root's password has \
                     changed, so deleted objects would return. Start MinIO on another port, and use \
                     `sarsen migrate --merge --previous-secret-key`"
                ));
            }
            sealed => sealed.unwrap_or_default(),
        };
        let client = source.client().map_err(text)?;
        let all = client.list_buckets().await.map_err(text)?;
        let state = self.importer.node.cluster_state.view();
        let (deleted, kept): (Vec<_>, Vec<_>) = all
            .into_iter()
            .partition(|(name, _)| sealed.contains(name) && !state.buckets.contains_key(name));
        for (name, _) in &deleted {
            let message = "was deleted from Sarsen, and is not imported again";
            findings.add_missing(&finding(format!("bucket {name}"), message));
        }
        match (kept.is_empty(), deleted.is_empty()) {
            (_, true) => Ok(BTreeSet::new()),
            (true, false) => Err("all of MinIO's buckets were deleted from Sarsen".to_owned()),
            (false, false) => Ok(kept.into_iter().map(|(name, _)| name).collect()),
        }
    }

    /// Runs the engine once. Returns `findings` with its own, and the number of its failures.
    async fn copy(
        &mut self,
        target: &Arc<S3Client>,
        options: migrate::Options,
        findings: Findings,
    ) -> Result<(Findings, u64), String> {
        let findings = Arc::new(Mutex::new(findings));
        let reporter = Arc::new(Reporter::new({
            let findings = Arc::clone(&findings);
            move |finding| findings.lock().add(finding)
        }));
        let source = Arc::new(self.source().client().map_err(text)?);
        let engine = migrate::run(source, Arc::clone(target), options, Arc::clone(&reporter));
        let mut engine = pin!(engine);
        let mut has_room = false;
        loop {
            tokio::select! {
                result = &mut engine => break result.map_err(text)?,
                () = sleep(POLL_INTERVAL) => {}
            }
            let progress = reporter.progress();
            // After an interruption, only the scan shows how much is left.
            if progress.phase == Phase::Copy && !has_room {
                self.check_space(
                    progress
                        .versions_total
                        .saturating_sub(progress.versions_copied),
                    progress.bytes_total.saturating_sub(progress.bytes_copied),
                )?;
                has_room = true;
                self.importer.set_blocker(None);
            }
            self.meter.show_engine(&progress);
        }
        self.importer.set_blocker(None);
        let findings = std::mem::take(&mut *findings.lock());
        Ok((findings, reporter.progress().failures))
    }
}
