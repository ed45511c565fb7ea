//! A client for the S3 and admin APIs of Sarsen, MinIO and AWS, shared by the command-line client,
//! migration and replication.
//!
//! # Invariants
//!
//! - The crate uses only public HTTP APIs, and does not depend on server internals.
//! - Paths are never normalized: `.`, `..` and `//` are valid in object keys.

mod admin;
mod client;
mod error;
mod json_lines;
mod rate_limit;
mod request;
mod resolver;
mod sse;
mod tls;

pub use admin::{AdminRequest, array_items, encrypt_request, parse_document, str_field};
pub use client::{Endpoint, S3Client, TransportOptions, now};
pub use error::{ApiError, Error};
pub use json_lines::JsonLines;
pub use rate_limit::RateLimiter;
pub use request::{ApiRequest, ApiResponse, child_text};
pub use resolver::{HostOverride, parse_override};
pub use sse::{SseMode, SseRules};
pub use tls::{CertVerifier, TlsVerification, tls_config};
