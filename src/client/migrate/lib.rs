//! Migrates between running MinIO and Sarsen deployments: identities, bucket settings and every
//! version with its ID, modification time and ETag (decision 0069). [`Comparison`] and
//! [`SettingsCopier`] use the same code for a replica and a standby site.
//!
//! A pass compares the *source* with the *target*, copies the differences and compares again. It
//! keeps no local state, so an interrupted pass is resumed by running another.
//!
//! # Invariants
//!
//! - The source receives only GET and HEAD requests, unless the caller chooses [`Options::moves`].
//! - Every removal from the target is reported, and needs more than an absence.
//! - A pass changes or removes only what an earlier pass wrote, unless the caller chooses
//!   [`OwnData::Overwrite`].
//! - Memory use does not depend on the number of keys or on object sizes. The versions of one key
//!   are held together.

mod compression;
mod context;
mod history;
mod objects;
mod pass;
mod report;
mod settings;
mod site;
mod standby;
mod state;

pub use context::{Mode, Options, OwnData};
pub use objects::compare::{Comparison, Remedy, SiteBucket};
pub use pass::run;
pub use report::{Finding, FindingKind, Phase, Progress, Reporter};
pub use standby::{PrimarySettings, SettingsCopier};
pub use state::{STATE_BUCKET, sealed_buckets};
