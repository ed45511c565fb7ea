//! Parsing and evaluation of IAM and bucket policies.
//!
//! A parsed policy is a list of statements. Any matching Deny wins; otherwise a matching Allow
//! allows; otherwise the policy has no effect.

mod action_names;
mod anonymous;
mod budget;
mod built_in;
mod condition;
mod containment;
mod context;
mod coverage;
mod document;
mod foreign;
mod grantees;
mod hints;
mod index;
mod keys;
mod minio;
mod network;
mod pattern;
pub(crate) mod spelling;
mod statement;
mod trace;
mod validate;
mod wildcards;

use types::BucketName;

pub use self::built_in::{BUILT_IN, built_in};
use self::condition::Condition;
pub use self::containment::{Statements, deny_all_policy, normalize_policy};
pub use self::context::ConditionValues;
pub use self::coverage::{Applies, KeyPattern};
use self::document::Document;
pub use self::grantees::{Grantee, GranteeKind, end_grants, may_name_grantee};
use self::index::Index;
pub use self::keys::JWT_CLAIMS;
pub use self::minio::{Caller, Grants, MinioPolicy, RightsChange, Translation};
pub use self::network::Network;
use self::pattern::Pattern;
pub use self::pattern::wildcard_match;
use self::statement::{Element, Principal, Statement};
pub use self::trace::{ConditionTrace, Mismatch, StatementTrace};
use crate::action::Action;
use crate::permit::Resource;

/// Prefix of bucket and object ARNs.
const S3_ARN_PREFIX: &str = "arn:aws:s3:::";
/// Prefix of master key ARNs.
const KMS_ARN_PREFIX: &str = "arn:minio:kms:::";

/// The effect of a statement, or the result of evaluating a policy.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub enum Effect {
    /// Allows the request.
    Allow,
    /// Denies the request, overriding any Allow.
    Deny,
}

/// An invalid policy document. Maps to `MalformedPolicy`, with S3's message where there is one.
#[derive(Debug, Clone, PartialEq, Eq, thiserror::Error)]
#[error("{0}")]
pub struct MalformedPolicy(String);

impl MalformedPolicy {
    fn new(reason: impl Into<String>) -> Self {
        Self(reason.into())
    }
}

/// A parsed policy, indexed for evaluation.
#[derive(Debug, Clone, PartialEq)]
pub struct Policy {
    kind: PolicyKind,
    statements: Vec<Statement>,
    index: Index,
    uses_object_tags: bool,
    is_public: bool,
}

/// What a policy is attached to.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
enum PolicyKind {
    /// A bucket. Statements name their principals.
    Bucket,
    /// A user, group or credential, which is the implicit principal.
    Identity,
}

/// The input of a policy evaluation.
pub(crate) struct AccessRequest<'a> {
    user: Option<&'a str>,
    action: Action,
    /// The resource's ARN. That of a bucket has a trailing slash, because in MinIO's identity
    /// policies `arn:aws:s3:::bucket/*` also covers the bucket itself.
    arn: String,
    is_bucket: bool,
    context: &'a ConditionValues,
    /// The context's count of budget overruns when the decision began.
    earlier_overruns: usize,
    /// Whether an Allow counts only if it names the action.
    pub(crate) requires_name: bool,
}

impl<'a> AccessRequest<'a> {
    /// Starts a decision. `user` is `None` for an anonymous caller or root.
    pub(crate) fn new(
        user: Option<&'a str>,
        action: Action,
        resource: &Resource,
        context: &'a ConditionValues,
    ) -> Self {
        let arn = match resource {
            Resource::Key(key) => [KMS_ARN_PREFIX, key].concat(),
            Resource::Bucket(bucket) if action.is_s3() || action.is_admin_on_bucket() => {
                [S3_ARN_PREFIX, bucket.as_str(), "/"].concat()
            }
            Resource::Object(bucket, key) if action.is_s3() => {
                [S3_ARN_PREFIX, bucket.as_str(), "/", key.as_str()].concat()
            }
            Resource::Service if action.is_s3() => S3_ARN_PREFIX.to_owned(),
            _ => String::new(),
        };
        context.begin_decision();
        Self {
            earlier_overruns: context.overruns(),
            requires_name: false,
            user,
            action,
            is_bucket: !arn.is_empty() && matches!(resource, Resource::Bucket(_)),
            arn,
            context,
        }
    }

