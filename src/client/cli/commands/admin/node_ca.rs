//! `admin node-ca`: rotates the CA that signs the node certificates.

use std::time::Duration;

use admin_types::node_ca::{CaState, NodeCaState, NodeCaStatus};
use admin_types::routes::{GetNodeCaStatus, RotateNodeCa};
use clap::Subcommand;
use serde_json::Value;
use tokio::time::{Instant, sleep};

use crate::error::Error;
use crate::output::Output;
use crate::session::Session;

const POLL_INTERVAL: Duration = Duration::from_millis(500);
/// How long `rotate` waits for the rotation, which continues without the client.
const ROTATION_TIMEOUT: Duration = Duration::from_secs(120);
const LEAK_WARNING: &str = "anyone with the current root password can obtain the new CA. \
    After a leak, or the removal of a node, run `admin secret rotate` instead";

/// Operations on the node CA.
#[derive(Subcommand)]
pub(crate) enum NodeCaCommand {
    /// Replace the CA with a random one, so that the cluster secret no longer admits a node.
    ///
    /// After a leak, or the removal of a node, use `admin secret rotate` instead.
    Rotate {
        /// Server alias with the root credentials.
        alias: String,
        /// Also replace the keys that sign session tokens, which ends all STS sessions.
        #[arg(long)]
        revoke_sessions: bool,
    },
    /// Show the generation of the CA and the phase of its rotation on each node.
    Status {
        /// Server alias.
        alias: String,
    },
}

impl NodeCaCommand {
    pub(crate) async fn run(self, session: &Session) -> Result<(), Error> {
        let (status, json) = match self {
            Self::Rotate {
                alias,
                revoke_sessions,
            } => rotate(&alias, revoke_sessions, session).await?,
            Self::Status { alias } => read_status(&alias, session).await?,
        };
        let describe_node = |node: &NodeCaState| {
            let state = node.ca.as_ref().map_or("offline".to_owned(), describe);
            format!("\n  {}: {state}", node.address)
        };
        let nodes: String = status.nodes.iter().map(describe_node).collect();
        let text = format!("Node CA: {}{nodes}", describe(&status.ca));
        session.output.print(json, text)
    }
}

/// Starts a rotation, and returns the status once every online node has completed it.
async fn rotate(
    alias: &str,
    revoke_sessions: bool,
    session: &Session,
) -> Result<(NodeCaStatus, Value), Error> {
    let client = session.client(&session.parse_remote(alias)?.alias)?;
    let call = client.call(RotateNodeCa { revoke_sessions });
    let (mut status, mut json) = call.or_query("revokeSessions", "false").document().await?;
    Output::print_warning(&session.program, LEAK_WARNING);
    let generation = status.ca.generation;
    let started = Instant::now();
    let is_complete = |ca: &CaState| ca.generation >= generation && ca.phase == "complete";
    let mut reported = String::new();
    loop {
        let mut applied = status.nodes.iter().flat_map(|node| &node.ca);
        if is_complete(&status.ca) && applied.all(is_complete) {
            return Ok((status, json));
        }
        if started.elapsed() > ROTATION_TIMEOUT {
            return Err(Error::Usage(format!(
                "the rotation is still running, or a node has not applied it: check `admin node-ca status {alias}`"
            )));
        }
        let progress = describe(&status.ca);
        if progress != reported && !session.output.json && !session.output.quiet {
            session.output.print_line(format!("Rotating: {progress}"))?;
        }
        reported = progress;
        sleep(POLL_INTERVAL).await;
        match read_status(alias, session).await {
            Ok(latest) => (status, json) = latest,
            Err(error) if error.is_retryable() => {}
            Err(error) => return Err(error),
        }
    }
}

async fn read_status(alias: &str, session: &Session) -> Result<(NodeCaStatus, Value), Error> {
    let client = session.client(&session.parse_remote(alias)?.alias)?;
    Ok(client.call(GetNodeCaStatus).document().await?)
}

fn describe(ca: &CaState) -> String {
    format!("generation {}, {}", ca.generation, ca.phase)
}
