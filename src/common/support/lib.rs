//! Small runtime mechanisms that every layer shares (decision 0085).

mod backoff;
mod log_limit;
mod rate_limit;

pub use backoff::Backoff;
pub use log_limit::LogLimiter;
pub use rate_limit::{RateLimiter, TokenBucket};
