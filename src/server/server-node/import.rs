//! The interface to the import of MinIO's drives, which `server-import` implements.

use admin_types::import::{ImportOptions, ImportPhase, ImportStatus};
use bytes::Bytes;
use cluster_state::ImportRecord;
use futures_util::future::BoxFuture;
use metrics_page::{Page, Scope, labels};

/// An operator's decision about the import.
pub enum ImportDecision {
    /// Accepts the list with this ID.
    Accept(String),
    /// Starts another pass.
    Repeat(ImportOptions),
    /// Deletes MinIO's files, including those of the list with this ID, if it is not empty.
    Free(String),
}

/// This node's part in the import.
pub trait DriveImport: Send + Sync {
    /// Returns what this node knows, without the entries of the lists. Does no I/O.
    fn summary(&self) -> ImportStatus;

    /// Describes the import, from its record in the cluster state and the reports of all nodes.
    fn status(&self, record: ImportRecord) -> BoxFuture<'_, ImportStatus>;

    /// Returns the record that results from an operator's decision, or why that is refused.
    fn decide(
        &self,
        record: ImportRecord,
        decision: ImportDecision,
    ) -> BoxFuture<'_, Result<ImportRecord, String>>;

    /// Executes the request of another node. An error is a one-line message.
    fn serve_peer(&self, request: Bytes) -> BoxFuture<'_, Result<Bytes, String>>;
}

/// Writes the progress of the import. A deployment without one has no such metrics.
pub(crate) fn write_metrics(status: &ImportStatus, page: &mut Page) {
    if status.phase == ImportPhase::None || !page.covers(&[Scope::Node]) {
        return;
    }
    let mut phases = page.rows(ImportPhase::ALL, |phase| labels(&[("phase", phase.name())]));
    let help = "1 if the import of MinIO's drives is in this phase.";
    phases.gauge("sarsen_import_phase", help, |phase| *phase == status.phase);
    let help = "1 if the import cannot advance.";
    page.gauge("sarsen_import_blocked", help, status.blocker.is_some());
    let help = "Versions, identities and settings that were not imported.";
    page.gauge("sarsen_import_missing", help, status.missing.count);
    let Some(progress) = &status.progress else {
        return;
    };
    let versions = progress.versions_total.saturating_sub(progress.versions);
    let help = "Versions and delete markers that the import has yet to copy.";
    page.gauge("sarsen_import_remaining_versions", help, versions);
    let bytes = progress.bytes_total.saturating_sub(progress.bytes);
    let help = "Bytes that the import has yet to copy.";
    page.gauge("sarsen_import_remaining_bytes", help, bytes);
    let seconds = progress.eta_seconds;
    let help = "Estimated time that the rest of the copy takes.";
    page.gauge("sarsen_import_remaining_seconds", help, seconds);
}
