//! The client: the words of MinIO's `mc`, for every server that speaks S3.
//!
//! It sees of a server what everybody sees: a URL, a credential and HTTP. It must not know how one is built,
//! so AWS and MinIO are as good as Sarsen.

mod admin;
mod buckets;
mod checksum;
mod chunk_stream;
mod commands;
mod compare;
mod config;
mod copy;
mod delete;
mod error;
mod file_attrs;
mod input;
mod json_lines;
mod list;
mod location;
mod move_source;
mod output;
mod presigned_post;
mod rate_limit;
mod request;
mod resolver;
mod resume;
mod run;
mod s3_client;
mod save;
mod session;
mod sse;
mod tags;
mod tls;
mod upload;

pub use output::format_size;
pub use run::{command_summary, is_client_command, run};
pub use tls::CertVerifier;
