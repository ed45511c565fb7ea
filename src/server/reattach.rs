//! Drives that left their seats: looked for every few seconds, and taken back without a restart.
//!
//! Of a drive that comes back no more is believed than at a start: its directory is opened anew once
//! nothing of its earlier life is left, and what it says counts from its disk. It votes only if it is the drive
//! that the ledger has vote on this seat, and reached what it is known to have acknowledged. One that
//! lost something, and an empty one in its place, are admitted and rebuilt (commit rule 10).

use std::sync::Arc;
use std::thread;
use std::time::{Duration, Instant};

use cluster_state::{ClusterState, Command};
use drive::{Drive, Identity, LocalDrive, Options, PathState, RebuildState, Status, inspect};
use store::Store;
use tokio::sync::{Mutex, oneshot};
use tokio::task::JoinSet;
use tokio::time::{MissedTickBehavior, interval};
use types::DriveId;

use crate::degraded::{self, drives_needed};
use crate::discovery::{DirPolicy, EMPTY_DIR, MOUNT_MISSING, Topology, open_drive, random};
use crate::drive_handle::{DriveHandle, UNKNOWN_DRIVE_ID, close_in_background, identity_at};
use crate::fs_check::unsupported_fs;
use crate::rebuild::propagate_admission;
use crate::shutdown::ServiceControl;
use crate::state_init::{ABANDONED, drive_entry, is_quorum_member};

/// How often an empty seat is looked at.
const PROBE_INTERVAL: Duration = Duration::from_secs(5);
/// How often it is asked whether a drive that left its seat is still in somebody's hands.
const RELEASE_POLL_INTERVAL: Duration = Duration::from_millis(10);
/// How long a drive is left alone that could not be taken back, or did not last: at first, and at most.
const BACKOFF_MIN: Duration = Duration::from_secs(10);
const BACKOFF_MAX: Duration = Duration::from_secs(300);
/// A drive that served so long before it was lost again is taken back at once.
const BACKOFF_RESET_AFTER: Duration = Duration::from_secs(600);

/// Why an empty directory is not formatted.
const NO_REBUILD_QUORUM: &str = "the directory is empty, and too few of the other drives vote to rebuild one: \
                            bring back the drive that was there";
/// Why a drive is closed that serves with less than it acknowledged.
const ROLLED_BACK: &str = "it knows less than its peers remember of it";
/// Why a drive is offline that nobody waits for.
const POOL_PENDING: &str = "its pool has not begun: the next start looks for it";
/// Why a drive is offline that cannot be rebuilt now.
const READ_ONLY: &str = "it is to be rebuilt, and takes no writes";

/// Takes drives back.
pub(crate) struct DriveMonitor {
    /// The seats.
    pub(crate) topology: Arc<Topology>,
    /// Who may vote where.
    pub(crate) cluster_state: Arc<ClusterState>,
    /// Whom the drives serve.
    pub(crate) store: Arc<Store>,
    /// Whoever has it may close a drive that serves: the ledger needs most of them.
    pub(crate) close_lock: Mutex<()>,
    /// Restarts the process.
    pub(crate) control: Arc<ServiceControl>,
}

/// Looks after the seats of this node, each in a task of its own: a disk that hangs holds up no other seat.
pub(crate) fn spawn_probes(monitor: &Arc<DriveMonitor>) -> JoinSet<()> {
    let mut tasks = JoinSet::new();
    for (number, set) in monitor.topology.sets.iter().enumerate() {
        let local = set.drives.iter().enumerate();
        let local = local.filter(|(_, handle)| handle.node() == monitor.topology.node_id);
        for (index, handle) in local {
            let monitor = Arc::clone(monitor);
            // The start had the first look.
            let mut probe = ProbeState {
                was_blank: handle.local().is_none(),
                ..ProbeState::default()
            };
            tasks.spawn(async move {
                let mut ticks = interval(PROBE_INTERVAL);
                ticks.set_missed_tick_behavior(MissedTickBehavior::Delay);
                loop {
                    ticks.tick().await;
                    monitor.probe(number, index, &mut probe).await;
                }
            });
        }
    }
    tasks
}

/// What is kept in mind of a seat from one look to the next.
#[derive(Default)]
pub(crate) struct ProbeState {
    /// The last position that a drive acknowledged which left the seat.
    acked_position: u64,
    /// Why it is empty, as was said last.
    logged_reason: Option<String>,
    /// Whether the directory was empty at the last look: somebody may be about to remove it.
    was_blank: bool,
    /// The drive that was made for the seat and did not take it yet.
    formatted: Option<Identity>,
    backoff: Backoff,
}

/// How long a drive is left alone that makes trouble.
#[derive(Default)]
struct Backoff {
    delay: Option<Duration>,
    not_before: Option<Instant>,
    attached_at: Option<Instant>,
}

