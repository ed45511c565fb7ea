//! The table of admin routes. `test_openapi.py` compares it with the router and a running server.

use std::collections::BTreeMap;

use schemars::SchemaGenerator;
use serde_json::Value;

use super::body::{
    Binary, Body, Either, Empty, Encrypted, Form, Lines, NoContent, Optional, Text, Xml, Yaml, Zip,
};
use crate::{
    access, access_keys as keys, advisor, batch, buckets, bulk, config, damage, diagnostics,
    events, fault_map, heal, history, iam, iam_archive, import, info, jobs, kms, layout, lifecycle,
    links, node_ca, parity, pools, replication, secret, service, speed_test, standby, tenants,
    update,
};

type ByName<T> = BTreeMap<String, T>;
/// A policy, or a document that only `mc` reads.
type Object = ByName<Value>;
type SpeedTest<T> = Lines<Either<T, speed_test::SpeedTestError>>;

/// A row of the table: `METHOD "path" ["actions"] "parameters", Request => Response;`.
pub(super) struct Route {
    pub(super) tag: &'static str,
    /// The row's doc comment. Its first sentence is the summary.
    pub(super) text: &'static str,
    pub(super) method: &'static str,
    pub(super) path: &'static str,
    /// The policy actions. The prefix `admin:` is the default.
    pub(super) actions: &'static str,
    /// The query and path parameters, each as `NAME[!][=TYPE]`. `!` marks a required one. The type
    /// is `string` (the default), `integer`, `boolean`, `list` (repeatable) or choices like `a|b`.
    pub(super) parameters: &'static str,
    pub(super) request: fn(&mut SchemaGenerator) -> Value,
    pub(super) requires_body: bool,
    pub(super) response: fn(&mut SchemaGenerator) -> Value,
    pub(super) status: &'static str,
}

