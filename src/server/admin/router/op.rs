//! Admin API operations: routing, query parameters and required permissions.

use std::collections::BTreeSet;

use auth::{Action, Resource, normalize_name};
use cluster_state::{AssignMode, PolicyTarget, State};
use http::Method;
use kms::Keyring;
use s3_types::{ErrorCode, Query, S3Error};
use types::BucketName;

use crate::buckets::bulk_jobs::BulkOp;
use crate::buckets::remote_targets::ReplicationOp;
use crate::cluster::standby::StandbyOp;
use crate::cluster::tenants::TenantOp;
use crate::config::ConfigOp;
use crate::iam::access::AccessOp;
use crate::iam::issuers::RebindRequest;
use crate::iam::links::LinkOp;
use crate::iam::sessions::RevokeRequest;
use crate::iam::{
    AccountStatus, EntityFilter, KeyTypes, PolicyDetail, Realm, UserFilter, name_params,
};
use crate::kms::batch::JobOp;
use crate::kms::master_keys::KmsOp;
use crate::node_op::NodeOp;
use crate::node_op::heal::HealOp;
use crate::request::{parse_bucket, split_names};
use crate::router::cluster_op::ClusterOp;

/// Default limit for a request body, in bytes.
pub(crate) const BODY_MAX: usize = 262_272;

/// An admin operation with its parsed query parameters.
#[derive(Debug, PartialEq, Eq)]
pub(crate) enum Op {
    AddUser(String),
    CheckSecretKeys,
    RemoveUser(String),
    /// Lists all users, or those whose policies refer to a bucket.
    ListUsers(Option<BucketName>),
    UserInfo(String),
    SetUserStatus(String, AccountStatus),
    AddPolicy(String),
    RemovePolicy(String),
    ListPolicies(Option<BucketName>),
    PolicyInfo(String, PolicyDetail),
    /// Replaces the policies of a user or group.
    SetPolicies(PolicyTarget, BTreeSet<String>),
    /// Attaches or detaches policies. The body names the user or group.
    ChangePolicies(Realm, AssignMode),
    PolicyEntities(Realm, EntityFilter),
    UpdateGroup,
    GroupInfo(String),
    ListGroups,
    SetGroupStatus(String, AccountStatus),
    /// The body names the parent user.
    AddServiceAccount,
    UpdateServiceAccount(String),
    RemoveServiceAccount(String),
    ServiceAccountInfo(String),
    /// `None` lists the caller's own service accounts.
    ListServiceAccounts(Option<String>),
    RevokeSessions(RevokeRequest),
    SessionInfo(String),
    /// Describes a service account or a session.
    AccessKeyInfo(String),
    /// Only root may do this, regardless of policies.
    RotateRoot,
    /// Lists the access keys of several users, grouped by user.
    ListKeysBulk(Realm, UserFilter, KeyTypes),
    /// Lists the access keys of the users of one OIDC provider, or of all providers.
    ListOidcKeys(Option<String>, UserFilter, KeyTypes),
    RebindIssuer(RebindRequest),
    /// Lists the access keys of an LDAP user.
    ListLdapKeys(String, KeyTypes),
    Access(AccessOp),
    Bulk(BulkOp),
    Links(LinkOp),
    Replication(ReplicationOp),
    Standby(StandbyOp),
    Tenants(TenantOp),
    MasterKeys(KmsOp),
    Jobs(JobOp),
    /// An operation on the deployment as a whole.
    Cluster(ClusterOp),
    /// An operation that the running node executes.
    Node(NodeOp),
}

/// The permission that an operation requires.
pub(crate) struct RequiredAccess {
    /// The caller must be allowed at least one of these actions.
    pub(crate) any_of: &'static [Action],
    /// Whether the caller acts on their own account, which is allowed unless explicitly denied.
    pub(crate) is_self_service: bool,
}

