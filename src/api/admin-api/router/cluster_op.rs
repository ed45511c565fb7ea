//! Admin operations on the deployment as a whole.

use std::collections::BTreeSet;

use auth::Action;
use http::Method;
use notify::QueueAction;
use s3_types::{ErrorCode, Query, S3Error, decode_path};
use types::BucketName;

use crate::buckets::{self, dry_run, quota};
use crate::cluster::damage::DamageRequest;
use crate::cluster::events::BacklogOp;
use crate::cluster::heal::{self, HealOp};
use crate::cluster::service::{self, ServiceReply};
use crate::cluster::update::{UpdateOp, parse_options};
use crate::cluster::{events, info, pools};
use crate::config::{self, idp};
use crate::context::AdminContext;
use crate::deployment::ServiceAction;
use crate::deployment::heal::HealScope;
use crate::deployment::rollout::RolloutOptions;
use crate::diagnostics::DiagnosticOp;
use crate::iam::import::{self, ImportResponse};
use crate::iam::{account, export};
use crate::request::{parse_bucket, split_names};
use crate::response::AdminResponse;
use crate::router::op::RequiredAccess;

/// Parses a restart, stop, freeze or unfreeze request.
fn parse_service(query: &Query) -> Result<ClusterOp, S3Error> {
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
    Ok(ClusterOp::Service(action, reply, parse_options(query)?))
}

fn parse_dry_run(bucket: &str, query: &Query) -> Result<ClusterOp, S3Error> {
    let marker = query.value("marker").map(str::to_owned);
    Ok(ClusterOp::DryRunLifecycle(parse_bucket(bucket)?, marker))
}

/// Parses a heal request. `path` is a bucket, optionally followed by a key prefix.
fn parse_heal(path: &str, query: &Query) -> Result<HealOp, S3Error> {
    let path = decode_path(path)?;
    let (bucket, prefix) = path.split_once('/').unwrap_or((&path, ""));
    let scope = HealScope {
        bucket: Some(bucket.to_owned()).filter(|bucket| !bucket.is_empty()),
        prefix: prefix.to_owned(),
    };
    let is_set = |name| query.value(name) == Some("true");
    let token = query.value("clientToken").filter(|token| !token.is_empty());
    Ok(match token {
        _ if is_set("forceStop") => HealOp::Stop(scope),
        Some(token) => HealOp::Status(token.to_owned()),
        None => HealOp::Start {
            scope,
            force: is_set("forceStart"),
        },
    })
}

/// A deployment-wide operation with its parsed query parameters.
#[derive(Debug, PartialEq, Eq)]
pub(crate) enum ClusterOp {
    /// Describes the caller's policy and accessible buckets.
    AccountInfo,
    ServerInfo,
    StorageInfo,
    DataUsage,
    GetQuota {
        name: String,
        with_usage: bool,
    },
    SetQuota(String),
    /// Evaluates the lifecycle rules in the body, from a marker on.
    DryRunLifecycle(BucketName, Option<String>),
    /// Returns the notification targets, or those that this bucket may use.
    EventStatus(Option<String>),
    EventBacklog(BacklogOp),
    Diagnostic(DiagnosticOp),
    /// Exports users, groups, policies and service accounts.
    ExportIam,
    ImportIam(ImportResponse),
    /// Exports the configuration of one bucket, or of all.
    ExportBuckets(Option<String>),
    ImportBuckets(Option<String>),
    Heal(HealOp),
    Damage(DamageRequest),
    BackgroundHealStatus,
    Service(ServiceAction, ServiceReply, RolloutOptions),
    Update(UpdateOp),
    /// Lists at most this many locked keys.
    TopLocks(usize),
    /// Checks that none of these keys is locked.
    ForceUnlock(BTreeSet<String>),
    ListPools,
    PoolStatus(String),
    /// Starts (`true`) or cancels (`false`) decommissioning.
    Decommission(String, bool),
    PreviewAbandon(String),
    AbandonPool(String),
    StartRebalance,
    RebalanceStatus,
    StopRebalance,
    Settings(config::ConfigOp),
    Providers(idp::IdpOp),
}

/// Maximum size of an uploaded archive, in bytes.
const ARCHIVE_MAX: usize = 16 << 20;
/// Number of locks listed if the request has no `count`.
const DEFAULT_LOCK_COUNT: usize = 10;

