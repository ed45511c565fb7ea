//! The routes, parameters and permissions of the operations that `server-admin` executes.

pub(crate) mod damage;
pub(crate) mod diagnostics;
pub(crate) mod events;
pub(crate) mod heal;
pub(crate) mod import;
pub(crate) mod layout;
pub(crate) mod metrics;
pub(crate) mod monitoring;
pub(crate) mod speed_test;
pub(crate) mod trace;
pub(crate) mod update;

use std::collections::BTreeSet;

use admin_types::tenants::Scope;
use auth::Action;
use http::Method;
use notify::QueueAction;
use proto::node_control::ServiceAction;
use s3_types::{ErrorCode, Query, S3Error};
use types::BucketName;

use crate::node_op::damage::DamageOp;
use crate::node_op::diagnostics::DiagnosticOp;
use crate::node_op::events::BacklogOp;
use crate::node_op::heal::{HealOp, parse_heal};
use crate::node_op::import::ImportOp;
use crate::node_op::layout::LayoutOp;
use crate::node_op::monitoring::{FaultMapRequest, HistoryRequest};
use crate::node_op::update::{RolloutOptions, ServiceReply, UpdateOp, parse_options};
use crate::request::{invalid_argument, parse_bucket, split_names};

/// Parses a restart, stop, freeze or unfreeze request.
fn parse_service(query: &Query) -> Result<NodeOp, S3Error> {
    let action = match query.value("action") {
        Some("restart") => ServiceAction::Restart,
        Some("stop") => ServiceAction::Stop,
        Some("freeze") => ServiceAction::Freeze,
        Some("unfreeze") => ServiceAction::Unfreeze,
        _ => return Err(ErrorCode::XMinioAdminInvalidArgument.into()),
    };
    let reply = match query.value("dry-run") {
        Some("true") => ServiceReply::DryRun,
        _ if query.value("type") == Some("2") => ServiceReply::PerNode,
        _ => ServiceReply::Empty,
    };
    Ok(NodeOp::Service(action, reply, parse_options(query)?))
}

fn parse_dry_run(bucket: &str, query: &Query) -> Result<NodeOp, S3Error> {
    let marker = query.value("marker").map(str::to_owned);
    let days = query.value("days-ahead").unwrap_or("0").parse::<u32>();
    let days = days.map_err(|_| invalid_argument("days-ahead must be a number of days."))?;
    Ok(NodeOp::DryRunLifecycle(parse_bucket(bucket)?, marker, days))
}

