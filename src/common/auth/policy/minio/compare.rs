//! Compares what one caller may do on MinIO and here.
//!
//! Both decisions are made for each action, on one example of each set of resources that the
//! policies tell apart, and for each outcome of their conditions.

use std::collections::{BTreeMap, BTreeSet};

use super::clause::{Clause, Level, Test, matches_pattern};
use super::implications::{EXTRA_CHECKS, Need, common_actions, minio_needs, sees_tags};
use super::reading::{MinioPolicy, Rule};
use crate::action::Action;
use crate::permit::{BUCKET_POLICY_ACTIONS, is_administrator};
use crate::policy::{ConditionValues, PolicyKind};

/// Up to this many facts about a request are tried in every combination.
const COMBINED_FACTS_MAX: usize = 10;

/// The kind of a caller, which decides some condition keys.
#[derive(Debug, Clone, PartialEq, Eq, PartialOrd, Ord)]
pub enum Caller {
    /// A caller without credentials.
    Anonymous,
    /// A local user in these groups.
    User(Vec<String>),
    /// An access key of a local user in these groups.
    Key(Vec<String>),
    /// An access key of the root user with this name.
    RootKey(String),
    /// A user of an identity provider.
    External,
}

impl Caller {
    /// Returns the values of a condition key on MinIO and here, if they are known.
    fn values(&self, key: &str) -> Option<[Vec<&str>; 2]> {
        Some(match (key, self) {
            ("aws:principaltype", Self::Anonymous) => [vec!["Anonymous"], vec!["Anonymous"]],
            ("aws:principaltype", Self::User(_)) => [vec!["User"], vec!["User"]],
            ("aws:principaltype", Self::Key(_)) => [vec!["AssumedRole"], vec!["User"]],
            ("aws:principaltype", Self::RootKey(_)) => [vec!["Account"], vec!["User"]],
            ("aws:principaltype", Self::External) => [vec!["AssumedRole"], vec!["AssumedRole"]],
            ("aws:groups", Self::User(groups) | Self::Key(groups)) => {
                [Vec::new(), groups.iter().map(String::as_str).collect()]
            }
            ("aws:username" | "aws:userid", Self::RootKey(root)) => {
                [vec![root.as_str()], Vec::new()]
            }
            ("aws:username" | "aws:userid", Self::Anonymous) => [Vec::new(), Vec::new()],
            _ => return None,
        })
    }
}

/// The policies that one server applies to a caller.
#[derive(Debug, Default)]
pub struct Grants<'a> {
    /// The user's name, for the principals of bucket policies.
    pub user: Option<&'a str>,
    /// The attached policies, or the bucket policy for an anonymous caller.
    pub policies: Vec<&'a MinioPolicy>,
    /// The policy of an access key, which narrows them.
    pub inline: Option<&'a MinioPolicy>,
    /// Policies of which only the Deny statements count.
    pub denials: Vec<&'a MinioPolicy>,
}

/// The differences in a caller's rights: by action or kind of request, examples of the resources.
#[derive(Debug, Clone, Default)]
pub struct RightsChange {
    /// What only MinIO allows.
    pub lost: BTreeMap<&'static str, BTreeSet<String>>,
    /// What only Sarsen allows.
    pub gained: BTreeMap<&'static str, BTreeSet<String>>,
}

/// One way to be allowed a request: a match in each list of `allows`, and none in `denies`.
#[derive(Default, PartialEq)]
struct Requirement {
    allows: Vec<Vec<Clause>>,
    denies: Vec<Clause>,
}

impl Requirement {
    fn clauses(&self) -> impl Iterator<Item = &Clause> {
        self.allows.iter().flatten().chain(&self.denies)
    }

    /// Returns the part that concerns one object, or `None` if nothing allows it.
    fn for_object(&self, bucket: &str, object: &str) -> Option<Self> {
        let select = |clauses: &Vec<Clause>| {
            let matching = clauses.iter().filter(|clause| match clause.level {
                Level::Object => clause.matches(object),
                Level::Bucket | Level::Service => clause.matches(bucket),
            });
            Vec::from_iter(matching.map(|clause| Clause {
                level: clause.level,
                patterns: BTreeSet::new(),
                negated: false,
                tests: clause.tests.clone(),
            }))
        };
        let allows = Vec::from_iter(self.allows.iter().map(select));
        (!allows.iter().any(Vec::is_empty)).then(|| Self {
            allows,
            denies: select(&self.denies),
        })
    }

    fn is_met(&self, passes: impl Fn(&Test) -> bool) -> bool {
        let any_applies = |clauses: &Vec<Clause>| {
            let mut clauses = clauses.iter();
            clauses.any(|clause| clause.tests.iter().all(&passes))
        };
        self.allows.iter().all(any_applies) && !any_applies(&self.denies)
    }
}

