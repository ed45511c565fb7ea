//! The inner loop of erasure coding: linear combinations of shards over GF(2^8), with run-time CPU
//! dispatch.

#[cfg(target_arch = "x86_64")]
mod fourier;
#[cfg(target_arch = "x86_64")]
mod x86;

use crate::galois::double;
use crate::matrix::MatrixRow;

/// An implementation of the shard arithmetic. All kernels produce identical output.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub struct Kernel(Backend);

#[derive(Debug, Clone, Copy, PartialEq, Eq)]
enum Backend {
    #[cfg(target_arch = "x86_64")]
    X86(x86::SimdLevel),
    Portable,
}

impl Kernel {
    /// Returns the fastest kernel that this CPU supports.
    pub fn best() -> Self {
        #[cfg(target_arch = "x86_64")]
        if let Some(level) = x86::SimdLevel::detect().into_iter().flatten().next() {
            return Self(Backend::X86(level));
        }
        Self(Backend::Portable)
    }

    /// Returns all kernels that this CPU supports, fastest first.
    pub fn available() -> Vec<Self> {
        #[cfg(target_arch = "x86_64")]
        let fast = x86::SimdLevel::detect()
            .into_iter()
            .flatten()
            .map(Backend::X86);
        #[cfg(not(target_arch = "x86_64"))]
        let fast = std::iter::empty();
        fast.chain([Backend::Portable]).map(Self).collect()
    }

    /// Returns a short name for logs and benchmarks.
    pub fn name(self) -> &'static str {
        match self.0 {
            #[cfg(target_arch = "x86_64")]
            Backend::X86(level) => level.name(),
            Backend::Portable => "portable",
        }
    }

    /// Overwrites each output with `outputs[r] = Σ rows[r][c] · inputs[c]`.
    ///
    /// # Panics
    ///
    /// Unless there is one row per output, there are at most 16 inputs, and all slices have equal
    /// length. The codec has already checked this, but memory safety depends on it.
    pub(crate) fn combine(self, rows: &[MatrixRow], inputs: &[&[u8]], outputs: &mut [&mut [u8]]) {
        match self.0 {
            #[cfg(target_arch = "x86_64")]
            Backend::X86(level) => level.combine(rows, inputs, outputs, 0),
            Backend::Portable => portable(rows, inputs, outputs),
        }
    }

    /// Like [`Self::combine`] for the parity rows of the encoding matrix, for which some kernels
    /// have a faster algorithm.
    pub(crate) fn encode(self, rows: &[MatrixRow], data: &[&[u8]], parity: &mut [&mut [u8]]) {
        match self.0 {
            #[cfg(target_arch = "x86_64")]
            Backend::X86(level) => {
                let done = level.encode_fft(data, parity);
                level.combine(rows, data, parity, done);
            }
            Backend::Portable => portable(rows, data, parity),
        }
    }
}

/// Asserts the preconditions of [`Kernel::combine`] and returns the common slice length.
fn checked_len(rows: &[MatrixRow], inputs: &[&[u8]], outputs: &[&mut [u8]]) -> usize {
    let Some(len) = outputs.first().map(|first| first.len()) else {
        return 0;
    };
    assert!(rows.len() == outputs.len() && inputs.len() <= MatrixRow::default().len());
    assert!(inputs.iter().all(|input| input.len() == len));
    assert!(outputs.iter().all(|output| output.len() == len));
    len
}

/// Bytes of each input that the portable loop takes at a time: 16 inputs fit a small L1 cache.
const PORTABLE_STRIDE: usize = 512;

/// Applies Horner's rule to the bits of the coefficients: double the sum, then add the inputs whose
/// coefficient has the bit set.
///
/// Compilers vectorize both loops on any CPU, which is three times as fast as table lookups.
fn portable(rows: &[MatrixRow], inputs: &[&[u8]], outputs: &mut [&mut [u8]]) {
    checked_len(rows, inputs, outputs);
    for (row, output) in rows.iter().zip(outputs) {
        for (stride, sum) in output.chunks_mut(PORTABLE_STRIDE).enumerate() {
            sum.fill(0);
            let start = stride * PORTABLE_STRIDE;
            for bit in (0..8).rev() {
                for byte in &mut *sum {
                    *byte = double(*byte);
                }
                let terms = row.iter().zip(inputs);
                for (_, input) in terms.filter(|(coefficient, _)| **coefficient >> bit & 1 == 1) {
                    for (byte, addend) in sum.iter_mut().zip(&input[start..]) {
                        *byte ^= *addend;
                    }
                }
            }
        }
    }
}

#[cfg(test)]
mod tests {
    use types::Geometry;

