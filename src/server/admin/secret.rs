//! Rotation of the cluster secret, and of the credentials that a holder of the old one has.
//!
//! All online nodes first store the new secret. One Raft entry, which that secret encrypts, then
//! replaces the credentials and starts a rotation of the node CA.

use std::collections::BTreeMap;
use std::time::Duration;

use admin_types::routes;
use admin_types::secret::{
    DepartedNode, NodeSecret, RemainingAccessKey, RemainingCredentials, SecretPhase, SecretStatus,
};
use cluster_state::{
    CaPhase, ClusterSecret, Command, Credential, Departure, FormatLevel, KeyMaterial,
    SecretHistory, SecretRotation, SecretVersion, State,
};
use node_drives::topology::AdoptionStep;
use node_join::SecretUpdate;
use s3_types::{ErrorCode, S3Error};
use serde::{Deserialize, Serialize};
use server_config::SecretBytes;
use server_node::local_node::LocalNode;
use types::NodeId;

use crate::cluster::ClusterAdmin;
use crate::cluster::calls::{NodeHandler, PEER_TIMEOUT};
use crate::context::AdminContext;
use crate::handler::Handler;
use crate::iam::users::check_credential;

/// Time limit for a node to store a secret, which includes hashing the root password.
const STORE_TIMEOUT: Duration = Duration::from_secs(20);

/// Identifies the cluster secret of a node, without revealing it.
#[derive(Serialize, Deserialize)]
pub(crate) struct SecretReport {
    /// The version of the node's current secret. Zero before the first rotation.
    version: u64,
    /// Whether the node takes its secret from `SARSEN_CLUSTER_SECRET`.
    is_configured: bool,
    /// The `NodeCa.version` that the node has applied.
    node_ca: u64,
}

/// One step of a node towards a new secret.
#[derive(Clone, Serialize, Deserialize)]
pub(crate) struct StoreSecret {
    /// An encrypted [`SecretUpdate`].
    update: Vec<u8>,
    /// Whether to switch to the secret. Otherwise the node only stores it beside its current one.
    activate: bool,
}

/// The report of each online node, or the reason why there is none.
type Reports = BTreeMap<NodeId, Result<SecretReport, String>>;

impl Handler for routes::RotateSecret {
    /// Stores a new secret on all online nodes, and commits the new credentials.
    async fn handle(self, ctx: &AdminContext) -> Result<RemainingCredentials, S3Error> {
        let admin = &ctx.admin;
        let request = Self::read_body(ctx).await?;
        let state = &ctx.state;
        if state.format_level < FormatLevel::V10 {
            return Err(S3Error::invalid_request(
                "The previous release could not read a rotated secret. Update all nodes, then run `sarsen admin update finalize`.",
            ));
        }
        let replaces = state.root.clone().ok_or(ErrorCode::AccessDenied)?;
        let root = Credential {
            access_key: replaces.access_key.clone(),
            secret_key: request.secret_key,
        };
        check_credential(&root)?;
        if state.knows_root_secret_key(&root.secret_key) {
            return Err(S3Error::invalid_request(
                "This root password was used before, so a holder of the old cluster secret has it. Choose a new one.",
            ));
        }
        let reports = collect_reports(admin, PEER_TIMEOUT).await;
        let history = next_history(admin, state, &reports, request.cluster_secret.as_deref())?;
        let random = || KeyMaterial::generate().map_err(|_| ErrorCode::InternalError);
        let command = Command::RotateSecret(Box::new(SecretRotation {
            version: history.version(),
            root: root.clone(),
            replaces,
            ca_seed: random()?,
            key_seed: random()?,
            default_key: server_node::keyring::BUILT_IN_KEY.to_owned(),
        }));
        check_applies(admin, &command).await?;
        let nodes = Vec::from_iter(reports.into_keys());
        let update = SecretUpdate { history, root };
        for step in [AdoptionStep::Prepare, AdoptionStep::Activate] {
            distribute(admin, &nodes, &update, step).await?;
        }
        ctx.propose(command).await?;
        Ok(list_remaining(&admin.node.cluster_state.view()))
    }
}

fn aborted(message: impl Into<String>) -> S3Error {
    S3Error::new(ErrorCode::OperationAborted, message.into())
}