impl Grants<'_> {
    /// Compares these policies of MinIO with those that `caller` has on Sarsen.
    pub fn compare(&self, sarsen: &Grants<'_>, caller: &Caller) -> RightsChange {
        let kind = match caller {
            Caller::Anonymous => PolicyKind::Bucket,
            _ => PolicyKind::Identity,
        };
        let mut change = RightsChange::default();
        for action in common_actions() {
            let before = minio_needs(action, kind).into_iter();
            let before = before.filter_map(|needs| self.on_minio(&needs, sees_tags(action)));
            let related = action.denied_with().iter().copied().map(Need::NotDenied);
            let after = sarsen.on_sarsen(&Vec::from_iter(related.chain([Need::Allowed(action)])));
            let sides = [Vec::from_iter(before), Vec::from_iter(after)];
            let label = if action.is_privileged() {
                "s3:Replicate* (a wildcard does not grant it)"
            } else {
                action.as_str()
            };
            let [lost, gained] = find_differences(&sides, Level::of(action), caller);
            add(&mut change.lost, label, lost);
            add(&mut change.gained, label, gained);
        }
        for check in &EXTRA_CHECKS {
            if let Some(before) = self.on_minio(check.minio, check.sees_tags)
                && (!check.is_for_anonymous || *caller == Caller::Anonymous)
            {
                let sides = [vec![before], Vec::from_iter(sarsen.on_sarsen(check.sarsen))];
                let [lost, _] = find_differences(&sides, Level::Object, caller);
                add(&mut change.lost, check.label, lost);
            }
        }
        change
    }

    fn on_minio(&self, needs: &[Need], sees_tags: bool) -> Option<Requirement> {
        self.require(needs, |rule, action, _| rule.on_minio(action, sees_tags))
    }

    fn on_sarsen(&self, needs: &[Need]) -> Option<Requirement> {
        self.require(needs, |rule, action, peers| {
            let has = |action| {
                let mut rules = peers.iter().flat_map(|policy| &policy.rules);
                rules.any(|rule| !rule.is_deny() && rule.on_sarsen(action).is_some())
            };
            let is_public = peers.iter().any(|policy| policy.kind == PolicyKind::Bucket);
            let clause = rule.on_sarsen(action)?;
            let is_withheld = is_public && BUCKET_POLICY_ACTIONS.contains(&action)
                || action.is_privileged()
                    && !rule.parsed.named_actions.contains(action)
                    && !is_administrator(has);
            let context = ConditionValues::default();
            let is_named = rule.parsed.matches_principal(self.user, &context);
            (is_named && (rule.is_deny() || !is_withheld)).then_some(clause)
        })
    }

    /// Collects the clauses that decide `needs`, or returns `None` if nothing allows one of them.
    /// `read` gets a statement, an action, and the policies that are evaluated together.
    fn require(
        &self,
        needs: &[Need],
        read: impl Fn(&Rule, Action, &[&MinioPolicy]) -> Option<Clause>,
    ) -> Option<Requirement> {
        let collect = |policies: &[&MinioPolicy], action: Action, is_deny: bool| {
            let rules = policies.iter().flat_map(|policy| &policy.rules);
            let rules = rules.filter(|rule| rule.is_deny() == is_deny);
            Vec::from_iter(rules.filter_map(|rule| read(rule, action, policies)))
        };
        let layers = [self.policies.as_slice(), self.inline.as_slice()];
        let layers = layers
            .into_iter()
            .take(1 + usize::from(self.inline.is_some()));
        let mut requirement = Requirement::default();
        for need in needs {
            if let Need::Allowed(action) = *need {
                for layer in layers.clone() {
                    let allows = Some(collect(layer, action, false));
                    requirement.allows.push(allows.filter(|it| !it.is_empty())?);
                }
            }
            for layer in layers.clone().chain([self.denials.as_slice()]) {
                let denies = collect(layer, need.action(), true);
                requirement.denies.extend(denies);
            }
        }
        Some(requirement)
    }
}

fn add(
    changes: &mut BTreeMap<&'static str, BTreeSet<String>>,
    label: &'static str,
    resources: BTreeSet<String>,
) {
    if !resources.is_empty() {
        changes.entry(label).or_default().extend(resources);
    }
}

