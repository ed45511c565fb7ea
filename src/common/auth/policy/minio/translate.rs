//! Rewrites a policy from MinIO, so that it grants here no more than it did there.
//!
//! The result depends on no other policy, and holds in any combination with other results: each
//! Allow matches only requests that the policy allowed on MinIO, and each Deny matches at least
//! those that it denied.

use std::collections::{BTreeMap, BTreeSet};

use serde_json::{Value, json};

use super::clause::Clause;
use super::implications::{Need, common_actions, minio_needs, sees_tags};
use super::reading::{MinioPolicy, Rule};
use crate::action::Action;
use crate::policy::anonymous::{ANONYMOUS_ONLY_SID, is_anonymous_only};
use crate::policy::{Policy, PolicyKind, S3_ARN_PREFIX, wildcard_match};

/// The `Sid` of the statements that only spell out what the others imply on MinIO.
const IMPLIED_SID: &str = "ImpliedByMinIO";

/// Parts of the condition keys and variables that tell a signed request from an anonymous one.
const CALLER_KEYS: [&str; 9] = [
    "aws:groups",
    "aws:principal",
    "aws:userid",
    "aws:username",
    "jwt:",
    "ldap:",
    "s3:authtype",
    "s3:signature",
    "s3:x-amz-content-sha256",
];

/// A rewritten policy.
#[derive(Debug)]
pub struct Translation {
    /// The new document, or `None` if no statement is left.
    pub document: Option<String>,
    /// The changes, each as a phrase such as `also denies s3:GetObject on photos/*`.
    pub changes: Vec<String>,
}

/// What a new statement has in common for all its actions.
#[derive(PartialEq, Eq, PartialOrd, Ord)]
struct Addition {
    purpose: Purpose,
    is_s3: bool,
    clause: Clause,
}

#[derive(Clone, Copy, PartialEq, Eq, PartialOrd, Ord)]
enum Purpose {
    /// It denies what MinIO denied.
    Denial,
    /// It allows a part of what was removed from another statement.
    Replacement,
    /// It allows what MinIO implied.
    Grant,
}

impl MinioPolicy {
    /// Returns the policy that grants nothing here that this one withheld on MinIO, or `None` if it
    /// needs no change. With `adds`, it also grants what MinIO implied, if that fits the size limit.
    /// A bucket policy gets no such grants: `mc anonymous set none` would leave them in force.
    ///
    /// All policies of a caller need the same `adds`.
    pub fn translate(&self, adds: bool) -> Option<Translation> {
        let mut changes = Vec::new();
        let mut kept = Vec::new();
        let mut removed = Vec::new();
        for rule in &self.rules {
            if !rule.is_deny() && !rule.names_everyone() {
                changes.push("omits an Allow for named users, which MinIO ignores".to_owned());
                removed.push(Vec::new());
                continue;
            }
            let excess = self.find_excess(rule, adds);
            if !excess.is_empty() {
                let verb = if rule.is_deny() { "deny" } else { "allow" };
                changes.push(format!("does not {verb} {}", join_names(&excess)));
            }
            kept.extend(remove_actions(rule, &excess, self.kind));
            removed.push(excess);
        }
        let additions = self.find_additions(&kept, &removed, adds);
        let build = |purpose_max: Purpose| {
            let mut changes = changes.clone();
            let mut statements = Vec::from_iter(kept.iter().map(|rule| rule.json.clone()));
            for (addition, actions) in &additions {
                if addition.purpose <= purpose_max {
                    changes.push(addition.describe(actions));
                    statements.push(addition.to_statement(actions, self.kind));
                }
            }
            if self.kind == PolicyKind::Bucket && limit_to_anonymous(&mut statements, adds) {
                changes.push("limits statements to anonymous requests".to_owned());
            }
            Translation {
                document: self.with_statements(statements),
                changes,
            }
        };
        let fits =
            |it: &Translation| it.document.as_ref().map_or(0, String::len) <= Policy::LEN_MAX;
        let with_grants = (self.kind == PolicyKind::Identity).then(|| build(Purpose::Grant));
        let translation = with_grants.filter(fits);
        let translation = translation.unwrap_or_else(|| build(Purpose::Replacement));
        (!translation.changes.is_empty()).then_some(translation)
    }

