//! Probes offline drives every few seconds and reattaches them without a restart.
//!
//! A returning drive is verified as at startup: the old instance is closed completely, and all
//! state is read from disk again. It counts toward quorum only if the cluster state lists it so for
//! its position and its log contains everything that it acknowledged. Stale drives and empty
//! replacements are admitted and rebuilt (commit rule 10, drive admission).

use std::collections::BTreeSet;
use std::sync::Arc;
use std::thread;
use std::time::{Duration, Instant};

use cluster_state::{ClusterState, Command};
use drive::{Drive, Identity, LocalDrive, Options, PathState, RebuildState, Status, inspect};
use server_host::fs_check::unsupported_fs;
use server_host::shutdown::ServiceControl;
use server_host::tasks::TaskGroup;
use store::Store;
use support::{Backoff, tick};
use tokio::sync::{Mutex, oneshot};
use tokio::task::{JoinSet, spawn_blocking};
use tokio::time::{MissedTickBehavior, interval};
use types::{DriveId, DriveNumber};

use crate::activation::propagate_admission;
use crate::degraded;
use crate::degraded::drives_needed;
use crate::discovery::{EMPTY_DIR, MOUNT_MISSING};
use crate::drive_handle::{DriveHandle, close, close_in_background, open_drive, unidentified};
use crate::error::random;
use crate::minio_drive::check_outside_minio;
use crate::state_init::{drive_entry, is_quorum_member};
use crate::topology::{DirPolicy, LayoutView, Topology, has_lost_run, start_run};

/// Interval between probes of a drive.
const PROBE_INTERVAL: Duration = Duration::from_secs(5);
/// Interval for checking whether a drive was added to this node.
const ADDED_DRIVE_POLL_INTERVAL: Duration = Duration::from_secs(1);
/// Initial backoff for a drive that failed to reattach, or failed again soon afterwards.
const BACKOFF_MIN: Duration = Duration::from_secs(10);
const BACKOFF_MAX: Duration = Duration::from_secs(300);
/// A drive that stayed online this long is reattached without backoff.
const BACKOFF_RESET_AFTER: Duration = Duration::from_secs(600);

/// Offline reason for an empty directory that is not formatted.
const NO_REBUILD_QUORUM: &str = "the directory is empty, and too few healthy drives remain to rebuild it; reattach the \
     original drive";
/// Offline reason for a drive whose log is behind the position that peers recorded.
const ROLLED_BACK: &str = "drive has lost acknowledged writes";
/// Offline reason for the empty directory of a drained drive, which is not formatted again.
const DRAINED: &str = "the drive was drained and erased; run `sarsen admin layout remove`";
/// Offline reason for a drive that cannot be rebuilt.
const READ_ONLY: &str = "drive needs a rebuild but is read-only";

/// Closes failed local drives and attaches returning or replacement ones.
pub struct DriveMonitor {
    /// The drives to monitor.
    pub topology: Arc<Topology>,
    /// The source of drive assignments.
    pub cluster_state: Arc<ClusterState>,
    /// The store that uses the drives.
    pub store: Arc<Store>,
    /// Allows only one working drive to be reopened at a time, because the Raft log needs a
    /// majority of the local drives.
    pub close_lock: Mutex<()>,
    /// Restarts or stops the process.
    pub control: Arc<ServiceControl>,
}

/// Spawns one probe task per local drive, so that a hung disk does not delay the others.
pub fn spawn_probes(monitor: DriveMonitor, tasks: &TaskGroup) {
    let monitor = Arc::new(monitor);
    let positions = record_positions(Arc::clone(&monitor.topology));
    tasks.spawn("drive log positions", positions);
    tasks.spawn("drive probes", async move {
        let mut probes = JoinSet::new();
        let mut probed = BTreeSet::new();
        loop {
            for handle in monitor.topology.local_handles() {
                if probed.insert(handle.number()) {
                    probes.spawn(probe_loop(
                        Arc::clone(&monitor),
                        handle.number(),
                        handle.local().is_none(),
                    ));
                }
            }
            tick(ADDED_DRIVE_POLL_INTERVAL).await;
        }
    });
}

