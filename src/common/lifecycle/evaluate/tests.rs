use ActionKind::{AddDeleteMarker, DeleteObject, DeleteVersion, RemoveDeleteMarker};
use types::{Epoch, SequenceNumber};

use super::*;
use crate::rules::{Filter, NoncurrentExpiration};

const DAY: u64 = 86_400_000;

fn rule(expiration: Expiration) -> Rule {
    Rule {
        enabled: true,
        expiration: Some(expiration),
        ..Rule::default()
    }
}

fn noncurrent(days: Option<u32>, keep: Option<u32>) -> Rule {
    Rule {
        enabled: true,
        noncurrent: Some(NoncurrentExpiration { days, keep }),
        ..Rule::default()
    }
}

/// Returns a version of 10 bytes that was written at noon.
fn object(day: u64) -> Version {
    Version {
        id: VersionId::Versioned(SequenceNumber::new(Epoch::new(0, 1), day)),
        modified: Timestamp::from_millis(day * DAY + DAY / 2),
        size: 10,
        is_marker: false,
    }
}

fn marker(day: u64) -> Version {
    Version {
        size: 0,
        is_marker: true,
        ..object(day)
    }
}

fn null(version: Version) -> Version {
    Version {
        id: VersionId::Null,
        ..version
    }
}

fn clock(millis: u64) -> Clock {
    Clock {
        now: Timestamp::from_millis(millis),
        day: DayLength::default(),
    }
}

/// Evaluates one rule for the key `logs/a`, all of whose objects have the tag `k=v`.
fn due_in(
    versioning: Versioning,
    rule: &Rule,
    versions: &[Version],
    millis: u64,
) -> Vec<(ActionKind, usize)> {
    let rules = Rules::from(vec![rule.clone()]);
    let tags = [tag("k", "v")];
    let actions = rules.due_actions("logs/a", versions, versioning, clock(millis), |_| &tags);
    actions
        .iter()
        .map(|action| (action.kind, action.index))
        .collect()
}

fn due(rule: &Rule, versions: &[Version], millis: u64) -> Vec<(ActionKind, usize)> {
    due_in(Versioning::Enabled, rule, versions, millis)
}

fn tag(key: &str, value: &str) -> Tag {
    (key.to_owned(), value.to_owned())
}

#[test]
fn object_expires_at_the_first_midnight_after_its_age() {
    let rule = rule(Expiration::Days(3));
    assert_eq!(due(&rule, &[object(15)], 19 * DAY - 1), []);
    assert_eq!(due(&rule, &[object(15)], 19 * DAY), [(AddDeleteMarker, 0)]);
}

#[test]
fn date_expires_objects_of_any_age_but_no_marker() {
    let rule = rule(Expiration::Date(5 * DAY));
    assert_eq!(due(&rule, &[object(1)], 5 * DAY - 1), []);
    assert_eq!(due(&rule, &[object(9)], 10 * DAY), [(AddDeleteMarker, 0)]);
    assert_eq!(due(&rule, &[marker(1)], 10 * DAY), []);
}

#[test]
fn versioning_determines_what_expiration_removes() {
    let rule = rule(Expiration::Days(1));
    let due = |versioning, versions: &[Version]| due_in(versioning, &rule, versions, 9 * DAY);
    let only_null = [null(object(1))];
    let older_null = [object(2), null(object(1))];
    assert_eq!(due(Versioning::Off, &only_null), [(DeleteObject, 0)]);
    assert_eq!(due(Versioning::Suspended, &only_null), [(DeleteObject, 0)]);
    assert_eq!(due(Versioning::Enabled, &only_null), [(AddDeleteMarker, 0)]);
    assert_eq!(
        due(Versioning::Enabled, &older_null),
        [(AddDeleteMarker, 0)]
    );
    assert_eq!(
        due(Versioning::Suspended, &older_null),
        [(DeleteVersion, 1), (AddDeleteMarker, 0)]
    );
}

#[test]
fn noncurrent_age_starts_at_the_successor() {
    let rule = noncurrent(Some(2), None);
    let versions = [object(20), object(10), object(1)];
    assert_eq!(due(&rule, &versions, 13 * DAY - 1), []);
    assert_eq!(due(&rule, &versions, 13 * DAY), [(DeleteVersion, 2)]);
    let both = [(DeleteVersion, 2), (DeleteVersion, 1)];
    assert_eq!(due(&rule, &versions, 23 * DAY), both);
    let skewed = [object(1), object(10)];
    assert_eq!(due(&rule, &skewed, 12 * DAY), []);
}

#[test]
fn newest_noncurrent_versions_are_kept() {
    let versions = [object(9), marker(8), object(7), object(2), object(1)];
    let beyond_two = [(DeleteVersion, 4), (DeleteVersion, 3)];
    assert_eq!(due(&noncurrent(None, Some(2)), &versions, 0), beyond_two);
    let rule = noncurrent(Some(1), Some(2));
    assert_eq!(due(&rule, &versions, 4 * DAY), [(DeleteVersion, 4)]);
    assert_eq!(due(&rule, &versions, 99 * DAY), beyond_two);
}

#[test]
fn delete_marker_is_removed_only_if_it_hides_nothing() {
    let at_once = rule(Expiration::DeleteMarker(true));
    let by_age = rule(Expiration::Days(2));
    assert_eq!(due(&at_once, &[marker(5)], 0), [(RemoveDeleteMarker, 0)]);
    assert_eq!(due(&by_age, &[marker(5)], 7 * DAY), []);
    assert_eq!(
        due(&by_age, &[marker(5)], 8 * DAY),
        [(RemoveDeleteMarker, 0)]
    );
    for rule in [&at_once, &by_age] {
        assert_eq!(due(rule, &[marker(5), object(1)], 99 * DAY), []);
    }
    assert_eq!(due(&at_once, &[object(1)], 99 * DAY), []);
    let switched_off = rule(Expiration::DeleteMarker(false));
    assert_eq!(due(&switched_off, &[marker(5)], 99 * DAY), []);
}

