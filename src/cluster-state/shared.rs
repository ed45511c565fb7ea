//! What copies of the state have in common until one of them changes it.

use std::ops::Deref;
use std::sync::{Arc, Weak};

use serde::{Deserialize, Deserializer, Serialize, Serializer};

/// A part of the state. To copy it is cheap: each entry of the ledger shows a new copy of the whole.
#[derive(Debug, Clone, PartialEq, Eq, Default)]
pub struct Shared<T>(Arc<T>);

impl<T: Clone> Shared<T> {
    /// To change this copy alone.
    pub(crate) fn make_mut(&mut self) -> &mut T {
        Arc::make_mut(&mut self.0)
    }

    /// By which it is known again for as long as it is not changed.
    pub fn change_token(&self) -> ChangeToken<T> {
        ChangeToken(Arc::downgrade(&self.0))
    }
}

/// Tells a part from what a change makes of it, and keeps none of its content. `Arc::make_mut` moves what has
/// weak references, and these keep its address from being used again.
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
