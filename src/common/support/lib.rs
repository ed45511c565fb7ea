//! Small runtime mechanisms that every layer shares (decision 0085).

mod atomic_file;
mod backoff;
mod log_limit;
mod rate_limit;

pub use atomic_file::{AtomicFile, sync_parent, write_atomic};
pub use backoff::Backoff;
pub use log_limit::LogLimiter;
pub use rate_limit::{RateLimiter, TokenBucket};
