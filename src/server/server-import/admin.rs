//! `admin import`: describes the import, and records the operator's decisions.

use admin_types::import::{ImportOptions, ImportPhase, ImportStatus};
use cluster_state::ImportRecord;
use server_host::clock_ms;
use server_node::import::ImportDecision;

use crate::importer::Importer;
use crate::peers::{Detail, Reports, changed_drives, highest};
use crate::progress::format_time;

impl Importer {
    /// Completes the phase of `record`, and returns the status and the reports that it is based on.
    pub(crate) async fn observe(
        &self,
        record: &mut ImportRecord,
        detail: Detail,
    ) -> (ImportStatus, Reports) {
        if record.phase == ImportPhase::None {
            record.phase = self.phase();
        }
        let reports = match record.phase {
            ImportPhase::None | ImportPhase::Freed => Reports::new(),
            _ => self.reports(detail).await,
        };
        (describe(record, &reports), reports)
    }

    pub(crate) async fn apply_decision(
        &self,
        mut record: ImportRecord,
        decision: ImportDecision,
    ) -> Result<ImportRecord, String> {
        let detail = match decision {
            ImportDecision::Free(_) => Detail::AllWrites,
            _ => Detail::Writes,
        };
        let (status, reports) = self.observe(&mut record, detail).await;
        match decision {
            _ if record.phase == ImportPhase::None => {
                Err("this deployment was not started on MinIO's drives".to_owned())
            }
            ImportDecision::Accept(id) => self.accept(&mut record, &status, &reports, &id),
            ImportDecision::Repeat(options) => self.repeat(&mut record, &status, &reports, options),
            ImportDecision::Free(id) => self.free(&mut record, &status, &reports, &id),
        }?;
        record.revision += 1;
        Ok(record)
    }

    fn accept(
        &self,
        record: &mut ImportRecord,
        status: &ImportStatus,
        reports: &Reports,
        id: &str,
    ) -> Result<(), String> {
        let has_changes = !status.changed_drives.is_empty();
        match record.phase {
            ImportPhase::Incomplete => record.phase = ImportPhase::Complete,
            ImportPhase::Complete | ImportPhase::Freeing if has_changes => {}
            phase => {
                return Err(format!(
                    "nothing awaits acceptance; the phase is `{}`",
                    phase.name()
                ));
            }
        }
        self.check_stopped(reports)?;
        if id != status.list_id {
            return Err(
                "this is not the ID of the current list; review `sarsen admin import status` again"
                    .to_owned(),
            );
        }
        if has_changes {
            record.covered_ms = clock_ms().max(highest(reports, |it| it.last_ms));
        }
        Ok(())
    }

    fn repeat(
        &self,
        record: &mut ImportRecord,
        status: &ImportStatus,
        reports: &Reports,
        options: ImportOptions,
    ) -> Result<(), String> {
        self.check_not_running(reports)?;
        if record.phase.is_partial() {
            record.phase = ImportPhase::Importing;
            record.options.applies_lifecycle |= options.applies_lifecycle;
            record.options.accepts_differences |= options.accepts_differences;
            return Ok(());
        }
        // A node with changed drives has kept all nodes from deleting.
        let has_files = record.phase != ImportPhase::Freeing || !status.changed_drives.is_empty();
        if record.phase == ImportPhase::Freed || !has_files {
            return Err("MinIO's files have been freed".to_owned());
        }
        record.phase = ImportPhase::Merging;
        record.options = options;
        Ok(())
    }

    fn free(
        &self,
        record: &mut ImportRecord,
        status: &ImportStatus,
        reports: &Reports,
        discarded: &str,
    ) -> Result<(), String> {
        match record.phase {
            ImportPhase::Complete => record.phase = ImportPhase::Freeing,
            ImportPhase::Freeing | ImportPhase::Freed => return Ok(()),
            _ => {
                return Err(
                    "the import is not finished; see `sarsen admin import status`".to_owned(),
                );
            }
        }
        if let Some(nodes) = self.list_silent(reports) {
            return Err(format!(
                "these nodes do not respond, or are still reading their drives: {nodes}"
            ));
        }
        self.check_drives_online()?;
        self.check_stopped(reports)?;
        if !status.changed_drives.is_empty() {
            return Err(status.next_step.clone());
        }
        if record.missing.count > 0 && discarded != status.list_id {
            return Err(format!(
                "MinIO's files hold the only copy of what was not imported (entries: {}). Review \
                 `sarsen admin import status`; to delete that too, add --discard {}",
                record.missing.count, status.list_id
            ));
        }
        Ok(())
    }

    /// Fails unless it is certain that MinIO does not run on the nodes that have reported.
    fn check_stopped(&self, reports: &Reports) -> Result<(), String> {
        self.check_not_running(reports)?;
        match highest(reports, |activity| activity.wait_seconds) {
            0 => Ok(()),
            seconds => Err(format!(
                "MinIO may be running on the drives; stop it, or try again in {}",
                format_time(seconds)
            )),
        }
    }
}

fn describe(record: &ImportRecord, reports: &Reports) -> ImportStatus {
    let changed_drives = changed_drives(reports);
    let changed_ms = highest(reports, |it| it.last_ms) * u64::from(!changed_drives.is_empty());
    let list_id = format!("{:016x}", record.missing_digest ^ changed_ms);
    let mut work = reports.values().flatten().map(|report| &report.work);
    let accept = format!("`sarsen admin import accept ALIAS {list_id}`");
    let next_step = match record.phase {
        ImportPhase::Incomplete => format!(
            "Clients get 503. Remove the causes and run `sarsen admin import repeat ALIAS`, or serve \
             without what is missing: {accept}. You can then start MinIO on its drives with another \
             port, and copy the rest from it."
        ),
        ImportPhase::Complete | ImportPhase::Freeing if !changed_drives.is_empty() => format!(
            "MinIO has written since the import. Stop it, and add its writes with `sarsen admin \
             import repeat ALIAS`, or give them up with {accept}."
        ),
        ImportPhase::Complete if record.has_moved => {
            "MinIO lacks the moved objects. Delete the rest of its files with `sarsen admin import \
             free ALIAS`."
                .to_owned()
        }
        ImportPhase::Complete => "When you no longer need to go back to MinIO, delete its files \
                                  with `sarsen admin import free ALIAS`."
            .to_owned(),
        _ => String::new(),
    };
    ImportStatus {
        phase: record.phase,
        progress: work.clone().find_map(|work| work.progress.clone()),
        blocker: work.find_map(|work| work.blocker.clone()),
        versions: record.versions,
        bytes: record.bytes,
        missing: record.missing.clone(),
        notes: record.notes.clone(),
        changed_drives,
        list_id,
        next_step,
    }
}
