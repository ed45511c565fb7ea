//! Explains which policy statement allows or denies a request.
//!
//! The decision comes from the code that authorizes real requests. Statement traces only give its
//! reason, and are quoted only from policies that the caller may read.

use admin_types::access::{
    DecisionReason, ExplainRequest, Explanation, FailedCondition, StatementOutcome, StatementResult,
};
use admin_types::routes::parameters::{invalid_argument, parse_bucket};
use auth::{
    Action, BUCKET_POLICY_ACTIONS, Effect, MalformedPolicy, Mismatch, Owner, Policy, Resource,
    StatementTrace, normalize_name,
};
use iam::{AccessSimulator, AppliedPolicy, PolicySource};
use s3_types::{ErrorCode, S3Error};
use serde_json::Value;

use super::{
    SimulatedRequest, authorize_other_users, hides_owner, simulate_caller, simulate_other,
};
use crate::context::AdminContext;
use crate::iam::policies::policy_json;

/// Maximum number of statements in a response.
const STATEMENTS_MAX: usize = 200;
/// Maximum number of failed conditions in a response. Each repeats values of the request.
const FAILED_CONDITIONS_MAX: usize = 32;
/// Replaces what a restricted credential must not learn about its owner.
const HIDDEN: &str = "(hidden)";
/// The global condition keys that describe the request, and not its sender.
const REQUEST_KEYS: [&str; 6] = [
    "aws:currenttime",
    "aws:epochtime",
    "aws:referer",
    "aws:securetransport",
    "aws:sourceip",
    "aws:useragent",
];

/// A policy with the traces of its statements.
type PolicyTrace<'a> = (&'a AppliedPolicy, Vec<StatementTrace>);

pub(super) async fn explain(ctx: &AdminContext) -> Result<Explanation, S3Error> {
    let body: ExplainRequest = ctx.json_body()?;
    let mut simulator = select_user(&body, ctx)?;
    let request = SimulatedRequest::parse(&simulator, &body.check)?;
    simulator.select_bucket(&ctx.state, request.resource.bucket());
    let is_owner_hidden = hides_owner(ctx);
    // The conditions of a draft could test the owner's name and claims.
    if is_owner_hidden && (!body.draft_policies.is_empty() || body.draft_bucket_policy.is_some()) {
        let message = "A credential with its own policy cannot explain draft policies. Sign with the \
                       credentials of a user.";
        return Err(S3Error::new(ErrorCode::AccessDenied, message));
    }
    apply_drafts(&mut simulator, &body, &request)?;
    let allowed = request.is_allowed(&simulator);
    let mut is_complete = request.context.overruns() == 0;
    let mut traces = Vec::new();
    for policy in simulator.policies() {
        ctx.requester.yield_if_busy().await;
        match trace_policy(policy, &simulator, &request, ctx) {
            Some(statements) => traces.push((policy, statements)),
            None => is_complete = false,
        }
    }
    let reason = if allowed {
        if simulator.owner == Some(Owner::Root) && simulator.policies().is_empty() {
            DecisionReason::Root
        } else {
            DecisionReason::Allowed
        }
    } else if !simulator.is_enabled {
        DecisionReason::Disabled
    } else if !is_complete {
        DecisionReason::PolicyError
    } else {
        find_denial_reason(&traces)
    };
    let describe = |trace| describe_policy(trace, reason, ctx);
    let mut statements: Vec<_> = traces.into_iter().flat_map(describe).collect();
    statements.sort_by_key(|statement| (!statement.decisive, statement.outcome));
    statements.truncate(STATEMENTS_MAX);
    let mut remaining = FAILED_CONDITIONS_MAX;
    for statement in &mut statements {
        statement.failed_conditions.truncate(remaining);
        remaining -= statement.failed_conditions.len();
        if is_owner_hidden {
            hide_owner(statement);
        }
    }
    let mut summary = summarize_acls(&mut simulator, &request, allowed)
        .unwrap_or_else(|| summarize(reason, request.action, &statements));
    let owner = simulator.owner.as_ref();
    let user = owner.map_or("", |owner| owner.user().unwrap_or(ctx.root_access_key()));
    if !allowed && reason != DecisionReason::ExplicitDeny && request.action.is_privileged() {
        summary = format!("{summary} {}", request.action.privilege_hint());
    } else if !allowed && owner.is_none() && ctx.requester.guardrails().blocks_public_access {
        summary.push_str(" Public policies do not apply: `limits block_public_access` is on.");
    }
    Ok(Explanation {
        allowed,
        reason,
        summary,
        user: if is_owner_hidden {
            ctx.access_key()
        } else {
            user
        }
        .to_owned(),
        statements,
    })
}

/// Removes the names of the owner's policies, and all condition values but those of the request.
fn hide_owner(statement: &mut StatementResult) {
    if !matches!(statement.source.as_str(), "inline" | "bucket") {
        HIDDEN.clone_into(&mut statement.policy);
    }
    for condition in &mut statement.failed_conditions {
        let key = condition.key.to_ascii_lowercase();
        if !key.starts_with("s3:") && !REQUEST_KEYS.contains(&key.as_str()) {
            condition.actual = vec![HIDDEN.to_owned()];
        }
    }
}

