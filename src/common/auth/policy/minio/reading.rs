//! Reads a statement as MinIO does, and as Sarsen does.

use std::collections::BTreeSet;

use serde_json::Value;

use super::clause::{Clause, Level, Test, matches_pattern};
use crate::action::{Action, ActionSet};
use crate::policy::document::Statement as RawStatement;
use crate::policy::statement::{Statement, covers_all_resources};
use crate::policy::{ConditionValues, Effect, PolicyKind, S3_ARN_PREFIX, anonymous, keys};

/// A policy that can be read as MinIO and as Sarsen would.
#[derive(Debug)]
pub struct MinioPolicy {
    pub(super) kind: PolicyKind,
    /// The document without its statements.
    pub(super) frame: Value,
    pub(super) rules: Vec<Rule>,
}

impl MinioPolicy {
    /// Parses the policy of a user, group or access key. Returns `None` if it is invalid.
    pub fn for_identity(document: &str) -> Option<Self> {
        Self::parse(document, PolicyKind::Identity)
    }

    /// Parses a bucket policy. Returns `None` if it is invalid.
    pub fn for_bucket(document: &str) -> Option<Self> {
        Self::parse(document, PolicyKind::Bucket)
    }

    fn parse(document: &str, kind: PolicyKind) -> Option<Self> {
        let mut frame: Value = serde_json::from_str(document).ok()?;
        let statements = match frame.get_mut("Statement")?.take() {
            Value::Array(list) => list,
            single => vec![single],
        };
        let rules = statements.into_iter().map(|json| Rule::parse(json, kind));
        Some(Self {
            kind,
            frame,
            rules: rules.collect::<Option<_>>()?,
        })
    }

    /// Returns whether the policy has a Deny statement.
    pub fn has_deny(&self) -> bool {
        self.rules.iter().any(Rule::is_deny)
    }
}

/// One statement. Policy variables count as text.
#[derive(Debug, Clone)]
pub(super) struct Rule {
    pub(super) json: Value,
    kind: PolicyKind,
    pub(super) parsed: Statement,
    /// The actions that it matches on MinIO.
    pub(super) minio_actions: ActionSet,
    /// Whether it names an admin action. MinIO then ignores its resources.
    is_admin: bool,
    covers_all_resources: bool,
    /// The patterns of its S3 resources, without the ARN prefix.
    resources: Vec<String>,
    tests: Vec<Test>,
}

impl Rule {
    pub(super) fn parse(json: Value, kind: PolicyKind) -> Option<Self> {
        let mut raw: RawStatement = serde_json::from_value(json.clone()).ok()?;
        anonymous::add_conditions(std::slice::from_mut(&mut raw), kind);
        let arns = raw.resource.iter().chain(&raw.not_resource);
        let resources = arns.flat_map(|arns| &arns.0).filter_map(|arn| {
            let bare = arn.starts_with('*').then_some(arn.as_str());
            arn.strip_prefix(S3_ARN_PREFIX).or(bare).map(str::to_owned)
        });
        let resources = resources.collect();
        let mut tests = Vec::new();
        for (operator, keys) in &raw.condition.0 {
            tests.extend(keys.0.iter().map(|(key, values)| {
                let values = BTreeSet::from_iter(values.0.iter().map(|value| value.text.clone()));
                Test {
                    operator: operator.clone(),
                    key: key.to_ascii_lowercase(),
                    values: Vec::from_iter(values),
                }
            }));
        }
        let mut names = raw.action.iter().flat_map(|names| &names.0);
        let is_admin = names.any(|name| name.starts_with("admin:"));
        let covers_all_resources = covers_all_resources(&raw);
        let (parsed, actions) = Statement::parse(raw, kind, false).ok()?;
        let context = ConditionValues::default();
        let is_matched = |action: &Action| {
            actions.matches(|pattern| {
                pattern.matches(action.as_str(), &context)
                    || *action == Action::GetObject
                        && pattern.is_literal()
                        && pattern.matches(Action::GetObjectVersion.as_str(), &context)
            })
        };
        Some(Self {
            minio_actions: Action::ALL.iter().copied().filter(is_matched).collect(),
            json,
            kind,
            parsed,
            is_admin,
            covers_all_resources,
            resources,
            tests,
        })
    }

    pub(super) fn is_deny(&self) -> bool {
        self.parsed.effect == Effect::Deny
    }

    /// Returns whether it has an effect on MinIO, which applies a bucket policy only to anonymous
    /// callers.
    pub(super) fn names_everyone(&self) -> bool {
        self.parsed
            .matches_principal(None, &ConditionValues::default())
    }

    /// Returns the requests for `action` that it matches here, whoever its principal is.
    pub(super) fn on_sarsen(&self, action: Action) -> Option<Clause> {
        if !self.parsed.actions.contains(action) {
            return None;
        }
        let level = Level::of(action);
        let tests = self.tests_for(action, |test| Ok(test.clone()), |test| test.passes(&[]))?;
        if !action.is_s3() && (level == Level::Service || self.resources.is_empty()) {
            return (self.is_deny() || self.covers_all_resources).then(|| everything(level, tests));
        }
        let includes_bucket = self.kind == PolicyKind::Identity
            && (self.is_deny() != self.parsed.resources.negated || action.only_reads_bucket());
        self.clause(level, tests, |pattern| match level {
            Level::Service => matches_pattern(pattern, "").then_some("*"),
            Level::Bucket if !pattern.contains('/') => Some(pattern),
            Level::Bucket => minio_bucket(pattern).filter(|_| includes_bucket),
            Level::Object => for_objects(pattern),
        })
    }