/// Returns this node's history with the `supplied` or a random secret as the current one.
fn next_history(
    admin: &ClusterAdmin,
    state: &State,
    reports: &Reports,
    supplied: Option<&str>,
) -> Result<SecretHistory, S3Error> {
    let mut newest = SecretVersion::default();
    for (node, report) in reports {
        let address = admin.address(*node);
        let report = report.as_ref().map_err(|error| {
            aborted(format!(
                "Node {address} does not respond: {error}. Try again, or stop it first."
            ))
        })?;
        if report.is_configured && supplied.is_none() {
            return Err(S3Error::invalid_request(format!(
                "Node {address} takes the cluster secret from SARSEN_CLUSTER_SECRET, which the server cannot change. Generate a new secret, and pass it with --cluster-secret-file."
            )));
        }
        newest = newest.max(SecretVersion(report.version));
    }
    let secret = match supplied {
        Some(text) => SecretBytes::parse(text)
            .map(|secret| ClusterSecret::from_bytes(*secret.expose()))
            .ok_or_else(|| {
                S3Error::invalid_request(
                    "The new cluster secret must be 32 bytes, as 64 hexadecimal digits or Base64.",
                )
            })?,
        None => ClusterSecret::generate().map_err(|_| ErrorCode::InternalError)?,
    };
    let history = admin.node.topology.cipher.history();
    // The secret of an interrupted rotation has protected nothing yet, and may be supplied again.
    let first_use = history.version_of(&secret);
    if first_use.is_some_and(|version| version <= state.secret.version) {
        return Err(S3Error::invalid_request(
            "This cluster secret was used before. Generate a new one.",
        ));
    }
    Ok(history.rotated_to(&secret, admin.node.cluster_state.now(), newest))
}

/// Fails if the command would be refused, before any node replaces its secret.
async fn check_applies(admin: &ClusterAdmin, command: &Command) -> Result<(), S3Error> {
    let cluster_state = &admin.node.cluster_state;
    if cluster_state.barrier().await.is_err() || cluster_state.is_read_only() {
        return Err(aborted(
            "The cluster state cannot be changed. Bring a majority of the nodes back with their drives.",
        ));
    }
    let mut trial = State::clone(&cluster_state.view());
    if trial.node_ca.version().phase() != CaPhase::Complete {
        return Err(aborted(
            "A rotation is running. Wait until `sarsen admin node-ca status` reports the phase `complete`.",
        ));
    }
    let applied = trial.apply(0, command);
    applied.map_err(|error| aborted(format!("The rotation was refused: {error}.")))
}

impl NodeHandler for routes::RotateSecret {
    type Input = StoreSecret;
    type Output = ();

    async fn execute(input: StoreSecret, node: &LocalNode) -> Result<Self::Output, String> {
        let update =
            SecretUpdate::decrypt(&input.update, &node.topology).ok_or("malformed request")?;
        let step = if input.activate {
            AdoptionStep::Activate
        } else {
            AdoptionStep::Prepare
        };
        update.store(&node.topology, step).await
    }
}

/// Has `nodes` take one step towards the new secret.
async fn distribute(
    admin: &ClusterAdmin,
    nodes: &[NodeId],
    update: &SecretUpdate,
    step: AdoptionStep,
) -> Result<(), S3Error> {
    let input = StoreSecret {
        update: update.encrypt().ok_or(ErrorCode::InternalError)?,
        activate: step == AdoptionStep::Activate,
    };
    let results = admin
        .ask_each::<routes::RotateSecret>(nodes.to_vec(), input, STORE_TIMEOUT)
        .await;
    let describe = |(node, result): (NodeId, Result<(), String>)| {
        Some(format!("{}: {}", admin.address(node), result.err()?))
    };
    let failures = Vec::from_iter(results.into_iter().filter_map(describe));
    if failures.is_empty() {
        return Ok(());
    }
    let effect = match step {
        AdoptionStep::Prepare => "No credential has changed",
        AdoptionStep::Activate => "The other nodes need that secret, but no credential has changed",
    };
    Err(aborted(format!(
        "Not all nodes could store the new cluster secret ({}). {effect}. Repair or stop these nodes, and rotate again.",
        failures.join("; ")
    )))
}