    use super::*;
    use crate::galois::MUL;

    /// Returns deterministic pseudo-random bytes.
    fn random_bytes(len: usize, seed: u64) -> Vec<u8> {
        let mut state = seed.wrapping_mul(0x9e37_79b9_7f4a_7c15) | 1;
        let mut next = || {
            state ^= state << 13;
            state ^= state >> 7;
            state ^= state << 17;
            state.to_le_bytes()[3]
        };
        (0..len).map(|_| next()).collect()
    }

    /// Computes one output byte directly from the definition.
    fn naive(row: &MatrixRow, inputs: &[&[u8]], index: usize) -> u8 {
        let products = row.iter().zip(inputs);
        products.fold(0, |sum, (c, input)| {
            sum ^ MUL[usize::from(*c)][usize::from(input[index])]
        })
    }

    fn check(kernel: Kernel, inputs: usize, outputs: usize, len: usize, skew: usize) {
        let pool: Vec<Vec<u8>> = (0..inputs)
            .map(|i| random_bytes(len + 64, (i * 31 + len) as u64))
            .collect();
        let starts: Vec<&[u8]> = pool
            .iter()
            .enumerate()
            .map(|(i, buffer)| &buffer[(skew * (i + 1)) % 64..][..len])
            .collect();
        let mut rows = vec![MatrixRow::default(); outputs];
        for (r, row) in rows.iter_mut().enumerate() {
            row.copy_from_slice(&random_bytes(16, (r * 7 + inputs) as u64));
            row[r % inputs] = u8::try_from(r % 2).unwrap();
        }
        // Guard bytes on both sides detect out-of-bounds stores.
        let mut sinks = vec![vec![0xa5u8; len + 128]; outputs];
        {
            let mut outs: Vec<&mut [u8]> = sinks
                .iter_mut()
                .enumerate()
                .map(|(i, sink)| &mut sink[(skew * (i + 3)) % 64..][..len])
                .collect();
            kernel.combine(&rows, &starts, &mut outs);
        }
        for (i, (row, sink)) in rows.iter().zip(&sinks).enumerate() {
            let start = (skew * (i + 3)) % 64;
            for (index, byte) in sink[start..][..len].iter().enumerate() {
                let expected = naive(row, &starts, index);
                assert_eq!(
                    *byte,
                    expected,
                    "{} {inputs}->{outputs} {len} at {index}",
                    kernel.name()
                );
            }
            assert!(
                sink[..start].iter().all(|b| *b == 0xa5),
                "{} wrote before",
                kernel.name()
            );
            assert!(
                sink[start + len..].iter().all(|b| *b == 0xa5),
                "{} wrote past",
                kernel.name()
            );
        }
    }

    #[test]
    fn kernels_match_naive_at_odd_lengths_and_alignments() {
        let lens = [
            0, 1, 2, 15, 16, 31, 32, 33, 63, 64, 65, 95, 127, 128, 129, 255, 256, 257, 1000, 4097,
        ];
        for kernel in Kernel::available() {
            for (index, len) in lens.into_iter().enumerate() {
                for (inputs, outputs) in [(1, 1), (2, 2), (4, 2), (3, 3), (5, 4), (7, 5), (16, 9)] {
                    check(kernel, inputs, outputs, len, (index * 5) % 64);
                }
            }
        }
    }

    #[test]
    fn every_kernel_agrees_for_every_shape() {
        for kernel in Kernel::available() {
            for inputs in 1..=Geometry::DRIVES_MAX {
                for outputs in 1..=Geometry::DRIVES_MAX {
                    check(kernel, inputs, outputs, 777, inputs);
                }
            }
        }
    }

    #[test]
    fn long_shards_cross_strides_correctly() {
        for kernel in Kernel::available() {
            for outputs in [1, 4, 6, 8, 12] {
                check(kernel, 8, outputs, 40_961, 7);
            }
        }
    }

    #[test]
    fn every_coefficient_is_right_in_every_kernel() {
        let all: Vec<u8> = (0..=u8::MAX).collect();
        for kernel in Kernel::available() {
            for coefficient in 0..=u8::MAX {
                let mut row = MatrixRow::default();
                row[0] = coefficient;
                let mut out = vec![0u8; 256];
                kernel.combine(&[row], &[&all], &mut [&mut out]);
                assert_eq!(out, MUL[usize::from(coefficient)], "{}", kernel.name());
            }
        }
    }

    #[test]
    #[should_panic(expected = "input.len() == len")]
    fn panics_on_unequal_slice_lengths() {
        Kernel::best().combine(&[MatrixRow::default()], &[&[0; 9]], &mut [&mut [0; 10]]);
    }
}
