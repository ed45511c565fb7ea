//! A node's part in the import, and the task that keeps it up to date.

use std::io;
use std::path::{Path, PathBuf};
use std::sync::Arc;
use std::time::Duration;

use admin_types::import::{ImportList, ImportPhase, ImportStatus};
use admin_types::jobs::JobKind;
use bytes::Bytes;
use cluster_state::{FormatLevel, ImportRecord, State};
use futures_util::future::BoxFuture;
use minio_drives::{DriveFiles, LocalDrive, SARSEN_DIR};
use node_drives::drive_handle::{DriveHandle, is_online};
use parking_lot::Mutex;
use s3_client::InMemoryConnector;
use server_config::Config;
use server_node::import::{DriveImport, ImportDecision};
use server_node::local_node::LocalNode;
use tokio::time::{sleep, timeout};
use types::{DriveNumber, NodeId};

use crate::directories::{create_within, for_each_drive};
use crate::peers::{Detail, FreeingStep, Report, Request, Work, have_reached};
use crate::remote_drive::RemoteDrive;
use crate::watch::Watch;
use crate::{free, remote_drive};

/// How often the state of an import at work is read.
pub(crate) const POLL_INTERVAL: Duration = Duration::from_millis(500);
/// How often the drives are checked otherwise.
const IDLE_INTERVAL: Duration = Duration::from_secs(5);

/// This node's part in the import of MinIO's drives.
pub struct Importer {
    pub(crate) node: Arc<LocalNode>,
    pub(crate) config: Config,
    /// Leads to this node's APIs, as [`IMPORT_CALLER`](crate::IMPORT_CALLER).
    pub(crate) connector: InMemoryConnector,
    /// The arguments of this node that stand for the data directory inside them.
    nested_arguments: Vec<PathBuf>,
    /// Whether there are such arguments, and the deployment was unused when this node started.
    may_begin: bool,
    watch: Watch,
    pub(crate) work: Mutex<Work>,
    /// The coordinator's work, as last reported.
    coordinator_work: Mutex<Work>,
    /// The last [`Report::changed_drives`] of this node.
    changed_drives: Mutex<Vec<String>>,
}

/// A drive of MinIO.
pub(crate) struct MinioDrive {
    pub(crate) node: NodeId,
    /// The number of Sarsen's drive inside it.
    number: DriveNumber,
    path: PathBuf,
    /// Whether that drive is online.
    pub(crate) is_online: bool,
}

/// Returns whether a deployment has neither had an import, nor holds anything of its clients.
fn is_unused(state: &State) -> bool {
    state.import.revision == 0
        && state.format_level >= FormatLevel::V10
        && state.generation == 0
        && is_empty(state)
}

/// Returns whether a deployment has nothing that a pass could overwrite.
pub(crate) fn is_empty(state: &State) -> bool {
    let identities = &state.identities;
    state.buckets.is_empty()
        && identities.users.is_empty()
        && identities.groups.is_empty()
        && identities.policies.is_empty()
        && identities.service_accounts.is_empty()
        && !state.is_standby()
}

pub(crate) fn warn_of_earlier_use() {
    tracing::warn!(
        "not importing MinIO's drives, because this deployment was in use before; copy from a \
         running MinIO with `sarsen migrate`"
    );
}

impl Importer {
    /// Creates the node's part, and registers it with `node`. `nested_arguments` is the result of
    /// [`use_data_dirs`](crate::use_data_dirs).
    pub fn new(
        config: &Config,
        node: &Arc<LocalNode>,
        connector: InMemoryConnector,
        nested_arguments: Vec<PathBuf>,
    ) -> Arc<Self> {
        let importer = Arc::new(Self {
            node: Arc::clone(node),
            config: config.clone(),
            connector,
            may_begin: !nested_arguments.is_empty() && is_unused(&node.cluster_state.view()),
            nested_arguments,
            watch: Watch::default(),
            work: Mutex::default(),
            coordinator_work: Mutex::default(),
            changed_drives: Mutex::default(),
        });
        // Called once per process.
        let _ = node.import.set(Arc::<Self>::clone(&importer));
        importer
    }

