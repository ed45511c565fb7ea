//! Compares the versions of one key, as the two deployments list them.

use std::collections::HashMap;

use http::HeaderMap;
use s3_client::{ForeignVersion, ListedVersion, VersionAttributes, VersionEncryption};
use s3_types::{TagSet, TagTarget};
use types::{Etag, ObjectKey, ObjectLock};

pub(super) const NANOS_PER_MILLI: u64 = 1_000_000;
const ACCEPT: &str = "`migrate --accept-differences` copies it without that";

/// The result of the comparison for one version ID.
#[derive(Debug, PartialEq, Eq)]
pub(super) enum Delta {
    /// The target lacks the version.
    Missing {
        version: ListedVersion,
        /// The number of older versions with the same modification time. Listings have
        /// milliseconds, so this many nanoseconds are added to keep the order.
        rank: u64,
        /// The target's version that has the same ID, but another time or content.
        stale: Option<ListedVersion>,
    },
    /// Both have the version, but the listings do not prove that the rest is equal.
    Unconfirmed(ListedVersion, ListedVersion),
    /// Only the target has the version.
    Extra(ListedVersion),
    /// The versions that both have are in another order.
    Misordered,
    /// A delete marker that no migration wrote hides the source's current version.
    Shadowed,
}

/// Returns the differences between two lists of versions, newest first. The result starts with the
/// oldest version and ends with the removals. With `confirms_all`, no data counts as equal.
pub(super) fn diff(
    source: &[ListedVersion],
    target: &[ListedVersion],
    confirms_all: bool,
) -> Vec<Delta> {
    let mut unmatched: HashMap<&str, usize> =
        target.iter().map(|copy| &*copy.id).zip(0..).collect();
    let mut deltas = Vec::new();
    let mut positions = Vec::new();
    let mut previous = None;
    let mut rank = 0;
    for version in source.iter().rev() {
        let is_tie = previous.replace(version.modified) == Some(version.modified);
        rank = if is_tie { rank + 1 } else { 0 };
        let position = unmatched.remove(&*version.id);
        match position.map(|position| &target[position]) {
            Some(copy) if is_same_version(version, copy) => {
                positions.push(position);
                let is_confirmed = !confirms_all && listed_attributes_match(version, copy);
                if !version.is_delete_marker && !is_confirmed {
                    deltas.push(Delta::Unconfirmed(version.clone(), copy.clone()));
                }
            }
            stale => deltas.push(Delta::Missing {
                version: version.clone(),
                rank,
                stale: stale.cloned(),
            }),
        }
    }
    if !positions.is_sorted_by(|older, newer| older > newer) {
        deltas.push(Delta::Misordered);
    }
    if let (Some(current), Some(copy)) = (source.first(), target.first())
        && !current.is_delete_marker
        && copy.is_delete_marker
        && !copy.is_imported
        && copy.modified >= current.modified
    {
        deltas.push(Delta::Shadowed);
    }
    let extra = target
        .iter()
        .rev()
        .filter(|copy| unmatched.contains_key(&*copy.id));
    deltas.extend(extra.cloned().map(Delta::Extra));
    deltas
}

/// An empty ETag in `a` stands for one that the target cannot store.
fn is_same_version(a: &ListedVersion, b: &ListedVersion) -> bool {
    (a.is_delete_marker, a.modified, a.size) == (b.is_delete_marker, b.modified, b.size)
        && (a.is_delete_marker || a.etag.is_empty() || a.etag == b.etag)
}

fn listed_attributes_match(source: &ListedVersion, target: &ListedVersion) -> bool {
    let attributes = source.attributes.as_ref().zip(target.attributes.as_ref());
    attributes.is_some_and(|(source, target)| {
        changeable_differences(source, target).is_empty()
            && fixed_differences(source, target).is_empty()
    })
}

/// Names the differing attributes that can be updated in place.
pub(super) fn changeable_differences(
    source: &VersionAttributes,
    target: &VersionAttributes,
) -> Vec<&'static str> {
    let is_held = |attributes: &VersionAttributes| attributes.lock.legal_hold == Some(true);
    names_of([
        ("tags", source.tags != target.tags),
        ("retention", source.lock.retention != target.lock.retention),
        ("legal hold", is_held(source) != is_held(target)),
    ])
}

