//! Trace events for drive operations and healing.

use std::sync::Arc;
use std::time::Duration;

use admin_types::diagnostics::TraceEntry;
use cluster_state::{ClusterState, State};
use s3_types::iso8601;
use server_host::clock_ms;
use store::{HealEvent, HealObserver};
use types::Timestamp;

use crate::broadcast::Broadcaster;
use crate::stream_request::TraceKind;

/// A traced internal operation.
pub struct TraceEvent {
    /// The category that subscribers filter by.
    pub kind: TraceKind,
    /// The operation, such as `storage.ReadShard`.
    pub name: &'static str,
    /// The drive or object, if any.
    pub path: String,
    /// When the operation started.
    pub time: Timestamp,
    /// How long the operation took.
    pub duration: Duration,
    /// A description of the result, or the error.
    pub outcome: Result<String, String>,
}

/// Broadcasts trace events to subscribers.
pub type TraceChannel = Arc<Broadcaster<Arc<TraceEvent>>>;

impl TraceEvent {
    /// Formats the event as a MinIO trace entry.
    pub fn to_trace(&self, node: &str) -> TraceEntry {
        TraceEntry {
            kind: self.kind as u64,
            nodename: node.to_owned(),
            funcname: self.name.to_owned(),
            time: iso8601(self.time),
            path: self.path.clone(),
            dur: u64::try_from(self.duration.as_nanos()).unwrap_or(u64::MAX),
            msg: Some(self.outcome.clone().ok()),
            error: self.outcome.clone().err(),
            ..TraceEntry::default()
        }
    }

    fn from_heal(visit: &HealEvent<'_>, state: &State) -> Self {
        let is_healthy = visit
            .result
            .as_ref()
            .is_ok_and(|report| report.clean && report.repaired == 0);
        let bucket = state.buckets.name_of(visit.record_key.bucket());
        let key = String::from_utf8_lossy(visit.record_key.key());
        Self {
            kind: if is_healthy {
                TraceKind::Scanner
            } else {
                TraceKind::Healing
            },
            name: if is_healthy {
                "scanner.ScanObject"
            } else {
                "heal.Object"
            },
            path: format!("{}/{key}", bucket.unwrap_or_default()),
            time: Timestamp::from_millis(clock_ms()),
            duration: visit.duration,
            outcome: match visit.result {
                Ok(report) if report.lost > 0 => Err(format!(
                    "{} of {} versions are lost",
                    report.lost, report.versions
                )),
                Ok(report) if report.undecidable > 0 => {
                    Err(format!("{} versions are undecidable", report.undecidable))
                }
                Ok(report) => Ok(format!(
                    "{} of {} versions healthy, {} copies written",
                    report.healthy, report.versions, report.repaired
                )),
                Err(error) => Err(error.to_string()),
            },
        }
    }
}

/// Returns the observer that publishes a store's heal attempts to `events`.
pub fn heal_observer(events: TraceChannel, cluster_state: Arc<ClusterState>) -> HealObserver {
    Box::new(move |visit| {
        if events.has_subscribers() {
            let event = TraceEvent::from_heal(visit, &cluster_state.view());
            events.publish(Arc::new(event));
        }
    })
}
