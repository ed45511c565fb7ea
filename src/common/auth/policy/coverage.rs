//! Reports which keys of a bucket a policy names, and whether its verdict depends on the request.
//!
//! The results describe access to an administrator, and must never authorize a request.

use types::BucketName;

use super::context::ConditionValues;
use super::pattern::wildcard_match;
use super::statement::Statement;
use super::{AccessRequest, Effect, Policy, S3_ARN_PREFIX};
use crate::action::Action;
use crate::permit::Resource;

/// Maximum number of patterns that are reported for one policy.
const PATTERNS_MAX: usize = 1000;
/// The condition keys whose values are the same in all requests of one user for one prefix.
const FIXED_KEYS: [&str; 9] = [
    "aws:groups",
    "aws:principalarn",
    "aws:principaltype",
    "aws:userid",
    "aws:username",
    "ldap:groups",
    "ldap:user",
    "ldap:username",
    "s3:prefix",
];

/// A set of object keys.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct KeyPattern {
    /// The text before the first wildcard.
    pub prefix: String,
    /// The rest, in which `*` and `?` are wildcards. Empty for a single key.
    pub rest: String,
}

impl KeyPattern {
    /// Returns the pattern of all keys that start with `prefix`.
    pub fn below(prefix: String) -> Self {
        let rest = "*".to_owned();
        Self { prefix, rest }
    }

    /// Returns whether the pattern is that of all keys with its prefix.
    pub fn is_prefix(&self) -> bool {
        self.rest == "*"
    }

    /// Returns the pattern as text. As a key, that text matches the pattern, and hardly any
    /// narrower one.
    pub fn text(&self) -> String {
        format!("{}{}", self.prefix, self.rest)
    }

    /// Returns whether a key matches.
    pub fn matches(&self, key: &str) -> bool {
        key.strip_prefix(self.prefix.as_str())
            .is_some_and(|rest| wildcard_match(&self.rest, rest))
    }

    /// Returns keys that match both patterns, if `other` can continue where this one ends.
    pub fn followed_by(&self, other: &Self) -> Option<Self> {
        let ending = other.rest.strip_prefix('*')?;
        let prefix = if self.prefix.starts_with(&other.prefix) {
            &self.prefix
        } else if other.prefix.starts_with(&self.prefix) && self.rest.starts_with('*') {
            &other.prefix
        } else {
            return None;
        };
        self.rest.ends_with('*').then(|| Self {
            prefix: prefix.clone(),
            rest: format!("{}{ending}", self.rest),
        })
    }
}

/// Whether the statements of one effect apply to a request.
#[derive(Debug, Default, Clone, Copy, PartialEq, Eq, PartialOrd, Ord)]
pub enum Applies {
    /// None does.
    #[default]
    Never,
    /// One does under a condition, such as on the caller's address or the object's tags.
    Sometimes,
    /// One does, whatever the details of the request.
    Always,
}

impl Policy {
    /// Returns the keys of `bucket` that the statements for `user` and any of `actions` name, each
    /// with the effect of being named. The second result is whether there may be more.
    pub fn key_patterns(
        &self,
        user: Option<&str>,
        actions: &[Action],
        bucket: &BucketName,
        context: &ConditionValues,
    ) -> (Vec<(KeyPattern, Effect)>, bool) {
        let start = format!("{S3_ARN_PREFIX}{bucket}/");
        let overruns = context.overruns();
        let mut patterns = Vec::new();
        context.begin_decision();
        for statement in &self.statements {
            let has_action = |action: &Action| statement.actions.contains(*action);
            if !actions.iter().any(has_action) || !statement.matches_principal(user, context) {
                continue;
            }
            let effect = if statement.resources.denies_listed(statement.effect) {
                Effect::Deny
            } else {
                Effect::Allow
            };
            let conditions = statement.conditions.iter();
            let listed = conditions
                .filter(|condition| condition.key() == "s3:prefix")
                .flat_map(|condition| condition.string_patterns())
                .filter_map(|pattern| pattern.expand_prefix(context))
                .map(KeyPattern::below);
            let resources = statement.resources.items.iter();
            let named = resources
                .flat_map(|pattern| pattern.remainders(&start, context))
                .map(|(prefix, rest)| KeyPattern { prefix, rest });
            for pattern in named.chain(listed) {
                if patterns.len() == PATTERNS_MAX {
                    return (patterns, true);
                }
                patterns.push((pattern, effect));
            }
        }
        (patterns, context.overruns() != overruns)
    }

