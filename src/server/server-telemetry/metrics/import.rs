//! The metrics of the import of MinIO's drives. A deployment without one has none.

use admin_types::import::{ImportPhase, ImportStatus};
use prometheus::proto::MetricType::GAUGE;

use crate::metrics::page::{Page, sample};

pub(super) fn write(page: &mut Page, status: &ImportStatus) {
    if status.phase == ImportPhase::None {
        return;
    }
    let phases = ImportPhase::ALL
        .map(|phase| sample(&[("phase", phase.name())], f64::from(phase == status.phase)));
    let help = "1 if the import of MinIO's drives is in this phase.";
    page.family("sarsen_import_phase", GAUGE, help, phases);
    let help = "1 if the import cannot advance.";
    page.gauge("sarsen_import_blocked", help, status.blocker.is_some());
    let help = "Versions, identities and settings that were not imported.";
    page.gauge("sarsen_import_missing", help, status.missing.count);
    let Some(progress) = &status.progress else {
        return;
    };
    let help = "Versions and delete markers that the import has yet to copy.";
    let versions = progress.versions_total.saturating_sub(progress.versions);
    page.gauge("sarsen_import_remaining_versions", help, versions);
    let help = "Bytes that the import has yet to copy.";
    let bytes = progress.bytes_total.saturating_sub(progress.bytes);
    page.gauge("sarsen_import_remaining_bytes", help, bytes);
    if let Some(seconds) = progress.eta_seconds {
        let help = "Estimated time that the rest of the copy takes.";
        page.gauge("sarsen_import_remaining_seconds", help, seconds);
    }
}