    /// Coordinates the import while this node is the Raft leader, and looks after its own drives.
    pub fn run(self: Arc<Self>) -> BoxFuture<'static, ()> {
        Box::pin(async move {
            if self.phase() == ImportPhase::None && self.nested_arguments.is_empty() {
                return;
            }
            tokio::join!(
                self.coordinate(),
                self.maintain(),
                self.follow_coordinator(),
                self.prepare_replacements()
            );
        })
    }

    /// Waits until clients are admitted.
    pub fn wait_until_open(self: Arc<Self>) -> BoxFuture<'static, ()> {
        Box::pin(async move {
            while self.is_closed() {
                self.wait_for_change(POLL_INTERVAL).await;
            }
        })
    }

    /// Returns whether clients get 503.
    pub fn is_closed(&self) -> bool {
        self.phase().is_partial()
    }

    /// Returns the recorded phase, or the one that the coordinator is about to record.
    pub(crate) fn phase(&self) -> ImportPhase {
        let state = self.node.cluster_state.view();
        if self.may_begin && is_unused(&state) {
            ImportPhase::Importing
        } else {
            state.import.phase
        }
    }

    /// Sleeps for `interval`, or until the record changes.
    pub(crate) async fn wait_for_change(&self, interval: Duration) {
        let revision = || self.node.cluster_state.view().import.revision;
        let mut applied = self.node.cluster_state.watch_applied();
        let known = revision();
        let changed = async {
            while revision() == known {
                if applied.changed().await.is_err() {
                    std::future::pending::<()>().await;
                }
            }
        };
        let _ = timeout(interval, changed).await;
    }

    /// Like [`Self::wait_for_change`]. Meanwhile, `admin jobs` shows this node's blocker, if any.
    pub(crate) async fn wait_for_next_attempt(&self, interval: Duration) {
        let blocker = self.work.lock().blocker.clone();
        let _retrying = blocker.map(|reason| {
            let job = self.node.jobs.track(JobKind::Import, "");
            job.progress.record_step_error(reason);
            job
        });
        self.wait_for_change(interval).await;
    }

    /// Returns what anonymous clients learn, as a phrase that follows "This node is".
    pub(crate) fn wait_reason(&self) -> String {
        let work = self.coordinator_work.lock().clone();
        let command = "see `sarsen admin import status`";
        match (work.progress, work.blocker) {
            _ if self.phase() == ImportPhase::Incomplete => {
                format!(
                    "waiting for an operator, because not everything on MinIO's drives was imported; {command}"
                )
            }
            (_, Some(_)) => format!("unable to import MinIO's drives; {command}"),
            (Some(progress), _) => format!("importing MinIO's drives: {}", progress.text),
            (None, None) => "importing MinIO's drives".to_owned(),
        }
    }

    /// Returns the directories around the drives of all nodes, in the order of the arguments.
    pub(crate) fn minio_drives(&self) -> Vec<MinioDrive> {
        let outer = |handle: &Arc<DriveHandle>| {
            let path = handle.path();
            let parent = path.parent().filter(|_| path.ends_with(SARSEN_DIR))?;
            Some(MinioDrive {
                node: handle.node(),
                number: handle.number(),
                path: parent.to_owned(),
                is_online: is_online(handle),
            })
        };
        self.node.topology.handles().filter_map(outer).collect()
    }

    fn local_paths(&self, select: fn(&MinioDrive) -> bool) -> Vec<PathBuf> {
        let drives = self.minio_drives().into_iter().filter(select);
        let local = drives.filter(|drive| drive.node == self.node.topology.node_id);
        local.map(|drive| drive.path).collect()
    }

    fn drive_name(&self, node: NodeId, path: &Path) -> String {
        let address = self.node.topology.address(node);
        let address = address.map(|address| address.to_string());
        format!("{}{}", address.unwrap_or_default(), path.display())
    }

    /// Returns the access to a drive's files.
    pub(crate) fn open_drive(&self, drive: &MinioDrive) -> Arc<dyn DriveFiles> {
        let name = self.drive_name(drive.node, &drive.path);
        if drive.node == self.node.topology.node_id {
            return Arc::new(LocalDrive::new(drive.path.clone()).named(name));
        }
        Arc::new(RemoteDrive {
            node: Arc::clone(&self.node),
            peer: drive.node,
            number: drive.number,
            name,
        })
    }

    /// Describes this node's drives and work.
    pub(crate) async fn report(&self, detail: Detail) -> Report {
        let record = self.node.cluster_state.view().import.clone();
        // Each look at a hung drive would leave a thread behind.
        let drives = self.local_paths(|drive| drive.is_online);
        let mut report = Report {
            activity: self.watch.activity(&drives).await,
            ..Report::default()
        };
        let has_finished_pass = !matches!(
            record.phase,
            ImportPhase::None | ImportPhase::Importing | ImportPhase::Freed
        );
        if detail != Detail::Activity && has_finished_pass {
            let times = (record.covered_ms, report.activity.last_ms);
            let is_thorough = detail == Detail::AllWrites;
            let changed = self.watch.find_writes(&drives, times, is_thorough).await;
            let name = |path: &PathBuf| self.drive_name(self.node.topology.node_id, path);
            report.changed_drives = changed.iter().map(name).collect();
            self.note_changes(&report.changed_drives, record.phase);
        }
        report.work = self.work.lock().clone();
        report
    }

    fn note_changes(&self, drives: &[String], phase: ImportPhase) {
        let known = std::mem::replace(&mut *self.changed_drives.lock(), drives.to_vec());
        if known.is_empty() && !drives.is_empty() && !phase.is_partial() {
            tracing::error!(
                drives = drives.join(", "),
                "MinIO has written to its drives since the import, and Sarsen lacks those changes; \
                 stop MinIO, then add them with `sarsen admin import repeat ALIAS`"
            );
        }
    }

    /// Records why this node's work has failed, or that it has not. Logs each new reason once.
    pub(crate) fn set_blocker(&self, blocker: Option<String>) {
        let mut work = self.work.lock();
        if let Some(reason) = blocker.as_ref().filter(|_| blocker != work.blocker) {
            tracing::error!(%reason, "the import of MinIO's drives is blocked; will retry");
        }
        work.blocker = blocker;
    }

    /// Copies the coordinator's progress, for the waiting page and the metrics. Never returns.
    async fn follow_coordinator(&self) {
        loop {
            let is_active = matches!(self.phase(), ImportPhase::Importing | ImportPhase::Merging);
            let leader = self.node.cluster_state.leader().filter(|_| is_active);
            let work = match leader {
                Some(leader) => self.report_of(leader, Detail::Activity).await.ok(),
                None => None,
            };
            *self.coordinator_work.lock() = work.map(|report| report.work).unwrap_or_default();
            self.wait_for_change(if is_active {
                POLL_INTERVAL
            } else {
                IDLE_INTERVAL
            })
            .await;
        }
    }

    /// Gives a disk that replaces a drive its data directory. Never returns.
    async fn prepare_replacements(&self) {
        let topology = &self.node.topology;
        loop {
            sleep(IDLE_INTERVAL).await;
            let is_offline = |handle: &Arc<DriveHandle>| !is_online(handle);
            let has_offline_drive = topology.local_handles().any(is_offline);
            if has_offline_drive {
                // After a failure the drive stays offline, and is reported as such.
                let _ = create_within(&self.nested_arguments, Duration::MAX).await;
            }
        }
    }

    /// Watches and frees this node's drives. Never returns.
    async fn maintain(&self) {
        if self.phase() == ImportPhase::None
            && self.report(Detail::Activity).await.activity.has_minio
        {
            warn_of_earlier_use();
        }
        loop {
            match self.phase() {
                ImportPhase::Complete => drop(self.report(Detail::Writes).await),
                ImportPhase::Freeing => self.set_blocker(self.free_drives().await.err()),
                _ => self.changed_drives.lock().clear(),
            }
            let is_freeing = self.phase() == ImportPhase::Freeing;
            self.wait_for_change(if is_freeing {
                POLL_INTERVAL
            } else {
                IDLE_INTERVAL
            })
            .await;
        }
    }

    /// Takes the next step in freeing this node's drives. No node deletes a file while MinIO would
    /// still start on the drives of any other.
    async fn free_drives(&self) -> Result<(), String> {
        let reached = self.work.lock().freeing;
        if reached < FreeingStep::Deleted {
            self.check_drives_online()?;
        }
        let step = match reached {
            FreeingStep::None => {
                // This node may have been stopped since the request, and MinIO started.
                let report = self.report(Detail::AllWrites).await;
                if !report.changed_drives.is_empty() || report.activity.wait_seconds > 0 {
                    return Err(
                        "MinIO has run on the drives since the request to free them; stop \
                                it, and see `sarsen admin import status`"
                            .to_owned(),
                    );
                }
                let source = self.node.cluster_state.view().import.source.clone();
                self.on_local_drives(move |drive| free::disable(drive, &source))
                    .await?;
                FreeingStep::Disabled
            }
            FreeingStep::Disabled => {
                let reports = self.reports(Detail::Activity).await;
                if let Some(nodes) = self.list_silent(&reports) {
                    return Err(format!("these nodes do not respond; start them: {nodes}"));
                }
                if !have_reached(&reports, FreeingStep::Disabled) {
                    return Ok(());
                }
                let job = self.node.jobs.track(JobKind::Import, "freeing");
                let progress = Arc::clone(&job.progress);
                self.on_local_drives(move |drive| free::delete(drive, &progress))
                    .await?;
                tracing::info!("deleted MinIO's files from this node's drives");
                FreeingStep::Deleted
            }
            FreeingStep::Deleted => return Ok(()),
        };
        self.work.lock().freeing = step;
        Ok(())
    }

    /// Fails unless Sarsen's copy has its full redundancy. An offline drive is also not searched for
    /// MinIO's later writes.
    pub(crate) fn check_drives_online(&self) -> Result<(), String> {
        let drives = self.minio_drives();
        let offline = drives.iter().filter(|drive| !drive.is_online);
        let names = Vec::from_iter(offline.map(|drive| self.drive_name(drive.node, &drive.path)));
        if !names.is_empty() {
            let names = names.join(", ");
            return Err(format!(
                "these drives are offline; bring them back, replace them or remove them: {names}"
            ));
        }
        let health = self.node.assess();
        if !health.is_readable || health.healing_drives > 0 {
            return Err("drives are offline or being rebuilt; see `sarsen doctor`".to_owned());
        }
        Ok(())
    }

    async fn on_local_drives(
        &self,
        work: impl Fn(&Path) -> io::Result<()> + Clone + Send + Sync + 'static,
    ) -> Result<(), String> {
        let drives = self.local_paths(|_| true);
        let results = for_each_drive(&drives, Duration::MAX, work).await;
        for (drive, result) in drives.iter().zip(results) {
            if let Err(error) = result.unwrap_or_else(|| Err(io::ErrorKind::Interrupted.into())) {
                // Some causes persist, and each attempt reads the directories again.
                sleep(IDLE_INTERVAL).await;
                return Err(format!("cannot free {}: {error}", drive.display()));
            }
        }
        Ok(())
    }

    async fn execute(&self, request: &[u8]) -> Result<Bytes, String> {
        match serde_json::from_slice(request).map_err(|error| error.to_string())? {
            Request::Report(detail) => {
                let report = serde_json::to_vec(&self.report(detail).await);
                report.map(Bytes::from).map_err(|error| error.to_string())
            }
            Request::Drive(request) => {
                let record = self.node.cluster_state.view().import.clone();
                let is_moving = record.has_moved && record.phase == ImportPhase::Importing;
                if request.is_removal() && !is_moving {
                    return Err("no move is in progress".to_owned());
                }
                let own = self.node.topology.node_id;
                let mut drives = self.minio_drives().into_iter();
                let drive = drives.find(|it| it.number == request.drive && it.node == own);
                let drive = self.open_drive(&drive.ok_or("the node has no such drive")?);
                remote_drive::serve(&*drive, request).await
            }
        }
    }
}