    /// Returns the document without the statements that [`Self::translate`] has added, or `None` if
    /// it has none, or no others. A Deny stays if the other statements no longer imply it.
    pub fn without_additions(&self) -> Option<String> {
        if !self.rules.iter().any(is_added) {
            return None;
        }
        let own = Vec::from_iter(self.rules.iter().filter(|rule| !is_added(rule)));
        let is_implied = |added: &Rule| {
            added.parsed.actions.iter().all(|action| {
                let needs = minio_needs(action, self.kind).concat();
                let denials = own.iter().filter(|rule| rule.is_deny()).flat_map(|rule| {
                    let needs = needs.iter();
                    needs.filter_map(move |need| rule.on_minio(need.action(), sees_tags(action)))
                });
                let denials = Vec::from_iter(denials);
                let clause = added.on_sarsen(action);
                clause.is_none_or(|clause| clause.without(&denials).is_none())
            })
        };
        let kept = self
            .rules
            .iter()
            .filter(|rule| !is_added(rule) || rule.is_deny() && !is_implied(rule));
        self.with_statements(kept.map(|rule| rule.json.clone()).collect())
    }

    /// Returns an identity policy without the added grants that its other statements no longer
    /// imply, or `None` if it has no such grants.
    pub(in crate::policy) fn remove_stale_grants(text: &str) -> Option<String> {
        let policy = Self::for_identity(text.contains(IMPLIED_SID).then_some(text)?)?;
        let own = Vec::from_iter(
            policy
                .rules
                .iter()
                .filter(|it| !it.is_deny() && !is_added(it)),
        );
        let mut has_changed = false;
        let mut statements = Vec::new();
        for rule in &policy.rules {
            let is_stale = |action: &Action| {
                let clause = rule.on_sarsen(*action);
                clause.is_some_and(|clause| !policy.implies(&own, *action, &clause, true))
            };
            let is_grant = is_added(rule) && !rule.is_deny();
            let stale = Vec::from_iter(common_actions().filter(|it| is_grant && is_stale(it)));
            has_changed |= !stale.is_empty();
            statements.extend(remove_actions(rule, &stale, policy.kind).map(|rule| rule.json));
        }
        let mut document = policy.frame.clone();
        document["Statement"] = statements.into();
        has_changed.then(|| document.to_string())
    }

    /// Returns whether `rules` together allow `action` on MinIO for every request in `clause`.
    fn implies(&self, rules: &[&Rule], action: Action, clause: &Clause, adds: bool) -> bool {
        let is_met = |need: &Need| {
            let Need::Allowed(needed) = *need else {
                return true;
            };
            let on_minio = |rule: &&Rule| rule.on_minio(needed, sees_tags(action));
            let allowed = Vec::from_iter(rules.iter().filter_map(on_minio));
            clause.without(&allowed).is_none()
        };
        let alternatives = self.alternatives(action, adds);
        alternatives.iter().any(|needs| needs.iter().all(is_met))
    }

    fn with_statements(&self, statements: Vec<Value>) -> Option<String> {
        (!statements.is_empty()).then(|| {
            let mut document = self.frame.clone();
            document["Statement"] = statements.into();
            document.to_string()
        })
    }

    /// Returns the ways in which MinIO allows `action`. Without `adds`, only the first is used, so
    /// that the Denies of the others need not cover `action`.
    fn alternatives(&self, action: Action, adds: bool) -> Vec<Vec<Need>> {
        let mut alternatives = minio_needs(action, self.kind);
        if !adds {
            alternatives.truncate(1);
        }
        alternatives
    }

    /// Returns the actions that `rule` allows although the policy did not on MinIO, or with `adds`,
    /// that it denies because its `NotAction` only implies them.
    fn find_excess(&self, rule: &Rule, adds: bool) -> Vec<Action> {
        let allows = Vec::from_iter(self.rules.iter().filter(|rule| !rule.is_deny()));
        let is_excess = |action: &Action| {
            let Some(clause) = rule.on_sarsen(*action) else {
                return false;
            };
            if rule.is_deny() {
                let alternatives = self.alternatives(*action, adds);
                let is_exempt = |need: &Need| !rule.minio_actions.contains(need.action());
                return adds
                    && rule.json.get("NotAction").is_some()
                    && !alternatives.is_empty()
                    && alternatives.iter().flatten().all(is_exempt);
            }
            !self.implies(&[rule], *action, &clause, adds)
                && !self.implies(&allows, *action, &clause, adds)
        };
        common_actions().filter(is_excess).collect()
    }