impl Op {
    /// Routes a request. `path` is the part after the API version. Returns `None` for an unknown
    /// route.
    pub(crate) fn parse(method: &Method, path: &str, query: &str) -> Result<Option<Self>, S3Error> {
        let query = Query::parse(query)?;
        if let Some(path) = path.strip_prefix("idp/") {
            return Self::parse_idp_route(method, path, &query);
        }
        if let Some(provider) = path.strip_prefix("revoke-tokens/") {
            return Ok(RevokeRequest::parse(method, provider, &query)?.map(Self::RevokeSessions));
        }
        if let Some(op) = AccessOp::parse(method, path, &query)? {
            return Ok(Some(Self::Access(op)));
        }
        if let Some(op) = BulkOp::parse(method, path, &query) {
            return Ok(Some(Self::Bulk(op)));
        }
        if let Some(op) = LinkOp::parse(method, path, &query) {
            return Ok(Some(Self::Links(op)));
        }
        let required = |name: &str| {
            let value = query.value(name).filter(|value| !value.is_empty());
            value
                .map(normalize_name)
                .ok_or(ErrorCode::XMinioAdminInvalidArgument)
        };
        let status = || match query.value("status") {
            Some("enabled") => Ok(AccountStatus::Enabled),
            Some("disabled") => Ok(AccountStatus::Disabled),
            _ => Err(ErrorCode::XMinioAdminInvalidArgument),
        };
        let bucket = || {
            let name = query.value("bucket").filter(|name| !name.is_empty());
            name.map(parse_bucket).transpose()
        };
        Ok(Some(match (method.as_str(), path) {
            ("PUT", "add-user") => Self::AddUser(required("accessKey")?),
            ("POST", "check-secret-keys") => Self::CheckSecretKeys,
            ("DELETE", "remove-user") => Self::RemoveUser(required("accessKey")?),
            ("GET", "list-users") => Self::ListUsers(bucket()?),
            ("GET", "user-info") => Self::UserInfo(required("accessKey")?),
            ("PUT", "set-user-status") => Self::SetUserStatus(required("accessKey")?, status()?),
            ("PUT", "add-canned-policy") => Self::AddPolicy(required("name")?),
            ("DELETE", "remove-canned-policy") => Self::RemovePolicy(required("name")?),
            ("GET", "list-canned-policies") => Self::ListPolicies(bucket()?),
            ("GET", "info-canned-policy") => {
                let detail = match query.value("v") {
                    Some("2") => PolicyDetail::WithDates,
                    _ => PolicyDetail::Document,
                };
                Self::PolicyInfo(required("name")?, detail)
            }
            ("PUT", "set-user-or-group-policy") => {
                Self::parse_set_policies(required("userOrGroup")?, &query)
            }
            ("PUT", "update-group-members") => Self::UpdateGroup,
            ("GET", "group") => Self::GroupInfo(required("group")?),
            ("GET", "groups") => Self::ListGroups,
            ("PUT", "add-service-account") => Self::AddServiceAccount,
            ("POST", "update-service-account") => {
                Self::UpdateServiceAccount(required("accessKey")?)
            }
            ("DELETE", "delete-service-account") => {
                Self::RemoveServiceAccount(required("accessKey")?)
            }
            ("GET", "info-service-account") => Self::ServiceAccountInfo(required("accessKey")?),
            ("GET", "info-access-key") => Self::AccessKeyInfo(required("accessKey")?),
            ("GET", "temporary-account-info") => Self::SessionInfo(required("accessKey")?),
            ("GET", "list-service-accounts") => Self::ListServiceAccounts(required("user").ok()),
            ("GET", "list-access-keys-bulk") => Self::ListKeysBulk(
                Realm::Builtin,
                UserFilter::parse(&query, "users"),
                KeyTypes::parse(&query)?,
            ),
            ("PUT", "rotate-root") => Self::RotateRoot,
            ("PUT", "set-group-status") => Self::SetGroupStatus(required("group")?, status()?),
            _ => return Self::parse_cluster_route(method, path, &query),
        }))
    }

    /// Parses a request to replace the policies of the user or group `name`.
    fn parse_set_policies(name: String, query: &Query) -> Self {
        let target = match query.value("isGroup") {
            Some("true") => PolicyTarget::Group(name),
            _ => PolicyTarget::User(name),
        };
        Self::SetPolicies(
            target,
            split_names(query.value("policyName").unwrap_or_default()),
        )
    }

