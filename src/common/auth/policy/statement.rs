//! Policy statements: effect, principals, actions, resources and conditions.

use super::action_names::IMPLIED_DENIALS;
use super::condition::Condition;
use super::context::ConditionValues;
use super::document::{
    OneOrMany, Pairs, Principal as RawPrincipal, Scalar, Statement as RawStatement,
};
use super::foreign::{self, ForeignKey};
use super::keys;
use super::pattern::{Pattern, Syntax};
use super::wildcards;
use super::{AccessRequest, Effect, KMS_ARN_PREFIX, MalformedPolicy, PolicyKind, S3_ARN_PREFIX};
use crate::action::{Action, ActionSet};
use crate::dn::normalize_name;

const WITHOUT_VARIABLES: Syntax = Syntax::Wildcards { variables: false };

/// A parsed policy statement.
#[derive(Debug, Clone, PartialEq)]
pub(super) struct Statement {
    pub(super) effect: Effect,
    pub(super) principals: Element<Principal>,
    pub(super) actions: ActionSet,
    /// The privileged actions that an Allow names, and does not just match with a wildcard.
    pub(super) named_actions: ActionSet,
    pub(super) resources: Element<Pattern>,
    pub(super) conditions: Vec<Condition>,
    /// See [`covers_all_resources`].
    covers_all_resources: bool,
}

/// A statement element such as `Action`, or its negated form such as `NotAction`.
#[derive(Debug, Clone, PartialEq)]
pub(super) struct Element<T> {
    pub(super) items: Vec<T>,
    pub(super) negated: bool,
}

#[derive(Debug, Clone, PartialEq, Eq)]
pub(super) enum Principal {
    Anyone,
    /// A user by name.
    User(String),
    /// Every user, but no anonymous caller.
    Authenticated,
    /// An identity that no caller has.
    Nonexistent,
}

impl Principal {
    /// Parses `*` or `arn:aws:iam::123456789012:user/alice`. The account is ignored; wildcards are
    /// not allowed in the name.
    fn parse_local(kind: &str, name: &str) -> Option<Self> {
        match name {
            _ if kind != "AWS" => None,
            "*" => Some(Self::Anyone),
            _ => {
                let (_, user) = name.strip_prefix("arn:aws:iam::")?.split_once(":user/")?;
                let is_valid = !user.is_empty() && !user.contains(['*', '?']);
                is_valid.then(|| Self::User(normalize_name(user)))
            }
        }
    }
}

impl<T> Element<T> {
    pub(super) fn matches(&self, is_match: impl Fn(&T) -> bool) -> bool {
        self.items.iter().any(is_match) != self.negated
    }

    /// Returns whether being named takes access away: in a Deny, or in an Allow's `Not` element.
    pub(super) fn denies_listed(&self, effect: Effect) -> bool {
        (effect == Effect::Deny) != self.negated
    }

    /// Parses an element from its positive or its `Not` form. Exactly one must be present.
    fn parse<W>(
        positive: Option<W>,
        negative: Option<W>,
        name: &str,
        parse: impl FnOnce(W) -> Result<Vec<T>, String>,
    ) -> Result<Self, MalformedPolicy> {
        let (raw, negated) = match (positive, negative) {
            (Some(positive), None) => (positive, false),
            (None, Some(negative)) => (negative, true),
            (None, None) => {
                return Err(MalformedPolicy(format!("Missing required field {name}")));
            }
            (Some(_), Some(_)) => {
                let reason = format!("both {name} and Not{name} in a statement");
                return Err(MalformedPolicy(reason));
            }
        };
        let items = parse(raw).map_err(MalformedPolicy)?;
        Ok(Self { items, negated })
    }
}

