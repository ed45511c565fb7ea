//! Routes that describe the caller and simulate access decisions (`docs/internals/security.md`).

mod bucket_users;
mod caller;
mod explain;
mod hints;
mod locations;

use admin_types::access::{
    AccessCheck, AccessCheckRequest, AccessCheckResponse, BucketAccessList, CallerInfo,
    Explanation, PolicyValidation,
};
use admin_types::routes;
use admin_types::routes::parameters::{invalid_argument, parse_bucket};
use auth::{Action, ConditionValues, Policy, Resource, is_condition_key};
use iam::AccessSimulator;
use s3_types::{ErrorCode, S3Error};
use serde::de::IgnoredAny;
use types::{BucketName, ObjectKey};

use crate::context::AdminContext;
use crate::context::delegation::CredentialLimits;
use crate::handler::Handler;
use crate::iam::links;

/// Maximum number of checks in one request.
const CHECKS_MAX: usize = 200;
/// Maximum number of values that a check gives for one condition key.
const CONDITION_VALUES_MAX: usize = 64;

impl Handler for routes::DescribeCaller {
    async fn handle(self, ctx: &AdminContext) -> Result<CallerInfo, S3Error> {
        caller::describe(ctx).await
    }
}

impl Handler for routes::ListActions {
    async fn handle(self, _: &AdminContext) -> Result<Vec<String>, S3Error> {
        Ok(Action::ALL
            .iter()
            .map(|action| action.as_str().to_owned())
            .collect())
    }
}

impl Handler for routes::ListAccessHints {
    async fn handle(self, ctx: &AdminContext) -> Result<Vec<String>, S3Error> {
        let bucket = self.bucket.as_deref().map(parse_bucket).transpose()?;
        hints::list(bucket.as_ref(), &self.prefix, ctx).await
    }
}

impl Handler for routes::ExplainAccess {
    async fn handle(self, ctx: &AdminContext) -> Result<Explanation, S3Error> {
        explain::explain(ctx).await
    }
}

impl Handler for routes::ValidatePolicy {
    async fn handle(self, ctx: &AdminContext) -> Result<PolicyValidation, S3Error> {
        let bucket = self.bucket.as_deref().map(parse_bucket).transpose()?;
        Ok(validate(bucket.as_ref(), ctx))
    }
}

impl Handler for routes::ListBucketAccess {
    async fn handle(self, ctx: &AdminContext) -> Result<BucketAccessList, S3Error> {
        // The holder of a link must not learn the owner's name or policies.
        if links::signing_link(ctx).is_some() {
            return Err(ErrorCode::AccessDenied.into());
        }
        bucket_users::list(&parse_bucket(&self.bucket)?, ctx).await
    }
}

/// A validated hypothetical request.
struct SimulatedRequest {
    action: Action,
    resource: Resource,
    context: ConditionValues,
}

impl SimulatedRequest {
    /// Builds a request. For a listing, `key` is the prefix.
    fn new(
        simulator: &AccessSimulator,
        action: Action,
        bucket: Option<BucketName>,
        key: &str,
    ) -> Result<Self, S3Error> {
        let mut context = simulator.context.clone();
        if action.is_s3() && simulator.owner.is_some() {
            context.set("s3:authType", "REST-HEADER");
            context.set("s3:signatureversion", "AWS4-HMAC-SHA256");
            context.set("s3:signatureAge", "0");
        }
        if action.as_str().starts_with("s3:ListBucket") {
            context.set("s3:prefix", key);
            context.set("s3:delimiter", "/");
            context.set("s3:max-keys", "1000");
        }
        let resource = match bucket {
            _ if action == Action::ListAllMyBuckets => Resource::Service,
            _ if action.as_str().starts_with("kms:") && !key.is_empty() => {
                Resource::Key(key.to_owned())
            }
            None => Resource::Service,
            Some(bucket) if action.is_on_object() => {
                // A policy that covers all objects also matches an object named `*`.
                let key = ObjectKey::parse(if key.is_empty() { "*" } else { key });
                let key = key.map_err(|_| invalid_argument("The object key is not valid."))?;
                Resource::Object(bucket, key)
            }
            Some(bucket) => Resource::Bucket(bucket),
        };
        Ok(Self {
            action,
            resource,
            context,
        })
    }

    fn parse(simulator: &AccessSimulator, check: &AccessCheck) -> Result<Self, S3Error> {
        let mut actions = Action::ALL.iter();
        let Some(action) =
            actions.find(|action| action.as_str().eq_ignore_ascii_case(&check.action))
        else {
            return Err(invalid_argument(
                "The action is unknown. Name one action, such as s3:GetObject.",
            ));
        };
        let bucket = check.bucket.as_deref().filter(|name| !name.is_empty());
        let bucket = bucket.map(parse_bucket).transpose()?;
        let key = check.key.as_deref().unwrap_or_default();
        let mut request = Self::new(simulator, *action, bucket, key)?;
        request.replace_conditions(check)?;
        Ok(request)
    }

