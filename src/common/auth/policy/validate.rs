//! Rejects statements that would not be enforced as they are written.
//!
//! These checks apply only to submitted policies. Stored policies must keep loading when a release
//! adds a check.

use super::context::ConditionValues;
use super::document::{Document, OneOrMany, Statement};
use super::foreign;
use super::pattern::{Pattern, Syntax, wildcard_match};
use super::statement::covers_all_resources;
use super::{KMS_ARN_PREFIX, MalformedPolicy, PolicyKind, S3_ARN_PREFIX};
use crate::action::Action;

/// MinIO's names for operations that another action governs here.
const GOVERNED_BY: [(&str, Action); 6] = [
    ("s3:HeadBucket", Action::ListBucket),
    ("admin:ClusterInfo", Action::ServerInfo),
    ("admin:DriveInfo", Action::ServerInfo),
    ("admin:PoolInfo", Action::ServerInfo),
    ("admin:PoolList", Action::ServerInfo),
    ("admin:SetInfo", Action::ServerInfo),
];

/// Characters that begin a wildcard or a variable.
const PLACEHOLDERS: [char; 3] = ['*', '?', '$'];

/// Checks a document that has already been parsed successfully as a policy.
pub(super) fn check_enforceable(text: &str, kind: PolicyKind) -> Result<(), MalformedPolicy> {
    let document: Document =
        serde_json::from_str(text).map_err(|error| MalformedPolicy(error.to_string()))?;
    let mut statements = document.statement.0.iter();
    statements.try_for_each(|statement| check_statement(statement, kind).map_err(MalformedPolicy))
}

fn check_statement(statement: &Statement, kind: PolicyKind) -> Result<(), String> {
    if statement.effect == "Allow" && statement.not_principal.is_some() {
        return Err(
            "NotPrincipal can be used only with Deny. Name the allowed users in Principal."
                .to_owned(),
        );
    }
    let mut resources = list(&statement.resource)
        .iter()
        .chain(list(&statement.not_resource));
    if let Some(arn) = resources.find(|arn| is_empty_arn(arn)) {
        return Err(format!(
            "Policy has invalid resource: {arn} names nothing. Add a name or *."
        ));
    }
    let mut actions = Vec::new();
    for name in list(&statement.action) {
        let matched = matching_actions(name)?;
        if !matched.is_empty() && !matched.iter().any(|action| action.is_s3()) {
            if kind == PolicyKind::Bucket {
                return Err(format!("Policy has invalid action: {name}"));
            }
            check_admin_resources(statement, name, &matched)?;
        }
        for action in matched {
            if !actions.contains(&action) {
                actions.push(action);
            }
        }
    }
    if statement.effect == "Deny" {
        check_denial(statement, &actions)?;
    }
    check_iam_exclusion(statement)?;
    let operators = statement.condition.0.iter();
    for (key, _) in operators.flat_map(|(_, keys)| &keys.0) {
        let folded = key.to_ascii_lowercase();
        if !actions.is_empty() && !actions.iter().any(|action| has_key(*action, &folded)) {
            return Err(format!(
                "Condition key does not apply to any action in statement: {key}"
            ));
        }
    }
    Ok(())
}

/// Rejects a statement that withholds AWS's `iam:` actions but not their counterparts here.
///
/// Otherwise AWS's policy for power users, an Allow with `"NotAction": "iam:*"`, would let its
/// holders administer users.
fn check_iam_exclusion(statement: &Statement) -> Result<(), String> {
    let withheld = if statement.effect == "Deny" {
        list(&statement.action)
    } else {
        list(&statement.not_action)
    };
    let find = |prefix: &str| {
        let mut names = withheld.iter();
        names.find(|name| name.to_ascii_lowercase().starts_with(prefix))
    };
    match (find("iam:"), find("admin:")) {
        (Some(name), None) => Err(format!(
            "Excluding {name} has no effect, because admin actions manage users and policies. \
             Add admin:* to the same list."
        )),
        _ => Ok(()),
    }
}

