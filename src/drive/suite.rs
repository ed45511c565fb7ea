//! The conformance suite: what every drive does, whoever implements it.
//!
//! [`conformance`] checks the promises of [`crate::Drive`] against any implementation. Where the
//! contract leaves room, these are the definitions that all implementations share:
//!
//! - **Fences.** A request with a higher fence raises the stored one durably, whatever else
//!   becomes of the request; an equal one changes nothing; a lower one changes nothing and is
//!   refused. Requests without a fence are never refused for one.
//! - **Orders.** An order names one row of a register. The same row again is a success, and
//!   takes the place of the first: with its frame, and with its file if one was staged since.
//!   Another data id under the same birth and order is [`crate::Error::OrderTaken`], and leaves the
//!   first row as it was.
//! - **Files.** A row with [`types::Placed::File`] needs its file: staged and finished, or here
//!   since an earlier row. A row with [`types::Placed::Parts`] takes those of its files that are
//!   here, and waits for none: heal brings the rest. A file that is staged is not readable until
//!   a row refers to it; a start may discard it as an orphan, and its commit is then
//!   [`crate::Error::NotStaged`]. A new generation is read from its commit on, not from its staging.
//! - **Settled.** A row is settled if the mark of its slot and epoch covers its sequence, or its
//!   epoch is below the slot's floor. Marks and floors only grow. A settle is in force no later
//!   than the return of the next commit that was asked for after it, and durable then.
//! - **Superseded.** Once a row is settled and here, in whatever sequence that happened, rows of
//!   the same register and version id with a lower order are dropped. A settled tombstone drops
//!   what it hides, and itself stays until it is discarded. Files of dropped rows are removed,
//!   except those that a remaining row of the register lists, or of the object for a part, or of
//!   a part for its object; a crash may leave one behind, as an orphan that is collected later.
//! - **Readers.** A file stays for whoever began to read it while a row listed it, and for nobody
//!   else. Whoever begins later finds it missing, since it does not count any more.
//! - **[`crate::Want::Latest`].** A version is all rows of one birth. The walk ends with the first
//!   version whose newest row is settled and no tombstone. A drive may return more, never less.
//! - **Scans.** A register is looked at if its bytes are not below `start` and begin with
//!   `prefix`. A page never splits a register, and always gets on. Tombstones are returned.
//! - **Delimiters.** A delimiter counts within the object key alone, behind the prefix. Names are
//!   skipped only after a register that surely shows: its newest row is settled and an object
//!   (or, under [`crate::Want::All`], a marker). After any other the next register follows.
//! - **Discards.** Taking away what is not there is a success.
//! - **Crashes.** What was acknowledged is there afterwards: rows with their files, fences,
//!   small writes, removals. What was not may be, whole or not at all.
//!
//! Each check begins with an empty drive, names the broken promise and panics.

mod durability;
mod files;
mod fixture;
mod lockstep;
mod records;
mod scans;

use std::future::Future;
use std::sync::Arc;

use crate::api::Drive;

/// How the suite comes by drives of the kind under test.
pub trait DriveFactory {
    /// Makes an empty drive.
    fn create(&mut self) -> impl Future<Output = Arc<dyn Drive>>;

    /// Stops a drive that [`Subject::make`] made, as abruptly as the implementation can be
    /// stopped, and opens it again.
    fn reopen(&mut self, drive: Arc<dyn Drive>) -> impl Future<Output = Arc<dyn Drive>>;
}

/// Checks every promise. Panics with the first that is broken.
pub async fn run_conformance_suite(factory: &mut impl DriveFactory) {
    records::committed_record_reads_back(factory).await;
    records::commit_is_idempotent_and_rejects_conflicts(factory).await;
    records::long_history_includes_only_first_frames(factory).await;
    records::stale_fences_are_rejected_across_restarts(factory).await;
    records::each_selector_returns_matching_records(factory).await;
    records::latest_stops_at_committed_live_version(factory).await;
    records::watermark_drops_only_superseded_records(factory).await;
    records::null_versions_supersede_each_other(factory).await;
    records::floor_marks_earlier_epochs_committed(factory).await;
    records::discard_removes_only_listed_records(factory).await;
    files::file_is_readable_after_stage_and_commit(factory).await;
    files::record_without_shard_is_incomplete_and_never_overwrites(factory).await;
    files::staged_file_is_complete_or_absent_after_restart(factory).await;
    files::file_is_removed_with_its_last_record(factory).await;
    files::pinned_file_stays_readable(factory).await;
    files::heal_installs_new_file_generation(factory).await;
    files::completed_upload_keeps_part_files(factory).await;
    files::part_and_object_share_file_references(factory).await;
    scans::returns_sorted_keys_within_prefix(factory).await;
    scans::pages_have_no_gaps_or_duplicates(factory).await;
    scans::scan_matches_point_read(factory).await;
    scans::delimiter_skips_only_after_listed_key(factory).await;
    scans::delimiter_matches_only_in_object_key(factory).await;
    durability::metadata_kv_writes_survive_restart(factory).await;
    durability::log_positions_are_monotonic_and_durable(factory).await;
    durability::acknowledged_writes_survive_restart(factory).await;
    lockstep::random_histories_match_memory_drive(factory).await;
}

#[cfg(test)]
mod tests {
    use super::{Arc, Drive, DriveFactory, run_conformance_suite};
    use crate::memory::MemoryDrive;

    struct MemoryDriveFactory(Vec<MemoryDrive>);

    impl DriveFactory for MemoryDriveFactory {
        async fn create(&mut self) -> Arc<dyn Drive> {
            let drive = MemoryDrive::new(super::fixture::identity(), self.0.len() as u64);
            self.0.push(drive.clone());
            Arc::new(drive)
        }

        async fn reopen(&mut self, _: Arc<dyn Drive>) -> Arc<dyn Drive> {
            let drive = self.0.last().unwrap().clone();
            drive.crash();
            Arc::new(drive)
        }
    }

    #[test]
    fn memory_drive_passes_conformance_suite() {
        let runtime = tokio::runtime::Builder::new_current_thread()
            .build()
            .unwrap();
        runtime.block_on(run_conformance_suite(&mut MemoryDriveFactory(Vec::new())));
    }
}
