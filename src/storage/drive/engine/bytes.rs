//! Bounds-checked decoding of on-disk fields.

/// Consumes fixed-length fields from a slice. Each method returns `None` if too few bytes remain.
pub(super) struct FieldReader<'b>(pub(super) &'b [u8]);

impl<'b> FieldReader<'b> {
    /// Reads `len` bytes.
    pub(super) fn bytes(&mut self, len: usize) -> Option<&'b [u8]> {
        let (bytes, rest) = self.0.split_at_checked(len)?;
        self.0 = rest;
        Some(bytes)
    }

    /// Reads `N` bytes.
    pub(super) fn array<const N: usize>(&mut self) -> Option<[u8; N]> {
        let (bytes, rest) = self.0.split_first_chunk()?;
        self.0 = rest;
        Some(*bytes)
    }

    /// Reads one byte.
    pub(super) fn u8(&mut self) -> Option<u8> {
        self.array::<1>().map(|[byte]| byte)
    }

    /// Reads a little-endian `u16`.
    pub(super) fn u16(&mut self) -> Option<u16> {
        self.array().map(u16::from_le_bytes)
    }

    /// Reads a little-endian `u32`.
    pub(super) fn u32(&mut self) -> Option<u32> {
        self.array().map(u32::from_le_bytes)
    }

    /// Reads a length stored as a little-endian `u32`.
    pub(super) fn len(&mut self) -> Option<usize> {
        usize::try_from(self.u32()?).ok()
    }

    /// Reads a little-endian `u64`.
    pub(super) fn u64(&mut self) -> Option<u64> {
        self.array().map(u64::from_le_bytes)
    }

    /// Skips `len` reserved bytes. Returns `None` unless all are zero.
    pub(super) fn expect_zeros(&mut self, len: usize) -> Option<()> {
        self.bytes(len)?.iter().all(|byte| *byte == 0).then_some(())
    }
}

/// Converts a length to its on-disk type. The segment size keeps lengths far below `u32::MAX`.
pub(super) fn len32(len: usize) -> u32 {
    u32::try_from(len).expect("lengths are bounded by the segment size")
}
