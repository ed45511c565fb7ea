//! The speed tests on this node: whether it coordinates one, and the signal that stops its parts.

use std::sync::Arc;

use futures_util::future::BoxFuture;
use tokio::sync::{Mutex, Notify, OwnedMutexGuard};

/// The state of this node's speed tests.
#[derive(Default)]
pub struct SpeedTests {
    coordinator: Arc<Mutex<()>>,
    stop: Notify,
}

impl SpeedTests {
    /// Marks this node as a coordinator until the guard is dropped. Returns `None` if it is one
    /// already, since concurrent tests would distort each other.
    pub fn try_coordinate(&self) -> Option<OwnedMutexGuard<()>> {
        Arc::clone(&self.coordinator).try_lock_owned().ok()
    }

    /// Returns whether this node coordinates a test.
    pub fn is_coordinating(&self) -> bool {
        self.coordinator.try_lock().is_err()
    }

    /// Ends the parts that are running on this node.
    pub fn stop(&self) {
        self.stop.notify_waiters();
    }

    /// Completes at the next call of [`Self::stop`].
    pub fn stopped(&self) -> BoxFuture<'_, ()> {
        Box::pin(self.stop.notified())
    }
}
