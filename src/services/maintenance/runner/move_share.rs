//! Adjusts how much of a node the moves of a layout change take.
//!
//! Drives serve background work in a lower class, but a CPU serves all requests alike, so the
//! clients' share of it is their share of the requests in flight. While there are clients, moves
//! therefore start with few keys in flight, take more for as long as the CPU has room, and halve
//! their load when it has none.

use std::time::Duration;

use store::MOVE_CONCURRENCY_MAX;
use tokio::time::Instant;

/// The fewest keys in flight. Fewer would share no syncs, so a lower load takes pauses instead.
pub(crate) const KEYS_MIN: u32 = 4;
/// The highest load beside clients. It leaves them room on the network, which is not measured.
const LOAD_MAX: u32 = MOVE_CONCURRENCY_MAX / 2;
/// The use of the CPU from which requests wait for it.
const BUSY_CPU_PERCENT: u32 = 70;
/// The shortest time over which the use of the CPU is measured.
const SAMPLE_INTERVAL: Duration = Duration::from_millis(500);
/// After this long without a step, the load starts again at its minimum.
const LOAD_TTL: Duration = Duration::from_secs(60);
/// The speed beside clients while the use of the CPU is unknown.
const UNMEASURED_PERCENT: u32 = 50;

/// The mean number of keys that each move of a node has in flight beside clients, and when it was
/// set. It is `None` until the CPU has been measured.
#[derive(Default, Clone, Copy)]
pub(super) struct MoveShare(Option<(u32, Instant)>);

impl MoveShare {
    /// Adjusts the load before a step. `cpu_percent` returns the use of the CPU since its last call.
    pub(super) fn adjust(&mut self, cpu_percent: impl FnOnce() -> Option<u32>) {
        let previous = self.0.map(|(load, since)| (load, since.elapsed()));
        if previous.is_some_and(|(_, age)| age < SAMPLE_INTERVAL) {
            return;
        }
        self.0 = cpu_percent().map(|percent| {
            let load = match previous.filter(|(_, age)| *age < LOAD_TTL) {
                Some((load, _)) if percent < BUSY_CPU_PERCENT => load + 1,
                Some((load, _)) => load / 2,
                None => 1,
            };
            (load.clamp(1, LOAD_MAX), Instant::now())
        });
    }

    /// Returns the keys that a step may have in flight.
    pub(super) fn keys(self) -> u32 {
        (self.0).map_or(MOVE_CONCURRENCY_MAX, |(load, _)| load.max(KEYS_MIN))
    }

    /// Returns the percentage of time that steps may take.
    pub(super) fn percent(self) -> u32 {
        (self.0).map_or(UNMEASURED_PERCENT, |(load, _)| 100 * load / self.keys())
    }
}
