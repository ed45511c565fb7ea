//! The S3 API: turns HTTP requests into operations on the object store and the cluster state.
//!
//! [`S3Handler`] authenticates and parses a request, authorizes its operation, runs it, and builds
//! the response. Server-side encryption and bucket quotas are applied here.
//!
//! # Invariants
//!
//! - Every operation requires a permit, which only the `auth` crate can create.
//! - A write commits only after its body is verified, and if it is still authorized then.
//! - This crate does not access drives, RPC or gossip directly.
//!
//! # Examples
//!
//! ```
//! use std::sync::Arc;
//!
//! use http::{Request, Response};
//! use iam::{ClientConnection, IncomingBody};
//! use s3_api::{ResponseBody, S3Handler};
//!
//! // The listener must have attached an `iam::Admission` to the request.
//! async fn serve(
//!     handler: &Arc<S3Handler>,
//!     request: Request<IncomingBody>,
//!     client: ClientConnection,
//! ) -> Response<ResponseBody> {
//!     handler.call(request, client).await
//! }
//! ```

mod archive;
mod bucket;
mod copy;
mod download;
mod early_response;
mod error;
mod events;
mod expiration;
#[cfg(feature = "fuzz")]
pub mod fuzz;
mod handler;
mod ignored_acls;
mod list;
mod metadata;
mod multipart;
mod object;
mod quota;
mod replication_status;
mod request;
mod reserved_version;
mod response;
mod revision;
mod router;
mod sse;
mod upload_id;
mod versioning;

pub use handler::{EventSubscriber, S3Handler, S3HandlerConfig};
pub use ignored_acls::IgnoredAcls;
pub use quota::{Quotas, ScannedUsage, TagSource, UsageSource};
pub use response::ResponseBody;
pub use sse::replication::ReplicationDecryptor;
