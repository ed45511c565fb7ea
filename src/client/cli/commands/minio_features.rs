//! `ilm tier` and `admin replicate`: queries about features that only MinIO servers have.

use admin_types::routes::{GetSiteReplicationInfo, GetSiteReplicationStatus, ListTiers};
use clap::Subcommand;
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
        let client = session.client(&session.parse_remote(&alias)?.alias)?;
        let tiers = client.call(ListTiers).json().await?;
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
        let (Self::Info { alias } | Self::Status { alias }) = &self;
        let client = session.client(&session.parse_remote(alias)?.alias)?;
        let call = match self {
            Self::Info { .. } => client.call(GetSiteReplicationInfo),
            Self::Status { .. } => {
                let call = client.call(GetSiteReplicationStatus);
                STATUS_PARTS
                    .iter()
                    .fold(call, |call, part| call.or_query(part, "true"))
            }
        };
        let report = call.json().await?;
        // The two responses spell the field differently.
        let text = match report.get("enabled").or_else(|| report.get("Enabled")) {
            Some(Value::Bool(false)) => "Site replication is not enabled.".to_owned(),
            _ => format!("{report:#}"),
        };
        session.output.print(report, text)
    }
}