/// Keeps the log positions of the local drives in the node's records. Runs forever.
async fn record_positions(topology: Arc<Topology>) {
    let mut stored = None;
    loop {
        let topology = Arc::clone(&topology);
        let written = spawn_blocking(move || topology.store_drive_positions(stored));
        stored = written.await.ok();
        tick(PROBE_INTERVAL).await;
    }
}

/// Startup, or the operator's request to add the drive, counts as the first probe.
async fn probe_loop(monitor: Arc<DriveMonitor>, number: DriveNumber, was_blank: bool) {
    let mut probe = ProbeState {
        was_blank,
        ..ProbeState::default()
    };
    let mut ticks = interval(PROBE_INTERVAL);
    ticks.set_missed_tick_behavior(MissedTickBehavior::Delay);
    loop {
        ticks.tick().await;
        monitor.probe(number, &mut probe).await;
    }
}

/// State carried between the probes of one drive position.
#[derive(Default)]
pub(crate) struct ProbeState {
    /// The highest log position acknowledged by a drive that was detached from here.
    acked_position: u64,
    /// The last offline reason that was logged.
    logged_reason: Option<String>,
    /// Whether the previous probe found an empty directory. Formatting waits for a second probe, in
    /// case the directory is being removed.
    was_blank: bool,
    /// A replacement that was formatted but is not attached yet.
    formatted: Option<Identity>,
    backoff: RetrySchedule,
    /// Separate, so that a replacement does not inherit the backoff of the failed drive.
    format_backoff: RetrySchedule,
}

/// Exponential backoff for a failing or flapping drive.
#[derive(Default)]
struct RetrySchedule {
    failures: u32,
    not_before: Option<Instant>,
    attached_at: Option<Instant>,
}

impl RetrySchedule {
    fn has_elapsed(&self, now: Instant) -> bool {
        self.not_before.is_none_or(|until| now >= until)
    }

    /// Doubles the delay, up to [`BACKOFF_MAX`].
    fn record_failure(&mut self, now: Instant) {
        let delay = Backoff::new(BACKOFF_MIN, BACKOFF_MAX).delay_after(self.failures);
        self.failures = self.failures.saturating_add(1);
        self.not_before = Some(now + delay);
    }

    fn record_attach(&mut self, now: Instant) {
        self.attached_at = Some(now);
    }

    /// Counts an early detach as a failure, and otherwise resets the backoff.
    fn record_detach(&mut self, now: Instant) {
        match self.attached_at.take() {
            Some(attached_at) if now.duration_since(attached_at) < BACKOFF_RESET_AFTER => {
                self.record_failure(now)
            }
            _ => *self = Self::default(),
        }
    }
}

/// What a probe found at the path of an offline drive.
#[derive(Debug, PartialEq, Eq)]
enum ProbeResult {
    /// An expected drive.
    Drive(Identity),
    /// A directory that may be formatted.
    Blank,
    /// Nothing that can be attached, with the reason.
    Unusable(String),
}

/// Decides what to do with the contents of an offline drive's directory.
fn classify(
    found: &PathState,
    expected: &[Identity],
    policy: DirPolicy,
    can_rebuild: bool,
) -> ProbeResult {
    let reason = match found {
        PathState::Formatted(drive) | PathState::ReadOnly(drive) => {
            let found = &drive.identity;
            if expected.contains(found) {
                return ProbeResult::Drive(found.clone());
            }
            match expected.first() {
                Some(known) if known.deployment != found.deployment => {
                    "drive belongs to another deployment".to_owned()
                }
                Some(known) => format!("found drive {} instead of {}", found.drive, known.drive),
                None => format!(
                    "found drive {}, but none is assigned to this position",
                    found.drive
                ),
            }
        }
        PathState::Empty { mounted: false } if policy.requires_mount => MOUNT_MISSING.to_owned(),
        PathState::Empty { .. } if !can_rebuild => NO_REBUILD_QUORUM.to_owned(),
        PathState::Empty { .. } => return ProbeResult::Blank,
        other => other.to_string(),
    };
    ProbeResult::Unusable(reason)
}