/// Names the differing attributes that are set when a version is written. The target may encrypt
/// what the source does not.
pub(super) fn fixed_differences(
    source: &VersionAttributes,
    target: &VersionAttributes,
) -> Vec<&'static str> {
    // MinIO does not list `Expires`, and servers differ in the type of an object without one.
    let covers = |a: &HeaderMap, b: &HeaderMap| {
        a.keys().all(|name| {
            a.get_all(name) == b.get_all(name)
                || (!b.contains_key(name) && matches!(name.as_str(), "expires" | "content-type"))
        })
    };
    let has_metadata =
        covers(&source.headers, &target.headers) && covers(&target.headers, &source.headers);
    let has_encryption = source.encryption.is_none() || source.encryption == target.encryption;
    names_of([("metadata", !has_metadata), ("encryption", !has_encryption)])
}

/// Returns whether `lock` protects a version less than `other` does.
pub(super) fn is_weaker(lock: ObjectLock, other: ObjectLock) -> bool {
    (other.legal_hold == Some(true) && lock.legal_hold != Some(true))
        || other.retention.is_some_and(|other| {
            !lock
                .retention
                .is_some_and(|retention| retention.extends(other))
        })
}

fn names_of<const N: usize>(checks: [(&'static str, bool); N]) -> Vec<&'static str> {
    let differing = checks.into_iter().filter(|(_, differs)| *differs);
    differing.map(|(name, _)| name).collect()
}

/// Returns why a version cannot be copied, as far as its listing shows.
pub(super) fn obstacle(version: &ListedVersion) -> Option<String> {
    if let Err(error) = ObjectKey::parse(&version.key) {
        return Some(error.to_string());
    }
    if !version.etag.is_empty() && Etag::parse(&version.etag).is_none() {
        return Some(format!(
            "its ETag is neither an MD5 nor that of a multipart upload. {ACCEPT}"
        ));
    }
    let attributes = version.attributes.as_ref()?;
    if attributes.encryption == Some(VersionEncryption::Customer) {
        let obstacle = "it is encrypted with SSE-C. Copy it with `cp --enc-c` and the client's key";
        return Some(obstacle.to_owned());
    }
    let tags = attributes.tags.clone().into_iter().collect();
    let error = TagSet::new(tags, TagTarget::Object).err()?;
    Some(format!("{}. {ACCEPT}", error.message.trim_end_matches('.')))
}

/// Returns the identity of a listed version.
pub(super) fn identity(version: &ListedVersion) -> ForeignVersion {
    ForeignVersion {
        id: version.id.clone(),
        modified_nanos: version.modified.as_millis().saturating_mul(NANOS_PER_MILLI),
        etag: version.etag.clone(),
        size: version.size,
        ..ForeignVersion::default()
    }
}

#[cfg(test)]
mod tests {
    use types::Timestamp;

    use super::*;

    fn version(id: &str, millis: u64) -> ListedVersion {
        ListedVersion {
            id: id.to_owned(),
            modified: Timestamp::from_millis(millis),
            attributes: Some(VersionAttributes::default()),
            ..ListedVersion::default()
        }
    }

    #[test]
    fn ties_are_ranked_from_the_oldest_even_if_it_was_copied() {
        let source = [
            version("d", 2),
            version("c", 1),
            version("b", 1),
            version("a", 1),
        ];
        let missing = |index: usize, rank| Delta::Missing {
            version: source[index].clone(),
            rank,
            stale: None,
        };
        let deltas = diff(&source, &[version("a", 1), version("z", 0)], false);
        let extra = Delta::Extra(version("z", 0));
        assert_eq!(deltas, [missing(2, 1), missing(1, 2), missing(0, 0), extra]);
    }

    #[test]
    fn finds_other_order_time_and_attributes() {
        let a = version("a", 1);
        let b = version("b", 1);
        let both = [a.clone(), b.clone()];
        assert_eq!(diff(&both, &both, false), []);
        assert_eq!(diff(&both, &both, true).len(), 2);
        assert_eq!(diff(&both, &[b, a.clone()], false), [Delta::Misordered]);
        let deltas = diff(&both[..1], &[version("a", 2)], false);
        assert!(matches!(
            deltas[..],
            [Delta::Missing { stale: Some(_), .. }]
        ));
        let mut held = a.clone();
        held.attributes.as_mut().unwrap().lock.legal_hold = Some(true);
        let unlisted = ListedVersion {
            attributes: None,
            ..a
        };
        for other in [held, unlisted] {
            assert!(matches!(
                diff(&both[..1], &[other], false)[..],
                [Delta::Unconfirmed(..)]
            ));
        }
    }
}
