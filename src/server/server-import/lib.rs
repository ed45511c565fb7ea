//! Imports the MinIO drives that a deployment was started on (`docs/internals/replication.md`).
//!
//! The Raft leader runs passes of `migrate` from those drives to its own S3 API. Every node watches
//! its own drives for MinIO, reads them for the leader, and frees them on request.
//!
//! # Invariants
//!
//! - MinIO's files change only through `free`, and in a move that the operator has chosen.
//! - Only a deployment without buckets and identities begins an import.
//! - No client is served from a partial copy.
//! - Once clients are served, a pass runs only on request, and keeps their changes.

mod admin;
mod coordinator;
mod directories;
mod findings;
mod free;
mod gate;
mod importer;
mod pass;
mod peers;
mod progress;
mod remote_drive;
mod server_settings;
mod watch;

pub use directories::{DirectoryError, adopt_data_dirs, create_data_dirs, use_data_dirs};
pub use gate::{IMPORT_CALLER, ImportGate};
pub use importer::Importer;