impl Statement {
    /// Parses a statement. Also returns its action patterns, for validation.
    pub(super) fn parse(
        raw: RawStatement,
        policy_kind: PolicyKind,
        variables: bool,
    ) -> Result<(Self, Element<Pattern>), MalformedPolicy> {
        let effect = match raw.effect.as_str() {
            "Allow" => Effect::Allow,
            "Deny" => Effect::Deny,
            other => return Err(MalformedPolicy(format!("Invalid effect: {other}"))),
        };
        let covers_all_resources = covers_all_resources(&raw);
        let mut principal = raw.principal;
        let mut resource = raw.resource;
        if policy_kind == PolicyKind::Identity {
            // The principal is implicit in an identity policy, and admin actions need no resource.
            if raw.not_principal.is_none() {
                principal = principal.or(Some(RawPrincipal::Anyone));
            }
            if raw.not_resource.is_none() {
                resource = resource.or(Some(OneOrMany(Vec::new())));
            }
        }
        let syntax = Syntax::Wildcards { variables };
        let parse_actions = |OneOrMany(names): OneOrMany<String>| {
            if names.is_empty() {
                Err("Missing required field Action".to_owned())
            } else {
                parse_patterns(&names, |name| {
                    Pattern::parse_ignoring_case(name, WITHOUT_VARIABLES)
                })
            }
        };
        let parse_resources = |OneOrMany(names): OneOrMany<String>| {
            parse_patterns(&names, |name| Pattern::parse(name, syntax))
        };
        let actions = Element::parse(raw.action, raw.not_action, "Action", parse_actions)?;
        let is_denied = (effect == Effect::Deny) != raw.not_principal.is_some();
        let mut statement = Self {
            effect,
            principals: Element::parse(principal, raw.not_principal, "Principal", |raw| {
                parse_principals(raw, is_denied)
            })?,
            actions: resolve_actions(&actions, effect, policy_kind),
            named_actions: ActionSet::default(),
            resources: Element::parse(resource, raw.not_resource, "Resource", parse_resources)?,
            conditions: parse_conditions(raw.condition, effect, variables)?,
            covers_all_resources,
        };
        statement.check_keys()?;
        // After the check, which stored policies must keep passing.
        if effect == Effect::Allow {
            let can_grant = |action: &Action| wildcards::can_grant(&actions, policy_kind, *action);
            let is_named =
                |action: &Action| action.is_privileged() && wildcards::names(&actions, *action);
            statement.actions = statement.actions.iter().filter(can_grant).collect();
            statement.named_actions = statement.actions.iter().filter(is_named).collect();
            // Only a stored policy can have an Allow with `NotPrincipal`. It matches no caller.
            if statement.principals.negated {
                statement.principals.negated = false;
                statement.principals.items = vec![Principal::Nonexistent];
            }
        }
        Ok((statement, actions))
    }

    /// Rejects a condition key that none of the actions supplies. Such a condition would be always
    /// true or always false.
    fn check_keys(&self) -> Result<(), MalformedPolicy> {
        let is_inapplicable = |condition: &&Condition| {
            let mut actions = self.actions.iter().peekable();
            actions.peek().is_some()
                && !actions.any(|action| keys::applies_to(condition.key(), action))
        };
        match self.conditions.iter().find(is_inapplicable) {
            None => Ok(()),
            Some(condition) => Err(MalformedPolicy(format!(
                "Condition key does not apply to any action in statement: {}",
                condition.key()
            ))),
        }
    }

    /// Merges a statement that differs only in its actions, so that the shared elements are
    /// evaluated once. Returns whether it was merged.
    pub(super) fn try_merge(&mut self, other: &Self) -> bool {
        let can_merge = self.effect == other.effect
            && self.resources == other.resources
            && self.conditions == other.conditions
            && self.principals == other.principals;
        if can_merge {
            self.actions = self.actions.iter().chain(other.actions.iter()).collect();
            let named = self.named_actions.iter().chain(other.named_actions.iter());
            self.named_actions = named.collect();
        }
        can_merge
    }