impl DriveImport for Importer {
    fn summary(&self) -> ImportStatus {
        let record = self.node.cluster_state.view().import.clone();
        let work = self.coordinator_work.lock().clone();
        let count_of = |list: &ImportList| ImportList {
            count: list.count,
            entries: Vec::new(),
        };
        let own_blocker = self.work.lock().blocker.clone();
        let changed_drives = self.changed_drives.lock().clone();
        ImportStatus {
            phase: self.phase(),
            progress: work.progress,
            blocker: work.blocker.or(own_blocker),
            versions: record.versions,
            bytes: record.bytes,
            missing: count_of(&record.missing),
            notes: count_of(&record.notes),
            changed_drives,
            ..ImportStatus::default()
        }
    }

    fn status(&self, mut record: ImportRecord) -> BoxFuture<'_, ImportStatus> {
        Box::pin(async move { self.observe(&mut record, Detail::Writes).await.0 })
    }

    fn decide(
        &self,
        record: ImportRecord,
        decision: ImportDecision,
    ) -> BoxFuture<'_, Result<ImportRecord, String>> {
        Box::pin(self.apply_decision(record, decision))
    }

    fn serve_peer(&self, request: Bytes) -> BoxFuture<'_, Result<Bytes, String>> {
        Box::pin(async move { self.execute(&request).await })
    }
}
