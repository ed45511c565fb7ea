//! `admin secret`: rotates the cluster secret, and the credentials that it protects.

use std::path::PathBuf;
use std::time::Duration;

use admin_types::routes::{GetSecretStatus, RotateSecret};
use admin_types::secret::{
    NodeSecret, RemainingCredentials, RotateSecretRequest, SecretPhase, SecretStatus,
};
use clap::Subcommand;
use s3_client::S3Client;
use serde_json::{Value, json};
use tokio::time::{Instant, sleep};

use crate::commands::admin::root::{change_root, read_new_secret_key};
use crate::error::Error;
use crate::output::Output;
use crate::session::Session;

const POLL_INTERVAL: Duration = Duration::from_millis(500);
/// How long `rotate` waits for the rotation, which continues without the client.
const ROTATION_TIMEOUT: Duration = Duration::from_secs(120);

/// Operations on the cluster secret.
#[derive(Subcommand)]
pub(crate) enum SecretCommand {
    /// Replace the cluster secret, root secret key, node CA, session keys and built-in master keys.
    ///
    /// Locks out a removed node, and anyone with the old secret. Ends all sessions, updates the
    /// alias, and lists the users and access keys whose secret keys you must still replace.
    Rotate {
        /// Server alias with the root credentials.
        alias: String,
        /// Root's new secret key, or `-` to read it from standard input. Generated if omitted.
        #[arg(long)]
        secret_key: Option<String>,
        /// A file with the new cluster secret. Required if the nodes have SARSEN_CLUSTER_SECRET.
        #[arg(long, value_name = "FILE")]
        cluster_secret_file: Option<PathBuf>,
    },
    /// Show which nodes have the current cluster secret, and which have left with it.
    Status {
        /// Server alias.
        alias: String,
    },
}

impl SecretCommand {
    pub(crate) async fn run(self, session: &Session) -> Result<(), Error> {
        match self {
            Self::Rotate {
                alias,
                secret_key,
                cluster_secret_file,
            } => {
                let read = |path: PathBuf| {
                    support::read_text_file(&path)
                        .map_err(|error| Error::Usage(format!("{}: {error}", path.display())))
                };
                let cluster_secret = cluster_secret_file.map(read).transpose()?;
                let chosen = read_new_secret_key(secret_key)?;
                let name = session.parse_remote(&alias)?.alias;
                rotate(session, &name, chosen, cluster_secret).await
            }
            Self::Status { alias } => {
                let client = session.client(&session.parse_remote(&alias)?.alias)?;
                let (status, json) = client.call(GetSecretStatus).document().await?;
                session.output.print(json, describe(&status))
            }
        }
    }
}

/// Warns that a removed node still opens the cluster, unless the server reports no such node.
pub(super) async fn warn_of_departed_nodes(session: &Session, alias: &str, client: &S3Client) {
    let status = client.call(GetSecretStatus).document().await;
    if !status.is_ok_and(|(status, _)| status.departed_nodes.is_empty()) {
        let warning = format!(
            "The disks of a removed node or witness hold the cluster secret and every credential. \
             Unless you erase its drives and state directory, run `sarsen admin secret rotate {alias}`."
        );
        Output::print_warning(&session.program, &warning);
    }
}

async fn rotate(
    session: &Session,
    name: &str,
    chosen: Option<String>,
    cluster_secret: Option<String>,
) -> Result<(), Error> {
    let is_generated = chosen.is_none();
    let mut previous = 0;
    let send = async |client: &S3Client, secret_key: &str| {
        previous = client.call(GetSecretStatus).document().await?.0.generation;
        let document = RotateSecretRequest {
            secret_key: secret_key.to_owned(),
            cluster_secret: cluster_secret.clone(),
        };
        client.call_with(RotateSecret, &document).await
    };
    let (new, remaining) = change_root(session, name, chosen, send).await?;
    let client = session.new_client(name, &new)?;
    let waited = wait_until_complete(&client, name, previous).await;
    let mut record = json!({ "alias": name, "accessKey": new.access_key, "remaining": remaining });
    let mut lines = vec![format!(
        "Rotated the root secret key of `{name}` and updated the alias."
    )];
    if is_generated {
        lines.push(format!("Secret Key: {}", new.secret_key));
        record["secretKey"] = new.secret_key.as_str().into();
    }
    if let Ok((status, json)) = &waited {
        record["secret"] = json.clone();
        lines.push(describe(status));
        lines.push(describe_next_steps(name, status, remaining.as_ref()));
    }
    // Root has changed in any case. A JSON record, however, would report success.
    if waited.is_ok() || !session.output.json {
        session.output.print(record, lines.join("\n"))?;
    }
    waited.map(drop)
}

