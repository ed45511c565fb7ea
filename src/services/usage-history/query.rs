//! Builds histories and monthly reports from the stored days and the unsaved parts of the nodes.

use std::collections::BTreeMap;
use std::sync::Arc;

use admin_types::routes::parameters::UsageGrouping;
use admin_types::usage::{UsageCoverage, UsageDay, UsageHistory, UsageReport, UsageRow};
use cluster_state::State;
use futures_util::future::BoxFuture;
use futures_util::{StreamExt, stream};
use internal_bucket::InternalBucket;
use types::BucketId;

use crate::figures::{
    DayFigures, Group, GroupKey, Selection, Viewer, display_name, group, is_special,
};
use crate::record::{DayRecord, add, request_usage, stored_usage};
use crate::{Day, Error, NodeReport, storage};

/// How many days a query holds in memory.
const CONCURRENT_DAYS: usize = 4;

/// A day's sums by bucket, tag or user. A history needs none.
type Groups = BTreeMap<GroupKey, Group>;
type Summarize = Arc<dyn Fn(&DayRecord, &Viewer) -> (DayFigures, Groups) + Send + Sync>;

/// A question about a period.
pub struct Query<'a> {
    /// `None` below format level 10.
    internal: Option<&'a InternalBucket>,
    period: (Day, Day),
    viewer: Arc<Viewer>,
    unsaved: BTreeMap<Day, Vec<Arc<DayRecord>>>,
    coverage: UsageCoverage,
}

impl<'a> Query<'a> {
    /// Creates a query about the days from `first` to `last`.
    ///
    /// `nodes` has the report of each node, by address. Because it is older than all that the query
    /// reads, a batch that is saved meanwhile is not missed.
    pub fn new(
        internal: &'a InternalBucket,
        (first, last): (Day, Day),
        viewer: Viewer,
        nodes: BTreeMap<String, Result<NodeReport, String>>,
    ) -> Self {
        let mut unsaved = BTreeMap::<Day, Vec<_>>::new();
        let mut warnings = Vec::new();
        let available = internal.check_available();
        if let Err(error) = &available {
            warnings.push(format!("Saving the history is {error}."));
        }
        for (address, report) in nodes {
            // Addresses and their errors are for administrators.
            let is_admin = matches!(viewer, Viewer::All);
            let node = if is_admin {
                format!("Node {address}")
            } else {
                "A node".to_owned()
            };
            let decoded = report.ok().and_then(|it| Some((it.parts().ok()?, it)));
            let Some((parts, report)) = decoded else {
                warnings.push(format!(
                    "{node} did not respond, so what it has not saved is missing."
                ));
                continue;
            };
            for part in parts {
                unsaved
                    .entry(Day(part.day))
                    .or_default()
                    .push(Arc::new(part));
            }
            if report.is_off {
                warnings.push("Recording is switched off on at least one node.".to_owned());
            }
            if let Some(error) = report.error.filter(|_| is_admin) {
                warnings.push(format!(
                    "{node} holds figures only in memory, because it cannot save them: {error}."
                ));
            }
        }
        warnings.sort();
        warnings.dedup();
        Self {
            internal: available.is_ok().then_some(internal),
            period: (first, last),
            viewer: Arc::new(viewer),
            unsaved,
            coverage: UsageCoverage {
                first_day: first.to_string(),
                last_day: last.to_string(),
                missing_days: Vec::new(),
                warnings,
            },
        }
    }

    /// Passes each day of the period to `visit`, in order, and returns the gaps. With `needs_totals`,
    /// the stored totals of a day stand for its summary.
    async fn read_days(
        mut self,
        summarize: Summarize,
        needs_totals: bool,
        visit: &mut (dyn FnMut(Day, Option<(DayFigures, Groups)>) + Send),
    ) -> Result<UsageCoverage, Error> {
        let mut stored = match self.internal {
            Some(internal) => storage::list(internal, self.period, needs_totals).await?,
            None => BTreeMap::new(),
        };
        let mut reads = Vec::new();
        for day in (self.period.0.0..=self.period.1.0).map(Day) {
            let (totals, parts) = (stored.remove(&day), self.unsaved.remove(&day));
            let (internal, viewer, summarize) = (
                self.internal,
                Arc::clone(&self.viewer),
                Arc::clone(&summarize),
            );
            let read: BoxFuture<'_, _> = Box::pin(async move {
                let summary = match (totals, parts) {
                    (None, None) => Ok(None),
                    (Some(Some(totals)), None) => Ok(Some((totals, Groups::new()))),
                    (_, parts) => {
                        let work = move |record, _| Ok(summarize(&record, &viewer));
                        let read = storage::read(internal, day, parts.unwrap_or_default(), work);
                        read.await.map(|(summary, _)| Some(summary))
                    }
                };
                (day, summary)
            });
            reads.push(read);
        }
        let mut summaries = stream::iter(reads).buffered(CONCURRENT_DAYS);
        while let Some((day, summary)) = summaries.next().await {
            let warnings = &mut self.coverage.warnings;
            let summary = match summary {
                Err(
                    error @ (Error::Malformed | Error::Bucket(internal_bucket::Error::Damaged)),
                ) => {
                    warnings.push(format!("{day} is missing, because {error}."));
                    None
                }
                summary => summary?,
            };
            let figures = summary.as_ref().map(|(figures, _)| figures);
            if figures.is_some_and(|figures| figures.is_shrunk) {
                warnings.push(format!("{day} had too many buckets, tags or users. Some count as (others), or without tags."));
            }
            if !figures.is_some_and(|figures| figures.is_sampled) {
                self.coverage.missing_days.push(day.to_string());
            }
            visit(day, summary);
        }
        Ok(self.coverage)
    }

    /// Returns the figures of each day.
    ///
    /// # Errors
    ///
    /// Fails if the store is unavailable. A damaged day is only reported as missing.
    pub fn history(self, selection: Selection) -> BoxFuture<'a, Result<UsageHistory, Error>> {
        Box::pin(async move {
            let needs_totals =
                matches!((&*self.viewer, &selection), (Viewer::All, Selection::Total));
            let summarize: Summarize = Arc::new(move |record, viewer| {
                (
                    DayFigures::select(record, viewer, &selection),
                    Groups::new(),
                )
            });
            let mut days = Vec::new();
            let mut visit = |day: Day, summary: Option<(DayFigures, Groups)>| {
                let figures = summary.as_ref().map(|(figures, _)| figures);
                let sampled = figures.filter(|figures| figures.is_sampled);
                days.push(UsageDay {
                    day: day.to_string(),
                    stored: sampled.map(|figures| stored_usage(&figures.stored)),
                    requests: figures.map(|figures| request_usage(&figures.requests)),
                });
            };
            let coverage = self.read_days(summarize, needs_totals, &mut visit).await?;
            Ok(UsageHistory { coverage, days })
        })
    }

    /// Returns the sums of the period, which must be within one month. `state` tells which buckets
    /// and users still exist.
    ///
    /// # Errors
    ///
    /// As for [`Self::history`].
    pub fn report(
        self,
        by: UsageGrouping,
        tag_key: Option<String>,
        state: &'a State,
    ) -> BoxFuture<'a, Result<UsageReport, Error>> {
        Box::pin(async move {
            let summarize: Summarize = Arc::new(move |record, viewer| {
                (
                    DayFigures::new(record),
                    group(record, viewer, by, tag_key.as_deref()),
                )
            });
            let month = self.period.0.month_name();
            let mut sums = MonthSums::default();
            let mut visit = |_, summary: Option<(DayFigures, Groups)>| {
                if let Some((figures, groups)) = summary {
                    sums.add_day(figures.is_sampled, groups);
                }
            };
            let coverage = self.read_days(summarize, false, &mut visit).await?;
            Ok(UsageReport {
                month,
                by: by.as_str().to_owned(),
                coverage,
                sampled_days: sums.sampled_days,
                rows: sums.into_rows(by, state),
            })
        })
    }
}

