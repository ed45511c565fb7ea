//! Publishes the progress of a pass, for the waiting page, the log, the metrics and `admin jobs`.

use std::time::Duration;

use admin_types::import::ImportProgress;
use admin_types::jobs::JobKind;
use maintenance::{Extent, ListedJob};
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
    /// Each step is a job, because it has its own total and rate.
    job: ListedJob<'a>,
    step_started: Instant,
    logged: Instant,
}

impl<'a> Meter<'a> {
    pub(crate) fn new(importer: &'a Importer) -> Self {
        Self {
            importer,
            survey: Survey::default(),
            step: "",
            job: importer.node.jobs.track(JobKind::Import, ""),
            step_started: Instant::now(),
            logged: Instant::now(),
        }
    }

    /// Shows a step that waits for `condition`, which is a noun phrase.
    pub(crate) fn show_waiting(
        &mut self,
        step: &'static str,
        detail: &str,
        condition: &'static str,
    ) {
        self.publish(step, detail, 0, ImportProgress::default());
        self.job.progress.set_waiting(condition);
    }

    /// Shows how far the survey has come.
    pub(crate) fn show_survey(&mut self, survey: Survey) {
        let detail = format!(
            "{} versions, {}",
            survey.versions,
            format_size(survey.bytes)
        );
        self.publish(
            "counting",
            &detail,
            survey.versions,
            ImportProgress::default(),
        );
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
            Phase::Scan => {
                return self.publish(
                    "comparing",
                    &listed,
                    progress.listed,
                    ImportProgress::default(),
                );
            }
            Phase::Verify => return self.publish("verifying", &listed, progress.listed, shown),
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
        self.publish(step, &detail, shown.versions, shown);
    }

    /// `done` is the number of versions that the step has visited.
    fn publish(&mut self, step: &'static str, detail: &str, done: u64, counters: ImportProgress) {
        let text = format!("{step} ({detail})");
        let is_new = std::mem::replace(&mut self.step, step) != step;
        if is_new {
            self.step_started = Instant::now();
            self.job = self.importer.node.jobs.track(JobKind::Import, step);
            let extent = match self.survey.versions {
                0 => Extent::Unknown,
                versions => Extent::Items(versions),
            };
            // The work of earlier passes must not count towards the rate.
            self.job.progress.set(done, extent);
        }
        let job = &self.job.progress;
        job.advance(done.saturating_sub(job.done()));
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