/// An operation that needs the running node, with its parsed query parameters.
#[derive(Debug, PartialEq, Eq)]
pub enum NodeOp {
    /// Describes the caller's policy and accessible buckets.
    AccountInfo,
    /// Describes the nodes and services.
    ServerInfo,
    /// Describes the drives.
    StorageInfo,
    /// Returns the usage of each bucket.
    DataUsage,
    /// Returns the quota of a bucket.
    GetQuota {
        /// The bucket name.
        name: String,
        /// Whether to include the usage.
        with_usage: bool,
    },
    /// Evaluates the lifecycle rules in the body, from a marker on, a number of days from now.
    DryRunLifecycle(BucketName, Option<String>, u32),
    /// Returns the notification targets, or those that this bucket may use.
    EventStatus(Option<String>),
    /// Manages undelivered events.
    EventBacklog(BacklogOp),
    /// Collects diagnostics.
    Diagnostic(DiagnosticOp),
    /// Controls a manual heal job.
    Heal(HealOp),
    /// Manages damaged versions.
    Damage(DamageOp),
    /// Returns the progress of drive rebuilds.
    BackgroundHealStatus,
    /// Restarts, stops, freezes or unfreezes the nodes.
    Service(ServiceAction, ServiceReply, RolloutOptions),
    /// Controls a rollout.
    Update(UpdateOp),
    /// Lists at most this many locked keys.
    TopLocks(usize),
    /// Checks that none of these keys is locked.
    ForceUnlock(BTreeSet<String>),
    /// Shows or changes the layout.
    Layout(LayoutOp),
    /// Shows or controls the import of MinIO's drives.
    Import(ImportOp),
    /// Describes the parity of stored versions.
    ParityStatus,
    /// Gives all stored versions the configured parity.
    ApplyParity {
        /// Whether that may lower their parity.
        force: bool,
        /// Whether only the effect is returned.
        dry_run: bool,
    },
    /// Describes all drive groups, which MinIO's clients call pools.
    ListPools,
    /// Describes one drive group.
    PoolStatus(String),
    /// Starts (`true`) or cancels (`false`) decommissioning.
    Decommission(String, bool),
    /// Applies a layout plan without edits.
    StartRebalance,
    /// Returns the progress of rebalancing.
    RebalanceStatus,
    /// Drops the remaining moves of such a plan.
    StopRebalance,
    /// Starts a rotation of the node CA. Only root may do this.
    RotateNodeCa {
        /// Whether to also revoke all sessions.
        revoke_sessions: bool,
    },
    /// Returns the progress of that rotation.
    NodeCaStatus,
    /// Rotates the cluster secret, and the credentials that it protects. Only root may do this.
    RotateSecret,
    /// Returns the progress of that rotation.
    SecretStatus,
    /// Returns the findings of the advisor.
    Advisor,
    /// Returns the fault-tolerance map.
    FaultMap(FaultMapRequest),
    /// Returns recent metrics.
    MetricsHistory(HistoryRequest),
    /// Returns the busiest users or buckets.
    TopTenants(Scope),
    /// Returns the background jobs of all nodes.
    ListJobs,
    /// Pauses, resumes or throttles background jobs.
    ControlJobs,
}

/// Number of locks listed if the request has no `count`.
const DEFAULT_LOCK_COUNT: usize = 10;