#[derive(Default)]
struct MonthSums {
    sampled_days: u64,
    /// The byte-days, and the last stored figures with the sum of the requests.
    groups: BTreeMap<GroupKey, (u64, Group)>,
}

impl MonthSums {
    fn add_day(&mut self, is_sampled: bool, groups: Groups) {
        if is_sampled {
            self.sampled_days += 1;
            self.groups
                .values_mut()
                .for_each(|(_, sum)| sum.stored.clear());
        }
        for (key, group) in groups {
            let (byte_days, sum) = self.groups.entry(key).or_default();
            *byte_days = byte_days.saturating_add(stored_usage(&group.stored).bytes);
            add(&mut sum.stored, &group.stored);
            add(&mut sum.requests, &group.requests);
            sum.owner = group.owner;
        }
    }

    fn into_rows(self, by: UsageGrouping, state: &State) -> Vec<UsageRow> {
        let is_sampled = self.sampled_days > 0;
        let rows = self
            .groups
            .into_iter()
            .map(|((name, value, id), (byte_days, sum))| {
                let (exists, id) = match by {
                    UsageGrouping::Tag => (true, None),
                    UsageGrouping::Bucket => (
                        state.buckets.by_id(BucketId::from_u64(id)).is_some(),
                        Some(id),
                    ),
                    UsageGrouping::User => (state.identities.user_id(&name) == Some(id), Some(id)),
                };
                UsageRow {
                    deleted: !exists && !is_special(&name),
                    name: if id.is_some() {
                        display_name(&name).to_owned()
                    } else {
                        name
                    },
                    value,
                    id: id.map(|id| format!("{id:x}")).unwrap_or_default(),
                    owner: sum.owner.map(|owner| display_name(&owner).to_owned()),
                    byte_days: is_sampled.then_some(byte_days),
                    average_bytes: byte_days.checked_div(self.sampled_days),
                    last: is_sampled.then(|| stored_usage(&sum.stored)),
                    requests: request_usage(&sum.requests),
                }
            });
        rows.collect()
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::record::tests::{bucket, sample};

    /// Returns the rows by tag, after days with a sample time, a team and stored bytes.
    fn report(days: &[(u64, &str, u64)]) -> Vec<UsageRow> {
        let (mut sums, by) = (MonthSums::default(), UsageGrouping::Tag);
        for &(sampled_ms, team, bytes) in days {
            let record = sample(sampled_ms, vec![bucket(1, "ann", team, bytes, 1)]);
            sums.add_day(sampled_ms > 0, group(&record, &Viewer::All, by, None));
        }
        sums.into_rows(by, &State::default())
    }

    #[test]
    fn tag_counts_as_it_was_on_each_day_and_a_gap_does_not_lower_the_average() {
        let rows = report(&[(1, "a", 30), (1, "a", 60), (1, "b", 90), (0, "b", 0)]);
        let figures = rows.iter().map(|row| {
            let last = row.last.unwrap().bytes;
            (row.byte_days, row.average_bytes, last, row.requests.reads)
        });
        let expected = [(Some(90), Some(30), 0, 2), (Some(90), Some(30), 90, 2)];
        assert_eq!(Vec::from_iter(figures), expected);
    }

    #[test]
    fn month_without_a_sample_has_no_stored_figures() {
        let row = &report(&[(0, "a", 0)])[0];
        assert_eq!(
            (row.byte_days, row.average_bytes, row.last),
            (None, None, None)
        );
    }
}
