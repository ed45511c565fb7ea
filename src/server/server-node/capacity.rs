//! Measures the usable space, and keeps the history behind the forecast.
//!
//! Every node samples the whole deployment, so a forecast needs no other node. The Raft leader
//! stores its history in the internal bucket, and each node reads that once after its start.

use std::collections::BTreeMap;
use std::sync::Arc;
use std::time::Duration;

use admin_types::capacity::{Capacity, DriveFill};
use admin_types::jobs::{JobKind, JobState};
use drive::{Drive, Status, min_free_bytes, used_percent};
use futures_util::future::BoxFuture;
use health::{FileSystem, History, Sample, TIME_LEFT_MAX_SECS, UsableSpace};
use internal_bucket::{Condition, Error};
use membership::NodeDriveStatus;
use metrics_page::{Page, Scope};
use server_config::Config;
use support::tick;
use tokio::time::{Instant, timeout};
use types::DriveNumber;

use crate::local_node::LocalNode;
use crate::reloadable::effective_config;

const KEY: &str = "capacity/history";
const SAMPLE_INTERVAL: Duration = Duration::from_secs(10);
/// Time limit for reading or writing the history, which delays the next sample.
const STORE_TIMEOUT: Duration = Duration::from_secs(20);
/// The wait after a failed write.
const RETRY_DELAY: Duration = Duration::from_secs(300);
const SECS_PER_DAY: f64 = 86_400.0;

/// Takes samples, and loads and stores the history. Never returns.
pub fn run(node: Arc<LocalNode>, config: Config) -> BoxFuture<'static, ()> {
    Box::pin(async move {
        let mut stored = StoredHistory::default();
        let mut setting = None;
        loop {
            if let Some(sample) = node.sample_capacity() {
                node.capacity_history.lock().record(sample);
            }
            let state = node.cluster_state.view();
            let revision = &state.settings.current;
            setting.take_if(|(id, _)| *id != revision.id);
            let read = || {
                (
                    revision.id,
                    effective_config(&config, revision).records_usage,
                )
            };
            let (_, is_stored) = *setting.get_or_insert_with(read);
            drop(state);
            if is_stored && let Ok(Err(error)) = timeout(STORE_TIMEOUT, stored.sync(&node)).await {
                tracing::debug!(%error, "failed to load or store the capacity history");
            }
            tick(SAMPLE_INTERVAL).await;
        }
    })
}

/// What this node knows of the history in the internal bucket.
#[derive(Default)]
struct StoredHistory {
    /// Until it is loaded, a write would lose its samples.
    is_loaded: bool,
    newest: Option<Sample>,
    retry_at: Option<Instant>,
}

impl StoredHistory {
    async fn sync(&mut self, node: &LocalNode) -> Result<(), Error> {
        if !self.is_loaded {
            let object = match node.internal.get(KEY, None).await {
                Err(Error::Damaged) => None,
                found => found?,
            };
            let parsed = object.and_then(|object| serde_json::from_slice(&object.data).ok());
            let history: History = parsed.unwrap_or_default();
            (self.is_loaded, self.newest) = (true, history.newest());
            node.capacity_history.lock().prepend(history);
        }
        let is_waiting = self.retry_at.is_some_and(|time| Instant::now() < time);
        if is_waiting || !node.cluster_state.is_leader() {
            return Ok(());
        }
        let history = node.capacity_history.lock().clone();
        if history.needs_saving(self.newest)
            && let Ok(data) = serde_json::to_vec(&history)
        {
            self.retry_at = Some(Instant::now() + RETRY_DELAY);
            let put = node.internal.put(KEY, data.into(), "", Condition::Any);
            put.await?;
            (self.retry_at, self.newest) = (None, history.newest());
        }
        Ok(())
    }
}

/// Returns the file system of each drive in `reports`, by drive number.
fn file_systems(reports: &[NodeDriveStatus]) -> BTreeMap<DriveNumber, FileSystem> {
    let mut ids = BTreeMap::new();
    let mut drives = BTreeMap::new();
    for (index, report) in reports.iter().enumerate() {
        let id = report.backing.as_ref().map_or(index, |backing| {
            *ids.entry((&backing.host, backing.device)).or_insert(index)
        });
        // A drive can also lack inodes, or space in its metadata directory.
        let free = if report.state == "full" {
            0
        } else {
            report.free
        };
        let (total, free) = (
            report.total,
            free.saturating_sub(min_free_bytes(report.total)),
        );
        drives.insert(report.number, FileSystem { id, total, free });
    }
    drives
}

impl LocalNode {
    /// Returns the reports of the drives that accept writes, or would if they had space.
    fn writable_drives(&self) -> Vec<NodeDriveStatus> {
        let mut reports = self.drive_reports();
        reports.retain(|report| {
            let status = self.topology.drive(report.number).map(|it| it.status());
            let is_writable = !matches!(status, None | Some(Status::Offline(_) | Status::ReadOnly));
            is_writable && report.total > 0
        });
        reports
    }

    fn space_of(&self, drives: &BTreeMap<DriveNumber, FileSystem>) -> UsableSpace {
        let layout = &self.cluster_state.view().layout;
        health::usable_space(layout, layout.classes(self.store.parity()).standard, drives)
    }

    /// Returns the total and the free bytes for `STANDARD` objects, without parity.
    pub fn usable_space(&self) -> (u64, u64) {
        let UsableSpace { total, free } = self.space_of(&file_systems(&self.writable_drives()));
        (total, free)
    }

