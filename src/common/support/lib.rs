//! Small runtime mechanisms that every layer shares.

mod atomic_file;
mod backoff;
mod io_owner;
mod log_limit;
mod rate_limit;
mod s2;
mod text_file;
mod ticks;
mod weak_map;

pub use atomic_file::{AtomicFile, sync_parent, write_atomic};
pub use backoff::Backoff;
pub use io_owner::IoOwner;
pub use log_limit::LogLimiter;
pub use rate_limit::{RateLimiter, TokenBucket};
pub use s2::{S2_MAGIC, S2Reader, decode_s2_chunk, s2_chunk_len};
pub use text_file::{
    check_decoded, decode_commented, decode_text, read_pem_file, read_text, read_text_file,
};
pub use ticks::{next_tick, tick};
pub use weak_map::WeakMap;