    /// Parses the routes that do not manage users.
    fn parse_cluster_route(
        method: &Method,
        path: &str,
        query: &Query,
    ) -> Result<Option<Self>, S3Error> {
        if let Some(op) = NodeOp::parse(method, path, query)? {
            return Ok(Some(Self::Node(op)));
        }
        if let Some(op) = ReplicationOp::parse(method, path, query)? {
            return Ok(Some(Self::Replication(op)));
        }
        let keys = KmsOp::parse(method, path, query).map(Self::MasterKeys);
        let jobs = JobOp::parse(method, path, query).map(Self::Jobs);
        Ok(ClusterOp::parse(method, path, query)?
            .map(Self::Cluster)
            .or(keys)
            .or(StandbyOp::parse(method, path, query).map(Self::Standby))
            .or(TenantOp::parse(method, path, query)?.map(Self::Tenants))
            .or(jobs))
    }

    /// Parses the routes below `idp/`, each of which applies to one identity provider.
    fn parse_idp_route(
        method: &Method,
        path: &str,
        query: &Query,
    ) -> Result<Option<Self>, S3Error> {
        let (realm, path) = match path.split_once('/') {
            Some(("builtin", path)) => (Realm::Builtin, path),
            Some(("ldap", path)) => (Realm::Ldap, path),
            Some(("openid", "rebind")) if method == Method::POST => {
                return Ok(Some(Self::RebindIssuer(RebindRequest::parse(query)?)));
            }
            Some(("openid", "list-access-keys-bulk")) if method == Method::GET => {
                let only = query
                    .value("configName")
                    .filter(|name| !name.is_empty() && query.value("allConfigs") != Some("true"));
                let user_filter = UserFilter::parse_subjects(query);
                let key_types = KeyTypes::parse(query)?;
                return Ok(Some(Self::ListOidcKeys(
                    only.map(str::to_owned),
                    user_filter,
                    key_types,
                )));
            }
            _ => return Ok(None),
        };
        Ok(Some(match (method.as_str(), path) {
            ("POST", "policy/attach") => Self::ChangePolicies(realm, AssignMode::Attach),
            ("POST", "policy/detach") => Self::ChangePolicies(realm, AssignMode::Detach),
            ("GET", "policy-entities") => {
                let filter = EntityFilter {
                    users: name_params(query, "user"),
                    groups: name_params(query, "group"),
                    policies: name_params(query, "policy"),
                };
                Self::PolicyEntities(realm, filter)
            }
            _ if realm == Realm::Builtin => return Ok(None),
            ("PUT", "add-service-account") => Self::AddServiceAccount,
            ("GET", "list-access-keys") => {
                let user = query.value("userDN").filter(|user| !user.is_empty());
                let user = user.ok_or(ErrorCode::XMinioAdminInvalidArgument)?;
                Self::ListLdapKeys(normalize_name(user), KeyTypes::parse(query)?)
            }
            ("GET", "list-access-keys-bulk") => Self::ListKeysBulk(
                realm,
                UserFilter::parse(query, "userDNs"),
                KeyTypes::parse(query)?,
            ),
            _ => return Ok(None),
        }))
    }

    /// Returns the limit for the request body, in bytes.
    pub(crate) fn body_max(&self) -> usize {
        match self {
            Self::Cluster(task) => task.body_max().unwrap_or(BODY_MAX),
            _ => BODY_MAX,
        }
    }

    /// Returns the resource that policies are evaluated against.
    pub(crate) fn resource(&self, keyring: &Keyring) -> Resource {
        match self {
            Self::MasterKeys(op) => op.resource(keyring),
            Self::Replication(op) => Resource::Bucket(op.bucket.clone()),
            Self::Cluster(task) => task.bucket().map_or(Resource::Service, Resource::Bucket),
            Self::Node(op) => op.bucket().map_or(Resource::Service, Resource::Bucket),
            _ => Resource::Service,
        }
    }

