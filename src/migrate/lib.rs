//! Migrates a running MinIO, or another Sarsen, to Sarsen: identities, bucket settings and every
//! version with its ID, modification time and ETag (decision 0069).
//!
//! A pass compares the *source* with the *target*, copies the differences and compares again. It
//! keeps no local state, so an interrupted pass is resumed by running another.
//!
//! # Invariants
//!
//! - The source receives only GET and HEAD requests.
//! - A pass changes or removes only what an earlier pass wrote, unless the caller chooses
//!   [`OwnData::Overwrite`].
//! - Memory use does not depend on the number of keys or on object sizes. The versions of one key
//!   are held together.

mod context;
mod objects;
mod pass;
mod report;
mod settings;
mod state;

pub use context::{Mode, Options, OwnData};
pub use pass::run;
pub use report::{Finding, FindingKind, Phase, Progress, Reporter};
pub use state::STATE_BUCKET;
