//! Multi-buffer MD5 for x86-64: 16 streams in parallel with AVX-512, or 8 with AVX2. On Intel CPUs
//! with AVX-512, 256-bit vectors are fastest for up to 8 streams, even for a single one.
//!
//! # Safety
//!
//! This is the only MD5 file with `unsafe` code. A [`SimdLevel`] exists only if the CPU supports
//! its instructions. Vector values are created only in functions reached through such a level, so
//! their methods, which need the same instructions, are safe to call. Pointer loads read from
//! blocks whose type guarantees 64 bytes. Tests check every level against a reference
//! implementation.
#![allow(unsafe_code)]

use std::arch::asm;
use std::arch::x86_64::{
    __m256i, __m512i, _mm256_add_epi32, _mm256_and_si256, _mm256_andnot_si256, _mm256_loadu_si256,
    _mm256_or_si256, _mm256_permute2x128_si256, _mm256_rol_epi32, _mm256_set1_epi32,
    _mm256_slli_epi32, _mm256_srli_epi32, _mm256_storeu_si256, _mm256_ternarylogic_epi32,
    _mm256_unpackhi_epi32, _mm256_unpackhi_epi64, _mm256_unpacklo_epi32, _mm256_unpacklo_epi64,
    _mm256_xor_si256, _mm512_add_epi32, _mm512_loadu_si512, _mm512_rol_epi32, _mm512_set1_epi32,
    _mm512_shuffle_i32x4, _mm512_storeu_si512, _mm512_ternarylogic_epi32, _mm512_unpackhi_epi32,
    _mm512_unpackhi_epi64, _mm512_unpacklo_epi32, _mm512_unpacklo_epi64,
};

use super::Lane;
use super::rounds::{Word, compress};

/// An instruction set that this CPU is known to support.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub(super) struct SimdLevel(Isa);

#[derive(Debug, Clone, Copy, PartialEq, Eq)]
enum Isa {
    /// AVX-512 with single-cycle 256-bit instructions. An MD5 step takes four cycles, fewer than in
    /// scalar code.
    Avx512Vl,
    Avx512,
    Avx2,
}

impl SimdLevel {
    /// Returns the supported levels, fastest first.
    pub(super) fn detect() -> [Option<Self>; 3] {
        let avx512 = is_x86_feature_detected!("avx512f") && is_x86_feature_detected!("avx512vl");
        // Only AMD has SSE4a. From Zen 5 on, its vector instructions take two cycles.
        let single_cycle = !is_x86_feature_detected!("sse4a");
        let avx2 = is_x86_feature_detected!("avx2");
        [
            (avx512 && single_cycle).then_some(Self(Isa::Avx512Vl)),
            avx512.then_some(Self(Isa::Avx512)),
            avx2.then_some(Self(Isa::Avx2)),
        ]
    }

    /// Returns the maximum number of streams per call of [`Self::advance`].
    pub(super) fn lanes_max(self) -> usize {
        match self.0 {
            Isa::Avx512Vl | Isa::Avx512 => 16,
            Isa::Avx2 => 8,
        }
    }