    /// Returns what the statements matched on MinIO and those that are `kept` do not. `removed` has
    /// the actions that each statement has lost.
    fn find_additions(
        &self,
        kept: &[Rule],
        removed: &[Vec<Action>],
        adds: bool,
    ) -> BTreeMap<Addition, Vec<Action>> {
        let mut additions = BTreeMap::<Addition, Vec<Action>>::new();
        for action in common_actions() {
            let alternatives = self.alternatives(action, adds);
            let existing = |is_deny: bool| {
                let related: &[Action] = if is_deny { action.denied_with() } else { &[] };
                let rules = kept
                    .iter()
                    .filter(|rule| rule.is_deny() == is_deny && rule.names_everyone());
                Vec::from_iter(rules.flat_map(|rule| {
                    let actions = related.iter().copied().chain([action]);
                    actions.filter_map(move |action| rule.on_sarsen(action))
                }))
            };
            let [mut allowed, mut denied] = [false, true].map(existing);
            for (addition, actions) in &additions {
                let is_related = actions.iter().any(|it| action.denied_with().contains(it));
                if addition.purpose == Purpose::Denial && is_related {
                    denied.push(addition.clause.clone());
                }
            }
            for (rule, removed) in self.rules.iter().zip(removed) {
                let (purpose, existing) = if rule.is_deny() {
                    (Purpose::Denial, &mut denied)
                } else if action.is_privileged() {
                    continue;
                } else if removed.contains(&action) {
                    (Purpose::Replacement, &mut allowed)
                } else if adds {
                    (Purpose::Grant, &mut allowed)
                } else {
                    continue;
                };
                for clause in minio_clauses(rule, action, &alternatives) {
                    let Some(clause) = clause.without(&*existing) else {
                        continue;
                    };
                    existing.push(clause.clone());
                    let addition = Addition {
                        purpose,
                        is_s3: action.is_s3(),
                        clause,
                    };
                    additions.entry(addition).or_default().push(action);
                }
            }
        }
        additions
    }
}

/// Returns whether [`MinioPolicy::translate`] has added a statement.
fn is_added(rule: &Rule) -> bool {
    let sid = rule.json["Sid"].as_str().unwrap_or_default();
    sid.trim_start_matches(ANONYMOUS_ONLY_SID) == IMPLIED_SID
}

/// Limits statements to anonymous callers, as MinIO does. Returns whether it has changed any.
///
/// A plain public Allow keeps its text, so that `mc anonymous set` can still remove it. Its signed
/// callers could also omit the signature.
fn limit_to_anonymous(statements: &mut [Value], adds: bool) -> bool {
    let depends_on_caller = |statement: &Value| {
        let text = statement.to_string().to_ascii_lowercase();
        CALLER_KEYS.iter().any(|key| text.contains(key))
    };
    let (denies, mut allows): (Vec<_>, Vec<_>) =
        statements.iter_mut().partition(|it| it["Effect"] == "Deny");
    let mut has_changed = false;
    if denies.iter().any(|deny| adds || depends_on_caller(deny)) {
        for deny in denies {
            let sid = deny["Sid"].as_str();
            if !is_anonymous_only(sid) {
                deny["Sid"] = format!("{ANONYMOUS_ONLY_SID}{}", sid.unwrap_or_default()).into();
                has_changed = true;
            }
        }
        return has_changed;
    }
    allows.retain(|allow| depends_on_caller(allow));
    for allow in allows {
        // A statement that MinIO applies has at most this value for the key.
        let operators = ["StringEquals", "StringLike", "ForAnyValue:StringEquals"];
        let is_unused = |name: &&str| allow["Condition"][*name]["aws:principaltype"].is_null();
        if let Some(operator) = operators.into_iter().find(is_unused) {
            allow["Condition"][operator]["aws:principaltype"] = json!(["Anonymous"]);
            has_changed = true;
        }
    }
    has_changed
}

/// Returns the requests governed by `action` that `rule` denies on MinIO, or suffices to allow.
fn minio_clauses(rule: &Rule, action: Action, alternatives: &[Vec<Need>]) -> Vec<Clause> {
    let clause = |need: &Need| rule.on_minio(need.action(), sees_tags(action));
    if rule.is_deny() {
        return alternatives.iter().flatten().filter_map(clause).collect();
    }
    let allowed_by = |needs: &Vec<Need>| {
        let required = needs.iter().filter(|need| matches!(need, Need::Allowed(_)));
        // The clauses of one statement differ only in whether they exist.
        required.map(clause).collect::<Option<Vec<_>>>()?.pop()
    };
    alternatives.iter().filter_map(allowed_by).collect()
}