macro_rules! routes {
    ($($tag:literal {$(
        $(#[doc = $text:literal])+
        $method:ident $path:literal [$($actions:literal)?] $($parameters:literal)*,
        $request:ty => $response:ty;
    )*})*) => {
        &[$($(Route {
            tag: $tag,
            text: concat!($($text),+),
            method: stringify!($method),
            path: $path,
            actions: concat!($($actions)?),
            parameters: concat!($($parameters, " "),*),
            request: <$request>::describe,
            requires_body: <$request>::IS_REQUIRED,
            response: <$response>::describe,
            status: <$response>::STATUS,
        },)*)*]
    };
}

pub(super) const ROUTES: &[Route] = routes! {
    "Users and groups" {
        /// Creates a user, or changes the secret key. Allowed on the caller's own account unless
        /// denied.
        PUT "add-user" ["CreateUser"] "accessKey!", Encrypted<iam::AddUserRequest> => Empty;
        /// Returns whether each candidate is a user's credential. Takes at most two for each user,
        /// and needs the right to set them.
        POST "check-secret-keys" ["CreateUser"],
            Encrypted<Vec<iam::SecretKeyCandidate>> => Vec<bool>;
        /// Deletes a user.
        DELETE "remove-user" ["DeleteUser"] "accessKey!", Empty => Empty;
        /// Lists all users, or those whose policies refer to a bucket.
        GET "list-users" ["ListUsers"] "bucket", Empty => Encrypted<ByName<iam::UserInfo>>;
        /// Describes a user. Allowed on the caller's own account unless denied.
        GET "user-info" ["GetUser"] "accessKey!", Empty => iam::UserInfo;
        /// Enables or disables a user. Needs the action that matches `status`.
        PUT "set-user-status" ["EnableUser DisableUser"] "accessKey! status!=enabled|disabled",
            Empty => Empty;
        /// Adds or removes members, or creates or deletes a group. Needs the action that matches
        /// `isRemove`.
        PUT "update-group-members" ["AddUserToGroup RemoveUserFromGroup"],
            iam::UpdateGroupRequest => Empty;
        /// Describes a group.
        GET "group" ["GetGroup"] "group!", Empty => iam::GroupInfo;
        /// Lists the names of all groups.
        GET "groups" ["ListGroups"], Empty => Vec<String>;
        /// Enables or disables a group. Needs the action that matches `status`.
        PUT "set-group-status" ["EnableGroup DisableGroup"] "group! status!=enabled|disabled",
            Empty => Empty;
        /// Changes the root credential. Only for root.
        PUT "rotate-root" [], Encrypted<iam::RotateRootRequest> => NoContent;
        /// Returns the caller's policy and buckets. Allowed unless a policy denies it.
        GET "accountinfo" ["s3:ListAllMyBuckets"], Empty => iam::AccountInfo;
    }

    "Policies" {
        /// Creates or replaces a policy.
        PUT "add-canned-policy" ["CreatePolicy"] "name!", Object => Empty;
        /// Deletes a policy.
        DELETE "remove-canned-policy" ["DeletePolicy"] "name!", Empty => Empty;
        /// Returns all policies, or those that refer to a bucket.
        GET "list-canned-policies" ["ListUserPolicies"] "bucket", Empty => ByName<Object>;
        /// Returns a policy. With `v=2`, the response also has its name and dates.
        GET "info-canned-policy" ["GetPolicy"] "name! v=2",
            Empty => Either<iam::PolicyInfo, Object>;
        /// Replaces the policies of a user or group. `policyName` is a comma-separated list.
        PUT "set-user-or-group-policy" ["AttachUserOrGroupPolicy"]
            "userOrGroup! isGroup=boolean policyName", Empty => Empty;
        /// Attaches policies to a user or group.
        POST "idp/{realm}/policy/attach" ["UpdatePolicyAssociation AttachUserOrGroupPolicy"]
            "realm!=builtin|ldap",
            Encrypted<iam::PolicyAttachmentRequest> => Encrypted<iam::PolicyAttachmentResponse>;
        /// Detaches policies from a user or group.
        POST "idp/{realm}/policy/detach" ["UpdatePolicyAssociation AttachUserOrGroupPolicy"]
            "realm!=builtin|ldap",
            Encrypted<iam::PolicyAttachmentRequest> => Encrypted<iam::PolicyAttachmentResponse>;
        /// Lists policy attachments.
        GET "idp/{realm}/policy-entities" ["ListGroups ListUsers ListUserPolicies"]
            "realm!=builtin|ldap user=list group=list policy=list",
            Empty => Encrypted<iam::PolicyEntities>;
        /// Checks an identity policy, or the policy for a bucket. Needs no permission.
        POST "validate-policy" [] "bucket", Object => access::PolicyValidation;
        /// Returns the caller's identity, cluster-wide actions, buckets and prefixes. Needs no
        /// permission.
        GET "whoami" [], Empty => access::CallerInfo;
        /// Decides up to 200 hypothetical requests of the caller. Needs no permission.
        POST "access/check" [], access::AccessCheckRequest => access::AccessCheckResponse;
        /// Explains the decision on a hypothetical request. Needs no permission for the caller's
        /// own requests.
        POST "access/explain" [], access::ExplainRequest => access::Explanation;
        /// Lists the actions that can be checked or explained. Needs no permission.
        GET "access/actions" [], Empty => Vec<String>;
        /// Lists the actions that may succeed in a folder, or without `bucket` on a new bucket, for
        /// a user interface to offer. Needs no permission.
        GET "access/hints" [] "bucket prefix", Empty => Vec<String>;
        /// Lists the users who can access a bucket. Needs all of the actions.
        GET "access/bucket" ["ListUsers GetUser GetPolicy"] "bucket!",
            Empty => access::BucketAccessList;
    }

    "Access keys and sessions" {
        /// Creates a service account. Allowed on the caller's own account unless denied.
        PUT "add-service-account" ["CreateServiceAccount"],
            Encrypted<keys::AddServiceAccountRequest> => Encrypted<keys::AddServiceAccountResponse>;
        /// Alias of `add-service-account`.
        PUT "idp/ldap/add-service-account" ["CreateServiceAccount"],
            Encrypted<keys::AddServiceAccountRequest> => Encrypted<keys::AddServiceAccountResponse>;
        /// Changes a service account. Allowed on the caller's own account unless denied.
        POST "update-service-account" ["UpdateServiceAccount"] "accessKey!",
            Encrypted<keys::UpdateServiceAccountRequest> => NoContent;
        /// Deletes a service account. Allowed on the caller's own account unless denied.
        DELETE "delete-service-account" ["RemoveServiceAccount"] "accessKey!", Empty => NoContent;
        /// Describes a service account. Allowed on the caller's own account unless denied.
        GET "info-service-account" ["ListServiceAccounts"] "accessKey!",
            Empty => Encrypted<keys::AccessKeyInfo>;
        /// Describes a service account or an STS session.
        GET "info-access-key" ["ListServiceAccounts"] "accessKey!",
            Empty => Encrypted<keys::AccessKeyInfo>;
        /// Describes an STS session.
        GET "temporary-account-info" ["ListTemporaryAccounts"] "accessKey!",
            Empty => Encrypted<keys::AccessKeyInfo>;
        /// Lists the service accounts of a user, by default the caller. Allowed on the caller's own
        /// account unless denied.
        GET "list-service-accounts" ["ListServiceAccounts"] "user",
            Empty => Encrypted<keys::ServiceAccountList>;
        /// Lists access keys by user. `all` needs `admin:ListUsers` in addition.
        GET "list-access-keys-bulk" ["ListUsers ListServiceAccounts"]
            "users=list all=boolean listType=all|svcacc-only|sts-only|users-only",
            Empty => Encrypted<ByName<keys::UserKeys>>;
        /// Lists the access keys of an LDAP user. Allowed on the caller's own account unless
        /// denied.
        GET "idp/ldap/list-access-keys" ["ListServiceAccounts"]
            "userDN! listType=all|svcacc-only|sts-only|users-only",
            Empty => Encrypted<keys::UserKeys>;
        /// Lists access keys by LDAP user. `all` needs `admin:ListUsers` in addition.
        GET "idp/ldap/list-access-keys-bulk" ["ListUsers ListServiceAccounts"]
            "userDNs=list all=boolean listType=all|svcacc-only|sts-only|users-only",
            Empty => Encrypted<ByName<keys::UserKeys>>;
        /// Lists access keys by OIDC provider and user. `all` needs `admin:ListUsers` in addition.
        GET "idp/openid/list-access-keys-bulk" ["ListUsers ListServiceAccounts"]
            "configName allConfigs=boolean users=list all=boolean"
            "listType=all|svcacc-only|sts-only|users-only",
            Empty => Encrypted<Vec<keys::OidcProviderKeys>>;
        /// Accepts the changed issuer of an OIDC provider, and keeps or removes the access keys and
        /// grants of the former issuer's users.
        POST "idp/openid/rebind" ["ConfigUpdate"] "configName users!=keep|remove",
            Empty => NoContent;
        /// Revokes all STS sessions of a user, or those of one type.
        POST "revoke-tokens/{realm}" ["RemoveServiceAccount"]
            "realm!=builtin|ldap|openid user tokenRevokeType fullRevoke=boolean",
            Empty => NoContent;
    }

    "Share links" {
        /// Creates a share link. Allowed unless a policy denies it.
        POST "share-links" ["CreateServiceAccount"],
            links::CreateLinkRequest => Encrypted<links::CreatedLink>;
        /// Lists share links, by default the caller's. Allowed on the caller's own account unless
        /// denied. `all` needs `admin:ListUsers` in addition.
        GET "share-links" ["ListServiceAccounts ListUsers"] "user=list all=boolean",
            Empty => links::LinkList;
        /// Revokes a share link. Allowed on the caller's own account unless denied.
        DELETE "share-links" ["RemoveServiceAccount"] "id!", Empty => NoContent;
        /// Describes the share link whose credential signed the request.
        GET "share-links/self" [], Empty => links::SharedResource;
    }

    "Settings" {
        /// Returns the settings of a subsystem or target.
        GET "get-config-kv" ["ConfigUpdate"] "key!", Empty => Encrypted<Text>;
        /// Changes settings. Each line is `SUBSYSTEM[:TARGET] KEY=VALUE...`. Like every change of the
        /// settings, it needs `force` to lower a parity.
        PUT "set-config-kv" ["ConfigUpdate"] "force=boolean", Encrypted<Text> => Empty;
        /// Checks a body of `set-config-kv`. Stores nothing and contacts no external service.
        POST "validate-config-kv" ["ConfigUpdate"], Encrypted<Text> => Empty;
        /// Resets settings. Each line is `SUBSYSTEM[:TARGET] [KEY...]`.
        DELETE "del-config-kv" ["ConfigUpdate"] "force=boolean", Encrypted<Text> => Empty;
        /// Describes the subsystems, or the keys of one. `env` selects the names of the environment
        /// variables.
        GET "help-config-kv" ["ConfigUpdate"] "subSys key env=true", Empty => config::ConfigHelp;
        /// Lists revisions of the settings. A negative `count` selects all.
        GET "list-config-history-kv" ["ConfigUpdate"] "count=integer",
            Empty => Encrypted<Vec<config::ConfigHistoryEntry>>;
        /// Deletes one revision, or `all`.
        DELETE "clear-config-history-kv" ["ConfigUpdate"] "restoreId!", Empty => Empty;
        /// Restores a revision of the settings.
        PUT "restore-config-history-kv" ["ConfigUpdate"] "restoreId! force=boolean",
            Empty => Empty;
        /// Exports all settings.
        GET "config" ["ConfigUpdate"], Empty => Encrypted<Text>;
        /// Replaces all settings.
        PUT "config" ["ConfigUpdate"] "force=boolean", Encrypted<Text> => Empty;
        /// Lists identity providers.
        GET "idp-config/{type}" ["ConfigUpdate"] "type!=openid|ldap",
            Empty => Encrypted<Vec<config::IdpSummary>>;
        /// Returns the settings of an identity provider.
        GET "idp-config/{type}/{name}" ["ConfigUpdate"] "type!=openid|ldap name!",
            Empty => Encrypted<config::IdpConfig>;
        /// Adds an identity provider. The body has `KEY=VALUE` pairs.
        PUT "idp-config/{type}/{name}" ["ConfigUpdate"] "type!=openid|ldap name!",
            Encrypted<Text> => Empty;
        /// Changes an identity provider. The body has `KEY=VALUE` pairs.
        POST "idp-config/{type}/{name}" ["ConfigUpdate"] "type!=openid|ldap name!",
            Encrypted<Text> => Empty;
        /// Removes an identity provider.
        DELETE "idp-config/{type}/{name}" ["ConfigUpdate"] "type!=openid|ldap name!",
            Empty => Empty;
    }

    "Export and import" {
        /// Exports users, groups, policies and service accounts, with their secret keys.
        GET "export-iam" ["ExportIAM"], Empty => Zip;
        /// Imports an IAM archive.
        PUT "import-iam" ["ImportIAM"], Zip => Empty;
        /// Imports an IAM archive, and reports on each entry.
        PUT "import-iam-v2" ["ImportIAM"], Zip => iam_archive::IamImportReport;
        /// Exports the configuration of one bucket, or of all.
        GET "export-bucket-metadata" ["ExportBucketMetadata"] "bucket", Empty => Zip;
        /// Imports the configuration of one bucket, or of all.
        PUT "import-bucket-metadata" ["ImportBucketMetadata"] "bucket",
            Zip => buckets::BucketImportReport;
    }

    "Buckets and tenants" {
        /// Returns the quota of a bucket.
        GET "get-bucket-quota" ["GetBucketQuota"] "bucket! usage=boolean",
            Empty => buckets::BucketQuota;
        /// Sets the quota of a bucket.
        PUT "set-bucket-quota" ["SetBucketQuota"] "bucket!", buckets::BucketQuota => Empty;
        /// Returns what a lifecycle configuration of up to 256 KiB would change now, or in
        /// `days-ahead` days. Repeat with `nextMarker` until it is absent. Needs both actions.
        POST "lifecycle/dry-run" ["s3:PutLifecycleConfiguration s3:ListBucketVersions"]
            "bucket! marker days-ahead=integer", Xml => lifecycle::DryRunReport;
        /// Lists the busiest users.
        GET "top/users" ["ServerInfo ConfigUpdate"], Empty => tenants::ActivityReport;
        /// Lists the busiest buckets.
        GET "top/buckets" ["ServerInfo ConfigUpdate"], Empty => tenants::ActivityReport;
        /// Returns all rate limits.
        GET "rate-limits" ["ServerInfo ConfigUpdate"], Empty => tenants::RateLimits;
        /// Returns the rate limit that is set for either a user or a bucket, and its revision.
        GET "rate-limit" ["ConfigUpdate"] "user bucket", Empty => tenants::RateLimit;
        /// Sets the rate limit of either a user or a bucket.
        PUT "rate-limits" ["ConfigUpdate"] "user bucket", tenants::RateLimit => Empty;
        /// Removes the rate limit of either a user or a bucket.
        DELETE "rate-limits" ["ConfigUpdate"] "user bucket", Empty => Empty;
    }

    "Bulk jobs" {
        /// Starts a job that restores, deletes, copies or moves objects. It has the caller's S3
        /// permissions.
        POST "bulk-jobs" [], bulk::BulkRequest => bulk::BulkJobStatus;
        /// Returns one page of what a job would do, starting after the key `after`.
        POST "bulk-jobs/preview" [] "after", bulk::BulkRequest => bulk::BulkPreview;
        /// Lists the caller's jobs, or those of all users. Only `all` needs the action.
        GET "bulk-jobs" ["ListBatchJobs"] "all=boolean", Empty => bulk::BulkJobList;
        /// Returns the progress of a job. Another user's job needs `admin:ListBatchJobs`.
        GET "bulk-jobs/status" [] "id!", Empty => bulk::BulkJobStatus;
        /// Cancels a job. Another user's job needs `admin:CancelBatchJob`.
        POST "bulk-jobs/cancel" [] "id!", Empty => bulk::BulkJobStatus;
        /// Resumes a stopped or cancelled job of the caller.
        POST "bulk-jobs/resume" [] "id! continueOnError=boolean", Empty => bulk::BulkJobStatus;
    }

    "Notifications" {
        /// Returns the state and backlog of all targets, or of those that a bucket may use.
        GET "events/status" ["ServerInfo"] "bucket", Empty => events::EventStatus;
        /// Lists up to 1,000 undelivered events of a target.
        GET "events/list" ["ConfigUpdate"] "arn! bucket dead-letters=boolean",
            Empty => events::EventList;
        /// Queues the dead letters of a target again.
        POST "events/retry" ["ConfigUpdate"] "arn! bucket", Empty => events::RetryResult;
        /// Discards the undelivered events that the parameters select.
        POST "events/purge" ["ConfigUpdate"] "arn! bucket dead-letters=boolean",
            Empty => events::PurgeResult;
    }

    "Replication" {
        /// Lists the remote targets of a bucket.
        GET "list-remote-targets" ["GetBucketTarget"] "bucket!",
            Empty => Vec<replication::BucketTarget>;
        /// Adds a remote target, and returns its ARN. With `update`, changes the fields of an
        /// existing target that the other flags select.
        PUT "set-remote-target" ["SetBucketTarget"]
            "bucket! update=boolean creds=boolean path=boolean bandwidth=boolean"
            "healthcheck=boolean kmskey=boolean", Encrypted<replication::BucketTarget> => String;
        /// Removes a remote target.
        DELETE "remove-remote-target" ["SetBucketTarget"] "bucket! arn!", Empty => NoContent;
        /// Lists the versions that have not been replicated. `verbose` adds the replicated ones.
        POST "replication/diff" ["ReplicationDiff"]
            "bucket! prefix arn verbose=boolean skipped=boolean",
            Empty => Lines<replication::DiffEntry>;
        /// Lists recent replication failures.
        GET "replication/mrf" ["ReplicationDiff"] "bucket! node",
            Empty => Lines<replication::RecentFailure>;
        /// Lists the storage tiers. There are none.
        GET "tier" ["ListTier"], Empty => Vec<Object>;
        /// Returns the usage of storage tiers. There are none.
        GET "tier-stats" ["ListTier"], Empty => Vec<Object>;
        /// Returns the peers of site replication. It is always off.
        GET "site-replication/info" ["SiteReplicationInfo"], Empty => Object;
        /// Returns the status of site replication. It is always off.
        GET "site-replication/status" ["SiteReplicationInfo"], Empty => Object;
        /// Returns the metadata of site replication. It is always off.
        GET "site-replication/metainfo" ["SiteReplicationInfo"], Empty => Object;
    }

    "Standby site" {
        /// Describes the other site.
        GET "standby/status" ["ServerInfo"], Empty => standby::SiteStatus;
        /// Makes this site a standby, and returns a credential for its primary. Only for root.
        PUT "standby/follow" [],
            standby::FollowRequest => Encrypted<replication::TargetCredentials>;
        /// Starts copying to a standby, with the credential from `standby/follow`. Only for root.
        PUT "standby/add" [], Encrypted<standby::AddStandbyRequest> => standby::SiteStatus;
        /// Stores the primary's progress on the standby. Only for the credential from
        /// `standby/follow`.
        PUT "standby/progress" [], Option<standby::SiteProgress> => standby::ProgressReceipt;
        /// Deletes a bucket that only the standby has. The body is its name. Only for root.
        PUT "standby/discard" [], String => standby::SiteStatus;
        /// Makes this standby writable, and its primary read-only. A replaced primary needs
        /// `force`. `undo` ends a `standby/follow` without replacing the other site.
        PUT "standby/promote" ["ConfigUpdate"] "force=boolean undo=boolean", Empty => standby::SiteStatus;
        /// Stops copying to the standby.
        PUT "standby/remove" ["ConfigUpdate"], Empty => standby::SiteStatus;
        /// Retries the versions that failed to copy.
        PUT "standby/retry" ["ConfigUpdate"], Empty => standby::SiteStatus;
    }

    "Status" {
        /// Describes the nodes and services.
        GET "info" ["ServerInfo"], Empty => info::ServerInfo;
        /// Describes the drives.
        GET "storageinfo" ["StorageInfo"], Empty => info::StorageInfo;
        /// Returns the capacity, and the usage of each bucket.
        GET "datausageinfo" ["DataUsageInfo"], Empty => info::DataUsage;
        /// Lists the conditions that need attention.
        GET "advisor" ["ServerInfo"], Empty => advisor::Report;
        /// Returns the fault-tolerance map. `node` and `drive` simulate failures. `bucket` and
        /// `key` mark the drives of an object, which needs `admin:InspectData` in addition.
        GET "fault-tolerance" ["ServerInfo InspectData"] "node=list drive=list bucket key",
            Empty => fault_map::FaultMap;
        /// Returns the metrics of the last 60 to 86,400 seconds.
        GET "metrics-history" ["ServerInfo Prometheus"] "seconds=integer node",
            Empty => history::MetricsHistory;
    }

    "Heal and background jobs" {
        /// Starts, polls or stops a heal job. `scope` is `BUCKET[/PREFIX]`, or empty for all
        /// buckets. With `clientToken`, returns the results since the previous poll.
        POST "heal/{scope}" ["Heal"] "scope! clientToken forceStart=boolean forceStop=boolean",
            Optional<heal::HealOptions> => Either<heal::HealJob, heal::HealStatus>;
        /// Returns the progress of drive rebuilds.
        POST "background-heal/status" ["Heal"], Empty => heal::BackgroundHealStatus;
        /// Lists lost and undecidable versions.
        GET "damage/list" ["Heal"] "bucket prefix marker", Empty => damage::DamageList;
        /// Discards a damaged version, and restores the previous one. `force` also discards a
        /// version that offline drives may still restore.
        POST "damage/revert" ["Heal"] "bucket! key! versionId force=boolean",
            Empty => damage::DamageEntry;
        /// Deletes a damaged version. `force` is as for `damage/revert`.
        POST "damage/delete" ["Heal"] "bucket! key! versionId force=boolean",
            Empty => damage::DamageEntry;
        /// Lists the background jobs of all nodes.
        GET "jobs" ["Heal"], Empty => jobs::JobList;
        /// Pauses, resumes or throttles background jobs.
        POST "jobs" ["ConfigUpdate"], jobs::ControlChange => Empty;
    }

    "Nodes and updates" {
        /// Restarts, stops, freezes or unfreezes all nodes. Needs the matching action. Without
        /// `type=2` or `dry-run`, the response is empty.
        POST "service" ["ServiceRestart ServiceStop ServiceFreeze"]
            "action!=restart|stop|freeze|unfreeze type=2 dry-run=boolean confirm=boolean"
            "force=boolean", Empty => service::ServiceResponse;
        /// Returns the versions of the nodes and the current rollout.
        GET "update/status" ["ServerUpdate ServerInfo ServiceRestart"],
            Empty => update::UpdateStatus;
        /// Starts a rolling update. Takes a bundle of up to 512 MiB, its URL, or the version of an
        /// image. `confirm` accepts downtime. `force` skips offline nodes and availability checks.
        POST "update/start" ["ServerUpdate"]
            "updateURL image dry-run=boolean confirm=boolean force=boolean",
            Optional<Binary> => update::UpdateStatus;
        /// Returns to the previous release. The parameters are as for `update/start`.
        POST "update/rollback" ["ServerUpdate"]
            "updateURL image dry-run=boolean confirm=boolean force=boolean",
            Optional<Binary> => update::UpdateStatus;
        /// Starts a rolling update for a MinIO client. Without `type=2`, describes only one node.
        POST "update" ["ServerUpdate"] "updateURL type=2 dry-run=boolean",
            Empty => Either<update::ServerUpdateResponse, update::ServerUpdateResult>;
        /// Pauses the rollout after the current node.
        POST "update/pause" ["ServerUpdate"], Empty => update::UpdateStatus;
        /// Continues a paused or halted rollout.
        POST "update/resume" ["ServerUpdate"] "confirm=boolean force=boolean",
            Empty => update::UpdateStatus;
        /// Ends the rollout after the current node.
        POST "update/cancel" ["ServerUpdate"], Empty => update::UpdateStatus;
        /// Enables the formats of the running release, which rules out a rollback.
        POST "update/finalize" ["ServerUpdate"], Empty => update::UpdateStatus;
        /// Takes a node out of service.
        POST "node/drain" ["ServiceRestart"] "node! confirm=boolean force=boolean",
            Empty => update::UpdateStatus;
        /// Returns a node to service.
        POST "node/undrain" ["ServiceRestart"] "node!", Empty => update::UpdateStatus;
        /// Returns the state of the node CA on each node.
        GET "node-ca/status" ["ServerInfo"], Empty => node_ca::NodeCaStatus;
        /// Starts a rotation of the node CA. Returns 409 during a rotation. Only for root.
        POST "node-ca/rotate" [] "revokeSessions=boolean", Empty => node_ca::NodeCaStatus;
        /// Returns which nodes have the current cluster secret, and which have left with it.
        GET "secret/status" ["ServerInfo"], Empty => secret::SecretStatus;
        /// Replaces the cluster secret, root's secret key, the node CA, the session keys and the
        /// built-in master keys. Complete once `secret/status` reports it. Only for root.
        POST "secret/rotate" [],
            Encrypted<secret::RotateSecretRequest> => secret::RemainingCredentials;
    }

    "Layout" {
        /// Describes the drives and the progress of moves.
        GET "layout/status" ["ServerInfo Decommission"], Empty => layout::LayoutStatus;
        /// Registers spare or witness drives, and their nodes. Only for root.
        POST "layout/add" [], layout::LayoutAddition => Empty;
        /// Returns the effect of a change without making it.
        POST "layout/plan" ["Decommission"], layout::LayoutEdits => layout::LayoutPlan;
        /// Plans a change and starts its moves. Needs `force` if it lowers fault tolerance.
        POST "layout/apply" ["Decommission"] "force=boolean",
            layout::LayoutEdits => layout::LayoutPlan;
        /// Drops the remaining moves, or reverses a change of width.
        POST "layout/cancel" ["Decommission"], Empty => Empty;
        /// Removes unused drives permanently. With `force`, which only root may set, it removes
        /// offline drives that still hold data.
        POST "layout/remove" ["Decommission"] "force=boolean", layout::LayoutRemoval => Empty;
        /// Describes the parity of the stored objects.
        GET "parity/status" ["ServerInfo ConfigUpdate"], Empty => parity::ParityStatus;
        /// Starts to give all stored objects the configured parity. Needs `force` to lower it.
        POST "parity/apply" ["ConfigUpdate"] "force=boolean dry-run=boolean",
            Empty => parity::ParityPlan;
    }

    "Import from MinIO" {
        /// Describes the import of the MinIO drives that the deployment was started on.
        GET "import/status" ["ConfigUpdate"], Empty => import::ImportStatus;
        /// Accepts the loss of what the status lists. `list` must be its current `listId`.
        POST "import/accept" ["ConfigUpdate"] "list!", Empty => Empty;
        /// Starts another pass. Once clients are served, it keeps their changes.
        POST "import/repeat" ["ConfigUpdate"] "apply-lifecycle=boolean accept-differences=boolean",
            Empty => Empty;
        /// Starts to delete MinIO's files. If something is missing, `discard` must be the `listId`.
        POST "import/free" ["ConfigUpdate"] "discard", Empty => Empty;
    }

    "Decommission and rebalance" {
        /// Describes all drive groups as pools.
        GET "pools/list" ["ServerInfo Decommission"], Empty => Vec<pools::PoolStatus>;
        /// Describes a drive group.
        GET "pools/status" ["ServerInfo Decommission"] "pool!", Empty => pools::PoolStatus;
        /// Drains a drive group, and changes the width if the remaining drives need that.
        POST "pools/decommission" ["Decommission"] "pool!", Empty => Empty;
        /// Returns a draining or drained group to service.
        POST "pools/cancel" ["Decommission"] "pool!", Empty => Empty;
        /// Applies a layout plan without edits.
        POST "rebalance/start" ["Rebalance"], Empty => pools::RebalanceStarted;
        /// Returns the progress of rebalancing.
        GET "rebalance/status" ["Rebalance"], Empty => pools::RebalanceStatus;
        /// Drops the remaining moves. Fails during a drain or a change of width.
        POST "rebalance/stop" ["Rebalance"], Empty => Empty;
    }

    "Master keys" {
        /// Returns the state of the key source.
        GET "kms/v1/status" ["kms:Status"], Empty => kms::KmsStatus;
        /// Counts this node's requests to the key source.
        GET "kms/v1/metrics" ["kms:Metrics"], Empty => kms::KmsMetrics;
        /// Lists the KMS routes.
        GET "kms/v1/apis" ["kms:API"], Empty => Vec<kms::KmsRoute>;
        /// Returns the server's version.
        GET "kms/v1/version" ["kms:Version"], Empty => kms::KmsVersion;
        /// Lists the master keys whose names start with a pattern.
        GET "kms/v1/key/list" ["kms:ListKeys"] "pattern", Empty => Vec<kms::MasterKeyInfo>;
        /// Creates a master key.
        POST "kms/v1/key/create" ["kms:CreateKey"] "key-id", Empty => Empty;
        /// Creates a new version of a master key.
        POST "kms/v1/key/rotate" ["kms:RotateKey"] "key-id", Empty => Empty;
        /// Tests encryption and decryption with a master key.
        GET "kms/v1/key/status" ["kms:KeyStatus"] "key-id", Empty => kms::MasterKeyStatus;
        /// Older form of `/minio/kms/v1/status`.
        POST "kms/status" ["KMSKeyStatus"], Empty => kms::KmsStatus;
        /// Older form of `/minio/kms/v1/key/create`.
        POST "kms/key/create" ["KMSCreateKey"] "key-id", Empty => Empty;
        /// Older form of `/minio/kms/v1/key/status`.
        GET "kms/key/status" ["KMSKeyStatus"] "key-id", Empty => kms::MasterKeyStatus;
    }

    "Batch jobs" {
        /// Starts a job that re-wraps object keys with the latest master key versions.
        POST "kms/rewrap" ["StartBatchJob"], Empty => batch::JobSummary;
        /// Starts a `keyrotate` job.
        POST "start-job" ["StartBatchJob"], Yaml => batch::JobSummary;
        /// Lists batch jobs.
        GET "list-jobs" ["ListBatchJobs"] "jobType", Empty => batch::JobList;
        /// Returns the progress of a batch job.
        GET "status-job" ["ListBatchJobs"] "jobId!", Empty => batch::JobStatus;
        /// Returns the definition of a batch job.
        GET "describe-job" ["DescribeBatchJob"] "jobId!", Empty => Yaml;
        /// Cancels a batch job.
        DELETE "cancel-job" ["CancelBatchJob"] "id!", Empty => NoContent;
    }

    "Diagnostics" {
        /// Streams trace events of the selected kinds. `err` selects failures, and `threshold` a
        /// minimum duration such as `100ms`.
        GET "trace" ["ServerTrace"]
            "err=boolean threshold all=boolean s3=boolean internal=boolean storage=boolean"
            "scanner=boolean healing=boolean rebalance=boolean bootstrap=boolean kms=boolean",
            Empty => Lines<diagnostics::TraceEntry>;
        /// Streams log lines, starting with the last `limit` of each node.
        GET "log" ["ConsoleLog"] "node limit=integer", Empty => Lines<diagnostics::LogEntry>;
        /// Streams `n` samples of node metrics, in the format of `mc support top`.
        GET "metrics" ["ServerInfo"]
            "types=integer n=integer interval hosts disks by-jobID by-host=boolean by-disk=boolean",
            Empty => Lines<Object>;
        /// Lists the keys that have been locked the longest.
        GET "top/locks" ["TopLocksInfo"] "count=integer", Empty => Vec<diagnostics::LockEntry>;
        /// Succeeds if none of the comma-separated paths is locked. Never breaks a lock.
        POST "force-unlock" ["ForceUnlock"] "paths", Empty => Empty;
        /// Returns a health report, in the format of `mc support diag`.
        GET "healthinfo" ["OBDInfo"] "anonymize=standard|strict", Empty => Lines<Object>;
        /// Alias of `healthinfo`.
        GET "obdinfo" ["OBDInfo"] "anonymize=standard|strict", Empty => Lines<Object>;
        /// Measures object writes and reads.
        POST "speedtest/object" ["OBDInfo"]
            "size=integer concurrent=integer duration autotune=boolean",
            Empty => SpeedTest<speed_test::ObjectSpeed>;
        /// Alias of `speedtest/object`.
        POST "speedtest" ["OBDInfo"] "size=integer concurrent=integer duration autotune=boolean",
            Empty => SpeedTest<speed_test::ObjectSpeed>;
        /// Measures the throughput of each drive.
        POST "speedtest/drive" ["OBDInfo"] "filesize=integer blocksize=integer serial=boolean",
            Empty => SpeedTest<speed_test::NodeDriveSpeed>;
        /// Measures the throughput between nodes.
        POST "speedtest/net" ["OBDInfo"] "duration", Empty => SpeedTest<speed_test::NetworkSpeed>;
        /// Discards the body, so that a client can measure its upload speed.
        POST "speedtest/client/devnull" ["BandwidthMonitor"], Optional<Binary> => Empty;
        /// Returns the server's overhead for that upload as `dur`, which is always 0.
        POST "speedtest/client/devnull/extratime" ["BandwidthMonitor"], Empty => Object;
        /// Profiles all nodes for a duration such as `10s`.
        POST "profile" ["Profiling"] "duration", Empty => Zip;
        /// Starts profiling. Returns `nodeName`, `success` and `error` for each node.
        POST "profiling/start" ["Profiling"], Empty => Vec<Object>;
        /// Stops profiling, and returns the profiles.
        GET "profiling/download" ["Profiling"], Empty => Zip;
        /// Returns each drive's records of an object, in the format of `mc support inspect`.
        /// `volume` is the bucket, and `file` the key.
        GET "inspect-data" ["InspectData"] "volume! file!", Empty => Binary;
        /// Like `GET inspect-data`, with the parameters in the body.
        POST "inspect-data" ["InspectData"], Form => Binary;
    }
};