fn list_remaining(state: &State) -> RemainingCredentials {
    let root = state.root.as_ref().map_or("", |root| &root.access_key);
    let users = state.identities.users.values();
    let local_users = users.filter(|user| user.login.is_none());
    let keys = state.identities.service_accounts.values();
    let keys = keys.filter(|key| !state.is_link_orphaned(key));
    let keys = keys.map(|key| RemainingAccessKey {
        access_key: key.credential.access_key.clone(),
        owner: key.owner.as_deref().unwrap_or(root).to_owned(),
        is_link: key.has_link_name(),
    });
    RemainingCredentials {
        users: Vec::from_iter(local_users.map(|user| user.credential.access_key.clone())),
        access_keys: keys.collect(),
    }
}

impl NodeHandler for routes::GetSecretStatus {
    type Input = ();
    type Output = SecretReport;

    async fn execute((): (), node: &LocalNode) -> Result<Self::Output, String> {
        Ok(SecretReport {
            version: node.topology.cipher.history().version().0,
            is_configured: node.topology.is_secret_configured(),
            node_ca: node.node_ca.applied_version().0,
        })
    }
}

async fn collect_reports(admin: &ClusterAdmin, timeout: Duration) -> Reports {
    let mut reports = admin
        .ask_each::<routes::GetSecretStatus>(admin.live_node_ids(), (), timeout)
        .await;
    // Gossip still lists a node that has just been removed, which must not get the new secret.
    let (own, members) = (admin.node.topology.node_id, admin.node.topology.nodes());
    let state = admin.node.cluster_state.view();
    reports
        .retain(|node, _| *node == own || members.contains(node) && !state.is_node_removed(*node));
    reports
}

/// Returns the progress of a node. One that does not respond may lack the secret.
fn phase_of(report: &Result<SecretReport, String>, state: &State) -> SecretPhase {
    let Ok(report) = report else {
        return SecretPhase::Rotating;
    };
    let ca = state.node_ca.version();
    let has_retired_ca = ca.phase() == CaPhase::Complete && report.node_ca >= ca.0;
    if report.version > state.secret.version.0 {
        SecretPhase::Unfinished
    } else if report.version == state.secret.version.0 && has_retired_ca {
        SecretPhase::Complete
    } else {
        SecretPhase::Rotating
    }
}

impl Handler for routes::GetSecretStatus {
    async fn handle(self, ctx: &AdminContext) -> Result<SecretStatus, S3Error> {
        Ok(secret_status(&ctx.admin, PEER_TIMEOUT).await)
    }
}

/// Reports which nodes have the secret of the cluster state. `timeout` applies to each peer.
pub(crate) async fn secret_status(admin: &ClusterAdmin, timeout: Duration) -> SecretStatus {
    let reports = collect_reports(admin, timeout).await;
    let state = admin.node.cluster_state.view();
    let describe = |(node, address)| {
        // Below level 10 there is no rotation, and a node may lack this operation.
        let may_rotate = state.format_level >= FormatLevel::V10;
        let report = reports.get(&node).filter(|it| it.is_ok() || may_rotate);
        NodeSecret {
            address,
            phase: report.map(|report| phase_of(report, &state)),
            is_configured: matches!(report, Some(Ok(report)) if report.is_configured),
        }
    };
    let nodes = Vec::from_iter(admin.addresses().into_iter().map(describe));
    let any_node_is = |phase| nodes.iter().any(|node| node.phase == Some(phase));
    let phase = if state.secret.has_older_credentials || any_node_is(SecretPhase::Unfinished) {
        SecretPhase::Unfinished
    } else if any_node_is(SecretPhase::Rotating) {
        SecretPhase::Rotating
    } else {
        SecretPhase::Complete
    };
    SecretStatus {
        generation: state.secret.generation,
        phase,
        nodes,
        departed_nodes: departed_nodes(admin, &state),
    }
}

/// Returns the nodes that have left the cluster with the current secret.
pub(crate) fn departed_nodes(admin: &ClusterAdmin, state: &State) -> Vec<DepartedNode> {
    let describe = |(node, departure)| {
        let address = admin.node.topology.last_address(node);
        let reason = match departure {
            Departure::Removed => "removed",
            Departure::Lost => "lost",
            Departure::Replaced => "replaced",
        };
        DepartedNode {
            address: address.unwrap_or_else(|| format!("number {node}")),
            reason: reason.to_owned(),
        }
    };
    state.departed_nodes().into_iter().map(describe).collect()
}
