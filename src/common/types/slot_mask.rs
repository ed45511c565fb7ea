//! Sets of slots.

use crate::Slot;

const WORDS: usize = Slot::COUNT as usize / 64;

/// A set of slot numbers. It ignores namespaces.
#[derive(Debug, Clone, Copy, PartialEq, Eq, Default)]
pub struct SlotMask([u64; WORDS]);

impl SlotMask {
    /// The length of the encoding, in bytes.
    pub const LEN: usize = WORDS * 8;

    /// Returns the set of all slots.
    pub fn all() -> Self {
        Self([u64::MAX; WORDS])
    }

    /// Returns whether the set contains every slot.
    pub fn is_all(&self) -> bool {
        *self == Self::all()
    }

    /// Returns whether the set contains no slot.
    pub fn is_empty(&self) -> bool {
        *self == Self::default()
    }

    /// Returns the number of slots.
    pub fn len(&self) -> usize {
        self.0.iter().map(|word| word.count_ones() as usize).sum()
    }

    /// Returns the slots in ascending order.
    pub fn iter(self) -> impl Iterator<Item = Slot> + Clone {
        Slot::all().filter(move |slot| self.contains(*slot))
    }

    /// Adds a slot.
    pub fn insert(&mut self, slot: Slot) {
        if let Some(word) = self.0.get_mut(slot.index() / 64) {
            *word |= 1 << (slot.index() % 64);
        }
    }

    /// Returns the union.
    pub fn or(mut self, other: Self) -> Self {
        for (word, other_word) in self.0.iter_mut().zip(other.0) {
            *word |= other_word;
        }
        self
    }

    /// Returns whether the set contains `slot`.
    pub fn contains(&self, slot: Slot) -> bool {
        let word = self.0.get(slot.index() / 64);
        word.is_some_and(|word| word & (1 << (slot.index() % 64)) != 0)
    }

    /// Returns the intersection.
    pub fn and(mut self, other: Self) -> Self {
        for (word, other_word) in self.0.iter_mut().zip(other.0) {
            *word &= other_word;
        }
        self
    }

    /// Returns the slots that are not in `other`.
    pub fn without(self, other: Self) -> Self {
        self.and(Self(other.0.map(|word| !word)))
    }

    /// Returns one bit per slot, starting with the lowest bit of the first byte.
    pub fn to_bytes(self) -> [u8; Self::LEN] {
        let mut bytes = [0; Self::LEN];
        for (chunk, word) in bytes.as_chunks_mut().0.iter_mut().zip(self.0) {
            *chunk = word.to_le_bytes();
        }
        bytes
    }

    /// Reverses [`Self::to_bytes`].
    pub fn from_bytes(bytes: [u8; Self::LEN]) -> Self {
        let mut slots = Self::default();
        for (word, chunk) in slots.0.iter_mut().zip(bytes.as_chunks().0) {
            *word = u64::from_le_bytes(*chunk);
        }
        slots
    }
}

impl FromIterator<Slot> for SlotMask {
    fn from_iter<I: IntoIterator<Item = Slot>>(slots: I) -> Self {
        let mut mask = Self::default();
        slots.into_iter().for_each(|slot| mask.insert(slot));
        mask
    }
}

impl From<Slot> for SlotMask {
    fn from(slot: Slot) -> Self {
        Self::from_iter([slot])
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn is_all_requires_every_slot() {
        let mask: SlotMask = (0..Slot::COUNT - 1).map(Slot::new).collect();
        let last: SlotMask = [Slot::new(Slot::COUNT - 1)].into_iter().collect();
        assert!(!mask.is_all() && mask.or(last).is_all());
        assert_eq!(mask.and(last), SlotMask::default());
        assert_eq!(SlotMask::from_bytes(mask.to_bytes()), mask);
    }
}
