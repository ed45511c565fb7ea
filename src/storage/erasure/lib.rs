//! Erasure coding: the Reed-Solomon codec, the stripe layout and checksummed shard frames. The
//! crate also provides multi-buffer MD5 for ETags, which runs over the same data with similar SIMD
//! kernels.
//!
//! # Invariants
//!
//! It operates only on byte slices and has no I/O, clock or knowledge of object names. All kernels
//! produce identical output, which [`self_test`] verifies. `unsafe` is confined to the SIMD code in
//! `kernel/x86.rs` and `md5/x86.rs`.
//!
//! # Examples
//!
//! ```
//! use erasure::Codec;
//! use types::Geometry;
//!
//! let codec = Codec::new(Geometry::new(2, 1)?);
//! let (first, second) = (&b"abcd"[..], &b"efgh"[..]);
//! let mut parity = [0u8; 4];
//! codec.encode(&[first, second], &mut [&mut parity[..]])?;
//!
//! let present = [None, Some(second), Some(&parity[..])];
//! let mut rebuilt = [0u8; 4];
//! codec.rebuild(&present, &[0], &mut [&mut rebuilt[..]])?;
//! assert_eq!(&rebuilt[..], first);
//! # Ok::<(), Box<dyn std::error::Error>>(())
//! ```

mod codec;
mod crc;
mod error;
mod frame;
mod galois;
mod kernel;
mod matrix;
mod md5;
mod selftest;
mod stripe;

pub use codec::Codec;
pub use crc::CrcChain;
pub use error::Error;
pub use frame::{FRAME_HEADER_LEN, FrameFormat, FrameId, ShardKey};
pub use kernel::Kernel;
pub use md5::Md5;
pub use selftest::self_test;
pub use stripe::{BLOCK_LEN, Layout, StripeSpan};