/// Runs `work` on a dedicated thread, since a hung disk can block it indefinitely. Returns `None`
/// if the thread panics or cannot be spawned.
async fn run_on_thread<T: Send + 'static>(work: impl FnOnce() -> T + Send + 'static) -> Option<T> {
    let (sender, receiver) = oneshot::channel();
    let builder = thread::Builder::new().name("drive-probe".to_owned());
    // If the caller was cancelled, the result is dropped on this thread.
    let spawned = builder.spawn(move || drop(sender.send(work())));
    spawned.ok()?;
    receiver.await.ok()
}

/// An open drive that is closed in the background if it is dropped before being attached.
struct UnattachedDrive(Option<Arc<LocalDrive>>);

impl Drop for UnattachedDrive {
    fn drop(&mut self) {
        if let Some(drive) = self.0.take() {
            close_in_background(drive);
        }
    }
}

impl DriveMonitor {
    /// Probes one drive position. Closes a failed drive, so that it can be unmounted, and attaches
    /// a usable one.
    pub(crate) async fn probe(&self, number: DriveNumber, probe: &mut ProbeState) {
        let Some(handle) = self.topology.drive(number) else {
            return;
        };
        // Read this before the drive's own position, so that concurrent writes do not look like a
        // rollback.
        let acked = self.position_seen_by_peers(&handle.identity());
        let mut guard = None;
        if let Some(drive) = handle.local() {
            // Makes older releases refuse the drive before they open its Raft log. The next probe
            // retries on failure.
            let level = self.cluster_state.view().format_level;
            let _ = drive.raise_format_level(level).await;
            let dead = drive.is_failed();
            let status = drive.status();
            let behind = drive.log_positions().0 < acked;
            if behind && self.is_new_replacement(&drive) {
                // The recorded position belongs to a predecessor. The next probe retries on
                // failure.
                let _ = drive.advance_log_past(acked).await;
                return;
            }
            let has_lost_run = has_lost_run(&self.topology, &drive);
            drop(drive);
            let reason = match status {
                Status::Offline(reason) if dead => reason.to_string(),
                Status::ReadOnly if dead || self.is_writable(handle).await => {
                    "file system is writable again".to_owned()
                }
                Status::Offline(_) | Status::ReadOnly => return,
                Status::Online | Status::Rebuilding | Status::Full if behind || has_lost_run => {
                    guard = Some(self.close_lock.lock().await);
                    ROLLED_BACK.to_owned()
                }
                Status::Online | Status::Rebuilding | Status::Full => return,
            };
            self.close(handle, &reason, probe).await;
            // It then reopens like a drive whose log ends too early.
            probe.acked_position += u64::from(has_lost_run);
        }
        if let Err(reason) = self.try_reattach(handle, probe).await {
            probe.was_blank = false;
            handle.detach(&reason);
            if probe.logged_reason.as_ref() != Some(&reason) {
                tracing::error!(path = %handle.path().display(), reason, "drive is offline");
                probe.logged_reason = Some(reason);
            }
        }
        drop(guard);
    }

    /// Returns whether a drive has been admitted but has not counted toward quorum since.
    fn is_new_replacement(&self, drive: &LocalDrive) -> bool {
        let entry = drive_entry(&drive.identity());
        let view = self.cluster_state.view();
        let assigned = view.assignments.get(&entry.number);
        drive.rebuild_state() == RebuildState::Rebuilding
            && assigned.is_some_and(|assigned| !assigned.in_quorum && assigned.drive == entry.drive)
    }

    /// Returns the log position that other nodes recorded for a drive. They may report it only
    /// after the drive has been opened and trusted.
    fn position_seen_by_peers(&self, identity: &Identity) -> u64 {
        if self.topology.is_single_node() {
            0
        } else {
            self.store.known_log_position(identity.number)
        }
    }

    /// Returns whether the file system of a read-only drive has become writable.
    async fn is_writable(&self, handle: &DriveHandle) -> bool {
        let path = handle.path().to_owned();
        let identity = handle.identity();
        let found = run_on_thread(move || inspect(&path)).await;
        matches!(found, Some(PathState::Formatted(drive)) if drive.identity == identity)
    }

    async fn close(&self, handle: &DriveHandle, reason: &str, probe: &mut ProbeState) {
        let Some(drive) = handle.detach(reason) else {
            return;
        };
        probe.backoff.record_detach(Instant::now());
        probe.logged_reason = None;
        tracing::warn!(path = %handle.path().display(), reason, "closing drive; it will be reattached when it is usable");
        let acked = run_on_thread(move || close(drive)).await;
        probe.acked_position = probe.acked_position.max(acked.unwrap_or(0));
    }

