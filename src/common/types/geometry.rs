//! Erasure code parameters and the quorum sizes derived from them.

/// The numbers of data and parity shards do not form a valid [`Geometry`].
#[derive(Debug, Clone, Copy, PartialEq, Eq, thiserror::Error)]
#[error(
    "invalid erasure code with {data} data and {parity} parity shards: a set needs 1 to 16 \
     drives, and at least a quarter of them must store data"
)]
pub struct GeometryError {
    data: u8,
    parity: u8,
}

/// An erasure code with `k` data and `m` parity shards on `N = k + m` drives.
///
/// `docs/internals/commit-protocol.md` explains the quorum sizes.
#[derive(Debug, Clone, Copy, PartialEq, Eq, Hash)]
pub struct Geometry {
    data: u8,
    parity: u8,
}

impl Geometry {
    /// Maximum number of drives in an erasure set.
    pub const DRIVES_MAX: usize = 16;
    /// The largest ratio of stored bytes to object bytes. Only degraded writes exceed 2.
    const EXPANSION_MAX: usize = 4;

    /// Creates a geometry with `data` data shards and `parity` parity shards.
    ///
    /// # Errors
    ///
    /// [`GeometryError`] unless 1 ≤ N ≤ 16 and k ≥ ⌈N/4⌉.
    pub fn new(data: u8, parity: u8) -> Result<Self, GeometryError> {
        let drives = usize::from(data) + usize::from(parity);
        if data == 0
            || usize::from(data) < drives.div_ceil(Self::EXPANSION_MAX)
            || drives > Self::DRIVES_MAX
        {
            return Err(GeometryError { data, parity });
        }
        Ok(Self { data, parity })
    }

    /// Returns `k`, the number of data shards.
    pub fn data(self) -> usize {
        usize::from(self.data)
    }

    /// Returns `m`, the number of parity shards.
    pub fn parity(self) -> usize {
        usize::from(self.parity)
    }

    /// Returns `N = k + m`, the number of drives in the set.
    pub fn drives(self) -> usize {
        self.data() + self.parity()
    }

    /// Returns `Wmin = ⌊N/2⌋ + 1`, the write quorum of records without shards, such as delete
    /// markers and tombstones.
    pub fn write_quorum_min(self) -> usize {
        self.drives() / 2 + 1
    }

    /// Returns the write quorum that survives the loss of one drive: `max(k + 1, Wmin)`, or `N`
    /// without parity.
    ///
    /// A record's [`WriteSet`](crate::WriteSet) raises it to survive the loss of a node.
    pub fn write_quorum(self) -> usize {
        if self.parity == 0 {
            self.drives()
        } else {
            (self.data() + 1).max(self.write_quorum_min())
        }
    }

    /// Returns the read quorum `R = N − Wmin + 1`, which intersects every write quorum.
    pub fn read_quorum(self) -> usize {
        self.drives() - self.write_quorum_min() + 1
    }

    /// Returns the shard size in bytes for a block of `len` bytes: `⌈len / k⌉`.
    pub fn shard_len(self, len: usize) -> usize {
        len.div_ceil(self.data())
    }

    /// Returns the smallest legal `k` for this number of drives.
    pub fn data_min(self) -> usize {
        self.drives().div_ceil(Self::EXPANSION_MAX)
    }

    /// Trades data shards for parity until `k` is at most `limit`, or [`Self::data_min`].
    pub fn with_data_at_most(self, limit: usize) -> Self {
        let limit = u8::try_from(limit.max(self.data_min())).unwrap_or(u8::MAX);
        let data = self.data.min(limit);
        let parity = self.data + self.parity - data;
        Self { data, parity }
    }

    /// Returns the geometry for a write while `offline` drives of the set are unavailable.
    ///
    /// Parity grows by that number, up to half of the set rounded up, so that the write quorum can
    /// still be met. A geometry without parity is returned unchanged.
    pub fn degraded(self, offline: usize) -> Self {
        if self.parity == 0 || offline == 0 {
            return self;
        }
        let drives = self.parity + self.data;
        let offline = u8::try_from(offline).unwrap_or(u8::MAX);
        let parity = self.parity.saturating_add(offline).min(drives.div_ceil(2));
        Self {
            data: drives - parity,
            parity,
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn quorum_sizes_match_commit_protocol() {
        // (k, m, W, Wmin, R)
        let table = [
            (1, 0, 1, 1, 1),
            (1, 1, 2, 2, 1),
            (1, 2, 2, 2, 2),
            (2, 3, 3, 3, 3),
            (2, 1, 3, 2, 2),
            (2, 2, 3, 3, 2),
            (3, 2, 4, 3, 3),
            (12, 4, 13, 9, 8),
            (8, 8, 9, 9, 8),
            (4, 0, 4, 3, 2),
        ];
        for (k, m, w, wmin, r) in table {
            let g = Geometry::new(k, m).unwrap();
            assert_eq!(
                (g.write_quorum(), g.write_quorum_min(), g.read_quorum()),
                (w, wmin, r),
                "{k}+{m}"
            );
        }
    }

    #[test]
    fn write_quorum_intersects_read_quorum() {
        for k in 1..=16u8 {
            for m in 0..=16 {
                let Ok(g) = Geometry::new(k, m) else { continue };
                assert!(g.write_quorum_min() + g.read_quorum() > g.drives());
                assert!(g.write_quorum() >= g.write_quorum_min());
                assert!(g.write_quorum() > g.data() || m == 0);
            }
        }
    }

    #[test]
    fn parity_grows_while_drives_are_down() {
        let g = Geometry::new(12, 4).unwrap();
        assert_eq!(g.degraded(4), Geometry::new(8, 8).unwrap());
        assert_eq!(g.degraded(9), Geometry::new(8, 8).unwrap());
        let three = Geometry::new(2, 1).unwrap();
        assert_eq!(three.degraded(1), Geometry::new(1, 2).unwrap());
        assert_eq!(
            three.degraded(1).write_quorum(),
            2,
            "a set of three stays writable with one drive offline"
        );
        assert_eq!(
            Geometry::new(1, 1).unwrap().degraded(1),
            Geometry::new(1, 1).unwrap()
        );
        assert!(Geometry::new(1, 4).is_err());
        assert!(Geometry::new(0, 0).is_err());
        assert!(Geometry::new(9, 8).is_err());
    }
}
