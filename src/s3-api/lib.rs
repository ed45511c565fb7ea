//! The S3 door: HTTP → operation → permit → store → HTTP.
//!
//! Every route needs a permit, and only `auth` makes one. This room must not know drives, peers
//! or gossip.

mod attributes;
mod body;
mod bucket;
mod complete;
mod condition_keys;
mod copy;
mod decrypt;
mod error;
mod form;
#[cfg(feature = "fuzz")]
pub mod fuzz;
mod handler;
mod keep_alive;
mod list;
mod multipart;
mod object;
mod policy;
mod quota;
mod reauthorize;
mod response;
mod route;
mod slow_client;
mod sse;
mod stale;
mod tagging;
mod upload_id;
mod uploads;

pub use handler::{S3Handler, S3HandlerConfig};
pub use quota::{Quotas, ScannedUsage, UsageSource};
pub use response::ResponseBody;
pub use slow_client::SlowClientDetector;
