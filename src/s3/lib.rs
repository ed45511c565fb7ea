//! The S3 door: HTTP → operation → permit → store → HTTP.
//!
//! Every route needs a permit, and only `auth` makes one. This room must not know drives, peers
//! or gossip.

mod answer;
mod attributes;
mod body;
mod bucket;
mod complete;
mod context;
mod copy;
mod decrypt;
mod door;
mod error;
mod form;
#[cfg(feature = "fuzz")]
pub mod fuzz;
mod late;
mod list;
mod multipart;
mod object;
mod policy;
mod quota;
mod reauthorize;
mod route;
mod sealing;
mod slowness;
mod stale;
mod tagging;
mod upload_id;
mod uploads;

pub use answer::AnswerBody;
pub use door::{Door, DoorConfig};
pub use quota::{Counted, Quotas, ScannedUsage};
pub use slowness::Slowness;