impl ClusterOp {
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
        if let Some(path) = path.strip_prefix("idp-config/") {
            return Ok(idp::IdpOp::parse(method, path)?.map(Self::Providers));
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
            ("PUT", "set-bucket-quota") => Self::SetQuota(required_bucket()?),
            ("POST", "lifecycle/dry-run") => parse_dry_run(&required_bucket()?, query)?,
            ("GET", "events/status") => Self::EventStatus(bucket()),
            ("GET", "events/list") => backlog(QueueAction::List),
            ("POST", "events/retry") => backlog(QueueAction::Retry),
            ("POST", "events/purge") => backlog(QueueAction::Purge),
            ("POST", "events/purge-selected") => backlog(QueueAction::Purge),
            ("GET", "export-iam") => Self::ExportIam,
            ("PUT", "import-iam") => Self::ImportIam(ImportResponse::StatusOnly),
            ("PUT", "import-iam-v2") => Self::ImportIam(ImportResponse::Report),
            ("GET", "export-bucket-metadata") => Self::ExportBuckets(bucket()),
            ("PUT", "import-bucket-metadata") => Self::ImportBuckets(bucket()),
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
            ("GET", "pools/list") => Self::ListPools,
            ("GET", "pools/status") => Self::PoolStatus(pool()?),
            ("POST", "pools/decommission") => Self::Decommission(pool()?, true),
            ("POST", "pools/cancel") => Self::Decommission(pool()?, false),
            ("GET", "pools/abandon") => Self::PreviewAbandon(pool()?),
            ("POST", "pools/abandon") => Self::AbandonPool(pool()?),
            ("POST", "rebalance/start") => Self::StartRebalance,
            ("GET", "rebalance/status") => Self::RebalanceStatus,
            ("POST", "rebalance/stop") => Self::StopRebalance,
            _ => match DiagnosticOp::parse(method, path, query)? {
                Some(op) => Self::Diagnostic(op),
                None => {
                    return Ok(config::ConfigOp::parse(method, path, query)?.map(Self::Settings));
                }
            },
        }))
    }

    /// Returns the permission that the operation requires.
    pub(crate) fn required_access(&self) -> RequiredAccess {
        let any_of: &[Action] = match self {
            Self::AccountInfo => &[Action::ListAllMyBuckets],
            Self::ServerInfo | Self::EventStatus(_) => &[Action::ServerInfo],
            Self::StorageInfo => &[Action::StorageInfo],
            Self::DataUsage => &[Action::DataUsageInfo],
            Self::GetQuota { .. } => &[Action::GetBucketQuota],
            Self::SetQuota(_) => &[Action::SetBucketQuota],
            Self::DryRunLifecycle(..) => &[Action::PutLifecycleConfiguration],
            Self::Diagnostic(op) => op.required_actions(),
            Self::ExportIam => &[Action::ExportIAM],
            Self::ImportIam(_) => &[Action::ImportIAM],
            Self::ExportBuckets(_) => &[Action::ExportBucketMetadata],
            Self::ImportBuckets(_) => &[Action::ImportBucketMetadata],
            Self::Heal(_) | Self::BackgroundHealStatus | Self::Damage(_) => &[Action::Heal],
            Self::Update(op) => op.required_actions(),
            Self::Service(action, ..) => match action {
                ServiceAction::Restart => &[Action::ServiceRestart],
                ServiceAction::Stop => &[Action::ServiceStop],
                ServiceAction::Freeze | ServiceAction::Unfreeze => &[Action::ServiceFreeze],
            },
            Self::TopLocks(_) => &[Action::TopLocksInfo],
            Self::ForceUnlock(_) => &[Action::ForceUnlock],
            Self::ListPools | Self::PoolStatus(_) => &[Action::ServerInfo, Action::Decommission],
            Self::Decommission(..) | Self::PreviewAbandon(_) | Self::AbandonPool(_) => {
                &[Action::Decommission]
            }
            Self::StartRebalance | Self::RebalanceStatus | Self::StopRebalance => {
                &[Action::Rebalance]
            }
            Self::Settings(_) | Self::Providers(_) | Self::EventBacklog(_) => {
                &[Action::ConfigUpdate]
            }
        };
        let is_self_service = *self == Self::AccountInfo;
        RequiredAccess {
            any_of,
            is_self_service,
        }
    }

    /// Returns the only bucket that the request affects, if policies can limit it to buckets.
    pub(crate) fn bucket(&self) -> Option<BucketName> {
        match self {
            Self::GetQuota { name, .. }
            | Self::SetQuota(name)
            | Self::ExportBuckets(Some(name))
            | Self::ImportBuckets(Some(name)) => BucketName::parse(name).ok(),
            Self::DryRunLifecycle(name, _) => Some(name.clone()),
            _ => None,
        }
    }

    /// Returns the limit for the request body, if it differs from the default.
    pub(crate) fn body_max(&self) -> Option<usize> {
        matches!(self, Self::ImportIam(_) | Self::ImportBuckets(_)).then_some(ARCHIVE_MAX)
    }

    pub(crate) async fn handle(self, ctx: &AdminContext) -> Result<AdminResponse, S3Error> {
        match self {
            Self::AccountInfo => account::info(ctx).await,
            Self::ServerInfo => info::info(ctx).await,
            Self::StorageInfo => info::storage_info(ctx),
            Self::DataUsage => info::data_usage(ctx).await,
            Self::GetQuota { name, with_usage } => quota::info(&name, with_usage, ctx).await,
            Self::SetQuota(bucket) => quota::set(bucket, ctx).await,
            Self::DryRunLifecycle(bucket, marker) => dry_run::lifecycle(bucket, marker, ctx).await,
            Self::EventStatus(bucket) => events::status(bucket, ctx).await,
            Self::EventBacklog(op) => op.handle(ctx).await,
            Self::Diagnostic(op) => op.handle(ctx).await,
            Self::ExportIam => export::export_iam(ctx),
            Self::ImportIam(format) => import::import_iam(format, ctx).await,
            Self::ExportBuckets(only) => buckets::export(only.as_deref(), ctx),
            Self::ImportBuckets(only) => buckets::import(only.as_deref(), ctx).await,
            Self::Heal(route) => heal::heal(route, ctx).await,
            Self::Damage(request) => request.handle(ctx).await,
            Self::BackgroundHealStatus => heal::background_status(ctx).await,
            Self::Service(action, reply, options) => {
                service::control(action, reply, options, ctx).await
            }
            Self::Update(op) => op.handle(ctx).await,
            Self::ForceUnlock(paths) => service::force_unlock(&paths, ctx).await,
            Self::TopLocks(count_max) => service::top_locks(count_max, ctx).await,
            Self::ListPools => pools::list(ctx),
            Self::PoolStatus(pool) => pools::status(&pool, ctx),
            Self::Decommission(pool, drain) => pools::decommission(&pool, drain, ctx).await,
            Self::PreviewAbandon(pool) => pools::preview_abandon(&pool, ctx).await,
            Self::AbandonPool(pool) => pools::abandon(&pool, ctx).await,
            Self::StartRebalance => pools::start_rebalance(ctx).await,
            Self::RebalanceStatus => pools::rebalance_status(ctx),
            Self::StopRebalance => pools::stop_rebalance(ctx).await,
            Self::Settings(config_op) => config_op.handle(ctx).await,
            Self::Providers(config_op) => config_op.handle(ctx).await,
        }
    }
}

