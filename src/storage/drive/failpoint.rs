//! Failpoints at which crash tests abort the process.

use std::collections::{BTreeMap, BTreeSet};
use std::path::PathBuf;
use std::sync::{Arc, OnceLock};
use std::time::Duration;

use parking_lot::{Condvar, Mutex, MutexGuard};
use types::DriveNumber;

/// The environment variable that holds the path of the plan file.
const ENV_VAR: &str = "DRIVE_FAILPOINT";
/// Drives that hit no failpoint for this long are considered finished.
const IDLE_TIMEOUT: Duration = Duration::from_secs(1);

/// Named points at which a crash test can abort the process.
///
/// Failpoints are always compiled in, but do nothing until the file named by `DRIVE_FAILPOINT`
/// exists. The file contains `point:n:drives`. From then on each drive counts its hits of `point`.
/// At the `n`th hit, the first `drives` drives continue and the others block. The
/// process aborts once the continuing drives finish the operation or become idle. A test can
/// therefore produce every state between "no drive has the write" and "all drives have it".
///
/// The points of a write, in order:
///
/// - `stage.before-sync`, `stage.after-sync`
/// - `publish.before-sync`, `publish.after-sync` (directory entries of staged files)
/// - `commit.before-write`, `commit.before-sync`, `commit.after-sync` (durable, not visible)
/// - `commit.visible` (not acknowledged), `commit.acknowledged`
///
/// The points in background work are `flush.before-run`, `flush.after-run`,
/// `manifest.before-rename`, `manifest.after-rename`, `drop.before-unlink`,
/// `collect.before-recycle` and `collect.after-recycle`.
#[derive(Debug, Clone, Default)]
pub struct Failpoints {
    trap: Option<Arc<Trap>>,
    drive: DriveNumber,
}

/// Failpoint state shared by all drives, armed by the plan file.
#[derive(Debug)]
struct Trap {
    file: PathBuf,
    /// The plan, read once when the file appears. `None` if it is malformed.
    plan: OnceLock<Option<CrashPlan>>,
    state: Mutex<State>,
    changed: Condvar,
}

#[derive(Debug, PartialEq, Eq)]
struct CrashPlan {
    point: String,
    hit_number: u64,
    drives: u16,
}

/// The progress of each drive, by drive number.
#[derive(Debug, Default)]
struct State {
    hits: BTreeMap<DriveNumber, u64>,
    finished: BTreeSet<DriveNumber>,
}

impl Failpoints {
    /// Reads the configuration from the environment. All drives of a process must share clones of
    /// one value.
    pub fn from_env() -> Self {
        let trap = |file: std::ffi::OsString| {
            Arc::new(Trap {
                file: file.into(),
                plan: OnceLock::new(),
                state: Mutex::default(),
                changed: Condvar::new(),
            })
        };
        Self {
            trap: std::env::var_os(ENV_VAR).map(trap),
            drive: DriveNumber::default(),
        }
    }

    /// Creates failpoints that count the hits of `point` and never abort.
    #[cfg(test)]
    pub(crate) fn counting(file: PathBuf, point: &str) -> Self {
        std::fs::write(&file, format!("{point}:{}:0", u64::MAX)).unwrap();
        let trap = Trap {
            file,
            plan: OnceLock::new(),
            state: Mutex::default(),
            changed: Condvar::new(),
        };
        Self {
            trap: Some(Arc::new(trap)),
            drive: DriveNumber::default(),
        }
    }

    /// Returns how often drive 0 has hit the point.
    #[cfg(test)]
    pub(crate) fn hit_count(&self) -> u64 {
        let trap = self.trap.as_ref().unwrap();
        trap.state
            .lock()
            .hits
            .get(&DriveNumber::new(0))
            .copied()
            .unwrap_or(0)
    }

    /// Returns a handle for the drive with this number.
    pub(crate) fn for_drive(&self, drive: DriveNumber) -> Self {
        Self {
            trap: self.trap.clone(),
            drive,
        }
    }

    /// Hits a failpoint, which may block and abort the process.
    #[inline]
    pub(crate) fn hit(&self, point: &str) {
        if let Some(trap) = &self.trap {
            trap.hit(self.drive, point);
        }
    }
}

impl Trap {
    #[cold]
    fn hit(&self, drive: DriveNumber, point: &str) {
        if !self.file.exists() {
            return;
        }
        let read = || CrashPlan::parse(&std::fs::read_to_string(&self.file).unwrap_or_default());
        let Some(plan) = self.plan.get_or_init(read) else {
            return;
        };
        let mut state = self.state.lock();
        if plan.record_hit(&mut state, drive, point) {
            self.wait(plan, &mut state);
            std::process::abort();
        }
        self.changed.notify_all();
    }