#[test]
fn every_condition_of_a_filter_must_hold() {
    let matching = Rule {
        filter: Filter {
            prefix: Some("logs/".to_owned()),
            tags: vec![tag("k", "v")],
            larger_than: Some(9),
            smaller_than: Some(11),
        },
        ..rule(Expiration::Days(1))
    };
    let applies = |rule: &Rule| {
        let rules = Rules::from(vec![rule.clone()]);
        let day = DayLength::default();
        let expiry = rules.expiry("logs/a", 10, &[tag("k", "v")], object(1).modified, day);
        let is_due = !due(rule, &[object(1)], 9 * DAY).is_empty();
        assert_eq!(expiry.is_some(), is_due, "{rule:?}");
        is_due
    };
    assert!(applies(&matching));
    let changes: [fn(&mut Rule); 6] = [
        |rule| rule.enabled = false,
        |rule| rule.filter.prefix = Some("logs/ab".to_owned()),
        |rule| rule.filter.tags = vec![tag("k", "V")],
        |rule| rule.filter.tags.push(tag("other", "")),
        |rule| rule.filter.larger_than = Some(10),
        |rule| rule.filter.smaller_than = Some(10),
    ];
    for change in changes {
        let mut rule = matching.clone();
        change(&mut rule);
        assert!(!applies(&rule), "{rule:?}");
    }
}

#[test]
fn tags_are_requested_only_for_objects_that_are_otherwise_due() {
    let mut tagged = noncurrent(None, Some(1));
    tagged.filter.tags = vec![tag("k", "v")];
    let rules = Rules::from(vec![tagged]);
    let mut requested = Vec::new();
    let versions = [object(4), object(3), marker(2), object(1)];
    let actions = rules.due_actions("a", &versions, Versioning::Enabled, clock(0), |index| {
        requested.push(index);
        &[]
    });
    assert_eq!((actions.len(), requested), (0, vec![3]));
}

#[test]
fn earliest_deadline_wins() {
    let with_days = |id: &str, days| Rule {
        id: id.to_owned(),
        abort_upload_days: Some(days),
        ..rule(Expiration::Days(days))
    };
    let rules = Rules::from(vec![with_days("never", u32::MAX), with_days("soon", 2)]);
    let start = object(1).modified;
    let day = DayLength::default();
    for deadline in [
        rules.expiry("a", 0, &[], start, day),
        rules.upload_deadline("a", start, day),
    ] {
        let Deadline { at, rule } = deadline.unwrap();
        assert_eq!((at.as_millis(), rule.id.as_str()), (4 * DAY, "soon"));
    }
}

#[test]
fn scanned_prefixes_are_disjoint_and_skip_disabled_rules() {
    let below = |prefix: &str| {
        let mut rule = rule(Expiration::Days(1));
        rule.filter.prefix = Some(prefix.to_owned());
        rule.enabled = !prefix.is_empty();
        rule
    };
    let rules = Rules::from(["b/c", "a", "", "b/", "b/d", "a", "bb"].map(below).to_vec());
    assert_eq!(rules.version_prefixes(), ["a", "b/", "bb"]);
    assert!(rules.upload_prefixes().is_empty());
}

#[test]
fn all_versions_expire_oldest_first_with_the_current_object() {
    let mut rule = rule(Expiration::Days(1));
    rule.expires_all_versions = true;
    let history = [object(5), marker(2), object(1)];
    let all = [(DeleteVersion, 2), (DeleteVersion, 1), (DeleteObject, 0)];
    assert_eq!(due(&rule, &history, 7 * DAY - 1), []);
    assert_eq!(due(&rule, &history, 7 * DAY), all);
    assert_eq!(due(&rule, &history[1..], 9 * DAY), []);
    assert_eq!(due(&rule, &[object(1), object(8)], 9 * DAY), []);
    let actions = rule.purge(&history).into_iter();
    assert!(
        actions
            .map(|action| action.ends_history)
            .eq([false, false, true])
    );
    rule.filter.tags = vec![tag("k", "other")];
    assert_eq!(due(&rule, &history, 9 * DAY), []);
}

#[test]
fn deleted_key_is_purged_only_while_an_old_marker_is_current() {
    let rule = Rule {
        enabled: true,
        purge_deleted_days: Some(2),
        ..Rule::default()
    };
    let history = [object(4), marker(3), object(1)];
    let all = [(DeleteVersion, 1), (RemoveDeleteMarker, 0)];
    assert_eq!(due(&rule, &history[1..], 6 * DAY - 1), []);
    assert_eq!(due(&rule, &history[1..], 6 * DAY), all);
    assert_eq!(due(&rule, &history, 99 * DAY), []);
    let mut for_small_objects = rule.clone();
    for_small_objects.filter.smaller_than = Some(10);
    assert_eq!(due(&for_small_objects, &history[1..], 6 * DAY), []);
    assert_eq!(Rules::from(vec![rule]).version_prefixes(), [""]);
}

#[test]
fn rule_with_tags_affects_neither_markers_nor_uploads() {
    let mut rule = rule(Expiration::DeleteMarker(true));
    rule.abort_upload_days = Some(1);
    assert_eq!(rule.warning(), None);
    rule.filter.tags = vec![tag("k", "v")];
    assert!(rule.warning().is_some());
    assert_eq!(due(&rule, &[marker(1)], 9 * DAY), []);
    let Clock { now, day } = clock(0);
    assert_eq!(Rules::from(vec![rule]).upload_deadline("a", now, day), None);
}
