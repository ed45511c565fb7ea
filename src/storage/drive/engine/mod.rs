//! The storage engine behind [`LocalDrive`]: a log of batches and an LSM index over it.
//!
//! One thread appends records and inline data to the log. The index stores each record's header and
//! log location, so that compacting it does not rewrite the data. `FORMAT.md` specifies the files.

mod batch;
mod bytes;
mod checkpoint;
mod committed_versions;
mod committer;
mod compactor;
#[cfg(test)]
mod cost_tests;
#[cfg(test)]
mod crash_tests;
#[cfg(test)]
mod disk_full_tests;
mod entry;
mod external;
#[cfg(test)]
mod external_tests;
mod file_sample;
mod flusher;
#[cfg(feature = "fuzz")]
pub(crate) mod fuzz;
mod garbage;
mod health;
mod index_value;
mod keys;
mod latency;
mod local;
mod log;
mod log_gaps;
mod log_record;
mod loss;
mod manifest;
#[cfg(test)]
mod missing_file_tests;
mod open;
mod options;
mod orphans;
mod parity;
mod pins;
mod preallocate;
mod prefetch;
#[cfg(test)]
mod prefetch_tests;
mod prepare;
mod queue;
mod queue_entries;
mod read;
#[cfg(test)]
mod reclaim_tests;
mod replay;
mod reserve;
mod salvage;
mod scope;
mod search;
mod segment;
mod shared;
mod sizing;
#[cfg(test)]
mod standalone_tests;
mod stats;
mod summaries;
#[cfg(test)]
mod summary_tests;
mod sweep;
#[cfg(test)]
mod tests;
mod tree;
#[cfg(test)]
mod unreadable_index_tests;
mod usage;
mod verifier;
mod watermarks;

pub use entry::RebuildState;
pub use local::LocalDrive;
pub use loss::Loss;
pub use options::{DamagePolicy, Limits, Options};
pub use salvage::{IndexRange, UnreadableBlocks};
pub use sizing::{MIN_DRIVE_BYTES, min_free_bytes};
pub use stats::{NEARLY_FULL_PERCENT, Stats, used_percent};
