//! The `sarsen` binary: wires the other crates together, serves the S3 and admin APIs, and shuts
//! down gracefully.
//!
//! This crate decides only which components exist, and the order in which they start and stop. The
//! components are in the `server-*` crates. Start reading at [`run`] and the `startup` module.

mod admin_router;
mod banner;
mod commands;
mod panic_hook;
mod startup;
mod web_console;
mod website;

pub use commands::{CommandError, run};
pub use startup::Error as StartError;