    /// Compresses the first `count` blocks of each lane, which must have that many. Lanes beyond
    /// [`Self::lanes_max`] are ignored.
    pub(super) fn advance(self, lanes: &mut [Lane<'_>], count: usize) {
        match (self.0, lanes) {
            // SAFETY: AVX-512 F and VL were detected.
            (Isa::Avx512Vl, lanes) if lanes.len() <= 8 => unsafe { advance_x8_vl(lanes, count) },
            (_, [lane]) => lane.advance(count),
            // SAFETY: AVX-512 F and VL were detected.
            (Isa::Avx512Vl | Isa::Avx512, lanes) => unsafe { advance_x16(lanes, count) },
            // SAFETY: AVX2 was detected.
            (Isa::Avx2, lanes) => unsafe { advance_x8(lanes, count) },
        }
    }
}

/// An optimization barrier that returns `word` unchanged.
///
/// It keeps the computation of `word` off the critical path. Otherwise the compiler reorders the
/// additions so that they wait for the previous step, which lengthens the dependency chain by a
/// third.
#[inline(always)]
pub(super) fn precompute(mut word: u32) -> u32 {
    // SAFETY: the assembly block is empty.
    unsafe { asm!("/* {:e} */", inout(reg) word, options(pure, nomem, nostack, preserves_flags)) };
    word
}

/// Truth tables, read from `x y z = 111` down to `000`.
const F: i32 = 0b1100_1010;
const G: i32 = 0b1110_0100;
const H: i32 = 0b1001_0110;
const I: i32 = 0b0011_1001;

/// Implements [`Word`] from the AVX-512 intrinsics for add, broadcast, rotate and ternary logic.
/// Values of the type may be created only if the CPU has AVX-512 F and VL.
macro_rules! word {
    ($word:ident, $add:ident, $constant:ident, $rotate:ident, $logic:ident) => {
        impl Word for $word {
            #[inline(always)]
            fn add(self, other: Self) -> Self {
                // SAFETY: a value of this type exists only if the CPU has the instructions.
                Self(unsafe { $add(self.0, other.0) })
            }

            #[inline(always)]
            fn add_constant(self, constant: u32) -> Self {
                // SAFETY: as in `add`.
                Self(unsafe { $add(self.0, $constant(constant.cast_signed())) })
            }

            #[inline(always)]
            fn rotate<const LEFT: i32, const RIGHT: i32>(self) -> Self {
                // SAFETY: as in `add`.
                Self(unsafe { $rotate::<LEFT>(self.0) })
            }

            #[inline(always)]
            fn f(self, y: Self, z: Self, sum: Self) -> Self {
                // SAFETY: as in `add`.
                sum.add(Self(unsafe { $logic::<F>(self.0, y.0, z.0) }))
            }

            #[inline(always)]
            fn g(self, y: Self, z: Self, sum: Self) -> Self {
                // SAFETY: as in `add`.
                sum.add(Self(unsafe { $logic::<G>(self.0, y.0, z.0) }))
            }

            #[inline(always)]
            fn h(self, y: Self, z: Self, sum: Self) -> Self {
                // SAFETY: as in `add`.
                sum.add(Self(unsafe { $logic::<H>(self.0, y.0, z.0) }))
            }

            #[inline(always)]
            fn i(self, y: Self, z: Self, sum: Self) -> Self {
                // SAFETY: as in `add`.
                sum.add(Self(unsafe { $logic::<I>(self.0, y.0, z.0) }))
            }
        }
    };
}

/// One word from each of 16 streams. Created only in [`advance_x16`].
#[derive(Clone, Copy)]
struct U32x16(__m512i);

word!(
    U32x16,
    _mm512_add_epi32,
    _mm512_set1_epi32,
    _mm512_rol_epi32,
    _mm512_ternarylogic_epi32
);

#[target_feature(enable = "avx512f")]
fn advance_x16(lanes: &mut [Lane<'_>], count: usize) {
    let mut inputs: [&[[u8; 64]]; 16] = [&[]; 16];
    let mut columns = [[0u32; 16]; 4];
    for (i, input) in inputs.iter_mut().enumerate() {
        // Unused lanes duplicate the first, and their results are discarded.
        let Some(lane) = lanes.get(i).or(lanes.first()) else {
            return;
        };
        *input = &lane.blocks[..count];
        for (column, word) in columns.iter_mut().zip(*lane.state) {
            column[i] = word;
        }
    }
    // SAFETY: each column has the 64 bytes that are loaded.
    let mut state = columns.map(|c| U32x16(unsafe { _mm512_loadu_si512(c.as_ptr().cast()) }));
    for block in 0..count {
        let mut rows = [state[0].0; 16];
        for (row, input) in rows.iter_mut().zip(inputs) {
            // SAFETY: a block has the 64 bytes that are loaded.
            *row = unsafe { _mm512_loadu_si512(input[block].as_ptr().cast()) };
        }
        state = compress(state, &transpose16(rows));
    }
    for (column, vector) in columns.iter_mut().zip(state) {
        // SAFETY: each column has the 64 bytes that are stored.
        unsafe { _mm512_storeu_si512(column.as_mut_ptr().cast(), vector.0) };
    }
    for (i, lane) in lanes.iter_mut().take(16).enumerate() {
        *lane.state = columns.map(|column| column[i]);
    }
}

/// Row `i` of the result holds word `i` of every given row.
#[inline]
#[target_feature(enable = "avx512f")]
fn transpose16(mut rows: [__m512i; 16]) -> [U32x16; 16] {
    let mut pairs = rows;
    for i in [0, 2, 4, 6, 8, 10, 12, 14] {
        pairs[i] = _mm512_unpacklo_epi32(rows[i], rows[i + 1]);
        pairs[i + 1] = _mm512_unpackhi_epi32(rows[i], rows[i + 1]);
    }
    for i in [0, 4, 8, 12] {
        rows[i] = _mm512_unpacklo_epi64(pairs[i], pairs[i + 2]);
        rows[i + 1] = _mm512_unpackhi_epi64(pairs[i], pairs[i + 2]);
        rows[i + 2] = _mm512_unpacklo_epi64(pairs[i + 1], pairs[i + 3]);
        rows[i + 3] = _mm512_unpackhi_epi64(pairs[i + 1], pairs[i + 3]);
    }
    // Quarter `q` of `rows[4 * i + j]` holds word `4 * q + j` of the rows from `4 * i`.
    let mut words = [U32x16(rows[0]); 16];
    for j in 0..4 {
        let even_front = _mm512_shuffle_i32x4::<0x88>(rows[j], rows[4 + j]);
        let odd_front = _mm512_shuffle_i32x4::<0xdd>(rows[j], rows[4 + j]);
        let even_back = _mm512_shuffle_i32x4::<0x88>(rows[8 + j], rows[12 + j]);
        let odd_back = _mm512_shuffle_i32x4::<0xdd>(rows[8 + j], rows[12 + j]);
        words[j] = U32x16(_mm512_shuffle_i32x4::<0x88>(even_front, even_back));
        words[4 + j] = U32x16(_mm512_shuffle_i32x4::<0x88>(odd_front, odd_back));
        words[8 + j] = U32x16(_mm512_shuffle_i32x4::<0xdd>(even_front, even_back));
        words[12 + j] = U32x16(_mm512_shuffle_i32x4::<0xdd>(odd_front, odd_back));
    }
    words
}

/// One word from each of 8 streams.
#[derive(Clone, Copy)]
struct U32x8(__m256i);

// SAFETY of all methods: a `U32x8` is created only in `advance_x8`, which requires AVX2.
impl Word for U32x8 {
    #[inline(always)]
    fn add(self, other: Self) -> Self {
        // SAFETY: see above.
        Self(unsafe { _mm256_add_epi32(self.0, other.0) })
    }

    #[inline(always)]
    fn add_constant(self, constant: u32) -> Self {
        // SAFETY: see above.
        Self(unsafe { _mm256_add_epi32(self.0, _mm256_set1_epi32(constant.cast_signed())) })
    }

    #[inline(always)]
    fn rotate<const LEFT: i32, const RIGHT: i32>(self) -> Self {
        // SAFETY: see above.
        Self(unsafe {
            _mm256_or_si256(
                _mm256_slli_epi32::<LEFT>(self.0),
                _mm256_srli_epi32::<RIGHT>(self.0),
            )
        })
    }

    #[inline(always)]
    fn f(self, y: Self, z: Self, sum: Self) -> Self {
        // SAFETY: see above.
        unsafe {
            let chosen = _mm256_and_si256(self.0, _mm256_xor_si256(y.0, z.0));
            sum.precompute().add(Self(_mm256_xor_si256(z.0, chosen)))
        }
    }

    #[inline(always)]
    fn g(self, y: Self, z: Self, sum: Self) -> Self {
        // SAFETY: see above.
        unsafe {
            let sum = sum.add(Self(_mm256_andnot_si256(z.0, y.0)));
            sum.precompute().add(Self(_mm256_and_si256(self.0, z.0)))
        }
    }

    #[inline(always)]
    fn h(self, y: Self, z: Self, sum: Self) -> Self {
        // SAFETY: see above.
        unsafe {
            let older = Self(_mm256_xor_si256(y.0, z.0)).precompute();
            sum.precompute()
                .add(Self(_mm256_xor_si256(self.0, older.0)))
        }
    }

    #[inline(always)]
    fn i(self, y: Self, z: Self, sum: Self) -> Self {
        // SAFETY: see above.
        unsafe {
            let not_z = _mm256_xor_si256(z.0, _mm256_set1_epi32(-1));
            let mixed = _mm256_xor_si256(y.0, _mm256_or_si256(self.0, not_z));
            sum.precompute().add(Self(mixed))
        }
    }
}

impl U32x8 {
    /// The vector version of [`precompute`].
    #[inline]
    #[target_feature(enable = "avx2")]
    fn precompute(mut self) -> Self {
        // SAFETY: the assembly block is empty.
        unsafe {
            asm!("/* {} */", inout(ymm_reg) self.0, options(pure, nomem, nostack, preserves_flags))
        };
        self
    }
}

/// Like [`U32x8`], but uses AVX-512 VL. Created only in [`advance_x8_vl`].
#[derive(Clone, Copy)]
struct U32x8Vl(__m256i);

word!(
    U32x8Vl,
    _mm256_add_epi32,
    _mm256_set1_epi32,
    _mm256_rol_epi32,
    _mm256_ternarylogic_epi32
);

#[target_feature(enable = "avx512f,avx512vl")]
fn advance_x8_vl(lanes: &mut [Lane<'_>], count: usize) {
    advance_x8_with(lanes, count, |state, words| {
        compress(state.map(U32x8Vl), &words.map(U32x8Vl)).map(|word| word.0)
    });
}

#[target_feature(enable = "avx2")]
fn advance_x8(lanes: &mut [Lane<'_>], count: usize) {
    advance_x8_with(lanes, count, |state, words| {
        compress(state.map(U32x8), &words.map(U32x8)).map(|word| word.0)
    });
}

#[inline]
#[target_feature(enable = "avx2")]
fn advance_x8_with(
    lanes: &mut [Lane<'_>],
    count: usize,
    compress: impl Fn([__m256i; 4], &[__m256i; 16]) -> [__m256i; 4],
) {
    let mut inputs: [&[[u8; 64]]; 8] = [&[]; 8];
    let mut columns = [[0u32; 8]; 4];
    for (i, input) in inputs.iter_mut().enumerate() {
        // Unused lanes duplicate the first, and their results are discarded.
        let Some(lane) = lanes.get(i).or(lanes.first()) else {
            return;
        };
        *input = &lane.blocks[..count];
        for (column, word) in columns.iter_mut().zip(*lane.state) {
            column[i] = word;
        }
    }
    // SAFETY: each column has the 32 bytes that are loaded.
    let mut state = columns.map(|c| unsafe { _mm256_loadu_si256(c.as_ptr().cast()) });
    for block in 0..count {
        let mut words = [state[0]; 16];
        for (half, words) in words.as_chunks_mut().0.iter_mut().enumerate() {
            let mut rows = [state[0]; 8];
            for (row, input) in rows.iter_mut().zip(inputs) {
                // SAFETY: a block has 64 bytes, of which the first or last 32 are loaded.
                *row = unsafe { _mm256_loadu_si256(input[block].as_ptr().add(32 * half).cast()) };
            }
            *words = transpose8(rows);
        }
        state = compress(state, &words);
    }
    for (column, vector) in columns.iter_mut().zip(state) {
        // SAFETY: each column has the 32 bytes that are stored.
        unsafe { _mm256_storeu_si256(column.as_mut_ptr().cast(), vector) };
    }
    for (i, lane) in lanes.iter_mut().take(8).enumerate() {
        *lane.state = columns.map(|column| column[i]);
    }
}

/// Row `i` of the result holds word `i` of every given row.
#[inline]
#[target_feature(enable = "avx2")]
fn transpose8(rows: [__m256i; 8]) -> [__m256i; 8] {
    let mut pairs = rows;
    for i in [0, 2, 4, 6] {
        pairs[i] = _mm256_unpacklo_epi32(rows[i], rows[i + 1]);
        pairs[i + 1] = _mm256_unpackhi_epi32(rows[i], rows[i + 1]);
    }
    let mut fours = rows;
    for i in [0, 4] {
        fours[i] = _mm256_unpacklo_epi64(pairs[i], pairs[i + 2]);
        fours[i + 1] = _mm256_unpackhi_epi64(pairs[i], pairs[i + 2]);
        fours[i + 2] = _mm256_unpacklo_epi64(pairs[i + 1], pairs[i + 3]);
        fours[i + 3] = _mm256_unpackhi_epi64(pairs[i + 1], pairs[i + 3]);
    }
    let mut words = rows;
    for j in 0..4 {
        words[j] = _mm256_permute2x128_si256::<0x20>(fours[j], fours[4 + j]);
        words[4 + j] = _mm256_permute2x128_si256::<0x31>(fours[j], fours[4 + j]);
    }
    words
}