    /// Returns the space and the forecast, or `None` if no drive with objects is online.
    pub fn capacity(&self) -> Option<Capacity> {
        let (reports, view) = (self.writable_drives(), self.layout_view());
        let drives = file_systems(&reports);
        let space = self.space_of(&drives);
        let percent = |report: &NodeDriveStatus| used_percent(report.total, report.free);
        let in_use = reports.iter().filter(|it| view.rows.holds_data(it.number));
        // Of equally full drives, this selects the first.
        let fullest = in_use.rev().max_by_key(|report| percent(report))?;
        let id = drives.get(&fullest.number)?.id;
        let is_omitted =
            |drive: DriveNumber| view.rows.holds_data(drive) && !drives.contains_key(&drive);
        let forecast = health::forecast(&self.capacity_history.lock(), space);
        Some(Capacity {
            usable_bytes: space.total,
            used_bytes: space.total - space.free,
            free_bytes: space.free,
            used_percent: used_percent(space.total, space.free),
            fullest_drive: DriveFill {
                endpoint: self.topology.endpoint(self.topology.drive(fullest.number)?),
                used_percent: percent(fullest),
                is_shared: drives.values().filter(|other| other.id == id).count() > 1,
            },
            omitted_drives: view.drives().filter(|(at, _)| is_omitted(*at)).count(),
            forecast,
        })
    }

    /// Returns `None` until usage is counted.
    fn sample_capacity(&self) -> Option<Sample> {
        let state = self.cluster_state.view();
        let usage = self.usage.borrow().clone();
        if usage.counted_ms == 0 {
            return None;
        }
        // This omits the internal bucket, in which storing the history would count as growth.
        let buckets = state.buckets.values();
        let sizes = buckets.map(|bucket| usage.bytes(bucket.id()).charged.bytes);
        let reports = self.writable_drives();
        let is_steady = state.layout.is_settled()
            && reports.iter().all(|report| report.state != "joining")
            && !self.is_changing_parity();
        Some(Sample {
            time_secs: self.cluster_state.now().as_secs(),
            stored_bytes: sizes.fold(0, u64::saturating_add),
            space: is_steady.then(|| self.space_of(&file_systems(&reports))),
        })
    }

    fn is_changing_parity(&self) -> bool {
        let kinds = self.jobs.report(&|_| None).into_iter();
        let parity = kinds.filter(|status| status.kind == JobKind::Parity);
        let mut jobs = parity.flat_map(|status| status.jobs);
        jobs.any(|job| job.has_work && job.state != JobState::Paused)
    }

    pub(crate) fn write_capacity_metrics(&self, page: &mut Page) {
        if !page.covers(&[Scope::Cluster]) {
            return;
        }
        let capacity = self.capacity();
        let (total, free) =
            (capacity.as_ref()).map_or((0, 0), |it| (it.usable_bytes, it.free_bytes));
        let help = "Size of all drives without parity.";
        page.gauge("minio_cluster_capacity_usable_total_bytes", help, total);
        let help = "Bytes of objects that fit before the first drive is full.";
        page.gauge("minio_cluster_capacity_usable_free_bytes", help, free);
        let Some(capacity) = capacity else {
            return;
        };
        let name = "sarsen_cluster_capacity_fullest_drive_ratio";
        let ratio = capacity.fullest_drive.used_percent as f64 / 100.0;
        page.gauge(name, "Used share of the fullest drive.", ratio);
        let forecast = capacity.forecast;
        let name = "sarsen_cluster_capacity_time_left_seconds";
        let help = "Time until the first drive is full. Ten years without growth or history.";
        let left = forecast.days_left.unwrap_or(f64::INFINITY) * SECS_PER_DAY;
        page.gauge(name, help, left.min(TIME_LEFT_MAX_SECS as f64).round());
        let name = "sarsen_cluster_capacity_growth_bytes_per_second";
        let rate = forecast.bytes_per_day as f64 / SECS_PER_DAY;
        page.gauge(name, "Rate at which the usable free space shrinks.", rate);
        let name = "sarsen_cluster_capacity_growth_period_seconds";
        let help = "Length of the period that the rate comes from.";
        page.gauge(name, help, forecast.period_secs);
    }
}

#[cfg(test)]
mod tests {
    use membership::DriveBacking;

    use super::*;

    #[test]
    fn stored_history_keeps_its_format() {
        let text = r#"{"samples":[{"time_secs":1,"stored_bytes":2,"space":{"total":4,"free":3}}]}"#;
        let history: History = serde_json::from_str(text).unwrap();
        assert_eq!(serde_json::to_string(&history).unwrap(), text);
    }

    #[test]
    fn drives_on_one_device_share_an_id_and_none_offers_its_reserve() {
        let report = |number, host: &str, state: &str| NodeDriveStatus {
            number: DriveNumber::new(number),
            state: state.to_owned(),
            total: 1000,
            free: 500,
            backing: Some(DriveBacking {
                host: host.to_owned(),
                ..DriveBacking::default()
            }),
            ..NodeDriveStatus::default()
        };
        let reports = [
            report(0, "a", "online"),
            report(1, "b", "full"),
            report(2, "a", "online"),
        ];
        let found = file_systems(&reports).into_values();
        assert_eq!(
            Vec::from_iter(found.map(|it| (it.id, it.free))),
            [(0, 480), (1, 0), (0, 480)]
        );
    }
}
