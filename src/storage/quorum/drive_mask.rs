//! A bit set of drive indices.

use std::fmt;

use types::Geometry;

/// A subset of an erasure set's drives, by zero-based index below [`Geometry::DRIVES_MAX`].
#[derive(Clone, Copy, PartialEq, Eq, Hash, Default)]
pub struct DriveMask(u16);

impl DriveMask {
    /// The empty mask.
    pub const NONE: DriveMask = DriveMask(0);

    /// Returns the mask of all drives in a set of size `drives`.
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

    /// Adds a drive. An out-of-range index is ignored.
    pub fn insert(&mut self, index: usize) {
        if index < Geometry::DRIVES_MAX {
            self.0 |= 1 << index;
        }
    }

    /// Removes a drive.
    pub fn remove(&mut self, index: usize) {
        *self = self.without(Self::from_iter([index]));
    }

    /// Returns whether the mask contains the drive.
    pub fn contains(self, index: usize) -> bool {
        index < Geometry::DRIVES_MAX && self.0 & (1 << index) != 0
    }

    /// Returns the number of drives in the mask.
    pub fn len(self) -> usize {
        usize::try_from(self.0.count_ones()).unwrap_or(Geometry::DRIVES_MAX)
    }

    /// Returns whether the mask contains no drives.
    pub fn is_empty(self) -> bool {
        self.0 == 0
    }

    /// Returns the drives that are in both masks.
    pub fn intersection(self, other: DriveMask) -> DriveMask {
        DriveMask(self.0 & other.0)
    }

    /// Returns the drives that are in either mask.
    pub fn union(self, other: DriveMask) -> DriveMask {
        DriveMask(self.0 | other.0)
    }

    /// Returns the drives that are in `self` but not in `other`.
    pub fn without(self, other: DriveMask) -> DriveMask {
        DriveMask(self.0 & !other.0)
    }

    /// Iterates over the drive indices in ascending order.
    pub fn iter(self) -> impl Iterator<Item = usize> {
        (0..Geometry::DRIVES_MAX).filter(move |index| self.contains(*index))
    }

    /// Returns the lowest drive index.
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
