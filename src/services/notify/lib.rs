//! Bucket notifications: turns changes into S3 events, and delivers them
//! (`docs/internals/event-queue.md`).
//!
//! The [`Notifier`] of a key's leaseholder matches each change against the bucket's rules. The
//! store commits the resulting queue entries together with the change, and passes them back for
//! delivery until the target has acknowledged them.
//!
//! # Invariants
//!
//! - Whether an event is queued depends only on the bucket's rules and the target's `buckets`.
//! - The backlog of one owner never takes the room of another.
//! - A target fails a write only with `queue_overflow=reject`, and never a lock change.
//! - A queued event is discarded only by an administrator, or if its target can never accept it.
//! - Events of reads and of buckets wait in a [`Spool`] of one node, and those for [`Listeners`] only
//!   in memory.
//!
//! # Examples
//!
//! ```
//! use notify::TargetName;
//!
//! let name = TargetName::parse_arn("arn:minio:sqs::PRIMARY:webhook");
//! assert_eq!(name, TargetName::parse_arn("arn:minio:sqs:eu-1:primary:webhook"));
//! assert!(name.is_some());
//! ```

mod decide;
mod delivery;
mod event;
mod listeners;
mod metrics;
mod name;
mod notifier;
mod record;
mod settings;
mod spool;

pub use event::Occurrence;
pub use listeners::{EventObject, ListenRequest, Listeners, subject_of_line};
pub use name::TargetName;
pub use notifier::{Notifier, find_subscriber};
pub use notify_targets::{Kind, SettingError, Target};
pub use settings::TargetSettings;
pub use spool::{Spool, SpoolConsumer, SpoolCounts, SpoolOpener, UnsentLines, describe_spooled};
pub use store::{QueueAction, QueueReport, QueueSelection};
