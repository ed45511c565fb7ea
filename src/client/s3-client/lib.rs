//! A client for the S3 and admin APIs of Sarsen, MinIO and AWS, shared by the command-line client,
//! migration, replication and the console.
//!
//! # Invariants
//!
//! - The crate uses only public HTTP APIs, and does not depend on server internals.
//! - A typed operation succeeds only if the response confirms it. A proxy can send status 200 too.
//! - Paths are never normalized: `.`, `..` and `//` are valid in object keys.
//! - Listings and transfers of versions use constant memory.

mod admin;
mod anonymous;
mod body;
mod call;
mod client;
mod delete;
mod error;
mod handler;
mod json_lines;
mod list_page;
mod listing;
mod multipart;
mod object;
mod peer;
mod read;
mod request;
mod resolver;
mod responder;
mod sse;
#[cfg(test)]
mod tests;
mod tls;
mod upload;
mod version;
mod write;

pub use admin::{array_items, encrypt_request, parse_document, str_field};
pub use anonymous::AnonymousAccess;
pub use body::{ByteStream, ConfirmRequest, Confirmation};
pub use call::{Buffered, Call, Decode, Encode, Omissible, Pending};
pub use client::{Download, Endpoint, InMemoryConnector, S3Client, TransportOptions, now};
pub use delete::{Deleted, Deletion};
pub use error::{ApiError, Error};
pub use handler::Handler;
pub use json_lines::JsonLines;
pub use list_page::{ListKind, ListPage, ListQuery, PageEntry};
pub use listing::{ListedVersion, VersionLister};
pub use multipart::UploadedPart;
pub use object::{DigestedBody, Payload, Stored};
pub use peer::{DefaultEncryption, ServerKind};
pub use request::{ApiRequest, ApiResponse, child_text};
pub use resolver::{HostOverride, is_loopback, parse_override};
pub use responder::{Responder, SERVER_ID};
pub use sse::{SseMode, SseRules};
pub use tls::{TlsVerification, tls_config};
pub use upload::MultipartUpload;
pub use version::{
    ChangeTimes, ForeignPart, ForeignVersion, NULL_VERSION, RemoteKey, VersionAttributes,
    VersionEncryption, decode_metadata, is_metadata_header, set_header, tagging_header,
};
pub use write::{ReadRange, Written};
