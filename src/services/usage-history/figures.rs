//! Sums the rows of one day by bucket, tag or user, as far as the caller may see them.

use std::collections::{BTreeMap, BTreeSet};

use admin_types::routes::parameters::UsageGrouping;
use admin_types::tenants::RateLimits;
use cluster_state::{ANONYMOUS_PRINCIPAL, ROOT_PRINCIPAL};
use serde::{Deserialize, Serialize};

use crate::record::{BucketRow, DayRecord, OTHERS, add};

/// The user to whom the buckets without an owner are charged. User names are longer.
const NO_OWNER: &str = "-";
/// The names that are no user's, and how they are shown.
const SPECIAL_NAMES: [(&str, &str); 4] = [
    (ROOT_PRINCIPAL, RateLimits::ROOT),
    (ANONYMOUS_PRINCIPAL, "(anonymous)"),
    (NO_OWNER, "(no owner)"),
    (OTHERS, "(others)"),
];

pub(crate) fn display_name(name: &str) -> &str {
    let special = SPECIAL_NAMES.iter().find(|(stored, _)| *stored == name);
    special.map_or(name, |(_, shown)| shown)
}

/// Returns the stored name for one that a report shows, such as `(root)`.
pub fn principal_of(shown: &str) -> &str {
    let special = SPECIAL_NAMES.iter().find(|(_, name)| *name == shown);
    special.map_or(shown, |(stored, _)| stored)
}

pub(crate) fn is_special(name: &str) -> bool {
    display_name(name) != name
}

/// Whose usage a caller may see.
#[derive(Debug, Clone)]
pub enum Viewer {
    /// Everybody's.
    All,
    /// A user's own requests, and each bucket on the days on which the user owned it.
    User {
        /// The user's name.
        name: String,
        /// The user's ID.
        id: u64,
        /// The IDs of the buckets that the user may also see on the days on which they had no owner.
        assigned: BTreeSet<u64>,
    },
}

impl Viewer {
    fn sees_user(&self, other: (&str, u64)) -> bool {
        match self {
            Self::All => true,
            Self::User { name, id, .. } => other == (name.as_str(), *id),
        }
    }

    fn sees_bucket(&self, row: &BucketRow) -> bool {
        match (self, &row.owner) {
            (Self::User { assigned, .. }, None) => assigned.contains(&row.id),
            _ => self.sees_user(owner_of(row)),
        }
    }
}

fn owner_of(row: &BucketRow) -> (&str, u64) {
    row.owner
        .as_deref()
        .map_or((NO_OWNER, 0), |name| (name, row.owner_id))
}

/// What a history is about. Without an ID, it covers all that have had the name.
#[derive(Debug, Clone)]
pub enum Selection {
    /// All buckets.
    Total,
    /// A bucket, by name and ID.
    Bucket(String, Option<u64>),
    /// The buckets with a tag, by key and value. Without a value, those that lack the key.
    Tag(String, Option<String>),
    /// A user, by name and ID.
    User(String, Option<u64>),
}

/// The figures of one day, in the order of the record. The totals of a day are also stored in this
/// form, as the metadata of its object.
#[derive(Debug, Clone, Default, PartialEq, Eq, Serialize, Deserialize)]
pub(crate) struct DayFigures {
    pub(crate) is_sampled: bool,
    pub(crate) is_shrunk: bool,
    pub(crate) stored: Vec<u64>,
    pub(crate) requests: Vec<u64>,
}

impl DayFigures {
    /// Returns zero figures for the day of `record`.
    pub(crate) fn new(record: &DayRecord) -> Self {
        Self {
            is_sampled: record.sampled_ms > 0,
            is_shrunk: record.is_shrunk,
            ..Self::default()
        }
    }

    /// Sums the visible rows that belong to `selection`.
    pub(crate) fn select(record: &DayRecord, viewer: &Viewer, selection: &Selection) -> Self {
        let (by, key) = match selection {
            Selection::Total | Selection::Bucket(..) => (UsageGrouping::Bucket, None),
            Selection::Tag(key, _) => (UsageGrouping::Tag, Some(key.as_str())),
            Selection::User(..) => (UsageGrouping::User, None),
        };
        let mut figures = Self::new(record);
        visit(record, viewer, by, key, &mut |share| {
            let is_selected = match selection {
                Selection::Total => true,
                Selection::Tag(_, value) => share.value == value.as_deref(),
                Selection::Bucket(name, id) | Selection::User(name, id) => {
                    share.name == name && id.is_none_or(|id| id == share.id)
                }
            };
            if is_selected {
                add(&mut figures.stored, share.stored);
                add(&mut figures.requests, share.requests);
            }
        });
        figures
    }
}

/// What one row of a record adds to a bucket, tag or user.
#[derive(Default)]
struct Share<'a> {
    name: &'a str,
    value: Option<&'a str>,
    id: u64,
    owner: Option<&'a str>,
    stored: &'a [u64],
    requests: &'a [u64],
}

