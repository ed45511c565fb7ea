//! A process that stood still has missed changes, and nothing tells it so: requests that waited meanwhile come before the news.

use std::time::Duration;

use parking_lot::Mutex;
use tokio::time::{Instant, sleep};

/// No change is acknowledged without a node that stood still for less.
pub(crate) const PAUSE: Duration = Duration::from_secs(1);
const PULSE: Duration = Duration::from_millis(250);

/// When this process last ran, and last woke.
#[derive(Default)]
pub(crate) struct Pauses(Mutex<Seen>);

#[derive(Default)]
struct Seen {
    ran: Option<Instant>,
    woke: Option<Instant>,
}

impl Pauses {
    /// Shows that the process runs. Never ends.
    pub(crate) async fn pulse(&self) {
        self.0.lock().ran = Some(Instant::now());
        loop {
            sleep(PULSE).await;
            self.woke();
        }
    }

    /// When the last pause ended, which may be now.
    pub(crate) fn woke(&self) -> Option<Instant> {
        let (mut seen, now) = (self.0.lock(), Instant::now());
        if now.duration_since(seen.ran?) > PAUSE {
            seen.woke = Some(now);
        }
        seen.ran = Some(now);
        seen.woke
    }
}
