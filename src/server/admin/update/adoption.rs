//! Installs the cluster's release on a node that has not joined it yet.
//!
//! Such a node may be several releases behind, and able to use neither the node protocol nor its
//! own drives. It therefore sends operator requests, which need only the root credential or the
//! cluster secret. A peer is trusted with the choice of the version, but not with the binary.

use std::cmp::Reverse;
use std::io;
use std::io::Cursor;
use std::net::IpAddr;
use std::time::Duration;

use futures_util::future::{LocalBoxFuture, join_all};
use node_drives::deployment_record::is_new_machine;
use release::{BuildInfo, VERSION};
use rpc::JoinKey;
use serde::{Deserialize, Serialize};
use server_config::{Config, RemoteNode, find_local_node};
use server_node::local_node::LocalNode;

use crate::operator_client::{OperatorRequest, call, derive_keys};
use crate::update::binaries::{BinaryStore, Installation, publish};
use crate::update::staging::run_check;
use crate::update::{Process, build_info, run_blocking};

/// Time limit for a peer's description of its release. An unreachable peer delays startup by this.
const QUERY_TIMEOUT: Duration = Duration::from_secs(10);
/// Time limit for the transfer of a binary.
const DOWNLOAD_TIMEOUT: Duration = Duration::from_secs(180);

/// What a node runs. Different releases exchange it as JSON, so only optional fields may be added.
#[derive(Debug, Clone, Serialize, Deserialize)]
#[serde(rename_all = "camelCase")]
pub(crate) struct RunningRelease {
    build: BuildInfo,
    /// The format level of the cluster.
    format_level: u8,
    deployment: String,
}

impl RunningRelease {
    pub(crate) fn of(node: &LocalNode) -> Self {
        Self {
            build: build_info(),
            format_level: node.cluster_state.view().format_level.0,
            deployment: node.topology.deployment.to_string(),
        }
    }
}

/// When a node compares its release with that of its peers.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub enum AdoptionTrigger {
    /// Before startup. Only a new machine changes its release, so that an operator can still
    /// install another one by hand.
    Start,
    /// After the server failed. It changes its release only if it is too old for the cluster.
    Failure,
}

/// Installs the release that the peers run, if this node needs it. Returns whether the caller must
/// restart. Failures are logged, and the node then continues with its own release.
pub fn adopt_cluster_release<'a>(
    config: &'a Config,
    process: &'a Process,
    interfaces: &'a [IpAddr],
    trigger: AdoptionTrigger,
) -> LocalBoxFuture<'a, bool> {
    Box::pin(async move {
        let installation = Installation::new(process.program(), &config.update);
        let is_possible = config.nodes.len() > 1
            && config.update.is_enabled
            && !config.update.is_external
            && !config.update.keys.is_empty()
            && installation.is_replaceable();
        let is_repeated = trigger == AdoptionTrigger::Start && process.is_restarted();
        if !is_possible || is_repeated || process.is_supervised() {
            return false;
        }
        adopt(config, installation, interfaces, trigger).await.unwrap_or_else(|error| {
            tracing::error!(%error, version = VERSION, "failed to install the cluster's release");
            false
        })
    })
}

async fn adopt(
    config: &Config,
    installation: Installation,
    interfaces: &[IpAddr],
    trigger: AdoptionTrigger,
) -> io::Result<bool> {
    // Startup reports a configuration that lacks any of these.
    let Ok(own_id) = find_local_node(&config.nodes, &config.address, interfaces).await else {
        return Ok(false);
    };
    let (Some(root), Some(address)) = (&config.root, config.nodes.get(&own_id)) else {
        return Ok(false);
    };
    let drives = config.drives();
    let own = RemoteNode {
        node: address.clone(),
        root: root.clone(),
        cluster_secret: config.cluster_secret.clone(),
        state_dir: config.state_dir.clone(),
        home_dir: config.home_dir.clone(),
        drives: drives
            .filter(|drive| drive.node == own_id)
            .map(|drive| drive.path.clone())
            .collect(),
    };
    let keys = run_blocking(move || {
        let is_due = trigger == AdoptionTrigger::Failure
            || is_new_machine(own.state_dir.as_deref(), &own.drives);
        Ok(is_due.then(|| derive_keys(&own)))
    });
    let Some(keys) = keys.await? else {
        return Ok(false);
    };
    let peers = config.nodes.iter().filter(|(id, _)| **id != own_id);
    let responses = join_all(peers.map(|(_, peer)| query(peer.to_string(), &keys))).await;
    let (peers, releases): (Vec<_>, Vec<_>) = responses.into_iter().flatten().unzip();
    let Some(chosen) = choose_release(&build_info(), &releases, trigger) else {
        return Ok(false);
    };
    let version = &chosen.build.version;
    let store = installation.store(config, &chosen.deployment, own_id);
    for (peer, _) in peers
        .iter()
        .zip(&releases)
        .filter(|(_, peer)| peer.build == chosen.build)
    {
        tracing::info!(peer, version, "fetching the cluster's release");
        if let Err(error) = download(config, peer, &keys, version, &store).await {
            tracing::warn!(peer, %error, "failed to fetch the cluster's release");
            continue;
        }
        let binary = store.path(version)?;
        run_check(&binary).await.map_err(io::Error::other)?;
        run_blocking(move || {
            // A rollback may return to it.
            store.retain_running(&installation.program)?;
            installation.install(&binary)
        })
        .await?;
        tracing::info!(version, "installed the cluster's release; restarting");
        return Ok(true);
    }
    Err(io::Error::other(format!(
        "no peer supplied a signed binary of version {version}; install that version by hand"
    )))
}

