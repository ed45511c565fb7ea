//! A command-line client for S3-compatible servers, with the commands of MinIO's `mc`.
//!
//! # Invariants
//!
//! The client uses only a server's public HTTP APIs. It must not depend on server internals, so
//! that it works with AWS and MinIO as well as with Sarsen.
//!
//! # Examples
//!
//! ```no_run
//! let arguments: Vec<_> = std::env::args_os().collect();
//! if cli::is_client_command(&arguments) {
//!     let server = clap::Command::new("sarsen");
//!     let _exit_code = cli::run(&arguments, &std::env::vars().collect(), server);
//! }
//! ```

mod buckets;
mod buffers;
mod checksum;
mod chunk_stream;
mod commands;
mod compare;
mod config;
mod content;
mod copy;
mod delete;
mod download;
mod error;
mod file_attrs;
mod help;
mod import;
mod input;
mod list;
mod location;
mod match_cache;
mod metrics;
mod move_source;
mod object_attrs;
mod output;
mod part;
mod presigned_post;
mod resume;
mod run;
mod save;
mod session;
mod source_file;
mod sse;
mod syntax;
mod tags;
mod upload;

pub use help::examples::find_example_errors;
pub use help::extend_server_help;
pub use run::{is_client_command, run};
pub use syntax::normalize_flags;