impl Backoff {
    fn has_elapsed(&self, now: Instant) -> bool {
        self.not_before.is_none_or(|until| now >= until)
    }

    /// It could not be taken back.
    fn record_failure(&mut self, now: Instant) {
        let delay = self
            .delay
            .map_or(BACKOFF_MIN, |delay| (2 * delay).min(BACKOFF_MAX));
        (self.delay, self.not_before) = (Some(delay), Some(now + delay));
    }

    fn record_attach(&mut self, now: Instant) {
        self.attached_at = Some(now);
    }

    /// It left the seat.
    fn record_detach(&mut self, now: Instant) {
        match self.attached_at.take() {
            Some(attached_at) if now.duration_since(attached_at) < BACKOFF_RESET_AFTER => {
                self.record_failure(now)
            }
            _ => *self = Self::default(),
        }
    }
}

/// What there is for an empty seat.
#[derive(Debug, PartialEq, Eq)]
enum ProbeResult {
    /// Its drive.
    Drive(Identity),
    /// A directory that may be formatted.
    Blank,
    /// Nothing that may sit there.
    Unusable(String),
}

/// Says what may be done with what was found at the path of an empty seat.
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
                    "it belongs to another deployment".to_owned()
                }
                Some(known) => format!("drive {} is here instead of {}", found.drive, known.drive),
                None => format!("drive {} is here, and none was known", found.drive),
            }
        }
        PathState::Empty { mounted: false } if policy.requires_mount => MOUNT_MISSING.to_owned(),
        PathState::Empty { .. } if !can_rebuild => NO_REBUILD_QUORUM.to_owned(),
        PathState::Empty { .. } => return ProbeResult::Blank,
        other => other.to_string(),
    };
    ProbeResult::Unusable(reason)
}

/// Runs on a thread of its own, which may hang as long as a disk does. `None` if it ended before its work.
async fn run_on_thread<T: Send + 'static>(work: impl FnOnce() -> T + Send + 'static) -> Option<T> {
    let (sender, receiver) = oneshot::channel();
    let builder = thread::Builder::new().name("seat".to_owned());
    // Whoever waited may be gone: then what was made is dropped here.
    let spawned = builder.spawn(move || drop(sender.send(work())));
    spawned.ok()?;
    receiver.await.ok()
}

/// A drive that did not take its seat yet. If it never does it is closed where waiting does no harm.
struct UnattachedDrive(Option<LocalDrive>);

impl Drop for UnattachedDrive {
    fn drop(&mut self) {
        if let Some(drive) = self.0.take() {
            close_in_background(drive);
        }
    }
}

/// Waits until nothing is left of a drive that left its seat; says what it acknowledged last. As long as
/// the disk holds one of its threads it is not free to be opened again.
pub(crate) fn close(mut drive: Arc<LocalDrive>) -> u64 {
    loop {
        match Arc::try_unwrap(drive) {
            Ok(drive) => return drive.abandon(),
            Err(held) => drive = held,
        }
        thread::sleep(RELEASE_POLL_INTERVAL);
    }
}

impl DriveMonitor {
    /// Looks at a seat, and does what is due: closes a drive that is out of service, so that its mount
    /// is free, and takes back what may sit there.
    pub(crate) async fn probe(&self, set: usize, index: usize, probe: &mut ProbeState) {
        let Some(handle) = self.topology.handle(set, index) else {
            return;
        };
        // Known before the drive is asked: what it acknowledges meanwhile is no loss.
        let acked = self.position_seen_by_peers(set, index);
        let mut guard = None;
        if let Some(drive) = handle.local() {
            let (dead, status) = (drive.is_failed(), drive.status());
            let behind = drive.log_positions().0 < acked;
            if behind && self.is_new_replacement(&drive) {
                // What is remembered is of the drives before it. If it fails the next look does it again.
                let _ = drive.advance_log_past(acked).await;
                return;
            }
            drop(drive);
            let reason = match status {
                Status::Offline(reason) if dead => reason.to_string(),
                Status::ReadOnly if dead || self.is_writable(handle).await => {
                    "it takes writes again".to_owned()
                }
                Status::Offline(_) | Status::ReadOnly => return,
                Status::Online | Status::Rebuilding | Status::Full if behind => {
                    guard = Some(self.close_lock.lock().await);
                    ROLLED_BACK.to_owned()
                }
                Status::Online | Status::Rebuilding | Status::Full => return,
            };
            self.close(handle, &reason, probe).await;
        }
        if let Err(reason) = self.try_reattach(set, index, handle, probe).await {
            probe.was_blank = false;
            handle.detach(&reason);
            if probe.logged_reason.as_ref() != Some(&reason) {
                tracing::error!(path = %handle.path().display(), reason, "a drive is offline");
                probe.logged_reason = Some(reason);
            }
        }
        drop(guard);
    }