async fn query(peer: String, keys: &[JoinKey]) -> Option<(String, RunningRelease)> {
    let response = call(&peer, keys, OperatorRequest::RunningRelease, QUERY_TIMEOUT).await;
    // In a new cluster, no peer serves yet.
    let response =
        response.inspect_err(|error| tracing::debug!(peer, error, "failed to query the release"));
    let release: RunningRelease = serde_json::from_slice(&response.ok()?).ok()?;
    // The ID becomes part of a path.
    let is_valid = release
        .deployment
        .bytes()
        .all(|byte| byte.is_ascii_alphanumeric() || byte == b'-');
    is_valid.then_some((peer, release))
}

/// Fetches, verifies and stores the binary that a peer runs.
async fn download(
    config: &Config,
    peer: &str,
    keys: &[JoinKey],
    version: &str,
    store: &BinaryStore,
) -> io::Result<()> {
    let binary = call(peer, keys, OperatorRequest::RunningBinary, DOWNLOAD_TIMEOUT).await;
    let binary = binary.map_err(io::Error::other)?;
    let trusted = config.update.keys.clone();
    let version = version.to_owned();
    let store = store.clone();
    run_blocking(move || {
        let manifest = trusted
            .verify_binary(Cursor::new(&binary))
            .map_err(io::Error::other)?;
        if manifest.build.version != version {
            return Err(io::Error::other("the peer sent another version"));
        }
        let partial = store.reserve(&version, manifest.size)?;
        std::fs::write(&partial, binary)?;
        publish(&partial).map(drop)
    })
    .await
}

/// Returns the release to install: the one that most peers run, unless it is the node's own. During
/// a rollout, a tie goes to the node's own version, and then to the older one.
fn choose_release<'a>(
    own: &BuildInfo,
    peers: &'a [RunningRelease],
    trigger: AdoptionTrigger,
) -> Option<&'a RunningRelease> {
    let rank = |candidate: &&RunningRelease| {
        let version = &candidate.build.version;
        let versions = peers.iter().map(|peer| &peer.build.version);
        let same = versions.clone().filter(|other| *other == version).count();
        let older = versions
            .filter(|other| release::is_newer(version, other))
            .count();
        let is_usable = candidate.build.platform == own.platform;
        (same, *version == own.version, Reverse(older), is_usable)
    };
    peers
        .iter()
        .max_by_key(rank)
        .filter(|chosen| match trigger {
            AdoptionTrigger::Start => chosen.build.version != own.version,
            AdoptionTrigger::Failure => {
                chosen.format_level > *own.format_levels.end()
                    && release::is_newer(&chosen.build.version, &own.version)
            }
        })
}

#[cfg(test)]
mod tests {
    use super::*;

    /// Returns the major version that a node with version 2 and format levels up to 2 installs.
    fn choose(majors: &[u8], format_level: u8, trigger: AdoptionTrigger) -> Option<u8> {
        let release = |major: &u8| RunningRelease {
            build: BuildInfo {
                version: format!("{major}.0.0"),
                format_levels: 1..=*major,
                ..build_info()
            },
            format_level,
            deployment: String::new(),
        };
        let peers: Vec<_> = majors.iter().map(release).collect();
        choose_release(&release(&2).build, &peers, trigger)
            .map(|chosen| *chosen.build.format_levels.end())
    }

    #[test]
    fn new_machine_installs_the_version_of_most_peers() {
        for (peers, expected) in [
            (&[][..], None),
            (&[3, 3, 2], Some(3)),
            (&[1, 1, 1], Some(1)),
            (&[2, 2, 1], None),
            (&[2, 1], None),
            (&[2, 3], None),
            (&[9, 10], Some(9)),
        ] {
            assert_eq!(
                choose(peers, 1, AdoptionTrigger::Start),
                expected,
                "{peers:?}"
            );
        }
    }

    #[test]
    fn failed_node_changes_its_version_only_if_the_format_level_requires_it() {
        assert_eq!(choose(&[3, 3], 3, AdoptionTrigger::Failure), Some(3));
        assert_eq!(choose(&[3, 3], 2, AdoptionTrigger::Failure), None);
        assert_eq!(choose(&[1, 1], 3, AdoptionTrigger::Failure), None);
    }
}
