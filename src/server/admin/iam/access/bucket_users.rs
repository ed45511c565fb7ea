//! `access/bucket`: who can access which keys of a bucket.
//!
//! The Allow and Deny statements supply key patterns, and simulated requests decide each of them.

use admin_types::access::{BucketAccessList, LocationAccess, UserAccess};
use auth::{Applies, Effect, KeyPattern};
use iam::AccessSimulator;
use s3_types::{ErrorCode, S3Error};
use types::BucketName;

use super::locations::{ACTIONS, CANDIDATES_MAX, LOCATIONS_MAX};
use super::{SimulatedRequest, authorize_other_users, simulate_other};
use crate::context::AdminContext;

/// The names of [`ACTIONS`] in the response.
const NAMES: [&str; 4] = ["list", "read", "write", "delete"];

/// The decision on one action.
#[derive(Default, Clone, Copy, PartialEq, Eq)]
struct Verdict {
    /// The decision for a request like the administrator's own.
    is_allowed: bool,
    /// Whether another address, time or tag can change it.
    is_conditional: bool,
}

impl Verdict {
    fn is_possible(self) -> bool {
        self.is_allowed || self.is_conditional
    }
}

/// The permissions of a user on the keys of one pattern.
struct Entry {
    keys: KeyPattern,
    verdicts: [Verdict; 4],
    /// Whether some of the keys lack the permission.
    has_exceptions: [bool; 4],
}

/// Returns the permissions of anonymous callers and of all local and LDAP users.
pub(super) async fn list(
    bucket: &BucketName,
    ctx: &AdminContext,
) -> Result<BucketAccessList, S3Error> {
    authorize_other_users(ctx)?;
    let stored = ctx.state.buckets.get(bucket.as_str());
    let stored = stored.ok_or(ErrorCode::NoSuchBucket)?;
    let mut list = BucketAccessList {
        has_acls: ctx.requester.guardrails().effective_acls(stored).is_some(),
        ..BucketAccessList::default()
    };
    let mut users = vec![None];
    users.extend(ctx.state.identities.users.keys().map(Some));
    for user in users {
        let mut simulator = simulate_other(user.map(String::as_str), ctx)?;
        simulator.select_bucket(&ctx.state, Some(bucket));
        let (patterns, is_truncated) = find_patterns(&simulator, bucket);
        list.truncated |= is_truncated;
        let mut entries = Vec::new();
        for keys in patterns {
            ctx.requester.yield_if_busy().await;
            let verdicts = decide_all(&simulator, bucket, &keys);
            add_entry(&mut entries, keys, verdicts);
        }
        // Some of a user's entries would be misleading without the exceptions that follow them.
        if list.entries.len() + entries.len() > LOCATIONS_MAX {
            list.truncated = true;
            break;
        }
        let describe = |entry: Entry| entry.describe(user.cloned(), bucket);
        list.entries.extend(entries.into_iter().map(describe));
    }
    Ok(list)
}

/// Returns the patterns to decide, wider ones first, and whether there may be more.
fn find_patterns(simulator: &AccessSimulator, bucket: &BucketName) -> (Vec<KeyPattern>, bool) {
    let (mut allowed, mut denied) = (vec![KeyPattern::below(String::new())], Vec::new());
    let mut is_truncated = false;
    let policies = simulator.policies().iter();
    for policy in policies.filter_map(|policy| policy.parsed.as_deref()) {
        let (named, has_more) =
            policy.key_patterns(simulator.user(), &ACTIONS, bucket, &simulator.context);
        is_truncated |= has_more;
        for (pattern, effect) in named {
            match effect {
                Effect::Allow => allowed.push(pattern),
                Effect::Deny => denied.push(pattern),
            }
        }
    }
    is_truncated |= sort_and_limit(&mut allowed);
    is_truncated |= sort_and_limit(&mut denied);
    let mut all = Vec::new();
    for one in &allowed {
        for other in &denied {
            all.extend(one.followed_by(other).or_else(|| other.followed_by(one)));
        }
    }
    all.extend(allowed.into_iter().chain(denied));
    is_truncated |= sort_and_limit(&mut all);
    (all, is_truncated)
}