/// Rejects an Allow that limits admin, KMS or STS actions to resources that they do not act on.
fn check_admin_resources(
    statement: &Statement,
    name: &str,
    actions: &[Action],
) -> Result<(), String> {
    let applies = |arn: &String| {
        actions.iter().any(|action| {
            action.is_admin_on_bucket() && can_match_bucket(arn)
                || action.is_on_master_key() && !arn.starts_with(S3_ARN_PREFIX)
        })
    };
    let mut resources = list(&statement.resource)
        .iter()
        .chain(list(&statement.not_resource));
    // Such a statement grants nothing, as its author would expect.
    let is_foreign = statement.not_resource.is_none()
        && list(&statement.resource)
            .iter()
            .all(|arn| foreign::is_resource(arn));
    if statement.effect == "Deny"
        || covers_all_resources(statement)
        || is_foreign
        || resources.any(applies)
    {
        return Ok(());
    }
    Err(format!(
        "{name} cannot be limited to these resources. Allow it in a statement without Resource."
    ))
}

/// Rejects a Deny that would match none of the requests that it appears to describe.
fn check_denial(statement: &Statement, actions: &[Action]) -> Result<(), String> {
    for (alias, governing) in GOVERNED_BY {
        let mut names = list(&statement.action).iter();
        if names.any(|name| name.eq_ignore_ascii_case(alias)) && !actions.contains(&governing) {
            let governing = governing.as_str();
            return Err(format!(
                "A Deny of {alias} has no effect. Deny {governing} instead."
            ));
        }
    }
    let resources = list(&statement.resource);
    let applies = |action: &Action| {
        resources.iter().any(|arn| match action {
            _ if !action.is_s3() => true,
            Action::ListAllMyBuckets => wildcard_match(arn, S3_ARN_PREFIX),
            _ if action.is_on_object() => can_match_object(arn),
            _ => can_match_bucket(arn),
        })
    };
    if actions.is_empty() || resources.is_empty() || actions.iter().any(applies) {
        return Ok(());
    }
    Err(format!(
        "Action does not apply to any resource(s) in statement. Use {S3_ARN_PREFIX}BUCKET for a bucket, \
         {S3_ARN_PREFIX}BUCKET/* for objects and {S3_ARN_PREFIX}* for the list of buckets."
    ))
}

fn list(names: &Option<OneOrMany<String>>) -> &[String] {
    names.as_ref().map_or(&[], |names| &names.0)
}

/// Returns the implemented actions that a name, possibly with wildcards, stands for.
fn matching_actions(name: &str) -> Result<Vec<Action>, String> {
    let pattern = Pattern::parse_ignoring_case(name, Syntax::Wildcards { variables: false })?;
    let matches = |action: &Action| pattern.matches(action.as_str(), &ConditionValues::default());
    Ok(Action::ALL.iter().copied().filter(matches).collect())
}

fn is_empty_arn(arn: &str) -> bool {
    let path = arn.strip_prefix(S3_ARN_PREFIX);
    arn == KMS_ARN_PREFIX || path.is_some_and(|path| path.is_empty() || path.starts_with('/'))
}

/// Returns whether the text before the first placeholder includes part of an object key.
fn has_literal_key(arn: &str) -> bool {
    let literal = arn.split(PLACEHOLDERS).next().unwrap_or_default();
    literal
        .split_once('/')
        .is_some_and(|(_, key)| !key.is_empty())
}

fn can_match_s3(arn: &str) -> bool {
    !arn.starts_with(KMS_ARN_PREFIX) && !foreign::is_resource(arn)
}

fn can_match_bucket(arn: &str) -> bool {
    can_match_s3(arn) && !has_literal_key(arn)
}

fn can_match_object(arn: &str) -> bool {
    can_match_s3(arn) && (has_literal_key(arn) || arn.contains(PLACEHOLDERS))
}

/// Returns whether requests for an action supply the service's condition key (in lower case).
fn has_key(action: Action, key: &str) -> bool {
    match key.split_once(':') {
        // These two KMS actions are evaluated during S3 requests.
        Some(("s3", _)) => {
            action.is_s3() || matches!(action, Action::Decrypt | Action::GenerateDataKey)
        }
        Some(("sts", _)) => action.as_str().starts_with("sts:"),
        Some(("svc", _)) => matches!(
            action,
            Action::CreateServiceAccount | Action::UpdateServiceAccount
        ),
        _ => true,
    }
}
