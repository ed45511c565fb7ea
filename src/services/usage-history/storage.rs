//! Reads, updates and deletes the objects of the days.

use std::collections::BTreeMap;
use std::hash::{BuildHasher, RandomState};
use std::sync::Arc;
use std::time::Duration;

use internal_bucket::{Condition, InternalBucket, Listing};
use tokio::time::sleep;

use crate::figures::{DayFigures, Selection, Viewer};
use crate::record::DayRecord;
use crate::{Day, Error};

const PREFIX: &str = "usage/";
/// How often an update starts again because another node has changed the day.
const CONFLICTS_MAX: u32 = 8;
/// The longest pause after the first conflict. It grows with each further one.
const CONFLICT_PAUSE: Duration = Duration::from_millis(60);

fn key_of(day: Day) -> String {
    format!("{PREFIX}{day}")
}

/// Returns a number that differs for each call and process. It is not secret.
pub(crate) fn random() -> u64 {
    RandomState::new().hash_one(())
}

/// Returns a random time below `limit`.
pub(crate) fn jitter(limit: Duration) -> Duration {
    limit * u32::from(random().to_le_bytes()[0]) / 256
}

/// Reads a day, adds `parts` to it, and passes it to `work` on a blocking thread, with whether the
/// parts have changed it. Also returns the condition under which the day can be replaced.
pub(crate) async fn read<T: Send + 'static>(
    internal: Option<&InternalBucket>,
    day: Day,
    parts: Vec<Arc<DayRecord>>,
    work: impl FnOnce(DayRecord, bool) -> Result<T, Error> + Send + 'static,
) -> Result<(T, Condition), Error> {
    let stored = match internal {
        Some(internal) => internal.get(&key_of(day), None).await?,
        None => None,
    };
    let condition =
        (stored.as_ref()).map_or(Condition::Absent, |it| Condition::Unchanged(it.entry.tag));
    let task = tokio::task::spawn_blocking(move || {
        let mut record = match stored {
            Some(stored) => DayRecord::decompress(&stored.data)?,
            None => DayRecord::new(day),
        };
        let mut has_changed = false;
        for part in &parts {
            has_changed |= record.add(part);
        }
        work(record, has_changed)
    });
    Ok((task.await.map_err(|_| Error::Malformed)??, condition))
}

/// Adds `parts` to a day, and returns the time of the sample that it has afterwards.
///
/// After an error, they may or may not have been added. Repeating the call is safe.
pub(crate) async fn update(
    internal: &InternalBucket,
    day: Day,
    parts: &[Arc<DayRecord>],
) -> Result<u64, Error> {
    let encode = |record: DayRecord, has_changed: bool| {
        if !has_changed {
            return Ok((record.sampled_ms, None));
        }
        let totals = DayFigures::select(&record, &Viewer::All, &Selection::Total);
        let metadata = serde_json::to_string(&totals).map_err(|_| Error::Malformed)?;
        Ok((record.sampled_ms, Some((record.compress()?, metadata))))
    };
    let mut conflicts = 0;
    loop {
        let ((sampled_ms, changed), condition) =
            read(Some(internal), day, parts.to_vec(), encode).await?;
        let Some((data, metadata)) = changed else {
            return Ok(sampled_ms);
        };
        match internal
            .put(&key_of(day), data.into(), &metadata, condition)
            .await
        {
            Err(internal_bucket::Error::Conflict) if conflicts < CONFLICTS_MAX => conflicts += 1,
            written => return Ok(written.map(|_| sampled_ms)?),
        }
        sleep(jitter(CONFLICT_PAUSE * conflicts)).await;
    }
}

/// Returns the stored days from `first` to `last`. With `with_totals`, each has the sum of all its
/// buckets, unless that cannot be read.
pub(crate) async fn list(
    internal: &InternalBucket,
    (first, last): (Day, Day),
    with_totals: bool,
) -> Result<BTreeMap<Day, Option<DayFigures>>, Error> {
    let mut days = BTreeMap::new();
    let mut after = first.0.checked_sub(1).map(|day| key_of(Day(day)));
    loop {
        let listing = Listing {
            after: after.as_deref(),
            limit: usize::try_from(last.0.saturating_sub(first.0) + 1).unwrap_or(usize::MAX),
            with_metadata: with_totals,
            ..Listing::of(PREFIX)
        };
        let page = internal.list(listing).await?;
        for entry in page.entries {
            let day = entry.key.strip_prefix(PREFIX).and_then(Day::parse);
            let totals = entry
                .metadata
                .and_then(|text| serde_json::from_str(&text).ok());
            days.extend(day.filter(|day| *day <= last).map(|day| (day, totals)));
        }
        after = page.next.filter(|next| *next < key_of(last));
        if after.is_none() {
            return Ok(days);
        }
    }
}

/// Deletes the days that are no longer kept on `today`.
pub(crate) async fn expire(internal: &InternalBucket, today: Day) -> Result<(), Error> {
    let Some(last) = today.oldest_retained().0.checked_sub(1) else {
        return Ok(());
    };
    for day in list(internal, (Day(0), Day(last)), false)
        .await?
        .into_keys()
    {
        internal.delete(&key_of(day)).await?;
    }
    Ok(())
}