    /// Returns the permission required of a caller with the given account name.
    pub(crate) fn required_access(&self, state: &State, account: &str) -> RequiredAccess {
        let any_of: &[Action] = match self {
            Self::AddUser(_) | Self::CheckSecretKeys | Self::RotateRoot => &[Action::CreateUser],
            Self::RemoveUser(_) => &[Action::DeleteUser],
            Self::ListUsers(_) => &[Action::ListUsers],
            Self::UserInfo(_) => &[Action::GetUser],
            Self::SetUserStatus(_, AccountStatus::Enabled) => &[Action::EnableUser],
            Self::SetUserStatus(_, AccountStatus::Disabled) => &[Action::DisableUser],
            Self::AddPolicy(_) => &[Action::CreatePolicy],
            Self::RemovePolicy(_) => &[Action::DeletePolicy],
            Self::ListPolicies(_) => &[Action::ListUserPolicies],
            Self::PolicyInfo(..) => &[Action::GetPolicy],
            Self::SetPolicies(..) => &[Action::AttachUserOrGroupPolicy],
            Self::ChangePolicies(..) => &[
                Action::UpdatePolicyAssociation,
                Action::AttachUserOrGroupPolicy,
            ],
            Self::PolicyEntities(..) => &[
                Action::ListGroups,
                Action::ListUsers,
                Action::ListUserPolicies,
            ],
            Self::UpdateGroup => &[Action::AddUserToGroup, Action::RemoveUserFromGroup],
            Self::GroupInfo(_) => &[Action::GetGroup],
            Self::ListGroups => &[Action::ListGroups],
            Self::SetGroupStatus(_, AccountStatus::Enabled) => &[Action::EnableGroup],
            Self::SetGroupStatus(_, AccountStatus::Disabled) => &[Action::DisableGroup],
            Self::AddServiceAccount => &[Action::CreateServiceAccount],
            Self::UpdateServiceAccount(_) => &[Action::UpdateServiceAccount],
            Self::RemoveServiceAccount(_) | Self::RevokeSessions(_) => {
                &[Action::RemoveServiceAccount]
            }
            Self::RebindIssuer(_) => &[Action::ConfigUpdate],
            Self::SessionInfo(_) => &[Action::ListTemporaryAccounts],
            Self::ServiceAccountInfo(_)
            | Self::AccessKeyInfo(_)
            | Self::ListServiceAccounts(_)
            | Self::ListLdapKeys(..)
            | Self::ListKeysBulk(_, UserFilter::Only(_), _)
            | Self::ListOidcKeys(_, UserFilter::Only(_), _) => &[Action::ListServiceAccounts],
            Self::ListKeysBulk(..) | Self::ListOidcKeys(..) => &[Action::ListUsers],
            Self::Access(AccessOp::ListBucketAccess(_)) => &[Action::ListUsers],
            Self::Access(_) | Self::Bulk(_) => &[Action::GetUser],
            Self::Links(op) => op.required_actions(),
            Self::Replication(op) => op.required_actions(),
            Self::Standby(op) => op.required_actions(),
            Self::Tenants(op) => op.required_actions(),
            Self::MasterKeys(op) => op.actions,
            Self::Jobs(op) => op.required_actions(),
            Self::Cluster(op) => op.required_actions(),
            Self::Node(op) => op.required_actions(),
        };
        RequiredAccess {
            any_of,
            is_self_service: self.needs_no_permission()
                || *self == Self::Node(NodeOp::AccountInfo)
                || self.is_self_service(state, account),
        }
    }

    /// Returns whether the operation changes nothing even if its method is POST.
    pub(crate) fn is_read_only_post(&self) -> bool {
        matches!(
            self,
            Self::Access(_)
                | Self::Bulk(BulkOp::Preview { .. })
                | Self::CheckSecretKeys
                | Self::Cluster(ClusterOp::Settings(ConfigOp::Validate))
                | Self::Node(NodeOp::BackgroundHealStatus)
                | Self::Node(NodeOp::DryRunLifecycle(..))
                | Self::Node(NodeOp::Heal(HealOp::Status(_)))
        ) || matches!(self, Self::Replication(op) if op.is_read_only_post())
    }

