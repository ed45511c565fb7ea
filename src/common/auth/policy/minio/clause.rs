//! Where and when a statement applies to one action.

use std::collections::BTreeSet;

use crate::action::Action;
use crate::policy::condition::Condition;
use crate::policy::{ConditionValues, wildcard_match};

/// The condition keys that MinIO sets to `""` in a request that has no value for them.
const NEVER_ABSENT_KEYS: [&str; 5] = [
    "aws:referer",
    "aws:useragent",
    "aws:userid",
    "aws:username",
    "s3:versionid",
];

/// The kind of resource that an action takes.
#[derive(Debug, Clone, Copy, PartialEq, Eq, PartialOrd, Ord)]
pub(super) enum Level {
    Service,
    Bucket,
    Object,
}

impl Level {
    pub(super) fn of(action: Action) -> Self {
        match action {
            Action::ListAllMyBuckets | Action::ListenNotification => Self::Service,
            _ if action.is_on_object() => Self::Object,
            _ if action.is_s3() || action.is_admin_on_bucket() => Self::Bucket,
            _ => Self::Service,
        }
    }
}

/// One condition, as it is written.
#[derive(Debug, Clone, PartialEq, Eq, PartialOrd, Ord)]
pub(super) struct Test {
    pub(super) operator: String,
    /// In lower case.
    pub(super) key: String,
    pub(super) values: Vec<String>,
}

impl Test {
    /// Returns the result for a request in which the key has these values.
    pub(super) fn passes(&self, values: &[&str]) -> bool {
        let mut context = ConditionValues::default();
        for value in values {
            context.set(&self.key, value);
        }
        Condition::parse(&self.operator, &self.key, &self.values, false)
            .is_ok_and(|condition| condition.evaluate(&context))
    }

    pub(super) fn is_never_absent_on_minio(&self) -> bool {
        NEVER_ABSENT_KEYS.contains(&self.key.as_str())
    }

    /// Returns the operator without its quantifier and `IfExists`.
    pub(super) fn plain_operator(&self) -> &str {
        let name = self.operator.rsplit(':').next().unwrap_or_default();
        name.trim_end_matches("IfExists")
    }

    /// Returns the same test with another result for a request without the key.
    pub(super) fn with_result_if_absent(&self, result: bool) -> Self {
        let plain = self.plain_operator();
        let operator = if result {
            format!("{plain}IfExists")
        } else {
            format!("ForAnyValue:{plain}")
        };
        Self {
            operator,
            ..self.clone()
        }
    }

    fn implies(&self, other: &Self) -> bool {
        self == other
            || self.is_never_absent_on_minio()
                && (self.with_result_if_absent(true) == *other
                    || other.with_result_if_absent(false) == *self)
    }
}

/// The requests for one action that a statement matches.
#[derive(Debug, Clone, PartialEq, Eq, PartialOrd, Ord)]
pub(super) struct Clause {
    pub(super) level: Level,
    /// Patterns for `BUCKET/KEY` or for `BUCKET`, or `*` for the service.
    pub(super) patterns: BTreeSet<String>,
    /// Whether the patterns name the exceptions.
    pub(super) negated: bool,
    pub(super) tests: BTreeSet<Test>,
}

impl Clause {
    pub(super) fn matches(&self, resource: &str) -> bool {
        let mut patterns = self.patterns.iter();
        patterns.any(|pattern| matches_pattern(pattern, resource)) != self.negated
    }

    /// Returns the part of this clause that `others` may not match, or `None` if they match all.
    pub(super) fn without<'a>(&self, others: impl IntoIterator<Item = &'a Self>) -> Option<Self> {
        let mut rest = self.clone();
        for other in others {
            let is_implied = |test: &Test| self.tests.iter().any(|own| own.implies(test));
            if !other.tests.iter().all(is_implied) {
                continue;
            }
            match (self.negated, other.negated) {
                (false, false) => rest.patterns.retain(|pattern| !other.lists(pattern)),
                (true, false) if other.lists("*") => return None,
                (true, true) if other.patterns.iter().all(|it| self.lists(it)) => return None,
                _ => {}
            }
        }
        (!rest.patterns.is_empty()).then_some(rest)
    }

    /// Returns whether one of the patterns certainly matches everything that `inner` does.
    fn lists(&self, inner: &str) -> bool {
        let mut patterns = self.patterns.iter();
        patterns
            .any(|outer| outer == inner || !outer.contains('?') && matches_pattern(outer, inner))
    }
}

/// Like [`wildcard_match`], but rejects most texts without parsing the pattern.
pub(super) fn matches_pattern(pattern: &str, text: &str) -> bool {
    let prefix = pattern.split(['*', '?']).next().unwrap_or_default();
    text.starts_with(prefix) && wildcard_match(pattern, text)
}
