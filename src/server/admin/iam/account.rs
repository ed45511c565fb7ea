//! Account info: the caller's effective policy and accessible buckets.

use admin_types::buckets::BucketQuota;
use admin_types::iam::{AccountBucket, AccountInfo, BucketAccess, BucketDetails, PublicAccess};
use admin_types::routes;
use auth::{Action, Owner, Resource, built_in};
use cluster_state::{Bucket, Identities, Versioning};
use s3_types::{ErrorCode, S3Error};
use serde_json::{Value, json};
use types::{BucketName, BucketUsage, ObjectKey};

use crate::cluster::public_buckets::{acl_access, public_access};
use crate::context::AdminContext;
use crate::handler::Handler;
use crate::handler::access::{Access, Caller};
use crate::iam::policies::{policy_json, policy_text};
use crate::response::format_time;

/// The actions that open a tab of a bucket's settings in the console, other than listing objects.
const SETTINGS_ACTIONS: [Action; 15] = [
    Action::GetBucketVersioning,
    Action::GetBucketObjectLockConfiguration,
    Action::GetBucketQuota,
    Action::GetEncryptionConfiguration,
    Action::GetBucketTagging,
    Action::DeleteBucket,
    Action::GetBucketPolicy,
    Action::GetBucketPublicAccessBlock,
    Action::GetBucketOwnershipControls,
    Action::GetBucketCORS,
    Action::GetBucketWebsite,
    Action::GetLifecycleConfiguration,
    Action::GetBucketNotification,
    Action::GetReplicationConfiguration,
    Action::ListBucketMultipartUploads,
];

impl Handler for routes::GetAccountInfo {
    fn refine(&self, _: &Caller<'_>, access: &mut Access) {
        // Also for service accounts and sessions: the response has no secret.
        access.is_self_service = true;
    }

    async fn handle(self, ctx: &AdminContext) -> Result<AccountInfo, S3Error> {
        let usage = ctx.admin.usage().await.unwrap_or_default().buckets();
        let server = ctx.admin.erasure_layout(&ctx.admin.nodes());
        let wildcard = ObjectKey::parse("*").map_err(|_| ErrorCode::InternalError)?;
        let describe = |name: &str, bucket: &Bucket| {
            let is_allowed = |action, resource| {
                ctx.requester
                    .authorize(&ctx.state, action, resource)
                    .is_ok()
            };
            let name = BucketName::parse(name).ok()?;
            // A policy that covers all objects also matches an object named `*`.
            let object = || Resource::Object(name.clone(), wildcard.clone());
            let read = is_allowed(Action::ListBucket, Resource::Bucket(name.clone()))
                || is_allowed(Action::GetObject, object());
            let write = is_allowed(Action::PutObject, object());
            (read || write).then(|| {
                let may = |action| is_allowed(action, Resource::Bucket(name.clone()));
                account_bucket(
                    &name,
                    bucket,
                    usage.get(&bucket.id()),
                    BucketAccess { read, write },
                    ctx.is_console
                        .then(|| SETTINGS_ACTIONS.into_iter().any(may)),
                    ctx.requester
                        .unrestricted_policy(&ctx.state, &name)
                        .and_then(|policy| public_access(&policy))
                        .or_else(|| {
                            ctx.requester
                                .guardrails()
                                .effective_acls(bucket)
                                .map(acl_access)
                        }),
                )
            })
        };
        let mut buckets = Vec::new();
        for (name, bucket) in &ctx.state.buckets {
            if ctx.state.import.hides_bucket(name) {
                continue;
            }
            let entry = ctx
                .requester
                .decide_listed(bucket, || describe(name, bucket));
            buckets.extend(entry.await?);
        }
        Ok(AccountInfo {
            account_name: ctx.access_key().to_owned(),
            server,
            policy: effective_policy(ctx),
            buckets,
        })
    }
}

fn account_bucket(
    name: &BucketName,
    bucket: &Bucket,
    usage: Option<&BucketUsage>,
    access: BucketAccess,
    has_settings: Option<bool>,
    public: Option<PublicAccess>,
) -> AccountBucket {
    AccountBucket {
        name: name.as_str().to_owned(),
        created: format_time(bucket.created_ms),
        access,
        details: BucketDetails {
            versioning: bucket.versioning == Versioning::Enabled,
            versioning_suspended: bucket.versioning == Versioning::Suspended,
            locking: bucket.object_lock.is_some(),
            replication: bucket.replication.as_ref().is_some_and(|replication| {
                replication.rules.iter().any(|active| active.rule.enabled)
            }),
            lifecycle: bucket
                .lifecycle
                .as_ref()
                .is_some_and(|rules| rules.iter().any(|rule| rule.enabled)),
            has_settings,
            public,
            quota: BucketQuota::from_limits(bucket.quota, bucket.object_quota),
        },
        size: usage.map(|usage| usage.bytes),
        objects: usage.map(|usage| usage.objects),
    }
}

/// Returns the caller's identity policies as one document. Bucket policies are not included.
fn effective_policy(ctx: &AdminContext) -> Value {
    let identities = &ctx.state.identities;
    let key = identities.service_accounts.get(ctx.access_key());
    if let Some(inline_policy) = key.and_then(|key| key.policy.as_deref()) {
        return policy_json(inline_policy);
    }
    if let Some(key) = key {
        return merged_policy(&key.to_owner(), identities);
    }
    let identity = ctx.requester.identity();
    match (identity.session(), identity.user()) {
        (Some(session), _) => merged_policy(&session.owner, identities),
        (None, user) => merged_policy(
            &user.map_or(Owner::Root, |name| Owner::User(name.to_owned())),
            identities,
        ),
    }
}

/// Merges all policies of `owner` into one document.
pub(crate) fn merged_policy(owner: &Owner, identities: &Identities) -> Value {
    let names = match owner {
        Owner::Root => return policy_json(built_in("consoleAdmin").unwrap_or_default()),
        Owner::User(name) => identities
            .users
            .get(name)
            .map(|user| identities.effective_policies(user)),
        Owner::Federated(_, names) => Some(names.iter().map(String::as_str).collect()),
    };
    let texts = names.into_iter().flatten();
    let texts = texts.filter_map(|name| policy_text(identities, name));
    let statements = texts.flat_map(|text| match policy_json(&text)["Statement"].take() {
        Value::Array(statements) => statements,
        statement => vec![statement],
    });
    json!({ "Version": "2012-10-17", "Statement": statements.collect::<Vec<_>>() })
}