impl NodeOp {
    /// Routes a request. Returns `None` for other routes.
    pub(crate) fn parse(
        method: &Method,
        path: &str,
        query: &Query,
    ) -> Result<Option<Self>, S3Error> {
        let bucket = || {
            let name = query.value("bucket").filter(|name| !name.is_empty());
            name.map(str::to_owned)
        };
        let backlog = |action| Self::EventBacklog(BacklogOp::parse(action, query));
        let required_bucket = || bucket().ok_or(ErrorCode::XMinioAdminInvalidArgument);
        let pool = || {
            let name = query.value("pool").filter(|name| !name.is_empty());
            let name = name.ok_or(ErrorCode::XMinioAdminInvalidArgument);
            name.map(str::to_owned)
        };
        if let Some(path) = path
            .strip_prefix("heal/")
            .filter(|_| method == Method::POST)
        {
            return Ok(Some(Self::Heal(parse_heal(path, query)?)));
        }
        if let Some(op) = UpdateOp::parse(method, path, query)? {
            return Ok(Some(Self::Update(op)));
        }
        if let Some(op) = DamageOp::parse(method, path, query)? {
            return Ok(Some(Self::Damage(op)));
        }
        if let Some(op) = ImportOp::parse(method, path, query) {
            return Ok(Some(Self::Import(op)));
        }
        if let Some(op) = LayoutOp::parse(method, path, query) {
            return Ok(Some(Self::Layout(op)));
        }
        Ok(Some(match (method.as_str(), path) {
            ("GET", "accountinfo") => Self::AccountInfo,
            ("GET", "info") => Self::ServerInfo,
            ("GET", "storageinfo") => Self::StorageInfo,
            ("GET", "datausageinfo") => Self::DataUsage,
            ("GET", "get-bucket-quota") => Self::GetQuota {
                name: required_bucket()?,
                with_usage: query.value("usage") == Some("true"),
            },
            ("POST", "lifecycle/dry-run") => parse_dry_run(&required_bucket()?, query)?,
            ("GET", "events/status") => Self::EventStatus(bucket()),
            ("GET", "events/list") => backlog(QueueAction::List),
            ("POST", "events/retry") => backlog(QueueAction::Retry),
            ("POST", "events/purge") => backlog(QueueAction::Purge),
            ("POST", "background-heal/status") => Self::BackgroundHealStatus,
            ("POST", "service") => parse_service(query)?,
            ("GET", "top/locks") => {
                let count = query.value("count").map(str::parse).transpose();
                let count = count.map_err(|_| ErrorCode::XMinioAdminInvalidArgument)?;
                Self::TopLocks(count.unwrap_or(DEFAULT_LOCK_COUNT))
            }
            ("POST", "force-unlock") => {
                Self::ForceUnlock(split_names(query.value("paths").unwrap_or_default()))
            }
            ("GET", "parity/status") => Self::ParityStatus,
            ("POST", "parity/apply") => Self::ApplyParity {
                force: query.value("force") == Some("true"),
                dry_run: query.value("dry-run").is_some_and(|value| value != "false"),
            },
            ("GET", "pools/list") => Self::ListPools,
            ("GET", "pools/status") => Self::PoolStatus(pool()?),
            ("POST", "pools/decommission") => Self::Decommission(pool()?, true),
            ("POST", "pools/cancel") => Self::Decommission(pool()?, false),
            ("POST", "rebalance/start") => Self::StartRebalance,
            ("GET", "rebalance/status") => Self::RebalanceStatus,
            ("POST", "rebalance/stop") => Self::StopRebalance,
            ("POST", "node-ca/rotate") => Self::RotateNodeCa {
                revoke_sessions: query.value("revokeSessions") == Some("true"),
            },
            ("GET", "node-ca/status") => Self::NodeCaStatus,
            ("POST", "secret/rotate") => Self::RotateSecret,
            ("GET", "secret/status") => Self::SecretStatus,
            ("GET", "advisor") => Self::Advisor,
            ("GET", "fault-tolerance") => Self::FaultMap(FaultMapRequest::parse(query)?),
            ("GET", "metrics-history") => Self::MetricsHistory(HistoryRequest::parse(query)?),
            ("GET", "jobs") => Self::ListJobs,
            ("POST", "jobs") => Self::ControlJobs,
            ("GET", "top/users") => Self::TopTenants(Scope::User),
            ("GET", "top/buckets") => Self::TopTenants(Scope::Bucket),
            _ => return Ok(DiagnosticOp::parse(method, path, query)?.map(Self::Diagnostic)),
        }))
    }

    /// Returns the actions of which the caller needs at least one.
    pub(crate) fn required_actions(&self) -> &'static [Action] {
        match self {
            Self::AccountInfo => &[Action::ListAllMyBuckets],
            Self::ServerInfo | Self::EventStatus(_) => &[Action::ServerInfo],
            Self::StorageInfo => &[Action::StorageInfo],
            Self::DataUsage => &[Action::DataUsageInfo],
            Self::GetQuota { .. } => &[Action::GetBucketQuota],
            Self::DryRunLifecycle(..) => &[Action::PutLifecycleConfiguration],
            Self::Diagnostic(op) => op.required_actions(),
            Self::Heal(_) | Self::BackgroundHealStatus | Self::Damage(_) => &[Action::Heal],
            Self::Update(op) => op.required_actions(),
            Self::Service(action, ..) => match action {
                ServiceAction::Restart => &[Action::ServiceRestart],
                ServiceAction::Stop => &[Action::ServiceStop],
                ServiceAction::Freeze | ServiceAction::Unfreeze => &[Action::ServiceFreeze],
            },
            Self::TopLocks(_) => &[Action::TopLocksInfo],
            Self::ForceUnlock(_) => &[Action::ForceUnlock],
            Self::Layout(LayoutOp::Status) => &[Action::ServerInfo, Action::Decommission],
            Self::Layout(_) => &[Action::Decommission],
            Self::ListPools | Self::PoolStatus(_) => &[Action::ServerInfo, Action::Decommission],
            Self::Decommission(..) => &[Action::Decommission],
            Self::StartRebalance | Self::RebalanceStatus | Self::StopRebalance => {
                &[Action::Rebalance]
            }
            Self::EventBacklog(_) | Self::RotateNodeCa { .. } | Self::RotateSecret => {
                &[Action::ConfigUpdate]
            }
            Self::Advisor | Self::NodeCaStatus | Self::SecretStatus | Self::FaultMap(_) => {
                &[Action::ServerInfo]
            }
            Self::MetricsHistory(_) => &[Action::ServerInfo, Action::Prometheus],
            Self::ListJobs => &[Action::Heal],
            Self::ParityStatus => &[Action::ServerInfo, Action::ConfigUpdate],
            Self::ControlJobs | Self::ApplyParity { .. } | Self::Import(_) => {
                &[Action::ConfigUpdate]
            }
            Self::TopTenants(_) => &[Action::ServerInfo, Action::ConfigUpdate],
        }
    }

    /// Returns the only bucket that the request affects, if policies can limit it to buckets.
    pub(crate) fn bucket(&self) -> Option<BucketName> {
        match self {
            Self::GetQuota { name, .. } => BucketName::parse(name).ok(),
            Self::DryRunLifecycle(name, ..) => Some(name.clone()),
            _ => None,
        }
    }
}

