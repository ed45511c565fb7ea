//! Parity computation by the additive FFT, with AVX2 (Lin, Chung and Han, "Novel Polynomial Basis
//! and Its Application to Reed-Solomon Erasure Codes", FOCS 2014).
//!
//! Data shards are the values of a polynomial at the points 0..k, and parity shards its values from
//! k on. If k is a power of two, 0..k is a subspace of the field and k..2k is a coset of it. An
//! inverse transform over the subspace and a forward transform over the coset then give the same
//! parity as the encoding matrix, with 13 multiplications instead of 32 for 8+4. This pays off when
//! a multiplication takes two shuffles, but not with GFNI.
//!
//! If instead m and k + m are powers of two, the inverse transforms of all groups of m shards sum
//! to the polynomial's m highest coefficients, which are zero. The sum over the data groups
//! therefore equals the inverse transform of the parity, which takes 13 multiplications instead of
//! 48 for 12+4.

use std::arch::x86_64::{
    __m256i, _MM_HINT_T0, _mm_prefetch, _mm256_and_si256, _mm256_set1_epi8, _mm256_setzero_si256,
    _mm256_shuffle_epi8, _mm256_srli_epi64, _mm256_xor_si256,
};

use super::x86::{broadcast, load, store};
use crate::galois::{MUL, NIBBLES};

/// Each step processes one cache line per shard. The lines of a stripe's shards all map to the same
/// cache set.
const VECTORS_PER_LINE: usize = 2;
type CacheLine = [[u8; 32]; VECTORS_PER_LINE];
/// The prefetch distance. Twelve shards exceed the cache's associativity, and prefetching makes 8+4
/// a seventh faster.
const PREFETCH_LINES: usize = 8;

/// `FACTORS[j][x]` is `W(x) / W(2^j)`, where `W` is the polynomial whose roots are 0..2^j: the
/// factor of the butterflies that span `2^j`, in the block that begins at point `x`.
const FACTORS: [[u8; 16]; 3] = [factors(1), factors(2), factors(4)];

const fn factors(span: usize) -> [u8; 16] {
    let mut values = [1u8; 16];
    let mut i = 0;
    while i < 16 * span {
        let point = i / span;
        let root = i % span;
        values[point] = MUL[values[point] as usize][point ^ root];
        i += 1;
    }
    let mut inverse = 1;
    while MUL[values[span] as usize][inverse] != 1 {
        inverse += 1;
    }
    let mut point = 0;
    while point < 16 {
        values[point] = MUL[values[point] as usize][inverse];
        point += 1;
    }
    values
}

/// Computes a prefix of each parity shard and returns its length: the shard length rounded down to
/// 64 bytes, or 0 for an unsupported geometry. All shards must have equal length.
#[target_feature(enable = "avx2")]
pub(super) fn encode(data: &[&[u8]], parity: &mut [&mut [u8]]) -> usize {
    match (data.len(), parity.len()) {
        (2, 2) => encode_stripe::<2, 2, 2>(data, parity),
        (4, 2) => encode_stripe::<4, 2, 4>(data, parity),
        (4, 4) => encode_stripe::<4, 4, 4>(data, parity),
        (6, 2) => encode_stripe::<6, 2, 2>(data, parity),
        (8, 4) => encode_stripe::<8, 4, 8>(data, parity),
        (8, 8) => encode_stripe::<8, 8, 8>(data, parity),
        (12, 4) => encode_stripe::<12, 4, 4>(data, parity),
        (14, 2) => encode_stripe::<14, 2, 2>(data, parity),
        _ => 0,
    }
}