fn select_user(body: &ExplainRequest, ctx: &AdminContext) -> Result<AccessSimulator, S3Error> {
    let name = body.user.as_deref().filter(|name| !name.is_empty());
    let name = name.map(normalize_name);
    let name = name.as_deref().map(|name| ctx.resolve_user_name(name));
    if body.anonymous && name.is_some() {
        return Err(invalid_argument(
            "Give either a user or anonymous, not both.",
        ));
    }
    if !body.anonymous && name.is_none_or(|name| name == ctx.account_name()) {
        return Ok(simulate_caller(ctx));
    }
    authorize_other_users(ctx)?;
    if name.is_some_and(|name| ctx.state.identities.service_accounts.contains_key(name)) {
        ctx.authorize(Action::ListServiceAccounts)?;
    }
    simulate_other(name, ctx)
}

fn apply_drafts(
    simulator: &mut AccessSimulator,
    body: &ExplainRequest,
    request: &SimulatedRequest,
) -> Result<(), S3Error> {
    let drafts = body.draft_policies.iter();
    let identity_len: usize = drafts.map(|(name, text)| name.len() + text.len()).sum();
    let bucket_len = body.draft_bucket_policy.as_ref().map_or(0, String::len);
    if identity_len + bucket_len > 2 * Policy::LEN_MAX {
        return Err(S3Error::too_large(
            ErrorCode::PolicyTooLarge,
            2 * Policy::LEN_MAX as u64,
        ));
    }
    let malformed = |error: MalformedPolicy| {
        S3Error::new(ErrorCode::XMinioMalformedIAMPolicy, error.to_string())
    };
    for (name, text) in &body.draft_policies {
        auth::standardize_policy(text)
            .and_then(|text| simulator.apply_identity_draft(name, &text))
            .map_err(malformed)?;
    }
    if let Some(text) = &body.draft_bucket_policy {
        let bucket = request.resource.bucket();
        let bucket =
            bucket.ok_or_else(|| invalid_argument("A draft bucket policy requires a bucket."))?;
        auth::standardize_policy(text)
            .and_then(|text| simulator.apply_bucket_draft(bucket, &text))
            .map_err(malformed)?;
    }
    Ok(())
}

/// Traces the statements of a policy. Returns `None` if it cannot be evaluated.
fn trace_policy(
    policy: &AppliedPolicy,
    simulator: &AccessSimulator,
    request: &SimulatedRequest,
    ctx: &AdminContext,
) -> Option<Vec<StatementTrace>> {
    let parsed = policy.parsed.as_ref()?;
    let text = policy.text(&ctx.state)?;
    let resource = &request.resource;
    let context = &request.context;
    let overruns = context.overruns();
    let trace = |action| {
        parsed
            .trace(&text, simulator.user(), action, resource, context)
            .ok()
    };
    let mut statements = trace(request.action)?;
    for action in request.action.denied_with() {
        for (statement, related) in statements.iter_mut().zip(trace(*action)?) {
            if related.effect == Effect::Deny && related.mismatch.is_none() {
                *statement = related;
            }
        }
    }
    let requires_name = simulator.requires_name(policy.source, request.action, &request.context);
    for statement in &mut statements {
        let cannot_grant = match policy.source {
            PolicySource::Bucket => BUCKET_POLICY_ACTIONS.contains(&request.action),
            PolicySource::Identity | PolicySource::Inline => {
                requires_name && !statement.names_action
            }
            PolicySource::DisabledGroup => false,
        };
        if statement.effect == Effect::Allow && cannot_grant {
            statement.mismatch = Some(Mismatch::Action);
        }
    }
    (context.overruns() == overruns).then_some(statements)
}

fn find_denial_reason(traces: &[PolicyTrace<'_>]) -> DecisionReason {
    let has_match = |(_, statements): &PolicyTrace<'_>, effect| {
        statements
            .iter()
            .any(|trace| trace.effect == effect && trace.mismatch.is_none())
    };
    let inline = traces
        .iter()
        .find(|(policy, _)| policy.source == PolicySource::Inline);
    if traces.iter().any(|trace| has_match(trace, Effect::Deny)) {
        DecisionReason::ExplicitDeny
    } else if inline.is_some_and(|trace| !has_match(trace, Effect::Allow)) {
        DecisionReason::InlinePolicy
    } else {
        DecisionReason::ImplicitDeny
    }
}