/// Visits the visible shares. With `tag_key`, each bucket has exactly one share in a tag.
fn visit(
    record: &DayRecord,
    viewer: &Viewer,
    by: UsageGrouping,
    tag_key: Option<&str>,
    each: &mut dyn FnMut(Share<'_>),
) {
    for row in record.buckets.iter().filter(|row| viewer.sees_bucket(row)) {
        let whole = || Share {
            stored: &row.stored,
            requests: &row.requests,
            ..Share::default()
        };
        match (by, tag_key) {
            (UsageGrouping::Bucket, _) => each(Share {
                name: &row.name,
                id: row.id,
                owner: row.owner.as_deref(),
                ..whole()
            }),
            (UsageGrouping::Tag, Some(name)) => {
                let tag = row.tags.iter().find(|tag| tag.key == name);
                let value = tag.map(|tag| tag.value.as_str());
                each(Share {
                    name,
                    value,
                    ..whole()
                });
            }
            (UsageGrouping::Tag, None) => {
                for tag in &row.tags {
                    each(Share {
                        name: &tag.key,
                        value: Some(&tag.value),
                        ..whole()
                    });
                }
            }
            (UsageGrouping::User, _) => {
                let (name, id) = owner_of(row);
                each(Share {
                    name,
                    id,
                    requests: &[],
                    ..whole()
                });
            }
        }
    }
    if by == UsageGrouping::User {
        for row in record
            .users
            .iter()
            .filter(|row| viewer.sees_user((&row.name, row.id)))
        {
            each(Share {
                name: &row.name,
                id: row.id,
                requests: &row.requests,
                ..Share::default()
            });
        }
    }
}

/// The name, tag value and ID of a row of a report.
pub(crate) type GroupKey = (String, Option<String>, u64);

/// The figures of a bucket, tag or user on one day.
#[derive(Default)]
pub(crate) struct Group {
    pub(crate) owner: Option<String>,
    pub(crate) stored: Vec<u64>,
    pub(crate) requests: Vec<u64>,
}

/// Sums the visible rows of a day.
pub(crate) fn group(
    record: &DayRecord,
    viewer: &Viewer,
    by: UsageGrouping,
    tag_key: Option<&str>,
) -> BTreeMap<GroupKey, Group> {
    let mut groups = BTreeMap::<GroupKey, Group>::new();
    visit(record, viewer, by, tag_key, &mut |share| {
        let key = (
            share.name.to_owned(),
            share.value.map(str::to_owned),
            share.id,
        );
        let group = groups.entry(key).or_default();
        group.owner = share.owner.map(str::to_owned);
        add(&mut group.stored, share.stored);
        add(&mut group.requests, share.requests);
    });
    groups
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::record::UserRow;
    use crate::record::tests::{bucket, sample};

    fn day() -> DayRecord {
        let user = |name: &str, reads| UserRow {
            name: name.into(),
            id: 1,
            requests: vec![reads],
        };
        let buckets = vec![
            bucket(1, "ann", "a", 1, 10),
            bucket(2, "bob", "a", 2, 20),
            bucket(3, "", "b", 4, 40),
        ];
        DayRecord {
            users: vec![user("ann", 3), user("bob", 67)],
            ..sample(1, buckets)
        }
    }

    /// Returns the bytes and the reads.
    fn select(viewer: &Viewer, selection: Selection) -> [u64; 2] {
        let figures = DayFigures::select(&day(), viewer, &selection);
        [figures.stored, figures.requests].map(|figures| figures.iter().sum())
    }

    fn ann(id: u64, assigned: &[u64]) -> Viewer {
        Viewer::User {
            name: "ann".into(),
            id,
            assigned: assigned.iter().copied().collect(),
        }
    }

    #[test]
    fn owner_is_charged_for_bytes_and_caller_for_requests() {
        let team = |value: &str| Selection::Tag("team".into(), Some(value.into()));
        assert_eq!(select(&Viewer::All, Selection::Total), [7, 70]);
        assert_eq!(select(&Viewer::All, team("a")), [3, 30]);
        assert_eq!(
            select(&Viewer::All, Selection::Tag("env".into(), None)),
            [7, 70]
        );
        assert_eq!(
            select(&Viewer::All, Selection::User("bob".into(), None)),
            [2, 67]
        );
        assert_eq!(
            select(&Viewer::All, Selection::User("bob".into(), Some(2))),
            [0, 0]
        );
    }

    #[test]
    fn user_sees_neither_other_users_nor_an_earlier_holder_of_the_name() {
        assert_eq!(select(&ann(1, &[]), Selection::Total), [1, 10]);
        assert_eq!(select(&ann(1, &[2, 3]), Selection::Total), [5, 50]);
        assert_eq!(
            select(&ann(1, &[]), Selection::User("bob".into(), None)),
            [0, 0]
        );
        for by in [
            UsageGrouping::Bucket,
            UsageGrouping::Tag,
            UsageGrouping::User,
        ] {
            assert_eq!(group(&day(), &ann(1, &[]), by, None).len(), 1);
            assert!(group(&day(), &ann(2, &[]), by, None).is_empty());
        }
    }
}
