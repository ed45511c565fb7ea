//! `admin kms`: manages master keys and re-wraps object keys.

use admin_types::batch::JobSummary;
use admin_types::kms::{MasterKeyInfo, MasterKeyStatus};
use clap::Subcommand;
use http::Method;
use s3_client::AdminRequest;
use serde_json::json;

use crate::commands::batch;
use crate::error::Error;
use crate::session::Session;

/// Subcommands of `admin kms`.
#[derive(Subcommand)]
pub(crate) enum KmsCommand {
    /// Manage master keys.
    #[command(subcommand)]
    Key(MasterKeyCommand),
    /// Re-wrap all objects under the latest version of their master key, and list the keys still in
    /// use. The job continues if the client exits.
    Rewrap {
        /// Server alias.
        alias: String,
    },
}

/// Subcommands of `admin kms key`.
#[derive(Subcommand)]
pub(crate) enum MasterKeyCommand {
    /// Create a master key.
    Create {
        /// Server alias.
        alias: String,
        /// Master key name.
        name: String,
    },
    /// List master keys.
    #[command(alias = "ls")]
    List {
        /// Server alias.
        alias: String,
    },
    /// Test encryption and decryption with a master key.
    Status {
        /// Server alias.
        alias: String,
        /// Master key name. If omitted, the default key is used.
        name: Option<String>,
    },
    /// Create a new version of a master key, for all future writes.
    Rotate {
        /// Server alias.
        alias: String,
        /// Master key name. If omitted, the default key is used.
        name: Option<String>,
    },
}

impl KmsCommand {
    pub(crate) async fn run(self, session: &Session) -> Result<(), Error> {
        match self {
            Self::Key(command) => command.run(session).await,
            Self::Rewrap { alias } => {
                let client = session.client(&session.parse_remote(&alias)?.alias)?;
                let (job, _): (JobSummary, _) =
                    AdminRequest::new(&client, Method::POST, "kms/rewrap")
                        .read_document()
                        .await?;
                batch::wait_for_job(session, &client, &job.id).await
            }
        }
    }
}

impl MasterKeyCommand {
    async fn run(self, session: &Session) -> Result<(), Error> {
        let (alias, name) = match &self {
            Self::Create { alias, name } => (alias, name.as_str()),
            Self::List { alias } => (alias, ""),
            Self::Status { alias, name } | Self::Rotate { alias, name } => {
                (alias, name.as_deref().unwrap_or_default())
            }
        };
        let client = session.client(&session.parse_remote(alias)?.alias)?;
        let output = session.output;
        let request = |method, path| AdminRequest::kms(&client, method, path).query("key-id", name);
        match self {
            Self::Create { .. } => {
                request(Method::POST, "key/create").send().await?;
                output.print(
                    json!({ "keyId": name }),
                    format!("Created master key `{name}`."),
                )
            }
            Self::Rotate { .. } => {
                request(Method::POST, "key/rotate").send().await?;
                let line = format!(
                    "New objects use the new key version. Run `admin kms rewrap {alias}` to \
                     update existing ones.\nIf the key is built-in, take a new backup with \
                     `sarsen cluster-state backup`."
                );
                output.print(json!({ "keyId": name }), line)
            }
            Self::List { .. } => {
                let (keys, _): (Vec<MasterKeyInfo>, _) = request(Method::GET, "key/list")
                    .query("pattern", "*")
                    .read_document()
                    .await?;
                let names: Vec<String> = keys.into_iter().map(|key| key.name).collect();
                output.print(json!({ "target": alias, "keys": names }), names.join("\n"))
            }
            Self::Status { .. } => {
                let status: MasterKeyStatus =
                    request(Method::GET, "key/status").read_json().await?;
                let name = status.key_id.as_deref().unwrap_or(name);
                match status.encryption_error.or(status.decryption_error) {
                    Some(reason) => Err(Error::Usage(format!(
                        "master key `{name}` is unusable: {reason}"
                    ))),
                    None => output.print(
                        json!({ "keyId": name }),
                        format!("Key: {name}\n   - Encryption ✔\n   - Decryption ✔"),
                    ),
                }
            }
        }
    }
}