#[cfg(test)]
mod tests {
    use super::heal::HealScope;
    use super::*;

    fn parse(method: Method, path: &str, query: &str) -> Result<Option<NodeOp>, ErrorCode> {
        let query = Query::parse(query).unwrap();
        NodeOp::parse(&method, path, &query).map_err(|error| error.code)
    }

    #[test]
    fn parses_heal_start_status_and_stop() {
        let scope = |bucket: Option<&str>, prefix: &str| HealScope {
            bucket: bucket.map(str::to_owned),
            prefix: prefix.to_owned(),
        };
        let start = |scope, force| HealOp::Start { scope, force };
        for (path, query, expected) in [
            ("heal/", "", start(scope(None, ""), false)),
            (
                "heal/b",
                "forceStart=true",
                start(scope(Some("b"), ""), true),
            ),
            (
                "heal/b/a%20b/c",
                "clientToken=",
                start(scope(Some("b"), "a b/c"), false),
            ),
            ("heal/b/", "clientToken=t", HealOp::Status("t".to_owned())),
            (
                "heal/b/",
                "clientToken=t&forceStop=true",
                HealOp::Stop(scope(Some("b"), "")),
            ),
        ] {
            let parsed = parse(Method::POST, path, query);
            assert_eq!(parsed, Ok(Some(NodeOp::Heal(expected))), "{path}?{query}");
        }
        assert_eq!(parse(Method::GET, "heal/", ""), Ok(None));
        assert_eq!(
            parse(Method::POST, "heal/%", ""),
            Err(ErrorCode::InvalidURI)
        );
    }

    #[test]
    fn parses_service_dry_run_and_response_format() {
        for (query, reply) in [
            ("action=stop", ServiceReply::Empty),
            ("action=stop&type=2", ServiceReply::PerNode),
            ("action=stop&type=2&dry-run=true", ServiceReply::DryRun),
            ("action=stop&dry-run=true", ServiceReply::DryRun),
            ("action=stop&type=2&dry-run=false", ServiceReply::PerNode),
        ] {
            let options = RolloutOptions {
                dry_run: reply == ServiceReply::DryRun,
                ..RolloutOptions::default()
            };
            let op = NodeOp::Service(ServiceAction::Stop, reply, options);
            assert_eq!(
                parse(Method::POST, "service", query),
                Ok(Some(op)),
                "{query}"
            );
        }
        let invalid = Err(ErrorCode::XMinioAdminInvalidArgument);
        assert_eq!(parse(Method::POST, "service", ""), invalid);
        assert_eq!(parse(Method::POST, "pools/decommission", "pool="), invalid);
    }
}
