//! The limits on the event streams of this node's clients, which need not be administrators.

use std::sync::{Arc, OnceLock};
use std::time::Duration;

use parking_lot::Mutex;
use tokio::sync::{OwnedSemaphorePermit, Semaphore};
use tokio::time::Instant;

/// The maximum number of open streams.
const OPEN_MAX: usize = 256;
/// How long a stream counts after its end: the other nodes keep its listener for up to this long.
const LINGER: Duration = Duration::from_secs(30);
/// The maximum number of open and lingering streams, of all users and of one.
const RECENT_MAX: usize = 2 * OPEN_MAX;
const RECENT_PER_USER_MAX: usize = OPEN_MAX / 2;

struct RecentStream {
    user: String,
    ended: OnceLock<Instant>,
}

/// Admits event streams.
pub struct StreamSlots {
    open: Arc<Semaphore>,
    recent: Mutex<Vec<Arc<RecentStream>>>,
}

/// Counts against the limits until some time after it is dropped.
pub struct StreamSlot(Arc<RecentStream>);

impl Drop for StreamSlot {
    fn drop(&mut self) {
        self.0.ended.get_or_init(Instant::now);
    }
}

impl Default for StreamSlots {
    fn default() -> Self {
        Self {
            open: Arc::new(Semaphore::new(OPEN_MAX)),
            recent: Mutex::default(),
        }
    }
}

impl StreamSlots {
    /// Returns what a stream of `user` must hold while it is open, or `None` at a limit.
    pub fn acquire(&self, user: &str) -> Option<(OwnedSemaphorePermit, StreamSlot)> {
        let mut recent = self.recent.lock();
        recent.retain(|it| it.ended.get().is_none_or(|at| at.elapsed() < LINGER));
        let own = recent.iter().filter(|it| it.user == user).count();
        if recent.len() >= RECENT_MAX || own >= RECENT_PER_USER_MAX {
            return None;
        }
        let permit = Arc::clone(&self.open).try_acquire_owned().ok()?;
        let stream = Arc::new(RecentStream {
            user: user.to_owned(),
            ended: OnceLock::new(),
        });
        recent.push(Arc::clone(&stream));
        Some((permit, StreamSlot(stream)))
    }
}