/// Returns a statement that no longer matches `actions`, or `None` if it would match nothing.
fn remove_actions(rule: &Rule, actions: &[Action], kind: PolicyKind) -> Option<Rule> {
    if actions.is_empty() {
        return Some(rule.clone());
    }
    let mut json = rule.json.clone();
    let is_negated = json.get("NotAction").is_some();
    let list = &mut json[if is_negated { "NotAction" } else { "Action" }];
    let written = list
        .as_array()
        .cloned()
        .unwrap_or_else(|| vec![list.clone()]);
    let mut names = BTreeSet::new();
    for name in written.iter().filter_map(Value::as_str) {
        let is_match =
            |action: &Action| wildcard_match(&name.to_lowercase(), &action.as_str().to_lowercase());
        if is_negated || !actions.iter().any(is_match) {
            names.insert(name.to_owned());
            continue;
        }
        // Naming a privileged action would grant it.
        let is_kept = |action: &Action| {
            !actions.contains(action)
                && !action.is_privileged()
                && rule.on_sarsen(*action).is_some()
        };
        let matched = Action::ALL.iter().copied().filter(is_match);
        names.extend(matched.filter(is_kept).map(|it| it.as_str().to_owned()));
    }
    if is_negated {
        names.extend(actions.iter().map(|action| action.as_str().to_owned()));
    }
    *list = json!(names);
    Rule::parse(json, kind)
}

impl Addition {
    fn to_statement(&self, actions: &[Action], kind: PolicyKind) -> Value {
        let is_deny = self.purpose == Purpose::Denial;
        let mut statement = json!({
            "Effect": if is_deny { "Deny" } else { "Allow" },
            "Action": Vec::from_iter(actions.iter().map(|action| action.as_str())),
        });
        if self.purpose != Purpose::Replacement {
            statement["Sid"] = IMPLIED_SID.into();
        }
        if kind == PolicyKind::Bucket {
            statement["Principal"] = json!({ "AWS": ["*"] });
        }
        let clause = &self.clause;
        if self.is_s3 {
            let arns = clause.patterns.iter();
            let element = if clause.negated {
                "NotResource"
            } else {
                "Resource"
            };
            statement[element] = Value::from_iter(arns.map(|it| format!("{S3_ARN_PREFIX}{it}")));
        }
        for test in &clause.tests {
            statement["Condition"][&test.operator][&test.key] = json!(test.values);
        }
        statement
    }

    fn describe(&self, actions: &[Action]) -> String {
        let verb = match self.purpose {
            Purpose::Denial => "also denies",
            Purpose::Replacement => "still allows",
            Purpose::Grant => "also allows",
        };
        let clause = &self.clause;
        let place = if clause.negated { "outside" } else { "on" };
        let resources = Vec::from_iter(clause.patterns.iter().map(String::as_str)).join(", ");
        let condition = if clause.tests.is_empty() {
            ""
        } else {
            " under a condition"
        };
        format!(
            "{verb} {} {place} {resources}{condition}",
            join_names(actions)
        )
    }
}

fn join_names(actions: &[Action]) -> String {
    Vec::from_iter(actions.iter().map(|action| action.as_str())).join(", ")
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::{Caller, Grants};

    /// The packaged MinIO evaluates `NotAction`, but cannot export it for an end-to-end test.
    #[test]
    fn not_action_excludes_the_versions_that_it_did_on_minio() {
        let rule = |effect: &str, element: &str, action: &str| json!({ "Effect": effect, element: [action], "Resource": ["arn:aws:s3:::*"] });
        let parse = |text: &str| MinioPolicy::for_identity(text).unwrap();
        let compare = |minio: &MinioPolicy, sarsen: &MinioPolicy| {
            let [before, after] = [minio, sarsen].map(|policy| Grants {
                policies: vec![policy],
                ..Grants::default()
            });
            before.compare(&after, &Caller::External)
        };
        let translate =
            |policy: &MinioPolicy, adds| parse(&policy.translate(adds).unwrap().document.unwrap());

        let rules = [rule("Allow", "NotAction", "s3:DeleteObject")];
        let policy = parse(&json!({ "Statement": rules }).to_string());
        let gained = compare(&policy, &policy).gained;
        assert!(gained.contains_key("s3:DeleteObjectVersion"));
        let restricted = translate(&policy, false);
        assert!(compare(&policy, &restricted).gained.is_empty());

        let rules = [
            rule("Allow", "Action", "s3:*"),
            rule("Deny", "NotAction", "s3:GetObject"),
        ];
        let policy = parse(&json!({ "Statement": rules }).to_string());
        let lost = compare(&policy, &policy).lost;
        assert!(lost.contains_key("s3:GetObjectVersion"));
        let change = compare(&policy, &translate(&policy, true));
        assert!(change.gained.is_empty() && !change.lost.contains_key("s3:GetObjectVersion"));
    }
}