    /// Waits until the continuing drives finish. The timeout is needed because a request may not
    /// have been sent to all of them.
    fn wait(&self, plan: &CrashPlan, state: &mut MutexGuard<'_, State>) {
        while !plan.all_finished(state) {
            if self.changed.wait_for(state, IDLE_TIMEOUT).timed_out() {
                let point = &plan.point;
                let end = plan.final_point();
                let finished = &state.finished;
                tracing::warn!(
                    ?finished,
                    point,
                    end,
                    "failpoint: remaining drives are idle"
                );
                return;
            }
        }
    }
}

impl CrashPlan {
    fn parse(text: &str) -> Option<Self> {
        let mut parts = text.splitn(3, ':');
        Some(Self {
            point: parts.next()?.to_owned(),
            hit_number: parts.next()?.parse().ok()?,
            drives: parts.next()?.parse().ok()?,
        })
    }

    /// Records a hit, and returns whether the drive must block.
    fn record_hit(&self, state: &mut State, drive: DriveNumber, point: &str) -> bool {
        let hits = state.hits.entry(drive).or_default();
        *hits += u64::from(point == self.point);
        if drive.as_u16() >= self.drives {
            return point == self.point && *hits == self.hit_number;
        }
        if point == self.final_point() && *hits >= self.hit_number {
            state.finished.insert(drive);
        }
        false
    }

    fn all_finished(&self, state: &State) -> bool {
        state.finished.len() >= usize::from(self.drives)
    }

    /// Returns the last point of the operation that the planned point belongs to.
    fn final_point(&self) -> &str {
        match self.point.split('.').next() {
            Some("stage") => "stage.after-sync",
            Some("publish" | "commit") => "commit.acknowledged",
            _ => &self.point,
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn stopped_drives_wait_for_continuing_drives() {
        let plan = CrashPlan::parse("commit.before-sync:2:1").unwrap();
        let mut state = State::default();
        for drive in [0, 1].map(DriveNumber::new) {
            assert!(!plan.record_hit(&mut state, drive, "commit.before-sync"));
            assert!(!plan.record_hit(&mut state, drive, "commit.acknowledged"));
        }
        assert!(
            !plan.all_finished(&state),
            "the plan triggers on the second hit"
        );
        assert!(plan.record_hit(&mut state, DriveNumber::new(1), "commit.before-sync"));
        assert!(!plan.record_hit(&mut state, DriveNumber::new(0), "commit.before-sync"));
        assert!(!plan.all_finished(&state));
        assert!(!plan.record_hit(&mut state, DriveNumber::new(0), "commit.acknowledged"));
        assert!(plan.all_finished(&state));
    }

    #[test]
    fn crashes_at_first_hit_when_no_drive_continues() {
        let plan = CrashPlan::parse("stage.after-sync:1:0").unwrap();
        let mut state = State::default();
        assert!(!plan.record_hit(&mut state, DriveNumber::new(2), "stage.before-sync"));
        assert!(plan.record_hit(&mut state, DriveNumber::new(2), "stage.after-sync"));
        assert!(plan.all_finished(&state));
    }

    #[test]
    fn malformed_plan_is_ignored() {
        for text in ["", "commit.visible", "commit.visible:1", "a:b:c", "a:1:2:3"] {
            assert!(CrashPlan::parse(text).is_none(), "{text}");
        }
    }

    #[test]
    fn arms_when_plan_file_appears() {
        let dir = crate::files::TempDir::new();
        let trap = Trap {
            file: dir.path().join("armed"),
            plan: OnceLock::new(),
            state: Mutex::default(),
            changed: Condvar::new(),
        };
        trap.hit(DriveNumber::new(0), "commit.visible");
        assert!(
            trap.plan.get().is_none(),
            "the plan file does not exist yet"
        );
        std::fs::write(&trap.file, "commit.visible:2:0").unwrap();
        trap.hit(DriveNumber::new(0), "commit.visible");
        assert_eq!(trap.state.lock().hits.get(&DriveNumber::new(0)), Some(&1));
        assert_eq!(
            trap.plan.get(),
            Some(&CrashPlan::parse("commit.visible:2:0"))
        );
    }

    #[test]
    fn wait_times_out_when_continuing_drives_are_idle() {
        let trap = Trap {
            file: PathBuf::new(),
            plan: OnceLock::new(),
            state: Mutex::default(),
            changed: Condvar::new(),
        };
        let plan = CrashPlan::parse("commit.before-sync:1:2").unwrap();
        let mut state = trap.state.lock();
        assert!(!plan.record_hit(&mut state, DriveNumber::new(1), "commit.acknowledged"));
        assert!(plan.record_hit(&mut state, DriveNumber::new(2), "commit.before-sync"));
        let started = std::time::Instant::now();
        trap.wait(&plan, &mut state);
        assert!(started.elapsed() >= IDLE_TIMEOUT && !plan.all_finished(&state));
    }
}