    /// Returns the ARN of the resource, or `None` for a cluster-wide admin, KMS or STS request.
    fn resource(&self) -> Option<&str> {
        let arn = if self.is_bucket {
            self.arn.strip_suffix('/')?
        } else {
            &self.arn
        };
        Some(arn).filter(|arn| !arn.is_empty())
    }

    /// Returns the ARN with its trailing slash, if the resource is a bucket.
    fn bucket_prefix(&self) -> Option<&str> {
        self.is_bucket.then_some(&*self.arn)
    }
}

/// Returns the combined effect of policies, in which any Deny wins; `None` if nothing matches.
pub(crate) fn evaluate_all<'p>(
    policies: impl IntoIterator<Item = &'p Policy>,
    request: &AccessRequest<'_>,
) -> Option<Effect> {
    let mut effect = None;
    for policy in policies {
        effect = policy.evaluate(effect, request);
        if effect == Some(Effect::Deny) {
            break;
        }
    }
    effect
}

impl Policy {
    /// Maximum size of a policy document, in bytes (Amazon S3 User Guide, "Bucket policies").
    pub const LEN_MAX: usize = 20 << 10;

    /// Parses a bucket policy.
    ///
    /// # Errors
    ///
    /// Fails if the document is invalid, or a statement lacks a principal or a resource in
    /// `bucket`.
    pub fn parse_for_bucket(text: &str, bucket: &BucketName) -> Result<Self, MalformedPolicy> {
        let check = |statement: &Statement, actions: &Element<Pattern>| {
            check_bucket(statement, actions, bucket)
        };
        Self::parse(text, PolicyKind::Bucket, check)
    }

    /// Parses an identity policy, which may cover any bucket and the admin API.
    ///
    /// # Errors
    ///
    /// Fails if the document is invalid, or names an unknown action or resource type.
    pub fn parse_for_identity(text: &str) -> Result<Self, MalformedPolicy> {
        Self::parse(text, PolicyKind::Identity, check_identity)
    }

    /// Checks a submitted bucket policy: it must parse, and every statement must be enforceable.
    ///
    /// # Errors
    ///
    /// [`MalformedPolicy`] if the policy does not parse or cannot be enforced.
    pub fn validate_for_bucket(text: &str, bucket: &BucketName) -> Result<(), MalformedPolicy> {
        Self::parse_for_bucket(text, bucket)?;
        validate::check_enforceable(text, PolicyKind::Bucket)
    }

    /// Checks a submitted user, group, service account or session policy in the same way.
    ///
    /// # Errors
    ///
    /// [`MalformedPolicy`] if the policy does not parse or cannot be enforced.
    pub fn validate_for_identity(text: &str) -> Result<(), MalformedPolicy> {
        Self::parse_for_identity(text)?;
        validate::check_enforceable(text, PolicyKind::Identity)
    }

    /// Returns the text to store for a submitted policy of a user, group or service account.
    ///
    /// The text is [standardized](crate::standardize_policy). If an edit has removed an action, the
    /// grants that a migration from MinIO derived from it are removed too.
    ///
    /// # Errors
    ///
    /// As for [`Self::validate_for_identity`].
    pub fn prepare_for_identity(text: &str) -> Result<String, MalformedPolicy> {
        let text = spelling::standardize_policy(text)?;
        let text = MinioPolicy::remove_stale_grants(&text).unwrap_or(text);
        Self::validate_for_identity(&text)?;
        Ok(text)
    }