/// Encodes `K` data shards, in groups of `G`, into `M` parity shards.
#[target_feature(enable = "avx2")]
fn encode_stripe<const K: usize, const M: usize, const G: usize>(
    data: &[&[u8]],
    parity: &mut [&mut [u8]],
) -> usize {
    let count = data[0].len() / size_of::<CacheLine>();
    let mut inputs: [&[CacheLine]; K] = [&[]; K];
    for (lines, shard) in inputs.iter_mut().zip(&data[..K]) {
        *lines = &shard.as_chunks().0.as_chunks().0[..count];
    }
    let mut outputs: [&mut [CacheLine]; M] = std::array::from_fn(|_| Default::default());
    for (lines, shard) in outputs.iter_mut().zip(&mut parity[..M]) {
        *lines = &mut shard.as_chunks_mut().0.as_chunks_mut().0[..count];
    }
    for line in 0..count {
        let mut values = [[_mm256_setzero_si256(); G]; VECTORS_PER_LINE];
        for group in 0..K / G {
            let mut terms = [[_mm256_setzero_si256(); G]; VECTORS_PER_LINE];
            for shard in 0..G {
                let input = inputs[group * G + shard];
                _mm_prefetch::<_MM_HINT_T0>(
                    input.as_ptr().wrapping_add(line + PREFETCH_LINES).cast(),
                );
                for (terms, bytes) in terms.iter_mut().zip(&input[line]) {
                    terms[shard] = load(bytes);
                }
            }
            for (sums, terms) in values.iter_mut().zip(&mut terms) {
                interpolate::<G, 0>(terms, group * G);
                interpolate::<G, 1>(terms, group * G);
                interpolate::<G, 2>(terms, group * G);
                for (sum, term) in sums.iter_mut().zip(terms) {
                    *sum = _mm256_xor_si256(*sum, *term);
                }
            }
        }
        for values in &mut values {
            evaluate::<K, M, G, 2>(values);
            evaluate::<K, M, G, 1>(values);
            evaluate::<K, M, G, 0>(values);
        }
        for (shard, output) in outputs.iter_mut().enumerate() {
            for (values, bytes) in values.iter().zip(&mut output[line]) {
                store(bytes, values[shard]);
            }
        }
    }
    count * size_of::<CacheLine>()
}

/// Applies the inverse transform's butterflies of span `2^J`, if any, to the `G` points starting at
/// `first`.
#[inline]
#[target_feature(enable = "avx2")]
fn interpolate<const G: usize, const J: usize>(values: &mut [__m256i; G], first: usize) {
    for low in 0..G {
        let high = low | 1 << J;
        let block = low >> J << J;
        if low < high && high < G {
            values[high] = _mm256_xor_si256(values[high], values[low]);
            values[low] = add_product(values[low], FACTORS[J][first + block], values[high]);
        }
    }
}

/// Applies the forward transform's butterflies of span `2^J` that contribute to the `M` points
/// starting at `K`.
#[inline]
#[target_feature(enable = "avx2")]
fn evaluate<const K: usize, const M: usize, const G: usize, const J: usize>(
    values: &mut [__m256i; G],
) {
    for low in 0..G {
        let high = low | 1 << J;
        let block = low >> J << J;
        if low < high && high < G && block < M {
            values[low] = add_product(values[low], FACTORS[J][K + block], values[high]);
            values[high] = _mm256_xor_si256(values[high], values[low]);
        }
    }
}

/// Returns `sum + factor · bytes`. After inlining, `factor` is a compile-time constant.
#[inline]
#[target_feature(enable = "avx2")]
fn add_product(sum: __m256i, factor: u8, bytes: __m256i) -> __m256i {
    if factor == 0 {
        return sum;
    }
    let nibble = _mm256_set1_epi8(0x0f);
    let [low_table, high_table] = broadcast(&NIBBLES[usize::from(factor)]);
    let low = _mm256_shuffle_epi8(low_table, _mm256_and_si256(bytes, nibble));
    let high = _mm256_and_si256(_mm256_srli_epi64::<4>(bytes), nibble);
    let high = _mm256_shuffle_epi8(high_table, high);
    _mm256_xor_si256(_mm256_xor_si256(sum, low), high)
}
