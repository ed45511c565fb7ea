//! The table of admin operations. `define.rs` gives the form of a row.
//!
//! A row needs a handler in the crate `admin`, which otherwise does not compile. After a change,
//! run `scripts/openapi`: the doc comments are the text of the OpenAPI document.

use std::collections::{BTreeMap, BTreeSet};
use std::time::Duration;

use s3_types::S3Error;
use serde_json::Value;

use super::body::{
    Binary, Either, Empty, Encrypted, Form, Json, Lines, NoContent, Optional, Text, Xml, Yaml, Zip,
};
use super::parameters::{
    AccountStatus, Anonymize, Arguments, Bucket, CautionFlag, CommaList, ControlFlags, Count,
    DaysAhead, Descriptor, ExplicitFlag, FormerUsers, Hidden, KeyTypes, LenientNumber, Name, Node,
    OrEmpty, OtherFlags, Parameter, Period, PrefixOrder, Presence, ProviderName, ProviderType,
    Realm, RolloutFlags, ServiceCommand, SessionRealm, Subpath, Unchecked, UsageGrouping, Verbatim,
    Version2,
};
use super::{OnNodes, Permission, Property, Request, Route, Target};
use crate::{
    access, access_keys as keys, advisor, audit, batch, buckets, bulk, config, damage, diagnostics,
    events, fault_map, heal, history, iam, iam_archive, import, info, jobs, kms, layout, lifecycle,
    links, node_ca, parity, pools, prefixes, replication, secret, service, speed_test, standby,
    tenants, update, usage,
};

type ByName<T> = BTreeMap<String, T>;
/// A policy, or a document that only `mc` reads.
type Object = ByName<Value>;
type SpeedTest<T> = Lines<Either<T, speed_test::SpeedTestError>>;