    fn parse(
        text: &str,
        kind: PolicyKind,
        check: impl Fn(&Statement, &Element<Pattern>) -> Result<(), MalformedPolicy>,
    ) -> Result<Self, MalformedPolicy> {
        let document: Document = serde_json::from_str(text).map_err(|error| {
            let reason = match error.classify() {
                serde_json::error::Category::Data => error.to_string(),
                _ => "Policies must be valid JSON and the first byte must be '{'".to_owned(),
            };
            MalformedPolicy(reason)
        })?;
        let variables = expands_variables(&document, kind)?;
        let raw = document.into_statements(kind);
        if raw.is_empty() {
            return Err(MalformedPolicy::new(
                "Could not parse the policy: Statement is empty!",
            ));
        }
        let mut statements: Vec<Statement> = Vec::with_capacity(raw.len());
        for raw in raw {
            let (statement, actions) = Statement::parse(raw, kind, variables)?;
            check(&statement, &actions)?;
            if !statements
                .iter_mut()
                .any(|existing| existing.try_merge(&statement))
            {
                statements.push(statement);
            }
        }
        let mut conditions = statements.iter().flat_map(|item| &item.conditions);
        Ok(Self {
            kind,
            uses_object_tags: conditions.any(|item| item.key().starts_with(keys::OBJECT_TAG)),
            is_public: grants_public_access(&statements),
            index: Index::new(&statements),
            statements,
        })
    }

    /// Combines this policy's result with `effect`, the result of the policies evaluated so far.
    fn evaluate(&self, mut effect: Option<Effect>, request: &AccessRequest<'_>) -> Option<Effect> {
        let context = request.context;
        for entry in self.index.candidates(&request.arn) {
            if context.spend(1).is_none() {
                break;
            }
            // After an Allow, only a Deny can change the result.
            if effect == Some(entry.effect) || !entry.actions.contains(request.action) {
                continue;
            }
            let is_named = |statement: &Statement| statement.named_actions.contains(request.action);
            if request.requires_name
                && entry.effect == Effect::Allow
                && !self.statements.get(entry.position).is_some_and(is_named)
            {
                continue;
            }
            // A bucket's ARN has a trailing slash here, which not every policy should match.
            let always_applies = entry.always_applies && !request.is_bucket;
            let applies = |statement: &Statement| {
                let names = statement.principals.items.len() + statement.resources.items.len();
                context.spend(names).is_some() && statement.applies_to(self.kind, request)
            };
            if always_applies || self.statements.get(entry.position).is_some_and(applies) {
                effect = Some(entry.effect);
                if entry.effect == Effect::Deny {
                    break;
                }
            }
        }
        // An unfinished match could have been a Deny, or the exception of an Allow.
        if context.overruns() == request.earlier_overruns {
            effect
        } else {
            Some(Effect::Deny)
        }
    }

    /// Returns roughly the bytes that the parsed policy occupies.
    pub fn memory_size(&self) -> usize {
        /// Covers a principal, or a statement's entry in the index.
        const NAME_SIZE: usize = 160;
        let size = |statement: &Statement| {
            let resources = &statement.resources.items;
            let conditions = &statement.conditions;
            size_of::<Statement>()
                + NAME_SIZE * (statement.principals.items.len() + resources.len())
                + resources.iter().map(Pattern::memory_size).sum::<usize>()
                + conditions.iter().map(Condition::memory_size).sum::<usize>()
        };
        size_of::<Self>() + self.statements.iter().map(size).sum::<usize>()
    }

    /// Returns whether a resource in the policy can match the bucket or its objects.
    pub fn mentions_bucket(&self, bucket: &BucketName) -> bool {
        let bucket_arn = format!("{S3_ARN_PREFIX}{bucket}");
        let object_prefix = format!("{S3_ARN_PREFIX}{bucket}/");
        let mentions = |pattern: &Pattern| {
            pattern.can_start_with(&object_prefix)
                || pattern.matches(&bucket_arn, &ConditionValues::default())
        };
        self.statements
            .iter()
            .any(|item| item.resources.negated || item.resources.items.iter().any(mentions))
    }