    /// Returns the ARN prefixes to index the statement under. The empty prefix matches every
    /// request, including those without a resource.
    pub(super) fn resource_prefixes(&self) -> Vec<&str> {
        if self.resources.negated || self.actions.iter().any(|action| !action.is_s3()) {
            return vec![""];
        }
        let listed = self.resources.items.iter();
        listed.map(Pattern::literal_prefix).collect()
    }

    /// Returns whether the statement applies to every request for one of its actions on an ARN with
    /// this prefix.
    pub(super) fn always_applies_to(&self, prefix: &str) -> bool {
        let covers_prefix = |pattern: &Pattern| pattern.is_prefix_wildcard(prefix);
        self.conditions.is_empty()
            && !self.principals.negated
            && self.principals.items.contains(&Principal::Anyone)
            && !self.resources.negated
            && self.resources.items.iter().any(covers_prefix)
    }

    /// Returns whether it could allow an anonymous caller an action on some object, whose ARN
    /// starts with `prefix`.
    pub(super) fn could_allow_anonymous(
        &self,
        action: Action,
        prefix: &str,
        context: &ConditionValues,
    ) -> bool {
        let resources = &self.resources;
        let mut conditions = self.conditions.iter();
        self.effect == Effect::Allow
            && self.actions.contains(action)
            && self
                .principals
                .matches(|principal| *principal == Principal::Anyone)
            && (resources.negated || resources.items.iter().any(|arn| arn.can_start_with(prefix)))
            && conditions.all(|condition| {
                keys::is_per_object(condition.key()) || condition.evaluate(context)
            })
    }

    /// Returns whether principal, resource and conditions match. The caller has checked the action.
    pub(super) fn applies_to(&self, policy_kind: PolicyKind, request: &AccessRequest<'_>) -> bool {
        let context = request.context;
        let mut conditions = self.conditions.iter();
        self.matches_principal(request.user, context)
            && self.matches_resource(policy_kind, request)
            && conditions.all(|condition| condition.evaluate(context))
    }

    pub(super) fn matches_principal(&self, user: Option<&str>, context: &ConditionValues) -> bool {
        self.principals.matches(|principal| match principal {
            Principal::Anyone => true,
            Principal::User(name) => user == Some(name),
            // A share link of root has no user name.
            Principal::Authenticated => {
                user.is_some() || context.get_single("aws:principaltype") == Some("User")
            }
            Principal::Nonexistent => false,
        })
    }

    pub(super) fn matches_resource(
        &self,
        policy_kind: PolicyKind,
        request: &AccessRequest<'_>,
    ) -> bool {
        let action = request.action;
        let context = request.context;
        // For an admin, KMS or STS request that the resources cannot describe, fail closed.
        let applies_anyway = self.effect == Effect::Deny || self.covers_all_resources;
        let Some(resource) = request.resource() else {
            // The listing is filtered key by key.
            return applies_anyway || action == Action::ListKeys;
        };
        if !action.is_s3() {
            let arn_prefix = if request.is_bucket {
                S3_ARN_PREFIX
            } else {
                KMS_ARN_PREFIX
            };
            if !self
                .resources
                .items
                .iter()
                .any(|arn| arn.can_start_with(arn_prefix))
            {
                return applies_anyway;
            }
        }
        // As in MinIO, `bucket/*` also matches the bucket, but never so that it permits a change.
        let as_prefix = request.bucket_prefix().filter(|_| {
            policy_kind == PolicyKind::Identity
                && (self.resources.denies_listed(self.effect) || action.only_reads_bucket())
        });
        self.resources.matches(|pattern| {
            pattern.matches(resource, context)
                || as_prefix.is_some_and(|prefix| pattern.matches(prefix, context))
        })
    }
}

/// Returns whether a statement has no resources, or a wildcard for all buckets or all master keys.
pub(super) fn covers_all_resources(raw: &RawStatement) -> bool {
    let is_wildcard = |arn: &String| {
        let prefix = arn.strip_suffix('*');
        prefix.is_some_and(|prefix| ["", S3_ARN_PREFIX, KMS_ARN_PREFIX].contains(&prefix))
    };
    let covers =
        |OneOrMany(arns): &OneOrMany<String>| arns.is_empty() || arns.iter().any(is_wildcard);
    raw.not_resource.is_none() && raw.resource.as_ref().is_none_or(covers)
}