/// Returns the status once every online node has completed a rotation after generation `previous`.
async fn wait_until_complete(
    client: &S3Client,
    name: &str,
    previous: u64,
) -> Result<(SecretStatus, Value), Error> {
    let started = Instant::now();
    loop {
        let obstacle = match client.call(GetSecretStatus).document().await {
            Ok((status, _)) if status.generation <= previous => {
                "the secret is unchanged".to_owned()
            }
            Ok((status, json)) if status.phase == SecretPhase::Complete => {
                return Ok((status, json));
            }
            Ok((status, _)) => {
                let is_pending =
                    |node: &&NodeSecret| node.phase.is_some_and(|it| it != SecretPhase::Complete);
                let pending = status.nodes.iter().filter(is_pending);
                let pending = Vec::from_iter(pending.map(|node| node.address.as_str()));
                format!("these nodes have not completed it: {}", pending.join(", "))
            }
            Err(error) => error.to_string(),
        };
        if started.elapsed() > ROTATION_TIMEOUT {
            return Err(Error::Usage(format!(
                "the alias has the new root secret key, but the rotation is not complete \
                 ({obstacle}). Read the nodes' logs, and check `admin secret status {name}`"
            )));
        }
        sleep(POLL_INTERVAL).await;
    }
}

fn describe(status: &SecretStatus) -> String {
    let (generation, phase) = (status.generation, status.phase.name());
    let mut lines = vec![format!("Cluster secret: generation {generation}, {phase}")];
    lines.extend(status.nodes.iter().map(|node| {
        let phase = node.phase.map_or("offline", SecretPhase::name);
        format!("  {}: {phase}", node.address)
    }));
    let departed = status.departed_nodes.iter();
    lines.extend(
        departed.map(|node| format!("  {}: {} with this secret", node.address, node.reason)),
    );
    if status.phase == SecretPhase::Unfinished {
        lines.push(
            "A rotation was interrupted, or older credentials were restored. Rotate again.".into(),
        );
    }
    lines.join("\n")
}

fn describe_next_steps(
    name: &str,
    status: &SecretStatus,
    remaining: Option<&RemainingCredentials>,
) -> String {
    let mut steps =
        vec!["Set the new SARSEN_ROOT_PASSWORD on every node and in every backup job.".to_owned()];
    steps.push(if status.nodes.iter().any(|node| node.is_configured) {
        "Set the new SARSEN_CLUSTER_SECRET on every node. A node does not start with the old one."
            .into()
    } else {
        "If you keep a copy of `cluster-secret` from a state directory, copy it again.".into()
    });
    let offline = status.nodes.iter().filter(|node| node.phase.is_none());
    let offline = Vec::from_iter(offline.map(|node| node.address.as_str()));
    if !offline.is_empty() {
        steps.push(format!(
            "Start these nodes with the new password; they lack the new secret: {}",
            offline.join(", ")
        ));
    }
    steps.extend(describe_remaining(name, remaining));
    steps.push("Change the passwords and tokens in the settings, and of remote targets.".into());
    steps.push(format!(
        "Run `sarsen admin kms rewrap {name}`, then `sarsen cluster-state backup`."
    ));
    let numbered = (1..).zip(steps);
    let numbered = numbered.map(|(number, step)| format!("\n{number}. {step}"));
    format!(
        "All sessions have ended. Still to do:{}",
        String::from_iter(numbered)
    )
}

fn describe_remaining(name: &str, remaining: Option<&RemainingCredentials>) -> Option<String> {
    let Some(remaining) = remaining else {
        return Some(format!(
            "Replace the secret keys of all that `admin user list {name}` and `admin accesskey list {name} --all` show."
        ));
    };
    let users = remaining.users.iter();
    let users = users.map(|user| format!("\n     user {}", user.escape_debug()));
    let keys = remaining.access_keys.iter().map(|key| {
        let kind = if key.is_link {
            "share link"
        } else {
            "access key"
        };
        let (access_key, owner) = (key.access_key.escape_debug(), key.owner.escape_debug());
        format!("\n     {kind} {access_key} of {owner}")
    });
    let list = String::from_iter(users.chain(keys));
    (!list.is_empty()).then(|| format!("Replace the secret keys of these, or remove them:{list}"))
}