    /// Returns whether some statement could allow an anonymous caller `action` on some object.
    pub fn could_allow_anonymous(
        &self,
        action: Action,
        bucket: &BucketName,
        context: &ConditionValues,
    ) -> bool {
        // After an overrun the result is arbitrary, but each object is still decided separately.
        context.begin_decision();
        let prefix = format!("{S3_ARN_PREFIX}{bucket}/");
        let mut statements = self.statements.iter();
        statements.any(|statement| statement.could_allow_anonymous(action, &prefix, context))
    }

    /// Returns the prefixes in the `s3:prefix` conditions of statements that may allow listing
    /// `bucket`. They are only candidates: each listing must still be authorized.
    pub fn listing_prefixes(&self, bucket: &BucketName, context: &ConditionValues) -> Vec<String> {
        /// Each candidate costs the caller a decision.
        const PREFIXES_MAX: usize = 8;
        let resource = Resource::Bucket(bucket.clone());
        let request = AccessRequest::new(None, Action::ListBucket, &resource, context);
        let entries = self.index.candidates(&request.arn);
        let entries = entries.take_while(|_| context.spend(1).is_some());
        entries
            .filter(|statement| {
                statement.effect == Effect::Allow && statement.actions.contains(Action::ListBucket)
            })
            .filter_map(|entry| self.statements.get(entry.position))
            .flat_map(|statement| {
                let conditions = statement.conditions.iter();
                let on_prefix = conditions.filter(|condition| condition.key() == "s3:prefix");
                // The values of a condition are alternatives, so a few of them suffice.
                on_prefix
                    .flat_map(|condition| condition.string_patterns().iter().take(PREFIXES_MAX / 2))
            })
            .filter_map(|pattern| pattern.expand_prefix(context))
            .take(PREFIXES_MAX)
            .collect()
    }

    /// Returns a policy with only the Deny statements of this one.
    #[must_use]
    pub fn only_denials(&self) -> Self {
        let denials = self
            .statements
            .iter()
            .filter(|item| item.effect == Effect::Deny);
        let statements: Vec<Statement> = denials.cloned().collect();
        Self {
            kind: self.kind,
            uses_object_tags: self.uses_object_tags,
            is_public: false,
            index: Index::new(&statements),
            statements,
        }
    }

    /// Returns whether the policy explicitly denies the request.
    pub fn denies(
        &self,
        user: Option<&str>,
        action: Action,
        resource: &Resource,
        context: &ConditionValues,
    ) -> bool {
        self.evaluate(None, &AccessRequest::new(user, action, resource, context))
            == Some(Effect::Deny)
    }

    /// Returns whether the policy has a condition on existing object tags.
    pub fn uses_object_tags(&self) -> bool {
        self.uses_object_tags
    }

    /// Returns whether the policy grants access to any caller from any address (Amazon S3 User
    /// Guide, "The meaning of public").
    pub fn is_public(&self) -> bool {
        self.is_public
    }

    /// Returns whether the public access includes an action that changes the bucket or its objects.
    pub fn is_publicly_writable(&self) -> bool {
        let writes = |statement: &&Statement| {
            let mut actions = statement.actions.iter();
            actions.any(|action| action.is_s3() && !action.only_reads_bucket())
        };
        grants_public_access(self.statements.iter().filter(writes))
    }
}

/// Returns whether the statements, taken together, admit unspecified callers from much of the
/// internet.
fn grants_public_access<'a>(statements: impl IntoIterator<Item = &'a Statement>) -> bool {
    let restricts_caller = |condition: &Condition| {
        condition.is_never_true()
            || condition.is_allowlist()
                && condition.has_fixed_values()
                && CALLER_KEYS.contains(&condition.key())
    };
    let mut networks = Vec::new();
    for statement in statements {
        if statement.effect == Effect::Deny
            || !statement
                .principals
                .matches(|principal| *principal == Principal::Anyone)
            || statement.conditions.iter().any(restricts_caller)
        {
            continue;
        }
        let mut allowlists = statement
            .conditions
            .iter()
            .filter_map(Condition::source_networks);
        match allowlists.find(|networks| !Network::are_broad(networks)) {
            Some(allowed) => networks.extend_from_slice(allowed),
            None => return true,
        }
    }
    Network::are_broad(&networks)
}

