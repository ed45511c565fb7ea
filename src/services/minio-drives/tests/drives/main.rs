//! Reads drives that MinIO wrote, intact and damaged. `fixtures/generate.py` made them.

#![expect(clippy::unwrap_used, reason = "a test fails by panicking")]

mod damage;
mod fixture;
mod intact;
mod local;
mod old_formats;
