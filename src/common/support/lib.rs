//! Small runtime mechanisms that every layer shares (decision 0085).

mod backoff;

pub use backoff::Backoff;
