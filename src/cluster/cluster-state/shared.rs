//! Copy-on-write parts of the state.

use std::ops::Deref;
use std::sync::{Arc, Weak};

use serde::{Deserialize, Deserializer, Serialize, Serializer};

/// A copy-on-write value. Cloning must be cheap, because every applied entry publishes a clone of
/// the whole state.
#[derive(Debug, Clone, PartialEq, Eq, Default)]
pub struct Shared<T>(Arc<T>);

impl<T: Clone> Shared<T> {
    /// Returns a mutable reference, cloning the value first if it is shared.
    pub(crate) fn make_mut(&mut self) -> &mut T {
        Arc::make_mut(&mut self.0)
    }

    /// Returns a token that stays equal to later ones until the value is modified.
    pub fn change_token(&self) -> ChangeToken<T> {
        ChangeToken(Arc::downgrade(&self.0))
    }
}

/// Detects modifications of a [`Shared`] value without keeping its content alive.
///
/// `Arc::make_mut` moves a value that has weak references, and the weak reference keeps the old
/// address from being reused.
#[derive(Debug, Clone)]
pub struct ChangeToken<T>(Weak<T>);

impl<T> PartialEq for ChangeToken<T> {
    fn eq(&self, other: &Self) -> bool {
        self.0.ptr_eq(&other.0)
    }
}

impl<T> From<T> for Shared<T> {
    fn from(value: T) -> Self {
        Self(Arc::new(value))
    }
}

impl<T> Deref for Shared<T> {
    type Target = T;

    fn deref(&self) -> &T {
        &self.0
    }
}

impl<T: Serialize> Serialize for Shared<T> {
    fn serialize<S: Serializer>(&self, serializer: S) -> Result<S::Ok, S::Error> {
        T::serialize(&self.0, serializer)
    }
}

impl<'de, T: Deserialize<'de>> Deserialize<'de> for Shared<T> {
    fn deserialize<D: Deserializer<'de>>(deserializer: D) -> Result<Self, D::Error> {
        T::deserialize(deserializer).map(Self::from)
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn mutation_changes_token_of_unshared_value() {
        let mut value = Shared::from(1);
        let before = value.change_token();
        assert_eq!(value.clone().change_token(), before);
        *value.make_mut() = 2;
        assert_ne!(value.change_token(), before);
    }
}
