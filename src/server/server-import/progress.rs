//! Publishes the progress of a pass, for the waiting page, the log and the metrics.

use std::time::Duration;

use admin_types::import::ImportProgress;
use migrate::{Phase, Progress};
use minio_source::Survey;
use tokio::time::Instant;
use types::format_size;

use crate::importer::Importer;

const LOG_INTERVAL: Duration = Duration::from_secs(10);

/// Shows the steps of one pass. Its progress ends when it is dropped.
pub(crate) struct Meter<'a> {
    importer: &'a Importer,
    /// What MinIO's drives hold.
    pub(crate) survey: Survey,
    step: &'static str,
    step_started: Instant,
    logged: Instant,
}

impl<'a> Meter<'a> {
    pub(crate) fn new(importer: &'a Importer) -> Self {
        Self {
            importer,
            survey: Survey::default(),
            step: "",
            step_started: Instant::now(),
            logged: Instant::now(),
        }
    }

    /// Shows a step that copies nothing.
    pub(crate) fn show(&mut self, step: &'static str, detail: &str) {
        self.publish(step, detail, ImportProgress::default());
    }

    /// Shows a step of the engine.
    pub(crate) fn show_engine(&mut self, progress: &Progress) {
        let Survey {
            versions, bytes, ..
        } = self.survey;
        let versions_left = progress
            .versions_total
            .saturating_sub(progress.versions_copied);
        let bytes_left = progress.bytes_total.saturating_sub(progress.bytes_copied);
        let mut shown = ImportProgress {
            versions: versions.saturating_sub(versions_left),
            bytes: bytes.saturating_sub(bytes_left),
            ..ImportProgress::default()
        };
        let listed = format!("{} of {versions} versions", progress.listed);
        let step = match progress.phase {
            Phase::Scan => return self.show("comparing", &listed),
            Phase::Verify => return self.publish("verifying", &listed, shown),
            Phase::Copy => "copying",
        };
        let remaining = progress.remaining_time(self.step_started.elapsed());
        let remaining = remaining.filter(|_| self.step == step);
        shown.eta_seconds = remaining.map(|time| time.as_secs());
        let detail = format!(
            "{} of {versions} versions, {} of {}, ETA {}",
            shown.versions,
            format_size(shown.bytes),
            format_size(bytes),
            match shown.eta_seconds {
                _ if progress.waiting_for_space > 0 => "unknown, waiting for space".to_owned(),
                Some(seconds) => format_time(seconds),
                None => "unknown".to_owned(),
            }
        );
        self.publish(step, &detail, shown);
    }

    fn publish(&mut self, step: &'static str, detail: &str, counters: ImportProgress) {
        let text = format!("{step} ({detail})");
        let is_new = std::mem::replace(&mut self.step, step) != step;
        if is_new {
            self.step_started = Instant::now();
        }
        // The cause of an earlier failure would have ended this attempt by now.
        if self.step_started.elapsed() >= LOG_INTERVAL {
            self.importer.set_blocker(None);
        }
        if is_new || self.logged.elapsed() >= LOG_INTERVAL {
            self.logged = Instant::now();
            tracing::info!(progress = text, "importing MinIO's drives");
        }
        self.importer.work.lock().progress = Some(ImportProgress {
            text,
            versions_total: self.survey.versions,
            bytes_total: self.survey.bytes,
            ..counters
        });
    }
}

impl Drop for Meter<'_> {
    fn drop(&mut self) {
        self.importer.work.lock().progress = None;
    }
}

/// Formats a time as `2h 5m`, `5m 10s` or `10s`.
pub(crate) fn format_time(seconds: u64) -> String {
    match (seconds / 3600, seconds / 60 % 60, seconds % 60) {
        (0, 0, seconds) => format!("{seconds}s"),
        (0, minutes, seconds) => format!("{minutes}m {seconds}s"),
        (hours, minutes, _) => format!("{hours}h {minutes}m"),
    }
}
