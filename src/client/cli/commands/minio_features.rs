//! `ilm tier` and `admin replicate`: queries about features that only MinIO servers have.

use clap::Subcommand;
use http::Method;
use s3_client::AdminRequest;
use serde_json::{Value, json};

use crate::error::Error;
use crate::session::Session;

/// The parts of the site replication status that MinIO only returns on request.
const STATUS_PARTS: &[&str] = &["buckets", "policies", "users", "groups"];

/// Subcommands of `ilm tier`.
#[derive(Subcommand)]
pub(crate) enum TierCommand {
    /// List the remote tiers.
    #[command(visible_alias = "ls")]
    List {
        /// Server alias.
        alias: String,
    },
}

/// Subcommands of `admin replicate`.
#[derive(Subcommand)]
pub(crate) enum SiteReplicationCommand {
    /// Show the sites that replicate to each other.
    Info {
        /// Server alias.
        alias: String,
    },
    /// Show which buckets and identities differ between the sites.
    Status {
        /// Server alias.
        alias: String,
    },
}

impl TierCommand {
    pub(crate) async fn run(self, session: &Session) -> Result<(), Error> {
        let Self::List { alias } = self;
        let tiers = fetch(session, &alias, "tier", &[]).await?;
        if tiers.is_null() || tiers == json!([]) {
            return session
                .output
                .print(json!({ "tiers": [] }), "No remote tiers are configured.");
        }
        session
            .output
            .print(json!({ "tiers": tiers }), format!("{tiers:#}"))
    }
}

impl SiteReplicationCommand {
    pub(crate) async fn run(self, session: &Session) -> Result<(), Error> {
        let report = match self {
            Self::Info { alias } => fetch(session, &alias, "site-replication/info", &[]).await?,
            Self::Status { alias } => {
                fetch(session, &alias, "site-replication/status", STATUS_PARTS).await?
            }
        };
        // The two responses spell the field differently.
        let text = match report.get("enabled").or_else(|| report.get("Enabled")) {
            Some(Value::Bool(false)) => "Site replication is not enabled.".to_owned(),
            _ => format!("{report:#}"),
        };
        session.output.print(report, text)
    }
}

/// Returns the response of an admin route, with the query parameters in `flags` set to `true`.
async fn fetch(
    session: &Session,
    alias: &str,
    route: &str,
    flags: &[&str],
) -> Result<Value, Error> {
    let client = session.client(&session.parse_remote(alias)?.alias)?;
    let mut request = AdminRequest::new(&client, Method::GET, route);
    for flag in flags {
        request = request.query(flag, "true");
    }
    Ok(request.read_optional_json().await?)
}