    /// Tries to attach a drive at an offline position, or returns the reason why it stays offline.
    /// Also returns `Ok` if the decision is left to a later probe.
    async fn try_reattach(
        &self,
        handle: &DriveHandle,
        probe: &mut ProbeState,
    ) -> Result<(), String> {
        let number = handle.number();
        let path = handle.path().to_owned();
        let inspected = run_on_thread(move || {
            check_outside_minio(&path).map(|()| (inspect(&path), unsupported_fs(&path)))
        })
        .await;
        let (mut found, fs_problem) = inspected.ok_or("failed to inspect the directory")??;
        if let PathState::TooNew(_, deployment) = found {
            if deployment != self.topology.deployment {
                return Err("drive belongs to another deployment".to_owned());
            }
            self.control
                .abort(format!("{}: {found}", handle.path().display()));
        }
        let policy = self.topology.dir_policy;
        if let Some(reason) = fs_problem.filter(|reason| !policy.fs_policy.allows(reason)) {
            return Err(reason.to_owned());
        }
        let expected = self.expected_identities(number, probe);
        if found == PathState::Missing && self.may_create(number) {
            found = PathState::Empty { mounted: false };
        }
        // Otherwise the missing drive may hold the only copy of some data, so its number stays reserved.
        let can_rebuild = self.layout_view().can_rebuild(number);
        let identity = match classify(&found, &expected, policy, can_rebuild) {
            ProbeResult::Unusable(reason) => return Err(reason),
            ProbeResult::Blank if self.cluster_state.view().layout.is_drained(number) => {
                return Err(DRAINED.to_owned());
            }
            ProbeResult::Blank if !probe.format_backoff.has_elapsed(Instant::now()) => {
                return Ok(());
            }
            ProbeResult::Drive(_) if !probe.backoff.has_elapsed(Instant::now()) => return Ok(()),
            ProbeResult::Blank if !probe.was_blank => {
                probe.was_blank = true;
                handle.detach(EMPTY_DIR);
                return Ok(());
            }
            ProbeResult::Blank => self.format(handle, probe).await?,
            ProbeResult::Drive(identity) => identity,
        };
        probe.was_blank = false;
        let result = self
            .open_and_attach(handle, identity, probe.acked_position)
            .await;
        match result {
            Ok(()) => {
                probe.backoff.record_attach(Instant::now());
                probe.formatted = None;
                probe.logged_reason = None;
            }
            Err(_) => probe.backoff.record_failure(Instant::now()),
        }
        result
    }

    /// Returns whether a drive is new and comes from a pattern in the arguments, so that its directory
    /// is created as on a first start. A plain path may be a stray word on the command line.
    fn may_create(&self, number: DriveNumber) -> bool {
        let mut groups = self.topology.drive_groups().iter();
        !self.cluster_state.view().assignments.contains_key(&number)
            && groups.any(|group| {
                group.awaits_plan && group.drives.contains(&number) && group.args.contains("...")
            })
    }

    /// Returns the acceptable drives: the assigned one, and a freshly formatted replacement.
    fn expected_identities(&self, number: DriveNumber, probe: &ProbeState) -> Vec<Identity> {
        let pos = unidentified(self.topology.deployment, number);
        let assigned = self.cluster_state.view();
        let assigned = assigned.assignments.get(&pos.number);
        let assigned = assigned.and_then(|assigned| DriveId::parse(&assigned.drive).ok());
        let known = assigned.map(|drive| Identity { drive, ..pos });
        known.into_iter().chain(probe.formatted.clone()).collect()
    }

    fn layout_view(&self) -> LayoutView {
        self.topology
            .layout_view(&self.cluster_state.view(), self.topology.parity)
    }

