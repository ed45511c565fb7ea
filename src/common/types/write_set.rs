//! The drives that must acknowledge a record for it to commit (decision 0032).

/// The drives that must store a record before it is committed. Applies to the records of versions
/// that have data; all others need a majority.
///
/// The leaseholder chooses it when it assigns the sequence number. It is part of the record, so
/// recovery applies the quorum that the write used, whatever has changed since.
#[derive(Debug, Clone, Copy, PartialEq, Eq, Hash)]
pub enum WriteSet {
    /// Any [`Geometry::write_quorum`](crate::Geometry::write_quorum) drives of the erasure set.
    Any,
    /// `quorum` of the drives that are not excluded.
    Members {
        /// Bit `i` is set if the drive at position `i` does not count toward the quorum.
        excluded: u16,
        /// The number of acknowledgements. If it exceeds the number of members, the record never
        /// commits and only makes its shards readable for re-encoding.
        quorum: u8,
    },
    /// A majority of the drives: the record reuses the shard files of a committed record.
    MetadataOnly,
}

impl WriteSet {
    /// Encodes the write set as stored and sent: variant, quorum, excluded drives (little endian).
    pub fn to_bytes(self) -> [u8; 4] {
        match self {
            Self::Any => [0; 4],
            Self::Members { excluded, quorum } => {
                let [low, high] = excluded.to_le_bytes();
                [1, quorum, low, high]
            }
            Self::MetadataOnly => [2, 0, 0, 0],
        }
    }

    /// Decodes the output of [`Self::to_bytes`]; returns `None` for any other bytes.
    pub fn from_bytes(bytes: [u8; 4]) -> Option<Self> {
        match bytes {
            [0, 0, 0, 0] => Some(Self::Any),
            [1, quorum @ 1..=u8::MAX, low, high] => Some(Self::Members {
                excluded: u16::from_le_bytes([low, high]),
                quorum,
            }),
            [2, 0, 0, 0] => Some(Self::MetadataOnly),
            _ => None,
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn encoding_is_stable() {
        let members = WriteSet::Members {
            excluded: 0x8001,
            quorum: 14,
        };
        for (write_set, bytes) in [
            (WriteSet::Any, [0, 0, 0, 0]),
            (members, [1, 14, 0x01, 0x80]),
            (WriteSet::MetadataOnly, [2, 0, 0, 0]),
        ] {
            assert_eq!(write_set.to_bytes(), bytes);
            assert_eq!(WriteSet::from_bytes(bytes), Some(write_set));
        }
        assert_eq!(WriteSet::from_bytes([3, 0, 0, 0]), None);
    }
}