routes! { $
    "Users and groups" {
        /// Creates a user, or changes the secret key. Allowed on the caller's own account unless
        /// denied.
        AddUser { access_key "accessKey": Name } = PUT "add-user" AnyOf ["CreateUser"],
            Encrypted<Json<iam::AddUserRequest>> => Empty;
        /// Returns whether each candidate is a user's credential. Takes at most two for each user,
        /// and needs the right to set them.
        CheckSecretKeys = POST "check-secret-keys" AnyOf ["CreateUser"],
            Encrypted<Json<Vec<iam::SecretKeyCandidate>>> => Json<Vec<bool>>, ReadOnly;
        /// Deletes a user.
        RemoveUser { access_key "accessKey": Name } = DELETE "remove-user" AnyOf ["DeleteUser"],
            Empty => Empty;
        /// Lists all users, or those whose policies refer to a bucket.
        ListUsers { bucket: Option<Bucket> } = GET "list-users" AnyOf ["ListUsers"],
            Empty => Encrypted<Json<ByName<iam::UserInfo>>>;
        /// Describes a user. Allowed on the caller's own account unless denied.
        GetUser { access_key "accessKey": Name } = GET "user-info" AnyOf ["GetUser"],
            Empty => Json<iam::UserInfo>;
        /// Enables or disables a user. Needs the action that matches `status`.
        SetUserStatus { access_key "accessKey": Name, status: AccountStatus }
            = PUT "set-user-status" Selected ["EnableUser DisableUser"], Empty => Empty;
        /// Adds or removes members, or creates or deletes a group. Needs the action that matches
        /// `isRemove`.
        UpdateGroup = PUT "update-group-members" AnyOf ["AddUserToGroup RemoveUserFromGroup"],
            Json<iam::UpdateGroupRequest> => Empty;
        /// Describes a group.
        GetGroup { group: Name } = GET "group" AnyOf ["GetGroup"], Empty => Json<iam::GroupInfo>;
        /// Lists the names of all groups.
        ListGroups = GET "groups" AnyOf ["ListGroups"], Empty => Json<Vec<String>>;
        /// Enables or disables a group. Needs the action that matches `status`.
        SetGroupStatus { group: Name, status: AccountStatus }
            = PUT "set-group-status" Selected ["EnableGroup DisableGroup"], Empty => Empty;
        /// Changes the root credential. Only for root.
        RotateRoot = PUT "rotate-root" Root ["CreateUser"],
            Encrypted<Json<iam::RotateRootRequest>> => NoContent;
        /// Returns the caller's policy and buckets. Allowed unless a policy denies it.
        GetAccountInfo = GET "accountinfo" AnyOf ["s3:ListAllMyBuckets"],
            Empty => Json<iam::AccountInfo>, WithoutQuorum;
    }

    "Policies" {
        /// Creates or replaces a policy.
        AddPolicy { name: Name } = PUT "add-canned-policy" AnyOf ["CreatePolicy"],
            Json<Object> => Empty;
        /// Deletes a policy.
        RemovePolicy { name: Name } = DELETE "remove-canned-policy" AnyOf ["DeletePolicy"],
            Empty => Empty;
        /// Returns all policies, or those that refer to a bucket.
        ListPolicies { bucket: Option<Bucket> }
            = GET "list-canned-policies" AnyOf ["ListUserPolicies"], Empty => Json<ByName<Object>>;
        /// Returns for each built-in policy whether a stored policy replaces it.
        ListBuiltInPolicies = GET "built-in-policies" AnyOf ["ListUserPolicies"],
            Empty => Json<ByName<bool>>;
        /// Returns a policy. With `v=2`, the response also has its name and dates.
        GetPolicy { name: Name, with_dates "v": Version2 }
            = GET "info-canned-policy" AnyOf ["GetPolicy"],
            Empty => Either<iam::PolicyInfo, Object>;
        /// Replaces the policies of a user or group. `policyName` is a comma-separated list.
        SetPolicies {
            name "userOrGroup": Name, is_group "isGroup": ExplicitFlag,
            policies "policyName": CommaList
        } = PUT "set-user-or-group-policy" AnyOf ["AttachUserOrGroupPolicy"], Empty => Empty;
        /// Attaches policies to a user or group.
        AttachPolicies { realm: Realm }
            = POST "idp/{realm}/policy/attach"
            AnyOf ["UpdatePolicyAssociation AttachUserOrGroupPolicy"],
            Encrypted<Json<iam::PolicyAttachmentRequest>> =>
            Encrypted<Json<iam::PolicyAttachmentResponse>>;
        /// Detaches policies from a user or group.
        DetachPolicies { realm: Realm }
            = POST "idp/{realm}/policy/detach"
            AnyOf ["UpdatePolicyAssociation AttachUserOrGroupPolicy"],
            Encrypted<Json<iam::PolicyAttachmentRequest>> =>
            Encrypted<Json<iam::PolicyAttachmentResponse>>;
        /// Lists policy attachments.
        ListPolicyEntities {
            realm: Realm, users "user": BTreeSet<Name>, groups "group": BTreeSet<Name>,
            policies "policy": BTreeSet<Name>
        } = GET "idp/{realm}/policy-entities"
            AnyOfUnlessDenied ["ListGroups ListUsers ListUserPolicies"],
            Empty => Encrypted<Json<iam::PolicyEntities>>;
        /// Checks an identity policy, or the policy for a bucket. Needs no permission.
        ValidatePolicy { bucket: Option<Bucket> } = POST "validate-policy" Anyone [],
            Json<Object> => Json<access::PolicyValidation>, ReadOnly, WithoutQuorum;
        /// Returns the caller's identity, cluster-wide actions, buckets and prefixes. Needs no
        /// permission.
        DescribeCaller = GET "whoami" Anyone [], Empty => Json<access::CallerInfo>, WithoutQuorum;
        /// Decides up to 200 hypothetical requests of the caller. Needs no permission.
        CheckAccess = POST "access/check" Anyone [], Json<access::AccessCheckRequest> =>
            Json<access::AccessCheckResponse>, ReadOnly, WithoutQuorum;
        /// Explains the decision on a hypothetical request. Needs no permission for the caller's
        /// own requests.
        ExplainAccess = POST "access/explain" Anyone [],
            Json<access::ExplainRequest> => Json<access::Explanation>, ReadOnly, WithoutQuorum;
        /// Lists the actions that can be checked or explained. Needs no permission.
        ListActions = GET "access/actions" Anyone [], Empty => Json<Vec<String>>, WithoutQuorum;
        /// Lists the actions that may succeed in a folder, or without `bucket` on a new bucket, for
        /// a user interface to offer. Needs no permission.
        ListAccessHints { bucket: Option<Bucket>, prefix: OrEmpty } = GET "access/hints" Anyone [],
            Empty => Json<Vec<String>>, WithoutQuorum;
        /// Lists the users who can access a bucket. Needs all of the actions.
        ListBucketAccess { bucket: Bucket }
            = GET "access/bucket" AnyOf ["ListUsers"] + ["GetUser GetPolicy"],
            Empty => Json<access::BucketAccessList>, WithoutQuorum;
    }

    "Access keys and sessions" {
        /// Creates a service account. Allowed on the caller's own account unless denied.
        AddServiceAccount = PUT "add-service-account" AnyOf ["CreateServiceAccount"],
            Encrypted<Json<keys::AddServiceAccountRequest>> =>
            Encrypted<Json<keys::AddServiceAccountResponse>>;
        /// Alias of `add-service-account`.
        AddLdapServiceAccount = PUT "idp/ldap/add-service-account" AnyOf ["CreateServiceAccount"],
            Encrypted<Json<keys::AddServiceAccountRequest>> =>
            Encrypted<Json<keys::AddServiceAccountResponse>>;
        /// Changes a service account. Allowed on the caller's own account unless denied.
        UpdateServiceAccount { access_key "accessKey": Name }
            = POST "update-service-account" AnyOf ["UpdateServiceAccount"],
            Encrypted<Json<keys::UpdateServiceAccountRequest>> => NoContent;
        /// Deletes a service account. Allowed on the caller's own account unless denied.
        RemoveServiceAccount { access_key "accessKey": Name }
            = DELETE "delete-service-account" AnyOf ["RemoveServiceAccount"], Empty => NoContent;
        /// Describes a service account. Allowed on the caller's own account unless denied.
        GetServiceAccount { access_key "accessKey": Name }
            = GET "info-service-account" AnyOf ["ListServiceAccounts"],
            Empty => Encrypted<Json<keys::AccessKeyInfo>>;
        /// Describes a service account or an STS session.
        GetAccessKey { access_key "accessKey": Name }
            = GET "info-access-key" AnyOf ["ListServiceAccounts"],
            Empty => Encrypted<Json<keys::AccessKeyInfo>>;
        /// Describes an STS session.
        GetSession { access_key "accessKey": Name }: OnNodes
            = GET "temporary-account-info" AnyOf ["ListTemporaryAccounts"],
            Empty => Encrypted<Json<keys::AccessKeyInfo>>;
        /// Lists the service accounts of a user, by default the caller. Allowed on the caller's own
        /// account unless denied.
        ListServiceAccounts { user: Option<Name> }
            = GET "list-service-accounts" AnyOf ["ListServiceAccounts"],
            Empty => Encrypted<Json<keys::ServiceAccountList>>;
        /// Lists access keys by user. `all` needs `admin:ListUsers` in addition.
        ListAccessKeys { users: BTreeSet<Name>, all: bool, types "listType": KeyTypes }
            = GET "list-access-keys-bulk" Selected ["ListUsers ListServiceAccounts"],
            Empty => Encrypted<Json<ByName<keys::UserKeys>>>;
        /// Lists the access keys of an LDAP user. Allowed on the caller's own account unless
        /// denied.
        ListLdapUserKeys { user "userDN": Name, types "listType": KeyTypes }
            = GET "idp/ldap/list-access-keys" AnyOf ["ListServiceAccounts"],
            Empty => Encrypted<Json<keys::UserKeys>>;
        /// Lists access keys by LDAP user. `all` needs `admin:ListUsers` in addition.
        ListLdapKeys { users "userDNs": BTreeSet<Name>, all: bool, types "listType": KeyTypes }
            = GET "idp/ldap/list-access-keys-bulk" Selected ["ListUsers ListServiceAccounts"],
            Empty => Encrypted<Json<ByName<keys::UserKeys>>>;
        /// Lists access keys by OIDC provider and user. `all` needs `admin:ListUsers` in addition.
        ListOidcKeys {
            provider "configName": Option<String>, all_providers "allConfigs": bool,
            users: BTreeSet<String>, all: bool, types "listType": KeyTypes
        } = GET "idp/openid/list-access-keys-bulk" Selected ["ListUsers ListServiceAccounts"],
            Empty => Encrypted<Json<Vec<keys::OidcProviderKeys>>>;
        /// Accepts the changed issuer of an OIDC provider, and keeps or removes the access keys and
        /// grants of the former issuer's users.
        RebindIssuer { provider "configName": OrEmpty, users: FormerUsers }
            = POST "idp/openid/rebind" AnyOf ["ConfigUpdate"], Empty => NoContent;
        /// Revokes all STS sessions of a user, or those of one type.
        RevokeSessions {
            realm: SessionRealm, user: Option<String>,
            revoke_type "tokenRevokeType": Option<String>, all_types "fullRevoke": bool
        } = POST "revoke-tokens/{realm}" AnyOf ["RemoveServiceAccount"], Empty => NoContent;
    }

    "Share links" {
        /// Creates a share link. Allowed unless a policy denies it.
        CreateLink = POST "share-links" AnyOf ["CreateServiceAccount"],
            Json<links::CreateLinkRequest> => Encrypted<Json<links::CreatedLink>>;
        /// Lists share links, by default the caller's. Allowed on the caller's own account unless
        /// denied. `all` needs `admin:ListUsers` in addition.
        ListLinks { users "user": BTreeSet<Name>, all: bool }
            = GET "share-links" AnyOf ["ListServiceAccounts"] + ["ListUsers"],
            Empty => Json<links::LinkList>;
        /// Revokes a share link. Allowed on the caller's own account unless denied.
        RevokeLink { id: Unchecked } = DELETE "share-links" AnyOf ["RemoveServiceAccount"],
            Empty => NoContent;
        /// Describes the share link whose credential signed the request.
        DescribeOwnLink = GET "share-links/self" Link [],
            Empty => Json<links::SharedResource>, WithoutQuorum, Unmetered;
    }

    "Settings" {
        /// Returns the settings of a subsystem or target.
        GetSettings { key: Unchecked } = GET "get-config-kv" AnyOf ["ConfigUpdate"],
            Empty => Encrypted<Text>, DuringImport;
        /// Changes settings. Each line is `SUBSYSTEM[:TARGET] KEY=VALUE...`. Like every change of the
        /// settings, it needs `force` to lower a parity.
        SetSettings { force: bool } = PUT "set-config-kv" AnyOf ["ConfigUpdate"],
            Encrypted<Text> => Empty, LargeBody, DuringImport;
        /// Checks a body of `set-config-kv`. Stores nothing and contacts no external service.
        ValidateSettings = POST "validate-config-kv" AnyOf ["ConfigUpdate"],
            Encrypted<Text> => Empty, ReadOnly, LargeBody;
        /// Resets settings. Each line is `SUBSYSTEM[:TARGET] [KEY...]`.
        ResetSettings { force: bool } = DELETE "del-config-kv" AnyOf ["ConfigUpdate"],
            Encrypted<Text> => Empty, DuringImport;
        /// Describes the subsystems, or the keys of one. `env` selects the names of the environment
        /// variables.
        GetSettingsHelp { subsystem "subSys": OrEmpty, key: OrEmpty, env: Presence }
            = GET "help-config-kv" AnyOf ["ConfigUpdate"],
            Empty => Json<config::ConfigHelp>, DuringImport;
        /// Lists revisions of the settings. A negative `count` selects all.
        ListSettingsHistory { count: LenientNumber }
            = GET "list-config-history-kv" AnyOf ["ConfigUpdate"],
            Empty => Encrypted<Json<Vec<config::ConfigHistoryEntry>>>;
        /// Deletes one revision, or `all`.
        ClearSettingsHistory { id "restoreId": Unchecked }
            = DELETE "clear-config-history-kv" AnyOf ["ConfigUpdate"], Empty => Empty;
        /// Restores a revision of the settings.
        RestoreSettings { id "restoreId": Unchecked, force: bool }
            = PUT "restore-config-history-kv" AnyOf ["ConfigUpdate"], Empty => Empty;
        /// Exports all settings.
        ExportSettings = GET "config" AnyOf ["ConfigUpdate"],
            Empty => Encrypted<Text>, DuringImport;
        /// Replaces all settings.
        ImportSettings { force: bool } = PUT "config" AnyOf ["ConfigUpdate"],
            Encrypted<Text> => Empty, LargeBody, DuringImport;
        /// Lists identity providers.
        ListProviders { kind "type": ProviderType }
            = GET "idp-config/{type}" AnyOf ["ConfigUpdate"],
            Empty => Encrypted<Json<Vec<config::IdpSummary>>>;
        /// Returns the settings of an identity provider.
        GetProvider { kind "type": ProviderType, name: ProviderName }
            = GET "idp-config/{type}/{name}" AnyOf ["ConfigUpdate"],
            Empty => Encrypted<Json<config::IdpConfig>>;
        /// Adds an identity provider. The body has `KEY=VALUE` pairs.
        AddProvider { kind "type": ProviderType, name: ProviderName }
            = PUT "idp-config/{type}/{name}" AnyOf ["ConfigUpdate"], Encrypted<Text> => Empty;
        /// Changes an identity provider. The body has `KEY=VALUE` pairs.
        UpdateProvider { kind "type": ProviderType, name: ProviderName }
            = POST "idp-config/{type}/{name}" AnyOf ["ConfigUpdate"], Encrypted<Text> => Empty;
        /// Removes an identity provider.
        RemoveProvider { kind "type": ProviderType, name: ProviderName }
            = DELETE "idp-config/{type}/{name}" AnyOf ["ConfigUpdate"], Empty => Empty;
    }

    "Export and import" {
        /// Exports users, groups, policies and service accounts, with their secret keys.
        ExportIam = GET "export-iam" AnyOf ["ExportIAM"], Empty => Zip;
        /// Imports an IAM archive.
        ImportIam = PUT "import-iam" AnyOf ["ImportIAM"], Zip => Empty, LargeBody, OutlivesClient;
        /// Imports an IAM archive, and reports on each entry.
        ImportIamWithReport = PUT "import-iam-v2" AnyOf ["ImportIAM"],
            Zip => Json<iam_archive::IamImportReport>, LargeBody, OutlivesClient;
        /// Exports the configuration of one bucket, or of all.
        ExportBuckets { bucket: Option<String> }
            = GET "export-bucket-metadata" AnyOf ["ExportBucketMetadata"], Empty => Zip;
        /// Imports the configuration of one bucket, or of all.
        ImportBuckets { bucket: Option<String> }
            = PUT "import-bucket-metadata" AnyOf ["ImportBucketMetadata"],
            Zip => Json<buckets::BucketImportReport>, LargeBody, OutlivesClient;
    }

    "Buckets and tenants" {
        /// Returns the quota of a bucket.
        GetQuota { bucket: String, with_usage "usage": bool }
            = GET "get-bucket-quota" AnyOf ["GetBucketQuota"], Empty => Json<buckets::BucketQuota>;
        /// Sets the quota of a bucket.
        SetQuota { bucket: String } = PUT "set-bucket-quota" AnyOf ["SetBucketQuota"],
            Json<buckets::BucketQuota> => Empty;
        /// Lists the quotas that span the buckets with one tag, and their use.
        ListTagQuotas = GET "tag-quotas" AnyOf ["GetBucketQuota"],
            Empty => Json<Vec<tenants::TagQuotaStatus>>;
        /// Returns the quota of a tag, given as `KEY=VALUE`, and its revision.
        GetTagQuota { tag: String } = GET "tag-quota" AnyOf ["GetBucketQuota"],
            Empty => Json<tenants::TagQuota>;
        /// Replaces the quota of a tag. One without limits removes it.
        SetTagQuota { tag: String } = PUT "tag-quota" AnyOf ["SetBucketQuota"],
            Json<tenants::TagQuota> => Empty;
        /// Returns the daily usage of the last 31 days, or between two days. `name` selects one
        /// bucket, user or tag key, `value` the tag's value, and `id` an earlier holder of the
        /// name. A caller who is neither allowed nor denied the action gets their own usage.
        GetUsageHistory {
            from: Verbatim, to: Verbatim, by: UsageGrouping, name: Verbatim, value: Verbatim,
            id: Verbatim
        }: OnNodes = GET "usage/history" AnyOf ["DataUsageInfo"],
            Empty => Json<usage::UsageHistory>;
        /// Returns the usage of a month, given as `YYYY-MM`, or of the current one. `tag` limits a
        /// report by tag to one key. A caller who is neither allowed nor denied the action gets
        /// their own usage.
        GetUsageReport { month: Verbatim, by: UsageGrouping, tag: Verbatim }
            = GET "usage/report" AnyOf ["DataUsageInfo"], Empty => Json<usage::UsageReport>;
        /// Returns that report as CSV.
        GetUsageCsv { month: Verbatim, by: UsageGrouping, tag: Verbatim }
            = GET "usage/csv" AnyOf ["DataUsageInfo"], Empty => Text;
        /// Returns what a lifecycle configuration of up to 256 KiB would change now, or in
        /// `days-ahead` days. Repeat with `nextMarker` until it is absent. Needs both actions.
        DryRunLifecycle { bucket: String, marker: Verbatim, days_ahead "days-ahead": DaysAhead }
            = POST "lifecycle/dry-run"
            AnyOf ["s3:PutLifecycleConfiguration"] + ["s3:ListBucketVersions"],
            Xml => Json<lifecycle::DryRunReport>, ReadOnly;
        /// Sums the keys that start with `prefix` by the next `/`. Streams the progress, and then
        /// the first `limit` prefixes (50 by default, at most 1,000) in the order `sort`. Each
        /// action is evaluated as for a recursive listing of `prefix`, and adds what that shows.
        GetPrefixUsage {
            bucket: Bucket, prefix: OrEmpty, sort: PrefixOrder, reverse: bool, limit: Count
        } = GET "prefix-usage"
            AnyOf ["s3:ListBucket s3:ListBucketVersions"] + ["s3:ListBucketMultipartUploads"],
            Empty => Lines<Json<prefixes::PrefixScanUpdate>>;
        /// Lists the busiest users.
        ListTopUsers: OnNodes = GET "top/users" AnyOf ["ServerInfo ConfigUpdate"],
            Empty => Json<tenants::ActivityReport>, WithoutQuorum;
        /// Lists the busiest buckets.
        ListTopBuckets = GET "top/buckets" AnyOf ["ServerInfo ConfigUpdate"],
            Empty => Json<tenants::ActivityReport>, WithoutQuorum;
        /// Returns all rate limits.
        ListRateLimits = GET "rate-limits" AnyOf ["ServerInfo ConfigUpdate"],
            Empty => Json<tenants::RateLimits>, WithoutQuorum;
        /// Returns the rate limit that is set for either a user or a bucket, and its revision.
        GetRateLimit { user: Verbatim, bucket: Verbatim } = GET "rate-limit" AnyOf ["ConfigUpdate"],
            Empty => Json<tenants::RateLimit>;
        /// Sets the rate limit of either a user or a bucket.
        SetRateLimit { user: Verbatim, bucket: Verbatim }
            = PUT "rate-limits" AnyOf ["ConfigUpdate"], Json<tenants::RateLimit> => Empty;
        /// Removes the rate limit of either a user or a bucket.
        RemoveRateLimit { user: Verbatim, bucket: Verbatim }
            = DELETE "rate-limits" AnyOf ["ConfigUpdate"], Empty => Empty;
    }

    "Bulk jobs" {
        /// Starts a job that restores, deletes, copies or moves objects. It has the caller's S3
        /// permissions.
        StartBulkJob = POST "bulk-jobs" Anyone [],
            Json<bulk::BulkRequest> => Json<bulk::BulkJobStatus>;
        /// Returns one page of what a job would do, starting after the key `after`.
        PreviewBulkJob { after: OrEmpty } = POST "bulk-jobs/preview" Anyone [],
            Json<bulk::BulkRequest> => Json<bulk::BulkPreview>, ReadOnly;
        /// Lists the caller's jobs, or those of all users. Only `all` needs the action.
        ListBulkJobs { all: bool } = GET "bulk-jobs" Anyone [] + ["ListBatchJobs"],
            Empty => Json<bulk::BulkJobList>, WithoutQuorum;
        /// Returns the progress of a job. Another user's job needs `admin:ListBatchJobs`.
        GetBulkJob { id: Unchecked } = GET "bulk-jobs/status" Anyone [],
            Empty => Json<bulk::BulkJobStatus>, WithoutQuorum;
        /// Cancels a job. Another user's job needs `admin:CancelBatchJob`.
        CancelBulkJob { id: Unchecked } = POST "bulk-jobs/cancel" Anyone [],
            Empty => Json<bulk::BulkJobStatus>;
        /// Resumes a stopped or cancelled job of the caller.
        ResumeBulkJob { id: Unchecked, continue_on_error "continueOnError": bool }
            = POST "bulk-jobs/resume" Anyone [], Empty => Json<bulk::BulkJobStatus>;
    }

    "Notifications" {
        /// Returns the state and backlog of all targets, or of those that a bucket may use.
        GetEventStatus { bucket: Option<String> }: OnNodes
            = GET "events/status" AnyOf ["ServerInfo"],
            Empty => Json<events::EventStatus>, WithoutQuorum;
        /// Returns the state of the targets that the rules of a bucket name.
        GetBucketEventStatus { bucket: Bucket }
            = GET "events/bucket" AnyOf ["s3:GetBucketNotification"],
            Empty => Json<events::BucketEventStatus>;
        /// Lists up to 1,000 undelivered events of a target.
        ListEvents {
            arn: Unchecked, bucket: Verbatim, only_dead_letters "dead-letters": CautionFlag
        }: OnNodes = GET "events/list" AnyOf ["ConfigUpdate"], Empty => Json<events::EventList>;
        /// Queues the dead letters of a target again.
        RetryEvents {
            arn: Unchecked, bucket: Verbatim, only_dead_letters "dead-letters": Hidden<CautionFlag>
        } = POST "events/retry" AnyOf ["ConfigUpdate"], Empty => Json<events::RetryResult>;
        /// Discards the undelivered events that the parameters select.
        PurgeEvents {
            arn: Unchecked, bucket: Verbatim, only_dead_letters "dead-letters": CautionFlag
        } = POST "events/purge" AnyOf ["ConfigUpdate"], Empty => Json<events::PurgeResult>;
    }

    "Replication" {
        /// Lists the remote targets of a bucket.
        ListRemoteTargets { bucket: Bucket } = GET "list-remote-targets" AnyOf ["GetBucketTarget"],
            Empty => Json<Vec<replication::BucketTarget>>;
        /// Adds a remote target, and returns its ARN. With `update`, changes the fields of an
        /// existing target that the other flags select.
        SetRemoteTarget {
            bucket: Bucket, update: bool,
            fields "creds path bandwidth healthcheck kmskey": OtherFlags
        } = PUT "set-remote-target" AnyOf ["SetBucketTarget"],
            Encrypted<Json<replication::BucketTarget>> => Json<String>;
        /// Removes a remote target.
        RemoveRemoteTarget { bucket: Bucket, arn: Unchecked }
            = DELETE "remove-remote-target" AnyOf ["SetBucketTarget"], Empty => NoContent;
        /// Lists the versions that have not been replicated. `verbose` adds the replicated ones.
        ListUnreplicated {
            bucket: Bucket, prefix: OrEmpty, arn: OrEmpty, verbose: bool, skipped: bool
        } = POST "replication/diff" AnyOf ["ReplicationDiff"],
            Empty => Lines<Json<replication::DiffEntry>>, ReadOnly;
        /// Lists recent replication failures.
        ListReplicationFailures { bucket: Bucket, node: Option<String> }
            = GET "replication/mrf" AnyOf ["ReplicationDiff"],
            Empty => Lines<Json<replication::RecentFailure>>;
        /// Lists the storage tiers. There are none.
        ListTiers = GET "tier" AnyOf ["ListTier"], Empty => Json<Vec<Object>>;
        /// Returns the usage of storage tiers. There are none.
        GetTierUsage = GET "tier-stats" AnyOf ["ListTier"], Empty => Json<Vec<Object>>;
        /// Returns the peers of site replication. It is always off.
        GetSiteReplicationInfo = GET "site-replication/info" AnyOf ["SiteReplicationInfo"],
            Empty => Json<Object>;
        /// Returns the status of site replication. It is always off.
        GetSiteReplicationStatus = GET "site-replication/status" AnyOf ["SiteReplicationInfo"],
            Empty => Json<Object>;
        /// Returns the metadata of site replication. It is always off.
        GetSiteReplicationMetadata = GET "site-replication/metainfo" AnyOf ["SiteReplicationInfo"],
            Empty => Json<Object>;
    }

    "Standby site" {
        /// Describes the other site.
        GetStandbyStatus = GET "standby/status" AnyOf ["ServerInfo"],
            Empty => Json<standby::SiteStatus>, WithoutQuorum;
        /// Makes this site a standby, and returns a credential for its primary. Only for root.
        FollowPrimary = PUT "standby/follow" Root ["ConfigUpdate"],
            Json<standby::FollowRequest> => Encrypted<Json<replication::TargetCredentials>>;
        /// Starts copying to a standby, with the credential from `standby/follow`. Only for root.
        AddStandby = PUT "standby/add" Root ["ConfigUpdate"],
            Encrypted<Json<standby::AddStandbyRequest>> => Json<standby::SiteStatus>;
        /// Stores the primary's progress on the standby. Only for the credential from
        /// `standby/follow`.
        ReportProgress = PUT "standby/progress" Primary ["ConfigUpdate"],
            Json<Option<standby::SiteProgress>> => Json<standby::ProgressReceipt>;
        /// Deletes a bucket that only the standby has. The body is its name. Only for root.
        DiscardStandbyBucket = PUT "standby/discard" Root ["ConfigUpdate"],
            Json<String> => Json<standby::SiteStatus>;
        /// Makes this standby writable, and its primary read-only. A replaced primary needs
        /// `force`. `undo` ends a `standby/follow` without replacing the other site.
        PromoteStandby { force: bool, undo: bool } = PUT "standby/promote" AnyOf ["ConfigUpdate"],
            Empty => Json<standby::SiteStatus>;
        /// Stops copying to the standby.
        RemoveStandby = PUT "standby/remove" AnyOf ["ConfigUpdate"],
            Empty => Json<standby::SiteStatus>;
        /// Retries the versions that failed to copy.
        RetryStandby = PUT "standby/retry" AnyOf ["ConfigUpdate"],
            Empty => Json<standby::SiteStatus>;
    }

    "Status" {
        /// Describes the nodes and services.
        GetServerInfo = GET "info" AnyOf ["ServerInfo"],
            Empty => Json<info::ServerInfo>, WithoutQuorum, DuringImport;
        /// Describes the drives.
        GetStorageInfo = GET "storageinfo" AnyOf ["StorageInfo"],
            Empty => Json<info::StorageInfo>, WithoutQuorum, DuringImport;
        /// Returns the capacity, and the usage of each bucket.
        GetDataUsage = GET "datausageinfo" AnyOf ["DataUsageInfo"],
            Empty => Json<info::DataUsage>, WithoutQuorum;
        /// Lists the conditions that need attention.
        GetAdvice: OnNodes = GET "advisor" AnyOf ["ServerInfo"],
            Empty => Json<advisor::Report>, WithoutQuorum, DuringImport;
        /// Returns the fault-tolerance map. `node` and `drive` simulate failures. `bucket` and
        /// `key` mark the drives of an object, which needs `admin:InspectData` in addition.
        GetFaultMap {
            nodes "node": BTreeSet<String>, drives "drive": BTreeSet<String>, bucket: Verbatim,
            key: Verbatim
        } = GET "fault-tolerance" AnyOf ["ServerInfo"] + ["InspectData"],
            Empty => Json<fault_map::FaultMap>, WithoutQuorum, DuringImport;
        /// Returns the metrics of the last 60 to 86,400 seconds.
        GetMetricsHistory { seconds: Period, node: Option<String> }: OnNodes
            = GET "metrics-history" AnyOf ["ServerInfo Prometheus"],
            Empty => Json<history::MetricsHistory>, WithoutQuorum;
    }

    "Heal and background jobs" {
        /// Starts, polls or stops a heal job. `scope` is `BUCKET[/PREFIX]`, or empty for all
        /// buckets. With `clientToken`, returns the results since the previous poll.
        Heal {
            scope: Subpath, token "clientToken": Option<String>, force_start "forceStart": bool,
            force_stop "forceStop": bool
        }: OnNodes = POST "heal/{scope}" AnyOf ["Heal"],
            Optional<Json<heal::HealOptions>> => Either<heal::HealJob, heal::HealStatus>;
        /// Returns the progress of drive rebuilds.
        GetBackgroundHealStatus = POST "background-heal/status" AnyOf ["Heal"],
            Empty => Json<heal::BackgroundHealStatus>, ReadOnly;
        /// Lists lost and undecidable versions.
        ListDamage { bucket: Option<String>, prefix: OrEmpty, marker: Option<String> }
            = GET "damage/list" AnyOf ["Heal"], Empty => Json<damage::DamageList>;
        /// Discards a damaged version, and restores the previous one. `force` also discards a
        /// version that offline drives may still restore.
        RevertDamage {
            bucket: Unchecked, key: Unchecked, version "versionId": Option<String>, force: bool
        } = POST "damage/revert" AnyOf ["Heal"], Empty => Json<damage::DamageEntry>;
        /// Deletes a damaged version. `force` is as for `damage/revert`.
        DeleteDamage {
            bucket: Unchecked, key: Unchecked, version "versionId": Option<String>, force: bool
        } = POST "damage/delete" AnyOf ["Heal"], Empty => Json<damage::DamageEntry>;
        /// Lists the background jobs of all nodes. Each of the `operations` also needs the
        /// permission for its own status.
        ListJobs: OnNodes = GET "jobs" AnyOf ["Heal"],
            Empty => Json<jobs::JobList>, WithoutQuorum, DuringImport;
        /// Pauses, resumes or throttles background jobs.
        ControlJobs = POST "jobs" AnyOf ["ConfigUpdate"],
            Json<jobs::ControlChange> => Empty, DuringImport;
    }

    "Nodes and updates" {
        /// Restarts, stops, freezes or unfreezes all nodes. Needs the matching action. Without
        /// `type=2` or `dry-run`, the response is empty.
        ControlService {
            action: ServiceCommand, per_node "type": Version2,
            flags "dry-run confirm force": RolloutFlags
        }: OnNodes = POST "service" Selected ["ServiceRestart ServiceStop ServiceFreeze"],
            Empty => Json<service::ServiceResponse>, OutlivesClient, DuringImport;
        /// Returns the versions of the nodes and the current rollout.
        GetUpdateStatus { flags "": ControlFlags }
            = GET "update/status" AnyOf ["ServerUpdate ServerInfo ServiceRestart"],
            Empty => Json<update::UpdateStatus>, WithoutQuorum, OutlivesClient, DuringImport;
        /// Starts a rolling update. Takes a bundle of up to 512 MiB, its URL, or the version of an
        /// image. `confirm` accepts downtime. `force` skips offline nodes and availability checks.
        StartUpdate {
            url "updateURL": Option<String>, image: Option<String>,
            flags "dry-run confirm force": RolloutFlags
        } = POST "update/start" AnyOf ["ServerUpdate"],
            Optional<Binary> => Json<update::UpdateStatus>, BundleBody, OutlivesClient;
        /// Returns to the previous release. The parameters are as for `update/start`.
        RollBackUpdate {
            url "updateURL": Option<String>, image: Option<String>,
            flags "dry-run confirm force": RolloutFlags
        } = POST "update/rollback" AnyOf ["ServerUpdate"],
            Optional<Binary> => Json<update::UpdateStatus>, BundleBody, OutlivesClient;
        /// Starts a rolling update for a MinIO client. Without `type=2`, describes only one node.
        StartMinioUpdate {
            url "updateURL": OrEmpty, image: Hidden<Option<String>>, per_node "type": Version2,
            flags "dry-run": RolloutFlags
        } = POST "update" AnyOf ["ServerUpdate"], Empty =>
            Either<update::ServerUpdateResponse, update::ServerUpdateResult>,
            BundleBody, OutlivesClient;
        /// Pauses the rollout after the current node.
        PauseUpdate { flags "": ControlFlags } = POST "update/pause" AnyOf ["ServerUpdate"],
            Empty => Json<update::UpdateStatus>, OutlivesClient;
        /// Continues a paused or halted rollout.
        ResumeUpdate { flags "confirm force": ControlFlags }
            = POST "update/resume" AnyOf ["ServerUpdate"],
            Empty => Json<update::UpdateStatus>, OutlivesClient;
        /// Ends the rollout after the current node.
        CancelUpdate { flags "": ControlFlags } = POST "update/cancel" AnyOf ["ServerUpdate"],
            Empty => Json<update::UpdateStatus>, OutlivesClient;
        /// Enables the formats of the running release, which rules out a rollback.
        FinalizeUpdate { flags "": ControlFlags } = POST "update/finalize" AnyOf ["ServerUpdate"],
            Empty => Json<update::UpdateStatus>, OutlivesClient;
        /// Takes a node out of service.
        DrainNode { node: Node, flags "confirm force": ControlFlags }
            = POST "node/drain" AnyOf ["ServiceRestart"],
            Empty => Json<update::UpdateStatus>, OutlivesClient;
        /// Returns a node to service.
        UndrainNode { node: Node, flags "": ControlFlags }
            = POST "node/undrain" AnyOf ["ServiceRestart"],
            Empty => Json<update::UpdateStatus>, OutlivesClient;
        /// Returns the state of the node CA on each node.
        GetNodeCaStatus = GET "node-ca/status" AnyOf ["ServerInfo"],
            Empty => Json<node_ca::NodeCaStatus>;
        /// Starts a rotation of the node CA. Returns 409 during a rotation. Only for root.
        RotateNodeCa { revoke_sessions "revokeSessions": bool }
            = POST "node-ca/rotate" Root ["ConfigUpdate"], Empty => Json<node_ca::NodeCaStatus>;
        /// Returns which nodes have the current cluster secret, and which have left with it.
        GetSecretStatus: OnNodes = GET "secret/status" AnyOf ["ServerInfo"],
            Empty => Json<secret::SecretStatus>;
        /// Replaces the cluster secret, root's secret key, the node CA, the session keys and the
        /// built-in master keys. Complete once `secret/status` reports it. Only for root.
        RotateSecret: OnNodes = POST "secret/rotate" Root ["ConfigUpdate"],
            Encrypted<Json<secret::RotateSecretRequest>> =>
            Json<secret::RemainingCredentials>, OutlivesClient;
    }

    "Layout" {
        /// Describes the drives and the progress of moves.
        GetLayoutStatus = GET "layout/status" AnyOf ["ServerInfo Decommission"],
            Empty => Json<layout::LayoutStatus>, WithoutQuorum, DuringImport;
        /// Registers spare or witness drives, and their nodes. Only for root.
        AddDrives = POST "layout/add" Root ["Decommission"],
            Json<layout::LayoutAddition> => Empty, DuringImport;
        /// Returns the effect of a change without making it.
        PlanLayout = POST "layout/plan" AnyOf ["Decommission"],
            Json<layout::LayoutEdits> => Json<layout::LayoutPlan>, DuringImport;
        /// Plans a change and starts its moves. Needs `force` if it lowers fault tolerance.
        ApplyLayout { force: bool } = POST "layout/apply" AnyOf ["Decommission"],
            Json<layout::LayoutEdits> => Json<layout::LayoutPlan>, DuringImport;
        /// Drops the remaining moves, or reverses a change of width.
        CancelLayout = POST "layout/cancel" AnyOf ["Decommission"], Empty => Empty, DuringImport;
        /// Removes unused drives permanently. With `force`, which only root may set, it removes
        /// offline drives that still hold data.
        RemoveDrives { force: bool } = POST "layout/remove" AnyOf ["Decommission"],
            Json<layout::LayoutRemoval> => Empty, DuringImport;
        /// Describes the parity of the stored objects.
        GetParityStatus = GET "parity/status" AnyOf ["ServerInfo ConfigUpdate"],
            Empty => Json<parity::ParityStatus>;
        /// Starts to give all stored objects the configured parity. Needs `force` to lower it.
        ApplyParity { force: bool, dry_run "dry-run": CautionFlag }
            = POST "parity/apply" AnyOf ["ConfigUpdate"], Empty => Json<parity::ParityPlan>;
    }

    "Import from MinIO" {
        /// Describes the import of the MinIO drives that the deployment was started on.
        GetImportStatus = GET "import/status" AnyOf ["ConfigUpdate"],
            Empty => Json<import::ImportStatus>, DuringImport;
        /// Accepts the loss of what the status lists. `list` must be its current `listId`.
        AcceptImport { list: Unchecked } = POST "import/accept" AnyOf ["ConfigUpdate"],
            Empty => Empty, DuringImport;
        /// Starts another pass. Once clients are served, it keeps their changes.
        RepeatImport {
            apply_lifecycle "apply-lifecycle": bool, accept_differences "accept-differences": bool
        } = POST "import/repeat" AnyOf ["ConfigUpdate"], Empty => Empty, DuringImport;
        /// Starts to delete MinIO's files. If something is missing, `discard` must be the `listId`.
        FreeImport { discard: OrEmpty } = POST "import/free" AnyOf ["ConfigUpdate"],
            Empty => Empty, DuringImport;
    }

    "Decommission and rebalance" {
        /// Describes all drive groups as pools.
        ListPools = GET "pools/list" AnyOf ["ServerInfo Decommission"],
            Empty => Json<Vec<pools::PoolStatus>>, WithoutQuorum;
        /// Describes a drive group.
        GetPool { pool: String } = GET "pools/status" AnyOf ["ServerInfo Decommission"],
            Empty => Json<pools::PoolStatus>;
        /// Drains a drive group, and changes the width if the remaining drives need that.
        Decommission { pool: String } = POST "pools/decommission" AnyOf ["Decommission"],
            Empty => Empty;
        /// Returns a draining or drained group to service.
        CancelDecommission { pool: String } = POST "pools/cancel" AnyOf ["Decommission"],
            Empty => Empty;
        /// Applies a layout plan without edits.
        StartRebalance = POST "rebalance/start" AnyOf ["Rebalance"],
            Empty => Json<pools::RebalanceStarted>;
        /// Returns the progress of rebalancing.
        GetRebalanceStatus = GET "rebalance/status" AnyOf ["Rebalance"],
            Empty => Json<pools::RebalanceStatus>;
        /// Drops the remaining moves. Fails during a drain or a change of width.
        StopRebalance = POST "rebalance/stop" AnyOf ["Rebalance"], Empty => Empty;
    }

    "Master keys" {
        /// Returns the state of the key source.
        GetKmsStatus = GET "kms/v1/status" AnyOf ["kms:Status"], Empty => Json<kms::KmsStatus>;
        /// Counts this node's requests to the key source.
        GetKmsMetrics = GET "kms/v1/metrics" AnyOf ["kms:Metrics"], Empty => Json<kms::KmsMetrics>;
        /// Lists the KMS routes.
        ListKmsRoutes = GET "kms/v1/apis" AnyOf ["kms:API"], Empty => Json<Vec<kms::KmsRoute>>;
        /// Returns the server's version.
        GetKmsVersion = GET "kms/v1/version" AnyOf ["kms:Version"], Empty => Json<kms::KmsVersion>;
        /// Lists the master keys whose names start with a pattern.
        ListMasterKeys { pattern: OrEmpty } = GET "kms/v1/key/list" AnyOf ["kms:ListKeys"],
            Empty => Json<Vec<kms::MasterKeyInfo>>;
        /// Creates a master key.
        CreateMasterKey { key "key-id": Option<String> }
            = POST "kms/v1/key/create" AnyOf ["kms:CreateKey"], Empty => Empty;
        /// Creates a new version of a master key.
        RotateMasterKey { key "key-id": Option<String> }
            = POST "kms/v1/key/rotate" AnyOf ["kms:RotateKey"], Empty => Empty;
        /// Tests encryption and decryption with a master key.
        ProbeMasterKey { key "key-id": Option<String> }
            = GET "kms/v1/key/status" AnyOf ["kms:KeyStatus"], Empty => Json<kms::MasterKeyStatus>;
        /// Older form of `/minio/kms/v1/status`.
        GetKmsStatusAsAdmin = POST "kms/status" AnyOf ["KMSKeyStatus"],
            Empty => Json<kms::KmsStatus>;
        /// Older form of `/minio/kms/v1/key/create`.
        CreateMasterKeyAsAdmin { key "key-id": Option<String> }
            = POST "kms/key/create" AnyOf ["KMSCreateKey"], Empty => Empty;
        /// Older form of `/minio/kms/v1/key/status`.
        ProbeMasterKeyAsAdmin { key "key-id": Option<String> }
            = GET "kms/key/status" AnyOf ["KMSKeyStatus"], Empty => Json<kms::MasterKeyStatus>;
    }

    "Batch jobs" {
        /// Starts a job that re-wraps object keys with the latest master key versions.
        StartRewrap = POST "kms/rewrap" AnyOf ["StartBatchJob"], Empty => Json<batch::JobSummary>;
        /// Starts a `keyrotate` job.
        StartBatchJob = POST "start-job" AnyOf ["StartBatchJob"], Yaml => Json<batch::JobSummary>;
        /// Lists batch jobs.
        ListBatchJobs { kind "jobType": OrEmpty } = GET "list-jobs" AnyOf ["ListBatchJobs"],
            Empty => Json<batch::JobList>;
        /// Returns the progress of a batch job.
        GetBatchJobStatus { id "jobId": Unchecked } = GET "status-job" AnyOf ["ListBatchJobs"],
            Empty => Json<batch::JobStatus>;
        /// Returns the definition of a batch job.
        DescribeBatchJob { id "jobId": Unchecked } = GET "describe-job" AnyOf ["DescribeBatchJob"],
            Empty => Yaml;
        /// Cancels a batch job.
        CancelBatchJob { id: Unchecked } = DELETE "cancel-job" AnyOf ["CancelBatchJob"],
            Empty => NoContent;
    }

    "Diagnostics" {
        /// Streams trace events of the selected kinds. `err` selects failures, and `threshold` a
        /// minimum duration such as `100ms`.
        StreamTrace {
            errors_only "err": bool, threshold: Option<Duration>,
            kinds "all s3 internal storage scanner healing rebalance bootstrap kms": OtherFlags
        } = GET "trace" AnyOf ["ServerTrace"],
            Empty => Lines<Json<diagnostics::TraceEntry>>, DuringImport;
        /// Streams log lines, starting with the last `limit` of each node.
        StreamLogs { node: Option<String>, limit: Option<u64> } = GET "log" AnyOf ["ConsoleLog"],
            Empty => Lines<Json<diagnostics::LogEntry>>, WithoutQuorum, DuringImport;
        /// Searches the changes and denials of all nodes, newest first. `user` is a user, a login
        /// name or an access key. `since` and `until` are RFC 3339 times. `limit` is at most 1,000.
        SearchAudit {
            bucket: Option<String>, key: Option<String>, prefix: Option<String>,
            user: Option<String>, address: Option<String>, request_id "request-id": Option<String>,
            kind: Option<String>, since: Option<String>, until: Option<String>,
            marker: Option<String>, limit: Option<u32>
        }: OnNodes = GET "audit/search" AnyOf ["ReadAuditHistory"],
            Empty => Json<audit::AuditPage>;
        /// Returns the size and the covered period of the audit history.
        GetAuditStatus = GET "audit/status" AnyOf ["ReadAuditHistory"],
            Empty => Json<audit::AuditStatus>;
        /// Verifies the hash chains of the audit history. Spaces precede the result while it runs.
        VerifyAudit = GET "audit/verify" AnyOf ["ReadAuditHistory"],
            Empty => Lines<Json<audit::AuditVerification>>;
        /// Streams `n` samples of node metrics, in the format of `mc support top`.
        StreamMetrics {
            types: Option<u32>, count "n": Option<u32>, interval: Option<Duration>,
            nodes "hosts": CommaList, drives "disks": CommaList, job "by-jobID": OrEmpty,
            by_node "by-host": bool, by_drive "by-disk": bool
        }: OnNodes = GET "metrics" AnyOf ["ServerInfo"],
            Empty => Lines<Json<Object>>, WithoutQuorum;
        /// Lists the keys that have been locked the longest.
        ListLocks { count: Count }: OnNodes = GET "top/locks" AnyOf ["TopLocksInfo"],
            Empty => Json<Vec<diagnostics::LockEntry>>;
        /// Succeeds if none of the comma-separated paths is locked. Never breaks a lock.
        ForceUnlock { paths: CommaList } = POST "force-unlock" AnyOf ["ForceUnlock"],
            Empty => Empty;
        /// Returns a health report, in the format of `mc support diag`.
        GetHealthInfo { anonymize: Anonymize } = GET "healthinfo" AnyOf ["OBDInfo"],
            Empty => Lines<Json<Object>>;
        /// Alias of `healthinfo`.
        GetObdInfo { anonymize: Anonymize } = GET "obdinfo" AnyOf ["OBDInfo"],
            Empty => Lines<Json<Object>>;
        /// Measures object writes and reads.
        TestObjects {
            size: Option<u64>, concurrency "concurrent": Option<u64>, duration: Option<Duration>,
            autotune: bool
        }: OnNodes = POST "speedtest/object" AnyOf ["OBDInfo"],
            Empty => SpeedTest<speed_test::ObjectSpeed>;
        /// Alias of `speedtest/object`.
        TestSpeed {
            size: Option<u64>, concurrency "concurrent": Option<u64>, duration: Option<Duration>,
            autotune: bool
        }: OnNodes = POST "speedtest" AnyOf ["OBDInfo"], Empty => SpeedTest<speed_test::ObjectSpeed>;
        /// Measures the throughput of each drive.
        TestDrives {
            size "filesize": Option<u64>, block_size "blocksize": Option<u64>, serial: bool
        }: OnNodes = POST "speedtest/drive" AnyOf ["OBDInfo"],
            Empty => SpeedTest<speed_test::NodeDriveSpeed>;
        /// Measures the throughput between nodes.
        TestNetwork { duration: Option<Duration> }: OnNodes
            = POST "speedtest/net" AnyOf ["OBDInfo"], Empty => SpeedTest<speed_test::NetworkSpeed>;
        /// Discards the body, so that a client can measure its upload speed.
        DiscardUpload = POST "speedtest/client/devnull" AnyOf ["BandwidthMonitor"],
            Optional<Binary> => Empty, DiscardsBody;
        /// Returns the server's overhead for that upload as `dur`, which is always 0.
        GetUploadOverhead = POST "speedtest/client/devnull/extratime" AnyOf ["BandwidthMonitor"],
            Empty => Json<Object>;
        /// Profiles all nodes for a duration such as `10s`.
        Profile { duration: Option<Duration> }: OnNodes = POST "profile" AnyOf ["Profiling"],
            Empty => Zip;
        /// Starts profiling. Returns `nodeName`, `success` and `error` for each node.
        StartProfiling = POST "profiling/start" AnyOf ["Profiling"], Empty => Json<Vec<Object>>;
        /// Stops profiling, and returns the profiles.
        StopProfiling = GET "profiling/download" AnyOf ["Profiling"], Empty => Zip;
        /// Returns each drive's records of an object, in the format of `mc support inspect`.
        /// `volume` is the bucket, and `file` the key.
        Inspect { bucket "volume": Unchecked, key "file": Unchecked }
            = GET "inspect-data" AnyOf ["InspectData"], Empty => Binary;
        /// Like `GET inspect-data`, with the parameters in the body.
        InspectWithForm = POST "inspect-data" AnyOf ["InspectData"], Form => Binary;
    }
}
