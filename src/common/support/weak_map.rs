//! A map whose values exist only while they are in use.

use std::collections::HashMap;
use std::hash::Hash;
use std::sync::{Arc, Weak};

use parking_lot::Mutex;

/// Gives all concurrent users of a key the same value, which is dropped with its last user.
pub struct WeakMap<K, V>(Mutex<HashMap<K, Weak<V>>>);

impl<K, V> Default for WeakMap<K, V> {
    fn default() -> Self {
        Self(Mutex::default())
    }
}

impl<K: Hash + Eq, V> WeakMap<K, V> {
    /// Returns the value of `key`, and creates it if nobody holds one.
    pub fn get_or_create(&self, key: K, create: impl FnOnce() -> V) -> Arc<V> {
        let mut values = self.0.lock();
        if let Some(value) = values.get(&key).and_then(Weak::upgrade) {
            return value;
        }
        if values.len() == values.capacity() {
            values.retain(|_, value| value.strong_count() > 0);
            // Spare capacity keeps the amortized cost of sweeping constant.
            let live = values.len();
            values.reserve(live);
        }
        let value = Arc::new(create());
        values.insert(key, Arc::downgrade(&value));
        value
    }

    /// Returns the value of `key` if it is in use. Later users of the key get a new one.
    pub fn remove(&self, key: &K) -> Option<Arc<V>> {
        self.0.lock().remove(key)?.upgrade()
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn only_keys_in_use_are_kept() {
        let map = WeakMap::default();
        let _held = map.get_or_create(0, || "held");
        for key in 1..1000 {
            assert_eq!(*map.get_or_create(key, || "new"), "new");
        }
        assert!(map.0.lock().len() < 20);
        assert_eq!(*map.get_or_create(0, || "new"), "held");
        assert_eq!(map.remove(&999), None);
        assert_eq!(map.remove(&0).as_deref(), Some(&"held"));
        assert_eq!(*map.get_or_create(0, || "new"), "new");
    }
}