/// Returns the resources for which only the first side allows some request, and only the second.
fn find_differences(
    sides: &[Vec<Requirement>; 2],
    level: Level,
    caller: &Caller,
) -> [BTreeSet<String>; 2] {
    let [mut lost, mut gained] = [BTreeSet::new(), BTreeSet::new()];
    let clauses = Vec::from_iter(sides.iter().flatten().flat_map(Requirement::clauses));
    let mut tests = clauses.iter().flat_map(|clause| &clause.tests);
    if sides[0] == sides[1] && tests.all(|test| caller.values(&test.key).is_none()) {
        return [lost, gained];
    }
    for (bucket, key) in examples(&clauses, level) {
        let object = format!("{bucket}/{key}");
        let sides = sides.each_ref().map(|side| {
            Vec::from_iter(side.iter().filter_map(|it| it.for_object(&bucket, &object)))
        });
        // A listing that concerns an object has its key as the prefix.
        let known = |name: &str| match name {
            "s3:prefix" if level == Level::Object => Some([vec![key.as_str()], vec![key.as_str()]]),
            _ => caller.values(name),
        };
        let resource = if level == Level::Object {
            &object
        } else {
            &bucket
        };
        for facts in possible_facts(&sides, |name| known(name).is_some()) {
            let [before, after] = [0, 1].map(|side: usize| {
                let passes = |test: &Test| match known(&test.key) {
                    Some(values) => values.get(side).is_some_and(|values| test.passes(values)),
                    None => passes_given(test, &facts),
                };
                let mut requirements = sides.get(side).into_iter().flatten();
                requirements.any(|requirement| requirement.is_met(passes))
            });
            if before && !after {
                lost.insert(resource.clone());
            } else if after && !before {
                gained.insert(resource.clone());
            }
        }
    }
    [lost, gained]
}

/// A fact about a request: a key lacks a value, or else its value meets an operator and values.
type Fact<'a> = (&'a str, Option<(String, &'a [String])>);

fn match_fact(test: &Test) -> Fact<'_> {
    let operator = test.plain_operator().replace("Not", "");
    (test.key.as_str(), Some((operator, test.values.as_slice())))
}

fn passes_given<'a>(test: &'a Test, facts: &BTreeSet<Fact<'a>>) -> bool {
    if facts.contains(&(test.key.as_str(), None)) {
        test.passes(&[])
    } else if test.operator == "Null" {
        test.passes(&[""])
    } else {
        facts.contains(&match_fact(test)) != test.operator.contains("Not")
    }
}

/// Returns the sets of facts to try for the conditions whose keys have no known value.
fn possible_facts(
    sides: &[Vec<Requirement>; 2],
    is_known: impl Fn(&str) -> bool,
) -> Vec<BTreeSet<Fact<'_>>> {
    let clauses = Vec::from_iter(sides.iter().flatten().flat_map(Requirement::clauses));
    let tests = clauses.iter().copied().flat_map(|clause| &clause.tests);
    let tests = tests.filter(|test| !is_known(&test.key));
    let facts = tests.flat_map(|test| [match_fact(test), (test.key.as_str(), None)]);
    let facts = BTreeSet::from_iter(facts);
    let mut sets = vec![BTreeSet::new()];
    if facts.len() > COMBINED_FACTS_MAX {
        // Each statement applies once.
        sets.extend(clauses.iter().copied().map(|clause| {
            let tests = clause.tests.iter();
            let positive = tests.filter(|test| !test.operator.contains("Not"));
            BTreeSet::from_iter(positive.map(match_fact))
        }));
        return sets;
    }
    for fact in facts {
        let mut more = sets.clone();
        for set in &mut more {
            set.insert(fact.clone());
        }
        sets.extend(more);
    }
    sets
}

/// Returns pairs of a bucket and a key. A pattern serves as an example of what it matches, because
/// only another wildcard matches its `*`.
fn examples(clauses: &[&Clause], level: Level) -> Vec<(String, String)> {
    let mut parts = BTreeSet::from([("*", "*")]);
    for clause in clauses {
        for pattern in &clause.patterns {
            parts.insert(match (pattern.split_once('/'), pattern.find('*')) {
                (Some(split), _) => split,
                // The first `*` can match the end of a bucket's name and the start of a key.
                (None, Some(at)) if clause.level == Level::Object => {
                    (&pattern[..=at], &pattern[at..])
                }
                (None, _) => (pattern.as_str(), "*"),
            });
        }
        for test in clause.tests.iter().filter(|test| test.key == "s3:prefix") {
            parts.extend(test.values.iter().map(|prefix| ("*", prefix.as_str())));
        }
    }
    let mut examples = Vec::new();
    for bucket in with_overlaps(parts.iter().map(|(bucket, _)| *bucket).collect()) {
        let keys = parts.iter().filter(|(pattern, key)| {
            (level == Level::Object || *key == "*") && matches_pattern(pattern, &bucket)
        });
        let keys = with_overlaps(keys.map(|(_, key)| *key).collect());
        let keys = keys.into_iter().filter(|key| !key.is_empty());
        examples.extend(keys.map(|key| (bucket.clone(), key)));
    }
    examples
}

/// Adds an example of each overlap between a prefix and a suffix, such as `a*` and `*b`.
fn with_overlaps(patterns: BTreeSet<&str>) -> BTreeSet<String> {
    let mut all = BTreeSet::new();
    for suffix in patterns.iter().filter(|pattern| pattern.starts_with('*')) {
        let prefixes = patterns.iter().filter_map(|it| it.strip_suffix('*'));
        all.extend(prefixes.map(|prefix| format!("{prefix}{suffix}")));
    }
    all.extend(patterns.into_iter().map(str::to_owned));
    all
}
