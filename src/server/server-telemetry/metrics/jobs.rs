//! The metrics of background jobs. The label is `kind`, because Prometheus sets `job` itself.

use admin_types::jobs::{JobState, KindStatus};
use prometheus::proto::MetricType::{COUNTER, GAUGE};

use crate::metrics::page::{Page, sample};

pub(super) fn write(page: &mut Page, kinds: &[KindStatus]) {
    let mut family = |name, metric_type, help, value: fn(&KindStatus) -> f64| {
        let samples = kinds
            .iter()
            .map(|status| sample(&[("kind", status.kind.name())], value(status)));
        page.family(name, metric_type, help, samples);
    };
    family(
        "sarsen_job_items_total",
        COUNTER,
        "Items that background jobs visited.",
        |status| status.counters.items as f64,
    );
    family(
        "sarsen_job_errors_total",
        COUNTER,
        "Failed steps and items of background jobs.",
        |status| status.counters.errors as f64,
    );
    family(
        "sarsen_job_busy_seconds_total",
        COUNTER,
        "Time spent in steps of background jobs.",
        |status| status.counters.busy_seconds,
    );
    let states = kinds.iter().flat_map(|status| {
        JobState::ALL.map(|state| {
            let is_in_state = status.jobs.iter().any(|job| job.state == state);
            sample(
                &[("kind", status.kind.name()), ("state", state.name())],
                f64::from(is_in_state),
            )
        })
    });
    page.family(
        "sarsen_job_state",
        GAUGE,
        "1 if a job of this kind is in this state.",
        states,
    );
}
