//! What the Raft leader does in each phase of the import.

use std::time::Duration;

use admin_types::import::ImportPhase;
use cluster_state::{Command, ImportRecord};
use http::Method;
use migrate::STATE_BUCKET;
use s3_client::ApiRequest;
use support::Backoff;
use types::NodeId;

use crate::findings::finding;
use crate::importer::{Importer, POLL_INTERVAL, warn_of_earlier_use};
use crate::pass::Outcome;
use crate::peers::{Detail, FreeingStep, changed_drives, have_reached};

const BACKOFF: Backoff = Backoff::new(Duration::from_secs(1), Duration::from_secs(30));
/// How often a node that has nothing to coordinate checks its role.
const IDLE_INTERVAL: Duration = Duration::from_secs(1);

impl Importer {
    /// Advances the import whenever this node is the Raft leader. Never returns.
    pub(crate) async fn coordinate(&self) {
        let mut backoff = BACKOFF;
        // The nodes that the last pass of this process had to leave out.
        let mut left_out = None;
        loop {
            let phase = self.phase();
            let mut delay = IDLE_INTERVAL;
            let result = match phase {
                _ if !self.node.cluster_state.is_leader() => Ok(()),
                ImportPhase::Importing | ImportPhase::Merging => self.advance(&mut left_out).await,
                ImportPhase::Incomplete => self.repeat_if_changed(left_out.as_deref()).await,
                ImportPhase::Freeing => self.finish_freeing().await,
                ImportPhase::None | ImportPhase::Complete | ImportPhase::Freed => Ok(()),
            };
            match &result {
                Ok(()) => backoff.reset(),
                Err(_) => delay = backoff.next_delay(),
            }
            // While drives are freed, each node has a blocker of its own.
            if phase != ImportPhase::Freeing {
                self.set_blocker(result.err());
            }
            self.wait_for_next_attempt(delay).await;
        }
    }

    pub(crate) fn record(&self) -> ImportRecord {
        ImportRecord::clone(&self.node.cluster_state.view().import)
    }

    /// Stores `record` as the successor of the revision that it has, and updates that.
    pub(crate) async fn store(&self, record: &mut ImportRecord) -> Result<(), String> {
        record.revision += 1;
        let command = Command::SetImport(Box::new(record.clone()));
        let stored = self.node.cluster_state.propose(command).await;
        stored
            .map(drop)
            .map_err(|error| format!("failed to record the state of the import: {error}"))
    }

    /// Runs one pass, and records its result.
    async fn advance(&self, left_out: &mut Option<Vec<NodeId>>) -> Result<(), String> {
        let barrier = self.node.cluster_state.barrier().await;
        barrier.map_err(|error| format!("failed to read the cluster state: {error}"))?;
        let mut record = self.record();
        match (record.phase, self.phase()) {
            (ImportPhase::None, ImportPhase::Importing) => {
                record.phase = ImportPhase::Importing;
                self.store(&mut record).await?;
            }
            (ImportPhase::Importing | ImportPhase::Merging, _) => {}
            _ => return Ok(()),
        }
        match self.run_pass(&mut record).await {
            Ok(Outcome::Superseded) => return Ok(()),
            Ok(Outcome::NoMinio) => record.phase = ImportPhase::Freed,
            Ok(Outcome::InUse) => {
                warn_of_earlier_use();
                record.phase = ImportPhase::None;
            }
            Ok(Outcome::Finished(nodes)) => {
                *left_out = Some(nodes);
                let is_held = record.phase == ImportPhase::Importing && record.missing.count > 0;
                record.phase = if is_held {
                    ImportPhase::Incomplete
                } else {
                    ImportPhase::Complete
                };
            }
            // The deployment is in use, so the operator decides when to try again.
            Err(reason) if record.phase == ImportPhase::Merging => {
                tracing::error!(%reason, "failed to repeat the import of MinIO's drives");
                let note = finding("import", format!("could not be repeated: {reason}"));
                let notes = &mut record.notes;
                let earlier = notes
                    .entries
                    .extract_if(.., |it| it.subject == note.subject);
                notes.count = notes.count + 1 - earlier.count() as u64;
                notes.entries.insert(0, note);
                record.phase = ImportPhase::Complete;
                return self.store(&mut record).await;
            }
            Err(reason) => return Err(reason),
        }
        self.store(&mut record).await?;
        log_result(&record);
        Ok(())
    }

    /// Starts another pass if it may have another result: after a restart, which may bring a key or
    /// a drive, and when a node has returned or MinIO has written.
    async fn repeat_if_changed(&self, left_out: Option<&[NodeId]>) -> Result<(), String> {
        let mut record = self.record();
        let reports = self.reports(Detail::Writes).await;
        let has_returned = |node: &NodeId| reports.get(node).is_some_and(Result::is_ok);
        let is_due = left_out.is_none_or(|nodes| nodes.iter().any(has_returned))
            || !changed_drives(&reports).is_empty();
        if !is_due || record.phase != ImportPhase::Incomplete {
            return Ok(());
        }
        record.phase = ImportPhase::Importing;
        self.store(&mut record).await
    }

    async fn finish_freeing(&self) -> Result<(), String> {
        let mut record = self.record();
        let reports = self.reports(Detail::Activity).await;
        if record.phase == ImportPhase::Freeing && have_reached(&reports, FreeingStep::Deleted) {
            self.remove_engine_record(&record.source).await;
            record.phase = ImportPhase::Freed;
            self.store(&mut record).await?;
        }
        Ok(())
    }

    /// Removes the engine's record, and its bucket unless another migration uses that.
    async fn remove_engine_record(&self, source: &str) {
        let Ok(client) = self.target_client() else {
            return;
        };
        for key in [source, ""] {
            // Whatever stays is harmless.
            let request = ApiRequest::new(Method::DELETE, STATE_BUCKET, key);
            let _ = client.send(&request).await;
        }
    }

    /// Waits until this node is no longer the leader, or the record has a later revision.
    pub(crate) async fn wait_until_superseded(&self, revision: u64) {
        let cluster_state = &self.node.cluster_state;
        while cluster_state.is_leader() && cluster_state.view().import.revision <= revision {
            self.wait_for_change(POLL_INTERVAL).await;
        }
    }
}

fn log_result(record: &ImportRecord) {
    let (missing, notes) = (record.missing.count, record.notes.count);
    match record.phase {
        ImportPhase::Incomplete => tracing::error!(
            missing,
            "the import of MinIO's drives is incomplete, and clients get 503; run `sarsen admin \
             import status ALIAS`"
        ),
        ImportPhase::Complete => tracing::info!(
            versions = record.versions,
            bytes = record.bytes,
            missing,
            notes,
            "finished the import of MinIO's drives; see `sarsen admin import status ALIAS`"
        ),
        _ => {}
    }
}
