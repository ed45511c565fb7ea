//! The conformance suite for implementations of [`crate::Drive`].
//!
//! Each check starts with an empty drive and panics on a violation. The suite also defines the
//! following details, which all implementations must share.
//!
//! **Fences.** A higher fence is stored durably, even if the request then fails. An equal fence
//! changes nothing. A request with a lower fence is rejected and has no effect. Requests without a
//! fence are never fenced.
//!
//! **Sequence numbers.** A sequence number identifies one record of a key. Committing the same
//! record again succeeds and replaces its frame, and its file if a new one was staged. A different
//! data ID under the same sequence numbers fails with [`crate::Error::SequenceConflict`] and leaves
//! the record unchanged.
//!
//! **Files.** A record with `DataLocation::File` requires its file to be fully staged or already
//! committed. A record with `DataLocation::Parts` takes the files that are present, and heal
//! supplies the rest. A staged file, including a new generation, is readable only after its commit.
//! A restart may discard it, and the commit then fails with [`crate::Error::NotStaged`].
//!
//! **Watermarks.** A record is marked committed if the watermark of its slot and epoch covers its
//! sequence, or if its epoch is below the slot's floor. Watermarks and floors never decrease. An
//! update is effective and durable at the latest when the next commit returns.
//!
//! **Superseded records.** Once a record is both stored and marked committed, in either order,
//! older records of the same key and version ID are dropped. A committed tombstone drops the
//! records that it hides, and stays until it is discarded. The files of dropped records are removed
//! unless a remaining record of the key, of a part's object or of an object's parts refers to them.
//! A crash may leave an orphan, which is removed later. Records that are not cached are dropped in
//! the background.
//!
//! **Readers.** A file stays readable for the readers that pinned it while a record referred to it.
//! It is missing for later readers.
//!
//! **[`crate::VersionSelector::Latest`].** A version consists of all records with the same
//! `created_seq`. The result ends with the first version whose newest record is marked committed
//! and is not a tombstone. A drive may return more, but never less.
//!
//! **Scans.** A scan covers the keys that are at or after `start` and begin with `prefix`,
//! including tombstones. A page always makes progress. It splits a key only if the selector is a
//! window, and never between records with the same `created_seq`.
//!
//! **Delimiters.** A delimiter matches only within the object key, after the prefix. A common
//! prefix is skipped only after a key that is certain to be listed: its newest record is marked
//! committed and is an object or, with [`crate::VersionSelector::All`], a delete marker.
//!
//! **Discards.** Discarding a missing record succeeds.
//!
//! **Queue entries.** The entries of a commit are stored if and only if its record is. They stay
//! until a queue write removes them.
//!
//! **Namespaces.** Slots that differ only in their namespace share nothing. Every check also holds
//! for [qualified](crate::Qualify) requests.
//!
//! **Crashes.** Acknowledged records, files, fences, metadata KV writes and removals survive. An
//! unacknowledged write survives either completely or not at all.

mod durability;
mod files;
mod fixture;
mod lockstep;
pub(crate) mod namespace_view;
pub(crate) mod namespaces;
mod queue;
mod records;
mod scans;

use std::future::Future;
use std::sync::Arc;

use crate::api::Drive;

/// Creates and restarts the drives under test.
pub trait DriveFactory {
    /// Creates an empty drive.
    fn create(&mut self) -> impl Future<Output = Arc<dyn Drive>>;

    /// Stops a drive from [`Self::create`] as abruptly as the implementation allows, and opens it
    /// again.
    fn reopen(&mut self, drive: Arc<dyn Drive>) -> impl Future<Output = Arc<dyn Drive>>;
}

/// Runs all conformance checks.
///
/// # Panics
///
/// Panics at the first violation.
pub async fn run_conformance_suite(factory: &mut impl DriveFactory) {
    check_one_namespace(factory).await;
    namespaces::namespaces_are_isolated_across_restarts(factory).await;
    namespaces::oversized_bucket_id_aliases_no_bucket(factory).await;
    let newest = None;
    check_one_namespace(&mut namespaces::NamespacedFactory { factory, newest }).await;
}

async fn check_one_namespace(factory: &mut impl DriveFactory) {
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
    files::unstage_removes_only_uncommitted_file(factory).await;
    files::file_is_removed_with_its_last_record(factory).await;
    files::pinned_file_stays_readable(factory).await;
    files::heal_installs_new_file_generation(factory).await;
    files::commit_ignores_file_staged_for_another_position(factory).await;
    files::completed_upload_keeps_part_files(factory).await;
    files::part_and_object_share_file_references(factory).await;
    scans::returns_sorted_keys_within_prefix(factory).await;
    scans::pages_have_no_gaps_or_duplicates(factory).await;
    scans::scan_matches_point_read(factory).await;
    scans::windows_split_a_key_between_versions(factory).await;
    scans::delimiter_skips_only_after_listed_key(factory).await;
    scans::delimiter_matches_only_in_object_key(factory).await;
    scans::scan_above_omits_covered_records(factory).await;
    queue::entries_commit_with_their_record_and_outlive_it(factory).await;
    queue::scans_select_slots_and_raise_fences(factory).await;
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