    fn replace_conditions(&mut self, check: &AccessCheck) -> Result<(), S3Error> {
        for key in check.context.keys() {
            if !is_condition_key(key) {
                return Err(invalid_argument(format!(
                    "The condition key {key} is unknown."
                )));
            }
            self.context.remove(key);
        }
        for (key, values) in &check.context {
            // Each value is stored with a copy of its key.
            if values.len() > CONDITION_VALUES_MAX {
                return Err(invalid_argument(format!(
                    "A condition key can have at most {CONDITION_VALUES_MAX} values."
                )));
            }
            values.iter().for_each(|value| self.context.set(key, value));
        }
        if self.context.is_overlong() {
            Err(invalid_argument(
                "The value of a condition key is too long.",
            ))
        } else {
            Ok(())
        }
    }

    fn is_allowed(&self, simulator: &AccessSimulator) -> bool {
        simulator.is_allowed(self.action, &self.resource, &self.context)
    }
}

fn simulate_caller(ctx: &AdminContext) -> AccessSimulator {
    ctx.requester
        .simulate_caller(&ctx.state, ctx.base_conditions.clone(), ctx.now)
}

/// Returns whether the caller must not learn about its owner. A credential with its own policy is
/// often given to a third party.
fn hides_owner(ctx: &AdminContext) -> bool {
    CredentialLimits::of(ctx.requester.identity(), &ctx.state).has_policy
        && authorize_other_users(ctx).is_err()
}

/// Returns a simulator for a user or service account, or else for an anonymous caller.
fn simulate_other(name: Option<&str>, ctx: &AdminContext) -> Result<AccessSimulator, S3Error> {
    let context = ctx.base_conditions.clone();
    let simulator = ctx
        .requester
        .simulate_other(&ctx.state, name, context, ctx.now);
    simulator.ok_or_else(|| ErrorCode::XMinioAdminNoSuchUser.into())
}

/// Checks that the caller may learn the permissions of other users.
pub(crate) fn authorize_other_users(ctx: &AdminContext) -> Result<(), S3Error> {
    ctx.authorize(Action::GetUser)?;
    ctx.authorize(Action::GetPolicy).map(drop)
}

/// Returns whether the caller's policies allow a hypothetical request.
pub(crate) fn is_caller_allowed(check: &AccessCheck, ctx: &AdminContext) -> Result<bool, S3Error> {
    evaluate(&mut simulate_caller(ctx), check, ctx)
}

/// Returns whether the policies of a service account allow a hypothetical request.
pub(crate) fn is_key_allowed(
    access_key: &str,
    check: &AccessCheck,
    ctx: &AdminContext,
) -> Result<bool, S3Error> {
    evaluate(&mut simulate_other(Some(access_key), ctx)?, check, ctx)
}

fn evaluate(
    simulator: &mut AccessSimulator,
    check: &AccessCheck,
    ctx: &AdminContext,
) -> Result<bool, S3Error> {
    let request = SimulatedRequest::parse(simulator, check)?;
    simulator.select_bucket(&ctx.state, request.resource.bucket());
    Ok(request.is_allowed(simulator))
}

impl Handler for routes::CheckAccess {
    async fn handle(self, ctx: &AdminContext) -> Result<AccessCheckResponse, S3Error> {
        let AccessCheckRequest { checks } = Self::read_body(ctx).await?;
        if checks.len() > CHECKS_MAX {
            return Err(invalid_argument(format!(
                "A request can have at most {CHECKS_MAX} checks."
            )));
        }
        let mut simulator = simulate_caller(ctx);
        let mut allowed = Vec::new();
        for check in &checks {
            ctx.requester.yield_if_busy().await;
            allowed.push(evaluate(&mut simulator, check, ctx)?);
        }
        Ok(AccessCheckResponse { allowed })
    }
}

/// Applies the checks that storing the policy would.
fn validate(bucket: Option<&BucketName>, ctx: &AdminContext) -> PolicyValidation {
    let invalid = |error: String| PolicyValidation {
        error: Some(error),
        ..PolicyValidation::default()
    };
    let text = match support::decode_text(&ctx.body) {
        Ok(text) => text,
        Err(error) => return invalid(error.to_string()),
    };
    if text.len() > Policy::LEN_MAX {
        return invalid(format!("The policy exceeds {} bytes.", Policy::LEN_MAX));
    }
    if let Err(error) = serde_json::from_str::<IgnoredAny>(&text) {
        return PolicyValidation {
            line: Some(error.line()),
            column: Some(error.column()),
            ..invalid(format!("The policy is not valid JSON: {error}"))
        };
    }
    let text = match auth::standardize_policy(&text) {
        Ok(text) => text,
        Err(error) => return invalid(error.to_string()),
    };
    let is_public = match bucket {
        Some(bucket) => Policy::validate_for_bucket(&text, bucket)
            .and_then(|()| Policy::parse_for_bucket(&text, bucket))
            .map(|policy| policy.is_public()),
        None => Policy::validate_for_identity(&text).map(|()| false),
    };
    match is_public {
        Ok(true) if ctx.requester.guardrails().blocks_public_access => PolicyValidation {
            public: true,
            ..invalid("The policy is public, and this deployment blocks public access.".to_owned())
        },
        Ok(public) => PolicyValidation {
            valid: true,
            public,
            ..PolicyValidation::default()
        },
        Err(error) => invalid(error.to_string()),
    }
}
