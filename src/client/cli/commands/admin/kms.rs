//! `admin kms`: manages master keys and re-wraps object keys.

use admin_types::routes::{
    CreateMasterKey, ListMasterKeys, ProbeMasterKey, RotateMasterKey, StartRewrap,
};
use clap::Subcommand;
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
                let (job, _) = client.call(StartRewrap).document().await?;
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
        let key = Some(name.to_owned());
        match self {
            Self::Create { .. } => {
                client.call(CreateMasterKey { key }).await?;
                output.print(
                    json!({ "keyId": name }),
                    format!("Created master key `{name}`."),
                )
            }
            Self::Rotate { .. } => {
                client.call(RotateMasterKey { key }).await?;
                let line = format!(
                    "New objects use the new key version. Run `admin kms rewrap {alias}` to \
                     update existing ones.\nIf the key is built-in, take a new backup with \
                     `sarsen cluster-state backup`."
                );
                output.print(json!({ "keyId": name }), line)
            }
            Self::List { .. } => {
                let pattern = "*".to_owned();
                let call = client.call(ListMasterKeys { pattern });
                let (keys, _) = call.or_query("key-id", "").document().await?;
                let names: Vec<String> = keys.into_iter().map(|key| key.name).collect();
                output.print(json!({ "target": alias, "keys": names }), names.join("\n"))
            }
            Self::Status { .. } => {
                let status = client.call(ProbeMasterKey { key }).await?;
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