/// Returns the actions that a statement applies to. Bucket policies apply only to S3 actions.
fn resolve_actions(
    patterns: &Element<Pattern>,
    effect: Effect,
    policy_kind: PolicyKind,
) -> ActionSet {
    let all = || Action::ALL.iter().copied();
    let is_listed = |action: &Action| {
        let mut listed = patterns.items.iter();
        listed.any(|pattern| pattern.matches(action.as_str(), &ConditionValues::default()))
    };
    let listed: ActionSet = all().filter(is_listed).collect();
    let implied = IMPLIED_DENIALS
        .into_iter()
        .filter(|(first, _)| patterns.denies_listed(effect) && listed.contains(*first))
        .map(|(_, second)| second);
    let listed: ActionSet = listed.iter().chain(implied).collect();
    all()
        .filter(|action| listed.contains(*action) != patterns.negated)
        .filter(|action| policy_kind == PolicyKind::Identity || action.is_s3())
        .collect()
}

fn parse_patterns(
    names: &[String],
    parse: impl Fn(&str) -> Result<Pattern, String>,
) -> Result<Vec<Pattern>, String> {
    names.iter().map(|name| parse(name)).collect()
}

/// Parses a statement's principals. `is_denied` is whether being named takes access away.
fn parse_principals(raw: RawPrincipal, is_denied: bool) -> Result<Vec<Principal>, String> {
    let RawPrincipal::Kinds(Pairs(kinds)) = raw else {
        return Ok(vec![Principal::Anyone]);
    };
    let invalid = || "Invalid principal in policy: a user is arn:aws:iam:::user/NAME".to_owned();
    let mut all = Vec::new();
    for (kind, OneOrMany(names)) in kinds {
        for name in names {
            all.push(match Principal::parse_local(&kind, &name) {
                Some(principal) => principal,
                None => {
                    foreign::resolve_principal(&kind, &name, is_denied).ok_or_else(invalid)??
                }
            });
        }
    }
    if all.is_empty() {
        Err(invalid())
    } else {
        Ok(all)
    }
}

fn parse_conditions(
    Pairs(raw): Pairs<Pairs<OneOrMany<Scalar>>>,
    effect: Effect,
    variables: bool,
) -> Result<Vec<Condition>, MalformedPolicy> {
    let mut all = Vec::new();
    for (operator, Pairs(keys)) in raw {
        for (key, OneOrMany(values)) in keys {
            let values: Vec<String> = values.into_iter().map(|value| value.text).collect();
            let condition = Condition::parse(&operator, &key, &values, variables);
            let condition = condition.map_err(MalformedPolicy)?;
            all.push(if keys::is_known(condition.key()) {
                condition.for_effect(effect)
            } else {
                resolve_foreign(condition, &key, effect)?
            });
        }
    }
    Ok(all)
}

/// Decides a condition whose key exists only on AWS, or rejects it.
fn resolve_foreign(
    condition: Condition,
    key: &str,
    effect: Effect,
) -> Result<Condition, MalformedPolicy> {
    let result = match foreign::classify_key(condition.key()) {
        Some(ForeignKey::Constant(values)) => condition.evaluate(&values),
        Some(ForeignKey::Absent) if effect == Effect::Allow => false,
        Some(ForeignKey::Absent) if condition.evaluate(&ConditionValues::default()) => true,
        Some(ForeignKey::Absent) => {
            return Err(MalformedPolicy(format!(
                "This Deny would never apply, because no request has the condition key {key}. \
                 Remove the condition or the statement."
            )));
        }
        None => {
            let reason = format!("Policy has an invalid condition key: {key}");
            return Err(MalformedPolicy(reason));
        }
    };
    Ok(condition.with_result(result))
}
