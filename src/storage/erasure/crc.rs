//! Joins the CRC-64/NVME values of consecutive pieces without reading their bytes.
//!
//! `crc(a ‖ b) = crc(a) · x^(8 · len(b)) + crc(b)`, modulo the CRC's polynomial. `crc-fast` computes
//! that power with matrices for every piece, which takes longer than reading a shard again.

/// The polynomial without its leading term. As in a CRC, the highest bit is the coefficient of `x^0`.
const POLYNOMIAL: u64 = 0x9a6c_9329_ac4b_c9b5;
const ONE: u64 = 1 << 63;

/// `x^(8 · 2^i)` at index `i`.
const BYTE_POWERS: [u64; 64] = {
    let mut powers = [ONE >> 8; 64];
    let mut index = 1;
    while index < powers.len() {
        powers[index] = multiply(powers[index - 1], powers[index - 1]);
        index += 1;
    }
    powers
};

/// The CRC-64/NVME of a sequence of pieces, computed from their CRCs.
#[derive(Debug, Clone, Copy)]
pub struct CrcChain {
    crc: u64,
    /// The length of the last piece, and `x^(8 · length)`. Most pieces have the same length.
    shift: (usize, u64),
}

impl Default for CrcChain {
    fn default() -> Self {
        Self {
            crc: 0,
            shift: (0, ONE),
        }
    }
}

impl CrcChain {
    /// Appends a piece of `len` bytes.
    pub fn push(&mut self, crc: u64, len: usize) {
        if len == 0 {
            return;
        }
        if self.shift.0 != len {
            let powers = BYTE_POWERS.into_iter().enumerate();
            let powers = powers.filter(|(bit, _)| (len as u64 >> bit) & 1 == 1);
            let shift = powers.map(|(_, power)| power).reduce(multiply);
            self.shift = (len, shift.unwrap_or(ONE));
        }
        self.crc = multiply(self.crc, self.shift.1) ^ crc;
    }

    /// Returns the CRC of all pieces so far.
    pub fn value(&self) -> u64 {
        self.crc
    }
}

const fn multiply(mut a: u64, mut b: u64) -> u64 {
    let mut product = 0;
    while a != 0 {
        product ^= b * (a >> 63);
        a <<= 1;
        b = (b >> 1) ^ (POLYNOMIAL * (b & 1));
    }
    product
}

#[cfg(test)]
mod tests {
    use crc_fast::crc64_nvme;
    use proptest::prelude::*;

    use super::*;

    proptest! {
        #[test]
        fn chain_equals_crc_of_concatenation(
            lens in proptest::collection::vec(prop_oneof![0..3usize, 0..70_000usize], 0..6),
            seed in any::<u8>(),
        ) {
            let bytes: Vec<u8> = (seed..=u8::MAX).cycle().take(lens.iter().sum()).collect();
            let mut chain = CrcChain::default();
            let mut rest = &bytes[..];
            for len in lens {
                chain.push(crc64_nvme(rest.split_off(..len).unwrap()), len);
            }
            prop_assert_eq!(chain.value(), crc64_nvme(&bytes));
        }
    }
}
