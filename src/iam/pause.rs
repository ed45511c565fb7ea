//! A process that stood still has missed changes, and nothing tells it so: requests that waited meanwhile come before the news.

use std::time::Duration;

use parking_lot::Mutex;
use tokio::time::{Instant, sleep};

/// No change is acknowledged without a node that stood still for less.
pub(crate) const PAUSE_THRESHOLD: Duration = Duration::from_secs(1);
const TICK_INTERVAL: Duration = Duration::from_millis(250);

/// When this process last ran, and last woke.
#[derive(Default)]
pub(crate) struct PauseDetector(Mutex<PauseState>);

#[derive(Default)]
struct PauseState {
    last_tick: Option<Instant>,
    resumed_at: Option<Instant>,
}

impl PauseDetector {
    /// Shows that the process runs. Never ends.
    pub(crate) async fn run(&self) {
        self.0.lock().last_tick = Some(Instant::now());
        loop {
            sleep(TICK_INTERVAL).await;
            self.tick();
        }
    }

    /// When the last pause ended, which may be now.
    pub(crate) fn tick(&self) -> Option<Instant> {
        let (mut state, now) = (self.0.lock(), Instant::now());
        if now.duration_since(state.last_tick?) > PAUSE_THRESHOLD {
            state.resumed_at = Some(now);
        }
        state.last_tick = Some(now);
        state.resumed_at
    }
}
