//! Places where a test may kill the process.

use std::collections::{BTreeMap, BTreeSet};
use std::path::PathBuf;
use std::sync::{Arc, OnceLock};
use std::time::Duration;

use parking_lot::{Condvar, Mutex, MutexGuard};

/// The environment variable that names the file which arms one.
const ENV_VAR: &str = "DRIVE_FAILPOINT";
/// A drive that passes nothing for so long has come to its end.
const IDLE_TIMEOUT: Duration = Duration::from_secs(1);

/// Places in the code at which a crash test may stop the process dead. Always compiled in, inert
/// unless the environment variable `DRIVE_FAILPOINT` names a file and that file is there. It says
/// `place:pass:drives`, and from then on each drive counts how often it passes the place. The
/// `pass`th time, the first `drives` drives of the set go on, and every other one waits there
/// until those have come to the end of what they are at, or have nothing more to do; then the
/// process aborts. So a crash test can name every state between "no drive has it" and "all have
/// it".
///
/// The places, in the order of one write: `stage.before-sync`, `stage.after-sync`;
/// `publish.before-sync`, `publish.after-sync` (the names of the staged files); `commit.before-write`,
/// `commit.before-sync`, `commit.after-sync` (durable, not yet visible), `commit.visible` (not yet
/// acknowledged), `commit.acknowledged`; of upkeep: `flush.before-run`, `flush.after-run`,
/// `manifest.before-rename`, `manifest.after-rename`, `drop.before-unlink`,
/// `collect.before-recycle`, `collect.after-recycle`.
#[derive(Debug, Clone, Default)]
pub struct Failpoints {
    trap: Option<Arc<Trap>>,
    drive: u8,
}

/// A fail point that a file arms.
#[derive(Debug)]
struct Trap {
    file: PathBuf,
    /// What the file said when it was first seen; `None` if that is no plan.
    plan: OnceLock<Option<CrashPlan>>,
    state: Mutex<State>,
    changed: Condvar,
}

#[derive(Debug, PartialEq, Eq)]
struct CrashPlan {
    point: String,
    hit_number: u64,
    drives: u8,
}

/// What each drive did, by its place in the set.
#[derive(Debug, Default)]
struct State {
    hits: BTreeMap<u8, u64>,
    finished: BTreeSet<u8>,
}

impl Failpoints {
    /// As the environment says. One value is to be shared by all drives of a process.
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
            drive: 0,
        }
    }

    /// Counts passes, and stops nobody.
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
            drive: 0,
        }
    }

    /// How often the drive passed the place.
    #[cfg(test)]
    pub(crate) fn hit_count(&self) -> u64 {
        let trap = self.trap.as_ref().unwrap();
        trap.state.lock().hits.get(&0).copied().unwrap_or(0)
    }

    /// The same, as the drive at this place of the set passes them.
    pub(crate) fn for_drive(&self, drive: u8) -> Self {
        Self {
            trap: self.trap.clone(),
            drive,
        }
    }

    /// Passes a place.
    #[inline]
    pub(crate) fn hit(&self, point: &str) {
        if let Some(trap) = &self.trap {
            trap.hit(self.drive, point);
        }
    }
}

impl Trap {
    #[cold]
    fn hit(&self, drive: u8, point: &str) {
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

    /// Waits until the drives that go on have come to their end. One that has nothing more to do
    /// shows it by silence: fewer drives than all may be asked for something.
    fn wait(&self, plan: &CrashPlan, state: &mut MutexGuard<'_, State>) {
        while !plan.all_finished(state) {
            if self.changed.wait_for(state, IDLE_TIMEOUT).timed_out() {
                let (point, end) = (&plan.point, plan.final_point());
                let finished = &state.finished;
                tracing::warn!(?finished, point, end, "fail point: no drive has more to do");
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

    /// Notes that a drive passes a place, and says whether it must stay there.
    fn record_hit(&self, state: &mut State, drive: u8, point: &str) -> bool {
        let hits = state.hits.entry(drive).or_default();
        *hits += u64::from(point == self.point);
        if drive >= self.drives {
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

    /// Where what begins at the place comes to its end.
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
        for drive in [0, 1] {
            assert!(!plan.record_hit(&mut state, drive, "commit.before-sync"));
            assert!(!plan.record_hit(&mut state, drive, "commit.acknowledged"));
        }
        assert!(!plan.all_finished(&state), "that was the first pass");
        assert!(plan.record_hit(&mut state, 1, "commit.before-sync"));
        assert!(!plan.record_hit(&mut state, 0, "commit.before-sync"));
        assert!(!plan.all_finished(&state));
        assert!(!plan.record_hit(&mut state, 0, "commit.acknowledged"));
        assert!(plan.all_finished(&state));
    }

    #[test]
    fn crashes_at_first_hit_when_no_drive_continues() {
        let plan = CrashPlan::parse("stage.after-sync:1:0").unwrap();
        let mut state = State::default();
        assert!(!plan.record_hit(&mut state, 2, "stage.before-sync"));
        assert!(plan.record_hit(&mut state, 2, "stage.after-sync"));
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
        trap.hit(0, "commit.visible");
        assert!(trap.plan.get().is_none(), "nothing was there yet");
        std::fs::write(&trap.file, "commit.visible:2:0").unwrap();
        trap.hit(0, "commit.visible");
        assert_eq!(trap.state.lock().hits.get(&0), Some(&1));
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
        assert!(!plan.record_hit(&mut state, 1, "commit.acknowledged"));
        assert!(plan.record_hit(&mut state, 2, "commit.before-sync"));
        let started = std::time::Instant::now();
        trap.wait(&plan, &mut state);
        assert!(started.elapsed() >= IDLE_TIMEOUT && !plan.all_finished(&state));
    }
}