    /// Returns whether the statements with `effect` apply to a request.
    pub fn applies(
        &self,
        effect: Effect,
        user: Option<&str>,
        action: Action,
        resource: &Resource,
        context: &ConditionValues,
    ) -> Applies {
        let request = AccessRequest::new(user, action, resource, context);
        let is_relevant = |statement: &&Statement| {
            statement.effect == effect
                && statement.actions.contains(action)
                && statement.matches_principal(user, context)
                && statement.matches_resource(self.kind, &request)
        };
        let assess = |statement: &Statement| {
            let conditions = statement.conditions.iter().map(|condition| {
                if !FIXED_KEYS.contains(&condition.key()) {
                    Applies::Sometimes
                } else if condition.evaluate(context) {
                    Applies::Always
                } else {
                    Applies::Never
                }
            });
            conditions.min().unwrap_or(Applies::Always)
        };
        let relevant = self.statements.iter().filter(is_relevant);
        relevant.map(assess).max().unwrap_or_default()
    }
}

#[cfg(test)]
mod tests {
    use serde_json::{Value, json};
    use types::ObjectKey;

    use super::*;

    fn policy(resource: &str, condition: &Value) -> Policy {
        let statement = json!({
            "Effect": "Allow", "Action": "s3:GetObject",
            "Resource": format!("arn:aws:s3:::{resource}"), "Condition": condition,
        });
        let text = json!({ "Version": "2012-10-17", "Statement": [statement] });
        Policy::parse_for_identity(&text.to_string()).unwrap()
    }

    fn context() -> ConditionValues {
        let mut context = ConditionValues::default();
        context.set("aws:username", "ann");
        context
    }

    #[test]
    fn patterns_are_relative_to_the_bucket() {
        let bucket = BucketName::parse("team-a").unwrap();
        for (resource, expected) in [
            ("*", "|*"),
            ("team-a", ""),
            ("other/*", ""),
            ("team-a/*.txt", "|*.txt"),
            ("team-a/a${*}/b", "a*/b|"),
            ("team-?/${aws:username}/*", "ann/|*"),
            ("team-*/secret/*", "|*/secret/* secret/|*"),
        ] {
            let policy = policy(resource, &json!({}));
            let (patterns, is_truncated) =
                policy.key_patterns(Some("ann"), &[Action::GetObject], &bucket, &context());
            let texts = patterns
                .iter()
                .map(|(pattern, _)| format!("{}|{}", pattern.prefix, pattern.rest));
            assert_eq!(Vec::from_iter(texts).join(" "), expected, "{resource}");
            assert!(!is_truncated);
        }
    }

    #[test]
    fn overlap_of_a_prefix_and_a_suffix_matches_both() {
        let folder = KeyPattern::below("docs/".to_owned());
        let suffix = KeyPattern {
            prefix: String::new(),
            rest: "*.key".to_owned(),
        };
        let key = folder.followed_by(&suffix).unwrap().text();
        assert!(folder.matches(&key) && suffix.matches(&key));
        let other = KeyPattern::below("logs/".to_owned());
        assert_eq!(folder.followed_by(&other), None);
    }

    #[test]
    fn only_conditions_on_the_request_leave_the_verdict_open() {
        let bucket = BucketName::parse("abc").unwrap();
        let object = Resource::Object(bucket, ObjectKey::parse("k").unwrap());
        let user = |name: &str| json!({ "StringEquals": { "aws:username": name } });
        let address = json!({ "IpAddress": { "aws:SourceIp": "10.0.0.0/8" } });
        for (condition, expected) in [
            (user("ann"), Applies::Always),
            (user("bob"), Applies::Never),
            (address, Applies::Sometimes),
        ] {
            let (policy, action) = (policy("abc/*", &condition), Action::GetObject);
            let found = policy.applies(Effect::Allow, Some("ann"), action, &object, &context());
            assert_eq!(found, expected, "{condition}");
        }
    }
}
