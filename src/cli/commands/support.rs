//! `support`: how fast a server is, what holds clients up, and what may ail it.

mod perf;
mod top;

use std::path::PathBuf;

use auth::decrypt_with_one_time_key;
use clap::{Args, Subcommand};
use http::Method;
use serde_json::{Map, Value, json};

use crate::admin::AdminRequest;
use crate::config::write_private;
use crate::error::Error;
use crate::session::Session;

/// Looks at a deployment.
#[derive(Args)]
pub(crate) struct SupportArgs {
    #[command(subcommand)]
    pub(crate) command: SupportCommand,
    /// Nothing is sent to anybody, whether this is said or not.
    #[arg(long = "airgap", global = true)]
    _airgap: bool,
}

/// What is looked at.
#[derive(Subcommand)]
pub(crate) enum SupportCommand {
    /// Measure how fast objects, drives or the network are.
    #[command(subcommand)]
    Perf(perf::PerfCommand),
    /// Show what takes longest, or most.
    #[command(subcommand)]
    Top(top::TopCommand),
    /// Keep in a file how nodes, drives and machines are, for whoever is to find out what ails them.
    Diag {
        /// The server.
        alias: String,
        /// With numbers in place of the names of nodes.
        #[arg(long, value_parser = ["standard", "strict"], default_value = "standard")]
        anonymize: String,
    },
    /// Keep in a file on what each node spends its processors' time.
    Profile {
        /// The server.
        alias: String,
        /// For how many seconds they are watched.
        #[arg(long, value_name = "SECONDS", default_value_t = 10)]
        duration: u32,
    },
    /// Keep in a file what every drive has of an object, but for its bytes.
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
    let request =
        AdminRequest::new(&client, Method::GET, "healthinfo").query("anonymize", anonymize);
    let mut stream = request.stream_json().await?;
    // The first one is a version, and some servers tell part by part.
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
    let request = AdminRequest::new(&client, Method::POST, "profile").query("profilerType", "cpu");
    let archive = request
        .query("duration", &format!("{seconds}s"))
        .read_bytes()
        .await?;
    save_report(&format!("{alias}-profile.zip"), &archive, session)
}

/// The archive comes encrypted, behind its key.
async fn inspect(path: &str, session: &Session) -> Result<(), Error> {
    const KEY_FOLLOWS: u8 = 1;
    let (client, target) = session.resolve_bucket(path)?;
    let request =
        AdminRequest::new(&client, Method::GET, "inspect-data").query("volume", &target.bucket);
    let response = request.query("file", &target.key).read_bytes().await?;
    let invalid = || Error::InvalidResponse(path.to_owned());
    let ciphertext = response.strip_prefix(&[KEY_FOLLOWS]).ok_or_else(invalid)?;
    let (key, ciphertext) = ciphertext.split_first_chunk().ok_or_else(invalid)?;
    let archive = decrypt_with_one_time_key(key, ciphertext).ok_or_else(invalid)?;
    // MinIO's drives have such a file for each object, for which its manuals say to ask.
    let key = target.key.strip_suffix("/xl.meta").unwrap_or(&target.key);
    let name = key.rsplit('/').next().unwrap_or_default();
    save_report(&format!("{name}-inspect.zip"), &archive, session)
}

fn save_report(name: &str, bytes: &[u8], session: &Session) -> Result<(), Error> {
    write_private(&PathBuf::from(name), bytes)?;
    session.output.print(
        json!({ "file": name }),
        format!("Everything is in `{name}`."),
    )
}