    /// Returns whether the operation has several steps, which a disconnect must not interrupt.
    pub(crate) fn outlives_client(&self) -> bool {
        matches!(
            self,
            Self::Cluster(ClusterOp::ImportIam(_) | ClusterOp::ImportBuckets(_))
                | Self::Node(NodeOp::Service(..) | NodeOp::Update(_) | NodeOp::RotateSecret)
        )
    }

    /// Returns whether every authenticated caller may send the request, whatever policies deny.
    pub(crate) fn needs_no_permission(&self) -> bool {
        match self {
            Self::Access(op) => !matches!(op, AccessOp::ListBucketAccess(_)),
            Self::Bulk(_) => true,
            _ => *self == Self::Links(LinkOp::DescribeSelf),
        }
    }

    fn is_self_service(&self, state: &State, account: &str) -> bool {
        // A service account has no self-service rights. Otherwise it could escape its policy by
        // creating a less restricted service account.
        let keys = &state.identities.service_accounts;
        let root = state.root.as_ref().map(|root| root.access_key.as_str());
        let is_own_key = |name: &String| {
            let key = keys.get(name);
            key.is_some_and(|key| key.owner.as_deref().or(root) == Some(account))
        };
        !keys.contains_key(account)
            && match self {
                Self::AddUser(name) | Self::UserInfo(name) => name == account,
                Self::UpdateServiceAccount(name)
                | Self::RemoveServiceAccount(name)
                | Self::ServiceAccountInfo(name)
                | Self::Links(LinkOp::Revoke(name))
                | Self::AccessKeyInfo(name) => is_own_key(name),
                Self::ListServiceAccounts(user)
                | Self::RevokeSessions(RevokeRequest::User(user, _)) => {
                    user.as_deref().is_none_or(|user| user == account)
                }
                Self::ListLdapKeys(user, _) => user == account,
                Self::ListKeysBulk(_, UserFilter::Only(users), _)
                | Self::Links(LinkOp::List(UserFilter::Only(users))) => {
                    users.iter().all(|user| user == account)
                }
                Self::Links(LinkOp::Create)
                | Self::AddServiceAccount
                | Self::RevokeSessions(RevokeRequest::OwnType) => true,
                _ => false,
            }
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    fn parse(method: Method, path: &str, query: &str) -> Result<Option<Op>, ErrorCode> {
        Op::parse(&method, path, query).map_err(|error| error.code)
    }

    #[test]
    fn parses_parameters_and_rejects_missing_ones() {
        let user = Op::AddUser("a+b c".to_owned());
        let parsed = parse(Method::PUT, "add-user", "accessKey=a%2Bb+c");
        assert_eq!(parsed, Ok(Some(user)));
        let old = "policyName=a,%20b,&userOrGroup=g&isGroup=true";
        let set = Op::SetPolicies(PolicyTarget::Group("g".to_owned()), split_names("a,b"));
        assert_eq!(
            parse(Method::PUT, "set-user-or-group-policy", old),
            Ok(Some(set))
        );
        let invalid = Err(ErrorCode::XMinioAdminInvalidArgument);
        for (path, query) in [
            ("add-user", ""),
            ("add-user", "accessKey="),
            ("set-user-status", "accessKey=a"),
            ("set-user-status", "accessKey=a&status=on"),
            ("set-user-or-group-policy", "policyName=a"),
        ] {
            assert_eq!(parse(Method::PUT, path, query), invalid, "{path}?{query}");
        }
    }

    #[test]
    fn unknown_routes_do_not_match() {
        for (method, path, query) in [
            (Method::PUT, "info", ""),
            (Method::GET, "add-user", "accessKey=a"),
            (Method::PUT, "add-user/", "accessKey=a"),
            (Method::POST, "idp/ldap/policy/set", ""),
        ] {
            assert_eq!(parse(method, path, query), Ok(None), "{path}?{query}");
        }
    }
}