    /// Whether a drive was admitted to its seat, and never had a vote there.
    fn is_new_replacement(&self, drive: &LocalDrive) -> bool {
        let entry = drive_entry(&drive.identity());
        let view = self.cluster_state.view();
        let assigned = view.assignments.get(&(entry.pool, entry.set, entry.index));
        drive.rebuild_state() == RebuildState::Rebuilding
            && assigned.is_some_and(|assigned| !assigned.in_quorum && assigned.drive == entry.drive)
    }

    /// The log position of a seat that other nodes remember: they may be heard of only after the drive
    /// was opened and believed.
    fn position_seen_by_peers(&self, set: usize, index: usize) -> u64 {
        let handles = self.topology.sets.get(set).into_iter();
        let handles = handles.flat_map(|set| &set.drives);
        let others = handles
            .filter(|handle| handle.node() != self.topology.node_id)
            .count();
        if others > 0 {
            self.store.known_log_position(set, index)
        } else {
            0
        }
    }

    /// Whether the file system of a drive that is read-only takes writes again.
    async fn is_writable(&self, handle: &DriveHandle) -> bool {
        let (path, identity) = (handle.path().to_owned(), handle.identity());
        let found = run_on_thread(move || inspect(&path)).await;
        matches!(found, Some(PathState::Formatted(drive)) if drive.identity == identity)
    }

    async fn close(&self, handle: &DriveHandle, reason: &str, probe: &mut ProbeState) {
        let Some(drive) = handle.detach(reason) else {
            return;
        };
        probe.backoff.record_detach(Instant::now());
        probe.logged_reason = None;
        tracing::warn!(path = %handle.path().display(), reason, "a drive is closed, and looked for from now on");
        let acked = run_on_thread(move || close(drive)).await;
        probe.acked_position = probe.acked_position.max(acked.unwrap_or(0));
    }

    /// Takes back what may sit on an empty seat; says why nothing may. Leaves it empty without a word
    /// where that is to be seen at a later look.
    async fn try_reattach(
        &self,
        set: usize,
        index: usize,
        handle: &DriveHandle,
        probe: &mut ProbeState,
    ) -> Result<(), String> {
        if self
            .cluster_state
            .view()
            .is_abandoned(handle.identity().pool)
        {
            return Err(ABANDONED.to_owned());
        }
        if !self.cluster_state.view().has_pool(handle.identity().pool) {
            return Err(POOL_PENDING.to_owned());
        }
        let path = handle.path().to_owned();
        let inspected = run_on_thread(move || (inspect(&path), unsupported_fs(&path))).await;
        let (found, fs_problem) = inspected.ok_or("it cannot be looked at")?;
        let policy = self.topology.dir_policy;
        if let Some(reason) = fs_problem.filter(|reason| !policy.fs_policy.allows(reason)) {
            return Err(reason.to_owned());
        }
        let expected = self.expected_identities(set, index, probe);
        let identity = match classify(&found, &expected, policy, self.can_rebuild(set, index)) {
            ProbeResult::Unusable(reason) => return Err(reason),
            _ if !probe.backoff.has_elapsed(Instant::now()) => return Ok(()),
            ProbeResult::Blank if !probe.was_blank => {
                probe.was_blank = true;
                handle.detach(EMPTY_DIR);
                return Ok(());
            }
            ProbeResult::Blank => self.format(set, index, handle, probe).await?,
            ProbeResult::Drive(identity) => identity,
        };
        probe.was_blank = false;
        let result = self
            .open_and_attach(set, index, handle, identity, probe.acked_position)
            .await;
        match result {
            Ok(()) => {
                probe.backoff.record_attach(Instant::now());
                (probe.formatted, probe.logged_reason) = (None, None);
            }
            Err(_) => probe.backoff.record_failure(Instant::now()),
        }
        result
    }

    /// The drives that may sit on a seat: the one that the ledger knows there, and one that was made.
    fn expected_identities(&self, set: usize, index: usize, probe: &ProbeState) -> Vec<Identity> {
        let Some(set) = self.topology.sets.get(set) else {
            return Vec::new();
        };
        let pos = identity_at(self.topology.deployment, set.id, index, UNKNOWN_DRIVE_ID);
        let assigned = self.cluster_state.view();
        let assigned = assigned
            .assignments
            .get(&(pos.pool, pos.set, pos.drive_index));
        let assigned = assigned.and_then(|assigned| DriveId::parse(&assigned.drive).ok());
        let known = assigned.map(|drive| Identity { drive, ..pos });
        known.into_iter().chain(probe.formatted.clone()).collect()
    }

