//! The routes of settings, quotas, exports and imports.

use auth::Action;
use http::Method;
use s3_types::{ErrorCode, Query, S3Error};
use types::BucketName;

use crate::config::idp;
use crate::context::AdminContext;
use crate::iam::import::{self, ImportResponse};
use crate::response::{AdminResponse, raw_json_response};
use crate::{buckets, config};

/// A deployment-wide operation with its parsed query parameters.
#[derive(Debug, PartialEq, Eq)]
pub(crate) enum ClusterOp {
    SetQuota(String),
    /// Exports users, groups, policies and service accounts.
    ExportIam,
    ImportIam(ImportResponse),
    /// Exports the configuration of one bucket, or of all.
    ExportBuckets(Option<String>),
    ImportBuckets(Option<String>),
    Settings(config::ConfigOp),
    Providers(idp::IdpOp),
    /// Reports that there are no storage tiers.
    ListTiers,
    /// Reports with this document that site replication is off.
    SiteReplicationInfo(&'static str),
}

/// Maximum size of an uploaded archive, in bytes.
const ARCHIVE_MAX: usize = 16 << 20;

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
        let required_bucket = || bucket().ok_or(ErrorCode::XMinioAdminInvalidArgument);
        if let Some(path) = path.strip_prefix("idp-config/") {
            return Ok(idp::IdpOp::parse(method, path)?.map(Self::Providers));
        }
        Ok(Some(match (method.as_str(), path) {
            ("PUT", "set-bucket-quota") => Self::SetQuota(required_bucket()?),
            ("GET", "tier" | "tier-stats") => Self::ListTiers,
            ("GET", "site-replication/info") => Self::SiteReplicationInfo(r#"{"enabled":false}"#),
            ("GET", "site-replication/status" | "site-replication/metainfo") => {
                Self::SiteReplicationInfo(r#"{"Enabled":false}"#)
            }
            ("GET", "export-iam") => Self::ExportIam,
            ("PUT", "import-iam") => Self::ImportIam(ImportResponse::StatusOnly),
            ("PUT", "import-iam-v2") => Self::ImportIam(ImportResponse::Report),
            ("GET", "export-bucket-metadata") => Self::ExportBuckets(bucket()),
            ("PUT", "import-bucket-metadata") => Self::ImportBuckets(bucket()),
            _ => return Ok(config::ConfigOp::parse(method, path, query)?.map(Self::Settings)),
        }))
    }

    /// Returns the actions of which the caller needs at least one.
    pub(crate) fn required_actions(&self) -> &'static [Action] {
        match self {
            Self::SetQuota(_) => &[Action::SetBucketQuota],
            Self::ListTiers => &[Action::ListTier],
            Self::SiteReplicationInfo(_) => &[Action::SiteReplicationInfo],
            Self::ExportIam => &[Action::ExportIAM],
            Self::ImportIam(_) => &[Action::ImportIAM],
            Self::ExportBuckets(_) => &[Action::ExportBucketMetadata],
            Self::ImportBuckets(_) => &[Action::ImportBucketMetadata],
            Self::Settings(_) | Self::Providers(_) => &[Action::ConfigUpdate],
        }
    }

    /// Returns the only bucket that the request affects, if policies can limit it to buckets.
    pub(crate) fn bucket(&self) -> Option<BucketName> {
        match self {
            Self::SetQuota(name)
            | Self::ExportBuckets(Some(name))
            | Self::ImportBuckets(Some(name)) => BucketName::parse(name).ok(),
            _ => None,
        }
    }

    /// Returns the limit for the request body, if it differs from the default.
    pub(crate) fn body_max(&self) -> Option<usize> {
        use config::ConfigOp::{Import, Set, Validate};
        // An export of the settings is several times their size, because it has all defaults.
        let is_import = matches!(
            self,
            Self::ImportIam(_)
                | Self::ImportBuckets(_)
                | Self::Settings(Import { .. } | Set { .. } | Validate)
        );
        is_import.then_some(ARCHIVE_MAX)
    }

    pub(crate) async fn handle(self, ctx: &AdminContext) -> Result<AdminResponse, S3Error> {
        match self {
            Self::SetQuota(bucket) => buckets::set_quota(bucket, ctx).await,
            Self::ListTiers => Ok(raw_json_response("[]")),
            Self::SiteReplicationInfo(document) => Ok(raw_json_response(document)),
            Self::ExportIam => import::export_iam(ctx),
            Self::ImportIam(format) => import::import_iam(format, ctx).await,
            Self::ExportBuckets(only) => buckets::export(only.as_deref(), ctx),
            Self::ImportBuckets(only) => buckets::import(only.as_deref(), ctx).await,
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
            ("PUT set-config-kv", ConfigOp::Set { force: false }),
            (
                "PUT set-config-kv?force=true",
                ConfigOp::Set { force: true },
            ),
            ("DELETE del-config-kv", ConfigOp::Reset { force: false }),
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
                ConfigOp::Restore {
                    id: 7,
                    force: false,
                },
            ),
            ("GET config", ConfigOp::Export),
            ("PUT config", ConfigOp::Import { force: false }),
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