/// Returns whether another route would show this policy to the caller.
fn may_read(policy: &AppliedPolicy, ctx: &AdminContext) -> bool {
    let requester = &ctx.requester;
    let state = &ctx.state;
    match policy.source {
        _ if policy.is_draft => true,
        // `select_user` has authorized access to the service accounts of others.
        PolicySource::Inline => true,
        PolicySource::Bucket => parse_bucket(&policy.name)
            .and_then(|name| {
                requester.authorize(state, Action::GetBucketPolicy, Resource::Bucket(name))
            })
            .is_ok(),
        _ if ctx.authorize(Action::GetPolicy).is_ok() => true,
        PolicySource::DisabledGroup => false,
        // Without `admin:GetPolicy`, the policy is the caller's own. Account info shows it.
        PolicySource::Identity => {
            requester
                .policy_set(state, &Resource::Service)
                .is_ok_and(|set| set.inline.is_none())
                && ctx.check_not_denied(Action::ListAllMyBuckets).is_ok()
        }
    }
}

/// Describes the statements of a policy. Of an unreadable policy, reveals only that it decided.
fn describe_policy(
    policy_trace: PolicyTrace<'_>,
    reason: DecisionReason,
    ctx: &AdminContext,
) -> Vec<StatementResult> {
    let (policy, traces) = policy_trace;
    let text = policy.text(&ctx.state).filter(|_| may_read(policy, ctx));
    let document = text.map(|text| policy_json(&text));
    let source = match policy.source {
        PolicySource::Identity => "identity",
        PolicySource::DisabledGroup => "disabledGroup",
        PolicySource::Bucket => "bucket",
        PolicySource::Inline => "inline",
    };
    let mut results = Vec::new();
    for (index, trace) in traces.into_iter().enumerate() {
        let (effect, decides) = match trace.effect {
            Effect::Allow if policy.source == PolicySource::DisabledGroup => continue,
            Effect::Allow => ("Allow", DecisionReason::Allowed),
            Effect::Deny => ("Deny", DecisionReason::ExplicitDeny),
        };
        let result = StatementResult {
            source: source.to_owned(),
            policy: policy.name.clone(),
            draft: policy.is_draft,
            effect: effect.to_owned(),
            decisive: trace.mismatch.is_none() && reason == decides,
            ..StatementResult::default()
        };
        match &document {
            Some(document) => results.push(add_details(result, document, index, trace.mismatch)),
            None if result.decisive => return vec![result],
            None => {}
        }
    }
    results
}

fn add_details(
    result: StatementResult,
    document: &Value,
    index: usize,
    mismatch: Option<Mismatch>,
) -> StatementResult {
    let all = &document["Statement"];
    let statement = all.get(index).unwrap_or(all);
    let (outcome, failed) = match mismatch {
        None => (StatementOutcome::Matched, Vec::new()),
        Some(Mismatch::Action) => (StatementOutcome::Action, Vec::new()),
        Some(Mismatch::Principal) => (StatementOutcome::Principal, Vec::new()),
        Some(Mismatch::Resource) => (StatementOutcome::Resource, Vec::new()),
        Some(Mismatch::Conditions(failed)) => (StatementOutcome::Condition, failed),
    };
    let failed = failed.into_iter().map(|condition| FailedCondition {
        operator: condition.operator,
        key: condition.key,
        expected: condition.expected,
        actual: condition.actual,
    });
    StatementResult {
        outcome,
        index: Some(index),
        sid: statement["Sid"]
            .as_str()
            .filter(|sid| !sid.is_empty())
            .map(str::to_owned),
        statement: Some(statement.clone()),
        failed_conditions: failed.collect(),
        ..result
    }
}

/// Returns the summary of a request that an ACL decides. Changes the simulator's ACLs.
///
/// The object is not looked up, because the caller may not be allowed to see it.
fn summarize_acls(
    simulator: &mut AccessSimulator,
    request: &SimulatedRequest,
    allowed: bool,
) -> Option<String> {
    let mut acls = simulator.acls.take()?;
    if allowed {
        let summary = "Allowed by the bucket's public-read ACL.";
        return (!request.is_allowed(simulator)).then(|| summary.to_owned());
    }
    acls.object = true;
    simulator.acls = Some(acls);
    request.is_allowed(simulator).then(|| {
        format!(
            "Denied unless the object's ACL is public-read: no statement allows {} for this \
             request. `sarsen acl get` shows the ACL.",
            request.action.as_str()
        )
    })
}

fn summarize(reason: DecisionReason, action: Action, statements: &[StatementResult]) -> String {
    let action = action.as_str();
    let decisive = statements.iter().find(|statement| statement.decisive);
    let decisive = decisive.map_or("a policy".to_owned(), StatementResult::label);
    match reason {
        DecisionReason::Root => "Allowed: no policy applies to root.".to_owned(),
        DecisionReason::Allowed => format!("Allowed by {decisive}."),
        DecisionReason::ExplicitDeny => format!("Denied by {decisive}."),
        DecisionReason::ImplicitDeny => {
            format!("Denied: no statement allows {action} for this request.")
        }
        DecisionReason::InlinePolicy => {
            format!("Denied: the access key's own policy does not allow {action} for this request.")
        }
        DecisionReason::Disabled => {
            "Denied: the user or access key is disabled, revoked or expired.".to_owned()
        }
        DecisionReason::PolicyError => {
            "Denied: a policy is missing, invalid or too expensive to evaluate.".to_owned()
        }
    }
}
