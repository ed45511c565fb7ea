//! A bit set of slots.

use types::Slot;

const WORDS: usize = 16;

/// A set of slots.
#[derive(Debug, Clone, Copy, PartialEq, Eq, Default)]
pub(crate) struct SlotMask([u64; WORDS]);

impl SlotMask {
    /// The length of the encoding, in bytes.
    pub(crate) const LEN: usize = WORDS * 8;

    /// Returns the set of all slots.
    pub(crate) fn all() -> Self {
        (0..Slot::COUNT).map(Slot::new).collect()
    }

    /// Returns whether the set contains every slot.
    pub(crate) fn is_all(&self) -> bool {
        *self == Self::all()
    }

    /// Returns the union.
    pub(crate) fn or(mut self, other: Self) -> Self {
        for (word, other_word) in self.0.iter_mut().zip(other.0) {
            *word |= other_word;
        }
        self
    }

    /// Returns whether the set contains `slot`.
    pub(crate) fn contains(&self, slot: Slot) -> bool {
        let word = self.0.get(slot.index() / 64);
        word.is_some_and(|word| word & (1 << (slot.index() % 64)) != 0)
    }

    /// Returns the intersection.
    pub(crate) fn and(mut self, other: Self) -> Self {
        for (word, other_word) in self.0.iter_mut().zip(other.0) {
            *word &= other_word;
        }
        self
    }

    pub(crate) fn to_bytes(self) -> [u8; Self::LEN] {
        let mut bytes = [0; Self::LEN];
        for (chunk, word) in bytes.chunks_exact_mut(8).zip(self.0) {
            chunk.copy_from_slice(&word.to_le_bytes());
        }
        bytes
    }

    pub(crate) fn from_bytes(bytes: [u8; Self::LEN]) -> Self {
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
        for slot in slots {
            if let Some(word) = mask.0.get_mut(slot.index() / 64) {
                *word |= 1 << (slot.index() % 64);
            }
        }
        mask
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
