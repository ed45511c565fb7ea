//! `admin kms`: master keys, and the objects that are under old ones.

use clap::Subcommand;
use http::Method;
use serde_json::{Value, json};

use crate::admin::AdminRequest;
use crate::commands::batch;
use crate::error::Error;
use crate::session::Session;

/// What is done about encryption.
#[derive(Subcommand)]
pub(crate) enum KmsCommand {
    /// Master keys.
    #[command(subcommand)]
    Key(MasterKeyCommand),
    /// Bring all objects under the newest version of their key, and say which keys are still needed. It goes on if this ends.
    Rewrap {
        /// The server.
        alias: String,
    },
}

/// What is done about master keys.
#[derive(Subcommand)]
pub(crate) enum MasterKeyCommand {
    /// Make one.
    Create {
        /// The server.
        alias: String,
        /// Its name.
        name: String,
    },
    /// List them.
    #[command(alias = "ls")]
    List {
        /// The server.
        alias: String,
    },
    /// Try whether one works.
    Status {
        /// The server.
        alias: String,
        /// Its name, unless it is the default key.
        name: Option<String>,
    },
    /// Give one a new version, for all that is written from now on.
    Rotate {
        /// The server.
        alias: String,
        /// Its name, unless it is the default key.
        name: Option<String>,
    },
}

impl KmsCommand {
    pub(crate) async fn run(self, session: &Session) -> Result<(), Error> {
        match self {
            Self::Key(command) => command.run(session).await,
            Self::Rewrap { alias } => {
                let client = session.client(&session.parse_remote(&alias)?.alias)?;
                let job: Value = AdminRequest::new(&client, Method::POST, "kms/rewrap")
                    .read_json()
                    .await?;
                batch::wait_for_job(session, &client, job["id"].as_str().unwrap_or_default()).await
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
        let (client, output) = (
            session.client(&session.parse_remote(alias)?.alias)?,
            session.output,
        );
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
                    "New objects get the new version; older ones by `admin kms rewrap {alias}`.\n\
                     If the key is built-in, take a new backup with `sarsen ledger backup`."
                );
                output.print(json!({ "keyId": name }), line)
            }
            Self::List { .. } => {
                let keys: Vec<Value> = request(Method::GET, "key/list")
                    .query("pattern", "*")
                    .read_json()
                    .await?;
                let names: Vec<&str> = keys.iter().filter_map(|key| key["name"].as_str()).collect();
                output.print(json!({ "target": alias, "keys": names }), names.join("\n"))
            }
            Self::Status { .. } => {
                let status: Value = request(Method::GET, "key/status").read_json().await?;
                let name = status["key-id"].as_str().unwrap_or(name);
                match status["encryption-error"]
                    .as_str()
                    .or(status["decryption-error"].as_str())
                {
                    Some(reason) => Err(Error::Usage(format!("`{name}` does not work: {reason}"))),
                    None => output.print(
                        json!({ "keyId": name }),
                        format!("Key: {name}\n   - Encryption ✔\n   - Decryption ✔"),
                    ),
                }
            }
        }
    }
}
