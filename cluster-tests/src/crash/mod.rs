//! Crash tests of the real server binary, with an oracle that tracks the allowed state of each key.
//!
//! The tests do not link the server. They compare what it acknowledged over S3 with what can be
//! read after a restart.

pub mod listing;
pub mod operation;
pub mod oracle;
pub mod process;
pub mod requests;
pub mod steps;
pub mod syncs;
pub mod uploads;
pub mod verify;
pub mod workload;