#[cfg(test)]
mod tests {
    use settings::Section;

    use super::*;

    fn parse(method: Method, path: &str, query: &str) -> Result<Option<ClusterOp>, ErrorCode> {
        let query = Query::parse(query).unwrap();
        ClusterOp::parse(&method, path, &query).map_err(|error| error.code)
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
            assert_eq!(
                parsed,
                Ok(Some(ClusterOp::Heal(expected))),
                "{path}?{query}"
            );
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
            let op = ClusterOp::Service(ServiceAction::Stop, reply, options);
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

    fn parse_line(line: &str) -> Result<Option<ClusterOp>, ErrorCode> {
        let (method, target) = line.split_once(' ').unwrap();
        let (path, query) = target.split_once('?').unwrap_or((target, ""));
        parse(method.parse().unwrap(), path, query)
    }

    #[test]
    fn parses_config_requests_from_mc() {
        use config::ConfigOp;
        let help = |subsystem: &str, key: &str, variables| {
            ConfigOp::Help(subsystem.to_owned(), key.to_owned(), variables)
        };
        let variables = "GET help-config-kv?env=&key=speed&subSys=scanner";
        for (line, op) in [
            ("GET get-config-kv?key=api", ConfigOp::Get("api".to_owned())),
            ("GET get-config-kv?key=", help("", "", false)),
            ("PUT set-config-kv", ConfigOp::Set),
            ("DELETE del-config-kv", ConfigOp::Reset),
            ("GET help-config-kv?key=&subSys=", help("", "", false)),
            (variables, help("scanner", "speed", true)),
            ("GET list-config-history-kv?count=3", ConfigOp::History(3)),
            (
                "GET list-config-history-kv?count=-1",
                ConfigOp::History(usize::MAX),
            ),
            (
                "DELETE clear-config-history-kv?restoreId=all",
                ConfigOp::ClearHistory(None),
            ),
            (
                "DELETE clear-config-history-kv?restoreId=7",
                ConfigOp::ClearHistory(Some(7)),
            ),
            (
                "PUT restore-config-history-kv?restoreId=7",
                ConfigOp::Restore(7),
            ),
            ("GET config", ConfigOp::Export),
            ("PUT config", ConfigOp::Import),
        ] {
            assert_eq!(
                parse_line(line),
                Ok(Some(ClusterOp::Settings(op))),
                "{line}"
            );
        }
        let invalid = Err(ErrorCode::XMinioAdminInvalidArgument);
        assert_eq!(
            parse_line("PUT restore-config-history-kv?restoreId=x"),
            invalid
        );
    }

    #[test]
    fn parses_idp_requests_from_mc() {
        use idp::IdpOp;
        let section = || Section::parse("identity_openid").unwrap();
        for (line, expected) in [
            ("GET idp-config/openid", IdpOp::List(section().subsystem)),
            ("GET idp-config/openid/_", IdpOp::Info(section())),
            ("PUT idp-config/openid/_", IdpOp::Add(section())),
            ("POST idp-config/openid/_", IdpOp::Update(section())),
            ("DELETE idp-config/openid/_", IdpOp::Remove(section())),
        ] {
            assert_eq!(
                parse_line(line),
                Ok(Some(ClusterOp::Providers(expected))),
                "{line}"
            );
        }
        assert!(parse_line("GET idp-config/ldap/_").is_ok_and(|op| op.is_some()));
        assert_eq!(parse_line("PUT idp-config/openid"), Ok(None));
        let invalid = Err(ErrorCode::XMinioAdminConfigInvalidIDPType);
        assert_eq!(parse_line("GET idp-config/saml"), invalid);
    }
}