    /// Returns the requests for which it matches MinIO's check of `action`, in Sarsen's terms.
    /// `sees_tags` is whether MinIO reads the object's tags for that check.
    pub(super) fn on_minio(&self, action: Action, sees_tags: bool) -> Option<Clause> {
        if !self.minio_actions.contains(action) || !self.names_everyone() {
            return None;
        }
        let level = Level::of(action);
        let restate = |test: &Test| match test.key.strip_prefix(keys::OBJECT_TAG) {
            // MinIO takes the tags of an upload for the existing ones.
            Some(tag) if action == Action::PutObject => Ok(Test {
                key: format!("s3:requestobjecttag/{tag}"),
                ..test.clone()
            }),
            Some(_) if !sees_tags => Err(test.passes(&[])),
            None if test.is_never_absent_on_minio() => match test.passes(&[""]) {
                result if test.operator == "Null" => Err(result),
                result if result != test.passes(&[]) => Ok(test.with_result_if_absent(result)),
                _ => Ok(test.clone()),
            },
            _ => Ok(test.clone()),
        };
        let if_absent = |test: &Test| {
            let values: &[&str] = if test.is_never_absent_on_minio() {
                &[""]
            } else {
                &[]
            };
            test.passes(values)
        };
        let tests = self.tests_for(action, restate, if_absent)?;
        if level == Level::Service || !action.is_s3() {
            let is_listed = self.resources.iter().any(|it| matches_pattern(it, "/"));
            let applies =
                self.is_admin && !action.is_s3() || is_listed != self.parsed.resources.negated;
            return (applies && self.kind == PolicyKind::Identity)
                .then(|| everything(level, tests));
        }
        self.clause(level, tests, |pattern| match (level, self.kind) {
            (Level::Object, _) => for_objects(pattern),
            (_, PolicyKind::Identity) => minio_bucket(pattern),
            (_, PolicyKind::Bucket) => (!pattern.contains('/')).then_some(pattern),
        })
    }

    /// Returns the conditions whose result depends on the request, or `None` if another one fails.
    ///
    /// `restate` returns a condition or else its constant result. `if_absent` decides those whose
    /// key no request for `action` has.
    fn tests_for(
        &self,
        action: Action,
        restate: impl Fn(&Test) -> Result<Test, bool>,
        if_absent: impl Fn(&Test) -> bool,
    ) -> Option<BTreeSet<Test>> {
        let mut tests = BTreeSet::new();
        for test in &self.tests {
            let has_key = keys::applies_to(&test.key, action)
                && (action.is_s3() || !test.key.starts_with("s3:"));
            let restated = if has_key {
                restate(test)
            } else {
                Err(if_absent(test))
            };
            match restated {
                Ok(test) => tests.extend([test]),
                Err(true) => {}
                Err(false) => return None,
            }
        }
        Some(tests)
    }

    /// Returns the clause for what `select` makes of the resources, unless it matches nothing.
    fn clause<'a>(
        &'a self,
        level: Level,
        tests: BTreeSet<Test>,
        select: impl Fn(&'a str) -> Option<&'a str>,
    ) -> Option<Clause> {
        let patterns = self.resources.iter().filter_map(|pattern| select(pattern));
        let patterns = BTreeSet::from_iter(patterns.map(str::to_owned));
        let negated = self.parsed.resources.negated;
        let is_service_of_bucket = level == Level::Service && self.kind == PolicyKind::Bucket;
        if is_service_of_bucket || negated && patterns.contains("*") {
            None
        } else if patterns.is_empty() {
            negated.then(|| everything(level, tests))
        } else {
            Some(Clause {
                level,
                patterns,
                negated,
                tests,
            })
        }
    }
}

fn everything(level: Level, tests: BTreeSet<Test>) -> Clause {
    Clause {
        level,
        patterns: BTreeSet::from(["*".to_owned()]),
        negated: false,
        tests,
    }
}

/// Returns a pattern if it can match an object.
fn for_objects(pattern: &str) -> Option<&str> {
    let has_key = pattern
        .split_once('/')
        .is_some_and(|(_, key)| !key.is_empty());
    (has_key || pattern.contains(['*', '?'])).then_some(pattern)
}

/// Returns a pattern for the names of the buckets that a resource of an identity policy matches on
/// MinIO: those for which it equals `BUCKET` or matches `BUCKET/`.
fn minio_bucket(pattern: &str) -> Option<&str> {
    let is_name = pattern.ends_with('*') || !pattern.contains(['*', '?']);
    let folder = pattern.trim_end_matches('*').strip_suffix('/');
    let bucket = folder.or(is_name.then_some(pattern));
    bucket.filter(|bucket| !bucket.contains('/'))
}