/// Returns whether the version of a document supports policy variables.
fn expands_variables(document: &Document, kind: PolicyKind) -> Result<bool, MalformedPolicy> {
    match document.version.as_deref() {
        Some("2012-10-17") => Ok(true),
        // MinIO expands variables in identity policies even without a version.
        None => Ok(kind == PolicyKind::Identity),
        Some("2008-10-17") => Ok(false),
        Some(_) => Err(MalformedPolicy::new(
            "The policy must contain a valid version string",
        )),
    }
}

/// Returns whether policies can use this condition key.
pub fn is_condition_key(key: &str) -> bool {
    keys::is_known(&key.to_ascii_lowercase())
}

/// Condition keys that restrict a wildcard principal to specific callers.
const CALLER_KEYS: [&str; 5] = [
    "aws:groups",
    "aws:principalarn",
    "aws:sourceip",
    "aws:userid",
    "aws:username",
];

/// Validates the actions and resources of an identity policy statement.
fn check_identity(
    statement: &Statement,
    actions: &Element<Pattern>,
) -> Result<(), MalformedPolicy> {
    let context = ConditionValues::default();
    let matches_known = |action: &Pattern, prefix: &str| {
        let mut names = action_names::all().filter(|name| name.starts_with(prefix));
        names.any(|name| action.matches(name, &context))
    };
    let is_known = |action: &Pattern| matches_known(action, "") || foreign::is_action(action);
    if !actions.items.iter().all(is_known) {
        return Err(MalformedPolicy::new("Policy has invalid action"));
    }
    let on_resources = actions.negated
        || actions
            .items
            .iter()
            .any(|action| matches_known(action, "s3:"));
    let resources = &statement.resources.items;
    if on_resources && resources.is_empty() {
        return Err(MalformedPolicy::new("Missing required field Resource"));
    }
    let is_valid = |pattern: &Pattern| {
        pattern.can_start_with(S3_ARN_PREFIX)
            || pattern.can_start_with(KMS_ARN_PREFIX)
            || foreign::is_resource(pattern.literal_prefix())
    };
    if resources.iter().all(is_valid) {
        Ok(())
    } else {
        Err(MalformedPolicy::new("Policy has invalid resource"))
    }
}

/// Validates the actions and resources of a bucket policy statement.
fn check_bucket(
    statement: &Statement,
    actions: &Element<Pattern>,
    bucket: &BucketName,
) -> Result<(), MalformedPolicy> {
    let context = ConditionValues::default();
    let object_prefix = format!("{S3_ARN_PREFIX}{bucket}/");
    let bucket_arn = format!("{S3_ARN_PREFIX}{bucket}");
    let resources = &statement.resources;
    let mut patterns = resources.items.iter();
    let covers_bucket = patterns
        .clone()
        .any(|pattern| pattern.matches(&bucket_arn, &context));
    let covers_objects = patterns.any(|pattern| pattern.can_start_with(&object_prefix));
    if !covers_bucket && !covers_objects {
        return Err(MalformedPolicy::new("Policy has invalid resource"));
    }
    if actions.negated || resources.negated {
        return Ok(());
    }
    for action in &actions.items {
        let matches_known = |on_objects| {
            let foreign = if on_objects {
                foreign::OBJECT_ACTIONS
            } else {
                foreign::BUCKET_ACTIONS
            };
            let mut names = action_names::s3_actions(on_objects).chain(foreign.split_whitespace());
            names.any(|name| action.matches(name, &context))
        };
        let on_bucket = matches_known(false);
        let on_objects = matches_known(true);
        if !on_bucket && !on_objects {
            return Err(MalformedPolicy::new("Policy has invalid action"));
        }
        if !(on_bucket && covers_bucket || on_objects && covers_objects) {
            let reason = "Action does not apply to any resource(s) in statement";
            return Err(MalformedPolicy::new(reason));
        }
    }
    Ok(())
}

#[cfg(test)]
mod oracle;
#[cfg(test)]
mod tests;