    /// Whether so many others of the set vote that an empty drive can be rebuilt. If not, the one that is
    /// missing may be the only one that knows something: its seat is kept for it.
    fn can_rebuild(&self, set: usize, index: usize) -> bool {
        let Some(set) = self.topology.sets.get(set) else {
            return false;
        };
        let geometry = set.classes.standard;
        let needed = geometry.read_quorum().max(geometry.data());
        let in_quorum = |handle: &DriveHandle| {
            !matches!(handle.status(), Status::Offline(_) | Status::Rebuilding)
        };
        let handles = set.drives.iter().enumerate();
        let others = handles.filter(|(pos, handle)| *pos != index && in_quorum(handle));
        others.count() >= needed
    }

    /// Whether some pool has a read quorum in every set, without which a restart could fail.
    fn has_readable_pool(&self) -> bool {
        let mut readable = self.topology.pools();
        for (number, set) in self.topology.sets.iter().enumerate() {
            // No drive has the place after the last one, so all of them count.
            if !self.can_rebuild(number, set.drives.len()) {
                readable.remove(&set.id.0);
            }
        }
        !readable.is_empty()
    }

    async fn format(
        &self,
        set: usize,
        index: usize,
        handle: &DriveHandle,
        probe: &mut ProbeState,
    ) -> Result<Identity, String> {
        let drive = random().map_err(|error| error.to_string())?;
        let drive = DriveId::from_bytes(drive);
        let share_file = self.topology.initial_share_file(set, index);
        let set = self.topology.sets.get(set).ok_or("there is no such set")?;
        let identity = identity_at(self.topology.deployment, set.id, index, drive);
        let (path, geometry) = (handle.path().to_owned(), set.classes.standard);
        tracing::warn!(path = %path.display(), "formatting a replacement drive");
        probe.formatted = Some(identity.clone());
        let (new_identity, secret) = (identity.clone(), self.topology.options.secret.clone());
        let format = move || {
            drive::format(
                &path,
                &new_identity,
                geometry,
                &secret,
                share_file.as_deref(),
            )
        };
        let formatted = run_on_thread(format).await;
        match formatted.ok_or("it cannot be formatted")? {
            Ok(_) => Ok(identity),
            Err(error) => {
                probe.backoff.record_failure(Instant::now());
                Err(error.to_string())
            }
        }
    }

    /// Opens the drive and seats it.
    async fn open_and_attach(
        &self,
        set: usize,
        index: usize,
        handle: &DriveHandle,
        identity: Identity,
        acked: u64,
    ) -> Result<(), String> {
        let options = Options {
            expected_position: acked.max(self.store.known_log_position(set, index)),
            initial_state: RebuildState::Rebuilding,
            ..self.topology.options.clone()
        };
        let path = handle.path().to_owned();
        let opened = run_on_thread(move || open_drive(&path, &identity, &options)).await;
        let mut pending = UnattachedDrive(Some(opened.ok_or("it cannot be opened")??));
        if let Some(drive) = &pending.0 {
            self.verify_and_admit(drive).await?;
        }
        let Some(drive) = pending.0.take() else {
            return Ok(());
        };
        let (path, id, role) = (handle.path(), drive.identity().drive, drive.rebuild_state());
        handle.reattach(drive);
        self.store.on_drive_reattached(set, index);
        match role {
            RebuildState::InSync => {
                tracing::warn!(path = %path.display(), drive = %id, "a drive is taken back");
            }
            RebuildState::Rebuilding => {
                tracing::warn!(path = %path.display(), drive = %id, "a drive takes a seat: it is rebuilt before it votes");
            }
        }
        if let Err(error) = self.cluster_state.repair_copies().await {
            // One that joins does not vote before it has them.
            tracing::warn!(%error, "drives may lack records of the ledger");
        }
        Ok(())
    }

    /// Sees to it that a drive is fit to take its seat: that it takes writes, and that it votes by right or
    /// was admitted.
    async fn verify_and_admit(&self, drive: &LocalDrive) -> Result<(), String> {
        let to_reason = |error: drive::Error| error.to_string();
        let identity = drive.identity();
        let entry = drive_entry(&identity);
        let in_quorum = is_quorum_member(&self.cluster_state.view(), drive);
        if drive.status() == Status::ReadOnly {
            return in_quorum.then_some(()).ok_or_else(|| READ_ONLY.to_owned());
        }
        // One that cannot write would be gone again at once.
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
        if admitted.is_err() && drives_needed(&self.topology) == 1 && self.has_readable_pool() {
            degraded::restart(&self.control);
        }
        admitted.map_err(|error| error.to_string())?;
        let membership = self
            .cluster_state
            .view()
            .membership_epoch(identity.pool, identity.set);
        let set_id = (identity.pool, identity.set);
        propagate_admission(&self.topology, &self.cluster_state, &self.store, set_id).await;
        let fenced = self.store.fence_admitted_drive(drive, membership).await;
        fenced.map_err(to_reason)
    }
}

#[cfg(test)]
mod tests;