    async fn format(
        &self,
        handle: &DriveHandle,
        probe: &mut ProbeState,
    ) -> Result<Identity, String> {
        let drive = random().map_err(|error| error.to_string())?;
        let drive = DriveId::from_bytes(drive);
        let share_file = self.topology.initial_share_file(handle.number());
        let identity = Identity {
            drive,
            ..unidentified(self.topology.deployment, handle.number())
        };
        let path = handle.path().to_owned();
        // The automatic plan widens a layout of width 1 before such a group receives data.
        let is_widening = self
            .topology
            .drive_groups()
            .iter()
            .any(|group| group.awaits_plan && group.width > 1);
        let standalone = self.cluster_state.view().layout.width == 1 && !is_widening;
        tracing::warn!(path = %path.display(), "formatting an empty drive");
        probe.formatted = Some(identity.clone());
        let new_identity = identity.clone();
        let secret = self.topology.options.secret.clone();
        let format = move || {
            drive::format(
                &path,
                &new_identity,
                standalone,
                &secret,
                share_file.as_deref(),
            )
        };
        let formatted = run_on_thread(format).await;
        match formatted.ok_or("failed to format the drive")? {
            Ok(_) => Ok(identity),
            Err(error) => {
                probe.format_backoff.record_failure(Instant::now());
                Err(error.to_string())
            }
        }
    }

    /// Opens a drive, admits it if necessary and attaches it.
    async fn open_and_attach(
        &self,
        handle: &DriveHandle,
        identity: Identity,
        acked: u64,
    ) -> Result<(), String> {
        let number = identity.number;
        let options = Options {
            expected_position: acked.max(self.store.known_log_position(number)),
            initial_state: RebuildState::Rebuilding,
            ..self.topology.options.clone()
        };
        let path = handle.path().to_owned();
        let opened = run_on_thread(move || open_drive(&path, &identity, &options)).await;
        let mut pending = UnattachedDrive(Some(opened.ok_or("failed to open the drive")??.into()));
        if let Some(drive) = &pending.0 {
            start_run(drive).await;
            self.verify_and_admit(drive).await?;
        }
        let Some(drive) = pending.0.take_if(|_| !handle.is_removed()) else {
            return Ok(());
        };
        let path = handle.path();
        let id = drive.identity().drive;
        let role = drive.rebuild_state();
        handle.reattach(drive);
        self.store.on_drive_reattached(number);
        match role {
            RebuildState::InSync => {
                tracing::warn!(path = %path.display(), drive = %id, "reattached drive");
            }
            RebuildState::Rebuilding => {
                tracing::warn!(path = %path.display(), drive = %id, "attached drive; it counts toward quorum after a rebuild");
            }
        }
        if let Err(error) = self.cluster_state.repair_copies().await {
            // A rebuilding drive is not promoted until it has these records.
            tracing::warn!(%error, "failed to copy the cluster state to all local drives");
        }
        Ok(())
    }

    /// Checks that a drive is writable, and admits it for a rebuild unless it already counts toward
    /// quorum.
    async fn verify_and_admit(&self, drive: &Arc<LocalDrive>) -> Result<(), String> {
        let to_reason = |error: drive::Error| error.to_string();
        let identity = drive.identity();
        let entry = drive_entry(&identity);
        let in_quorum = is_quorum_member(&self.cluster_state.view(), drive)
            && !has_lost_run(&self.topology, drive);
        if drive.status() == Status::ReadOnly {
            return in_quorum.then_some(()).ok_or_else(|| READ_ONLY.to_owned());
        }
        // A drive that cannot write would fail again immediately.
        drive.probe_write().await.map_err(to_reason)?;
        if in_quorum {
            return Ok(());
        }
        if drive.rebuild_state() == RebuildState::InSync {
            let demoted = drive.set_rebuild_state(RebuildState::Rebuilding).await;
            demoted.map_err(to_reason)?;
        }
        let admitted = self
            .cluster_state
            .propose(Command::AdmitDrive { drive: entry })
            .await;
        // The admission cannot be stored without this very drive. Only startup can do both at once.
        if admitted.is_err()
            && drives_needed(&self.topology) == 1
            && self.layout_view().is_readable()
        {
            degraded::restart(&self.control);
        }
        admitted.map_err(|error| error.to_string())?;
        let membership =
            propagate_admission(&self.topology, &self.cluster_state, &self.store, &identity).await;
        let fenced = self
            .store
            .fence_admitted_drive(Arc::clone(drive) as _, membership)
            .await;
        fenced.map_err(to_reason)
    }
}

#[cfg(test)]
mod tests;
