//! A session or channel that exists only while it is used, so that an idle node does not pay for it.

use std::sync::Arc;
use std::time::Duration;

use parking_lot::Mutex;
use tokio::time::Instant;

/// How long an unused value is kept.
pub(crate) const IDLE_TIMEOUT: Duration = Duration::from_secs(30);

/// Holds a value from its first use until nobody has held it for [`IDLE_TIMEOUT`].
///
/// It has no timer of its own. Its owner calls [`Self::release_if_idle`] periodically.
pub(crate) struct OnDemand<T>(Mutex<Option<Entry<T>>>);

struct Entry<T> {
    value: Arc<T>,
    /// The first check that found the value unused, unless it has been used since.
    idle_since: Option<Instant>,
}

impl<T> Default for OnDemand<T> {
    fn default() -> Self {
        Self(Mutex::new(None))
    }
}

impl<T> OnDemand<T> {
    /// Returns the value. Creates one if there is none, or if it is no longer usable.
    pub(crate) fn get(
        &self,
        is_usable: impl FnOnce(&T) -> bool,
        create: impl FnOnce() -> T,
    ) -> Arc<T> {
        let mut slot = self.0.lock();
        slot.take_if(|entry| !is_usable(&entry.value));
        let entry = slot.get_or_insert_with(|| Entry {
            value: Arc::new(create()),
            idle_since: None,
        });
        entry.idle_since = None;
        Arc::clone(&entry.value)
    }

    /// Calls `inspect` if there is a value. This does not count as a use.
    pub(crate) fn inspect(&self, inspect: impl FnOnce(&T)) {
        if let Some(entry) = &*self.0.lock() {
            inspect(&entry.value);
        }
    }

    /// Releases the value. Those who hold it can go on using it.
    pub(crate) fn release(&self) {
        *self.0.lock() = None;
    }

    /// Releases the value if it has not been used for [`IDLE_TIMEOUT`].
    pub(crate) fn release_if_idle(&self, now: Instant) {
        self.0.lock().take_if(|entry| {
            Arc::strong_count(&entry.value) == 1
                && now - *entry.idle_since.get_or_insert(now) >= IDLE_TIMEOUT
        });
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn value_is_released_only_after_a_full_timeout_without_use() {
        let slot = OnDemand::default();
        let mut now = Instant::now();
        let mut check_after_timeout = || {
            now += IDLE_TIMEOUT;
            slot.release_if_idle(now);
        };
        let held = slot.get(|_| true, || 1);
        (0..3).for_each(|_| check_after_timeout());
        drop(held);
        for _ in 0..3 {
            check_after_timeout();
            assert_eq!(*slot.get(|_| true, || 2), 1);
        }
        (0..2).for_each(|_| check_after_timeout());
        assert_eq!(*slot.get(|_| true, || 3), 3);
        assert_eq!(*slot.get(|_| false, || 4), 4);
    }
}
