//! A handful of drives, by their place in the set.

use std::fmt;

use types::Geometry;

/// Some of a set's drives, by place (from 0, below [`Geometry::DRIVES_MAX`]).
#[derive(Clone, Copy, PartialEq, Eq, Hash, Default)]
pub struct DriveMask(u16);

impl DriveMask {
    /// No drive.
    pub const NONE: DriveMask = DriveMask(0);

    /// The first `drives` places: a whole set.
    pub fn all(drives: usize) -> Self {
        (0..drives).collect()
    }

    /// Returns the drives whose bits are set; bit 0 is the first drive.
    pub fn from_bits(bits: u16) -> Self {
        Self(bits)
    }

    /// Returns the inverse of [`Self::from_bits`].
    pub fn bits(self) -> u16 {
        self.0
    }

    /// Adds a place. One that no set has is ignored.
    pub fn insert(&mut self, index: usize) {
        if index < Geometry::DRIVES_MAX {
            self.0 |= 1 << index;
        }
    }

    /// Takes a place out.
    pub fn remove(&mut self, index: usize) {
        *self = self.without(Self::from_iter([index]));
    }

    /// Whether the place is among them.
    pub fn contains(self, index: usize) -> bool {
        index < Geometry::DRIVES_MAX && self.0 & (1 << index) != 0
    }

    /// How many there are.
    pub fn len(self) -> usize {
        usize::try_from(self.0.count_ones()).unwrap_or(Geometry::DRIVES_MAX)
    }

    /// Whether there is none.
    pub fn is_empty(self) -> bool {
        self.0 == 0
    }

    /// The places in both.
    pub fn intersection(self, other: DriveMask) -> DriveMask {
        DriveMask(self.0 & other.0)
    }

    /// The places in either.
    pub fn union(self, other: DriveMask) -> DriveMask {
        DriveMask(self.0 | other.0)
    }

    /// The places here that are not in `other`.
    pub fn without(self, other: DriveMask) -> DriveMask {
        DriveMask(self.0 & !other.0)
    }

    /// The places, rising.
    pub fn iter(self) -> impl Iterator<Item = usize> {
        (0..Geometry::DRIVES_MAX).filter(move |index| self.contains(*index))
    }

    /// The lowest place.
    pub fn first(self) -> Option<usize> {
        self.iter().next()
    }
}

impl FromIterator<usize> for DriveMask {
    fn from_iter<I: IntoIterator<Item = usize>>(indices: I) -> Self {
        let mut set = Self::NONE;
        for index in indices {
            set.insert(index);
        }
        set
    }
}

impl fmt::Debug for DriveMask {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.debug_set().entries(self.iter()).finish()
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn mask_supports_set_operations() {
        let mask: DriveMask = [3, 0, 3, 15, 16, 99].into_iter().collect();
        assert_eq!(mask.iter().collect::<Vec<_>>(), [0, 3, 15]);
        assert_eq!(
            (mask.len(), mask.first(), mask.contains(16)),
            (3, Some(0), false)
        );
        assert_eq!(
            DriveMask::all(4).without(mask).iter().collect::<Vec<_>>(),
            [1, 2]
        );
        assert_eq!(
            DriveMask::all(4)
                .intersection(mask)
                .union(DriveMask::from_iter([1]))
                .len(),
            3
        );
        assert_eq!(DriveMask::all(16).len(), 16);
        let mut remaining = mask;
        [0, 1, 16].iter().for_each(|index| remaining.remove(*index));
        assert_eq!(remaining, DriveMask::from_iter([3, 15]));
        assert!(DriveMask::NONE.is_empty() && DriveMask::NONE.first().is_none());
    }
}