/// Sorts patterns so that each follows those that enclose it. Returns whether some were dropped.
fn sort_and_limit(patterns: &mut Vec<KeyPattern>) -> bool {
    fn rank(pattern: &KeyPattern) -> (&str, bool, usize, &str) {
        let rest = pattern.rest.as_str();
        (&pattern.prefix, rest.is_empty(), rest.len(), rest)
    }
    patterns.sort_by(|one, other| rank(one).cmp(&rank(other)));
    patterns.dedup();
    let has_more = patterns.len() > CANDIDATES_MAX;
    patterns.truncate(CANDIDATES_MAX);
    has_more
}

fn decide_all(simulator: &AccessSimulator, bucket: &BucketName, keys: &KeyPattern) -> [Verdict; 4] {
    let example = keys.text();
    ACTIONS.map(|action| {
        let key = if action.is_on_object() {
            &example
        } else {
            &keys.prefix
        };
        SimulatedRequest::new(simulator, action, Some(bucket.clone()), key)
            .map(|request| decide(simulator, &request))
            .unwrap_or_default()
    })
}

fn decide(simulator: &AccessSimulator, request: &SimulatedRequest) -> Verdict {
    let applies = |effect| {
        let policies = simulator.policies().iter();
        let parsed = policies.filter_map(|policy| policy.parsed.as_deref());
        let (user, resource) = (simulator.user(), &request.resource);
        parsed
            .map(|policy| policy.applies(effect, user, request.action, resource, &request.context))
            .max()
            .unwrap_or_default()
    };
    let is_conditional = matches!(
        (applies(Effect::Allow), applies(Effect::Deny)),
        (Applies::Sometimes, Applies::Never | Applies::Sometimes)
            | (Applies::Always, Applies::Sometimes)
    );
    Verdict {
        is_allowed: request.is_allowed(simulator),
        is_conditional: is_conditional && simulator.is_enabled,
    }
}

/// Records the exceptions that `keys` makes to wider entries, and adds an entry if it differs from
/// the closest of those.
fn add_entry(entries: &mut Vec<Entry>, keys: KeyPattern, mut verdicts: [Verdict; 4]) {
    let example = keys.text();
    let closest = entries.iter().rfind(|entry| entry.keys.matches(&example));
    let inherited = closest.map(|entry| entry.verdicts).unwrap_or_default();
    // Only prefixes can be listed.
    if !keys.is_prefix() {
        verdicts[0] = inherited[0];
    }
    for entry in entries.iter_mut() {
        if entry.keys.matches(&example) {
            let pairs = entry.verdicts.iter().zip(verdicts);
            for (has_exception, (wide, narrow)) in entry.has_exceptions.iter_mut().zip(pairs) {
                *has_exception |= wide.is_possible() && !narrow.is_possible()
                    || !wide.is_conditional && wide.is_allowed && narrow.is_conditional;
            }
        }
    }
    if verdicts != inherited {
        entries.push(Entry {
            keys,
            verdicts,
            has_exceptions: [false; 4],
        });
    }
}

impl Entry {
    fn describe(self, user: Option<String>, bucket: &BucketName) -> UserAccess {
        let names = |flags: [bool; 4]| -> Vec<String> {
            let selected = NAMES.into_iter().zip(flags).filter(|(_, is_set)| *is_set);
            selected.map(|(name, _)| name.to_owned()).collect()
        };
        let [list, read, write, delete] = self.verdicts.map(|verdict| verdict.is_allowed);
        UserAccess {
            user,
            pattern: (!self.keys.is_prefix()).then(|| self.keys.text()),
            partial: names(self.has_exceptions),
            conditional: names(self.verdicts.map(|verdict| verdict.is_conditional)),
            access: LocationAccess {
                bucket: bucket.to_string(),
                prefix: self.keys.prefix,
                list,
                read,
                write,
                delete,
            },
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn narrower_pattern_is_listed_only_if_it_differs_and_marks_the_wider_one() {
        let mut entries = Vec::new();
        for (prefix, can_read) in [("", true), ("docs/", true), ("secret/", false)] {
            let mut verdicts = [Verdict::default(); 4];
            verdicts[1].is_allowed = can_read;
            add_entry(&mut entries, KeyPattern::below(prefix.to_owned()), verdicts);
        }
        let bucket = BucketName::parse("abc").unwrap();
        let described = entries.into_iter().map(|entry| {
            let found = entry.describe(None, &bucket);
            (
                found.access.prefix,
                found.access.read,
                found.partial.concat(),
            )
        });
        let expected = [("", true, "read"), ("secret/", false, "")]
            .map(|(prefix, read, partial)| (prefix.to_owned(), read, partial.to_owned()));
        assert_eq!(Vec::from_iter(described), expected);
    }
}
