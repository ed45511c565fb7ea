//! The metrics of background jobs. The label is `kind`, because Prometheus sets `job` itself.

use admin_types::jobs::JobState;
use metrics_page::{Page, Scope, labels};

use super::JobRunner;

impl JobRunner {
    /// Writes the counters and states of each kind of job.
    pub fn write_metrics(&self, page: &mut Page) {
        if !page.covers(&[Scope::Node]) {
            return;
        }
        let report = self.report(&|_| None);
        let mut kinds = page.rows(&report, |status| labels(&[("kind", status.kind.name())]));
        let help = "Items that background jobs visited.";
        kinds.counter("sarsen_job_items_total", help, |kind| kind.counters.items);
        let help = "Failed steps and items of background jobs.";
        kinds.counter("sarsen_job_errors_total", help, |kind| kind.counters.errors);
        let help = "Time spent in steps of background jobs.";
        kinds.counter("sarsen_job_busy_seconds_total", help, |kind| {
            kind.counters.busy_seconds
        });

        let states = report
            .iter()
            .flat_map(|status| JobState::ALL.map(|state| (status, state)));
        let mut states = page.rows(states, |(status, state)| {
            labels(&[("kind", status.kind.name()), ("state", state.name())])
        });
        let help = "1 if a job of this kind is in this state.";
        states.gauge("sarsen_job_state", help, |(status, state)| {
            status.jobs.iter().any(|job| job.state == *state)
        });
    }
}
