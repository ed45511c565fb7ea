//! Detects process pauses, such as `SIGSTOP` or a suspended VM.
//!
//! A paused process misses cluster state changes. When it resumes, queued client requests can be
//! handled before the Raft messages that carry those changes.

use std::time::Duration;

use parking_lot::Mutex;
use support::tick;
use tokio::time::Instant;

/// Shorter pauses are harmless: a change waits at least this long for a node before it is
/// acknowledged.
pub(crate) const PAUSE_THRESHOLD: Duration = Duration::from_secs(1);
const TICK_INTERVAL: Duration = Duration::from_millis(250);

/// Tracks when this process last ran and when its last pause ended.
#[derive(Default)]
pub(crate) struct PauseDetector(Mutex<PauseState>);

#[derive(Default)]
struct PauseState {
    last_tick: Option<Instant>,
    resumed_at: Option<Instant>,
}

impl PauseDetector {
    /// Ticks periodically. Never returns.
    pub(crate) async fn run(&self) {
        self.0.lock().last_tick = Some(Instant::now());
        loop {
            tick(TICK_INTERVAL).await;
            self.tick();
        }
    }

    /// Records that the process is running, and returns when the last pause ended, which may be
    /// now.
    pub(crate) fn tick(&self) -> Option<Instant> {
        let mut state = self.0.lock();
        let now = Instant::now();
        if now.duration_since(state.last_tick?) > PAUSE_THRESHOLD {
            state.resumed_at = Some(now);
        }
        state.last_tick = Some(now);
        state.resumed_at
    }
}
