//! `access/hints`: the actions that a user interface should offer the caller.
//!
//! The outcome of a request can depend on a name or a tag that is not known yet. The list therefore
//! includes every action that may succeed.

use auth::Action;
use s3_types::S3Error;
use types::BucketName;

use super::{SimulatedRequest, simulate_caller};
use crate::context::AdminContext;

/// The actions that users may perform on their own account unless a policy denies them.
const SELF_SERVICE: [Action; 5] = [
    Action::CreateServiceAccount,
    Action::CreateUser,
    Action::ListServiceAccounts,
    Action::RemoveServiceAccount,
    Action::UpdateServiceAccount,
];

/// Returns the actions that may succeed on a bucket and the objects directly in one of its folders,
/// or else on a new bucket or a master key. Both include those on the caller's own account.
pub(super) async fn list(
    bucket: Option<&BucketName>,
    folder: &str,
    ctx: &AdminContext,
) -> Result<Vec<String>, S3Error> {
    let mut simulator = simulate_caller(ctx);
    simulator.select_bucket(&ctx.state, bucket);
    let user = simulator.user();
    let applied = simulator.policies().iter();
    let policies: Vec<_> = applied
        .filter_map(|policy| policy.parsed.as_deref())
        .collect();
    let parent = bucket.map_or_else(String::new, |bucket| format!("{bucket}/{folder}"));
    let any_key = format!("{folder}*");
    let mut actions = Vec::new();
    for &action in Action::ALL {
        ctx.requester.yield_if_busy().await;
        let key = if action.is_on_object() {
            any_key.as_str()
        } else {
            folder
        };
        let request = SimulatedRequest::new(&simulator, action, bucket.cloned(), key)?;
        let context = &request.context;
        let mut names = policies
            .iter()
            .flat_map(|policy| policy.grantable_names(user, action, &parent, context));
        let may_be_granted = match bucket {
            Some(_) if action.is_on_object() => names.next().is_some(),
            None if action == Action::CreateBucket => {
                names.any(|name| !ctx.state.buckets.contains_key(name.as_str()))
            }
            None if action.as_str().starts_with("kms:") => {
                policies.iter().any(|policy| policy.may_grant(user, action))
            }
            _ => SELF_SERVICE.contains(&action),
        };
        let is_denied = || {
            policies
                .iter()
                .any(|policy| policy.always_denies(user, action, &request.resource, context))
        };
        if request.is_allowed(&simulator) || (may_be_granted && !is_denied()) {
            actions.push(action.as_str().to_owned());
        }
    }
    Ok(actions)
}
