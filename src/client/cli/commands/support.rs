//! `support`: performance tests and diagnostics.

mod perf;
mod top;

use std::path::PathBuf;
use std::time::Duration;

use admin_types::routes::{GetHealthInfo, Inspect, Profile};
use auth::decrypt_with_one_time_key;
use clap::{Args, Subcommand};
use serde_json::{Map, Value, json};

use crate::config::write_private;
use crate::error::Error;
use crate::session::Session;

/// Arguments of `support`.
#[derive(Args)]
pub(crate) struct SupportArgs {
    #[command(subcommand)]
    pub(crate) command: SupportCommand,
    /// Ignored; results are never uploaded.
    #[arg(long = "airgap", global = true)]
    _airgap: bool,
}

/// Subcommands of `support`.
#[derive(Subcommand)]
pub(crate) enum SupportCommand {
    /// Measure object, drive or network throughput.
    #[command(subcommand)]
    Perf(perf::PerfCommand),
    /// Show the oldest locks or live network traffic.
    #[command(subcommand)]
    Top(top::TopCommand),
    /// Save a health report on nodes, drives and hosts to a file.
    Diag {
        /// Server alias.
        alias: String,
        /// Anonymization level; `strict` replaces node names with numbers.
        #[arg(long, value_parser = ["standard", "strict"], default_value = "standard")]
        anonymize: String,
    },
    /// Save a CPU profile of each node to a file.
    Profile {
        /// Server alias.
        alias: String,
        /// Profiling time in seconds.
        #[arg(long, value_name = "SECONDS", default_value_t = 10)]
        duration: u32,
    },
    /// Save every drive's metadata for an object to a file. Object data is not included.
    Inspect {
        /// ALIAS/BUCKET/KEY.
        path: String,
    },
}

impl SupportCommand {
    pub(crate) async fn run(self, session: &Session) -> Result<(), Error> {
        match self {
            Self::Perf(command) => command.run(session).await,
            Self::Top(command) => command.run(session).await,
            Self::Diag { alias, anonymize } => diagnose(&alias, &anonymize, session).await,
            Self::Profile { alias, duration } => profile(&alias, duration, session).await,
            Self::Inspect { path } => inspect(&path, session).await,
        }
    }
}

async fn diagnose(alias: &str, anonymize: &str, session: &Session) -> Result<(), Error> {
    let alias = session.parse_remote(alias)?.alias;
    let client = session.client(&alias)?;
    let anonymize = anonymize == "strict";
    let mut stream = client.call(GetHealthInfo { anonymize }).lines().await?;
    // Merge all messages: the first has only a version, and some servers send the report in parts.
    let mut report = Map::new();
    while let Some(part) = stream.next().await? {
        if let Value::Object(part) = part {
            report.extend(part);
        }
    }
    let text = format!("{:#}\n", Value::Object(report));
    save_report(&format!("{alias}-health.json"), text.as_bytes(), session)
}

async fn profile(alias: &str, seconds: u32, session: &Session) -> Result<(), Error> {
    let alias = session.parse_remote(alias)?.alias;
    let client = session.client(&alias)?;
    let duration = Some(Duration::from_secs(seconds.into()));
    let call = client.call(Profile { duration });
    let archive = call.or_query("profilerType", "cpu").await?;
    save_report(&format!("{alias}-profile.zip"), &archive, session)
}

/// Downloads an inspection archive. The response is a format byte, a key and the encrypted archive.
async fn inspect(path: &str, session: &Session) -> Result<(), Error> {
    const KEY_FOLLOWS: u8 = 1;
    let (client, target) = session.resolve_bucket(path)?;
    let (bucket, key) = (target.bucket.clone(), target.key.clone());
    let response = client.call(Inspect { bucket, key }).await?;
    let invalid = || Error::InvalidResponse(path.to_owned());
    let ciphertext = response.strip_prefix(&[KEY_FOLLOWS]).ok_or_else(invalid)?;
    let (key, ciphertext) = ciphertext.split_first_chunk().ok_or_else(invalid)?;
    let archive = decrypt_with_one_time_key(key, ciphertext).ok_or_else(invalid)?;
    // MinIO stores an `xl.meta` file per object, and its manual tells users to inspect that path.
    let key = target.key.strip_suffix("/xl.meta").unwrap_or(&target.key);
    let name = key.rsplit('/').next().unwrap_or_default();
    save_report(&format!("{name}-inspect.zip"), &archive, session)
}

fn save_report(name: &str, bytes: &[u8], session: &Session) -> Result<(), Error> {
    write_private(&PathBuf::from(name), bytes)?;
    session
        .output
        .print(json!({ "file": name }), format!("Saved to `{name}`."))
}
