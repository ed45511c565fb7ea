//! What copies of the state have in common until one of them changes it.

use std::ops::Deref;
use std::sync::{Arc, Weak};

use serde::{Deserialize, Deserializer, Serialize, Serializer};

/// A part of the state. To copy it is cheap: each entry of the ledger shows a new copy of the whole.
#[derive(Debug, Clone, PartialEq, Eq, Default)]
pub struct Shared<T>(Arc<T>);

impl<T: Clone> Shared<T> {
    /// To change this copy alone.
    pub(crate) fn change(&mut self) -> &mut T {
        Arc::make_mut(&mut self.0)
    }

    /// By which it is known again for as long as it is not changed.
    pub fn edition(&self) -> Edition<T> {
        Edition(Arc::downgrade(&self.0))
    }
}

/// Tells a part from what a change makes of it, and keeps none of its content. `Arc::make_mut` moves what has
/// weak references, and these keep its address from being used again.
#[derive(Debug, Clone)]
pub struct Edition<T>(Weak<T>);

impl<T> PartialEq for Edition<T> {
    fn eq(&self, other: &Self) -> bool {
        self.0.ptr_eq(&other.0)
    }
}

impl<T> From<T> for Shared<T> {
    fn from(part: T) -> Self {
        Self(Arc::new(part))
    }
}

impl<T> Deref for Shared<T> {
    type Target = T;

    fn deref(&self) -> &T {
        &self.0
    }
}

impl<T: Serialize> Serialize for Shared<T> {
    fn serialize<S: Serializer>(&self, to: S) -> Result<S::Ok, S::Error> {
        T::serialize(&self.0, to)
    }
}

impl<'de, T: Deserialize<'de>> Deserialize<'de> for Shared<T> {
    fn deserialize<D: Deserializer<'de>>(from: D) -> Result<Self, D::Error> {
        T::deserialize(from).map(Self::from)
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_change_makes_another_edition_even_of_the_only_copy() {
        let mut part = Shared::from(1);
        let before = part.edition();
        assert_eq!(part.clone().edition(), before);
        *part.change() = 2;
        assert_ne!(part.edition(), before);
    }
}
