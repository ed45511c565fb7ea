//! Tests of drive discovery on one node of a cluster.

use std::collections::BTreeMap;
use std::ffi::OsString;
use std::fs;
use std::path::Path;
use std::sync::Arc;

use drive::{Drive, Identity, Status};
use server_config::{Config, load};

use super::*;
use crate::drive_handle::UNKNOWN_DRIVE_ID;
use crate::offline_drive::OfflineDrive;
use crate::topology::Topology;

pub(crate) const DEPLOYMENT: DeploymentId = DeploymentId::from_bytes([7; 16]);

/// Configures three local nodes with four drives each, at `<dir>/<node>/<drive>`.
fn config(dir: &Path) -> Config {
    let url = |drive: u32, node: u32| {
        let dir = dir.display();
        OsString::from(format!("http://127.0.0.1:900{node}{dir}/{node}/{drive}"))
    };
    let urls = (1..=4).flat_map(|drive| (1..=3).map(move |node| url(drive, node)));
    let command = ["sarsen", "server"].map(OsString::from);
    let variables = BTreeMap::from([
        ("SARSEN_DEV".to_owned(), "on".to_owned()),
        ("SARSEN_CLUSTER_SECRET".to_owned(), "07".repeat(32)),
    ]);
    load(command.into_iter().chain(urls), &variables).unwrap()
}

fn discover(config: &Config, node: NodeId) -> Result<DriveDiscovery, DiscoveryError> {
    ResolvedConfig::load(config, node)?.discover()
}

fn remote(node: NodeId, identity: Identity) -> Arc<dyn Drive> {
    Arc::new(OfflineDrive::new(identity, &format!("on node {node}")))
}

pub(crate) fn start(
    dir: &Path,
    node: u64,
    decision: Option<DeploymentId>,
) -> Result<Topology, String> {
    let discovery = discover(&config(dir), NodeId::new(node)).map_err(|error| error.to_string())?;
    let decision = decision.map(|decision| (decision, ClusterSecret::from_bytes([7; 32])));
    let topology = discovery.format_and_open(decision, remote);
    topology.map_err(|error| {
        error
            .to_string()
            .replace(&format!("{}/", dir.display()), "")
    })
}

fn statuses(topology: &Topology) -> Vec<Status> {
    topology
        .local_handles()
        .map(|handle| handle.status())
        .collect()
}

#[test]
fn formats_only_local_drives_for_agreed_deployment() {
    let dir = tempfile::tempdir().unwrap();
    assert_eq!(
        discover(&config(dir.path()), NodeId::new(2))
            .unwrap()
            .deployment(),
        None
    );
    let error = start(dir.path(), 2, None).err();
    assert_eq!(
        error.as_deref(),
        Some("the cluster has not been bootstrapped yet")
    );
    assert_eq!(fs::read_dir(dir.path()).unwrap().count(), 0);
    let topology = start(dir.path(), 2, Some(DEPLOYMENT)).unwrap();
    assert!(topology.fresh);
    assert_eq!(topology.all_handles().len(), 12);
    assert_eq!(
        (topology.drives().len(), topology.open_drives().len()),
        (4, 4)
    );
    for (index, handle) in (0..).zip(topology.all_handles()) {
        let identity = handle.identity();
        assert_eq!(
            (identity.deployment, identity.number.as_u16()),
            (DEPLOYMENT, index)
        );
        assert_eq!(handle.node(), NodeId::new(u64::from(index) % 3 + 1));
        let is_local = handle.node() == NodeId::new(2);
        assert_eq!(identity.drive != UNKNOWN_DRIVE_ID, is_local);
        let remote_status = Status::Offline(format!("on node {}", handle.node()).into());
        // The cluster state decides whether it counts toward quorum: this may be a new node of an
        // existing deployment.
        assert_eq!(
            handle.status(),
            if is_local {
                Status::Rebuilding
            } else {
                remote_status
            }
        );
    }
    assert_eq!(
        fs::read_dir(dir.path()).unwrap().count(),
        1,
        "other nodes' drives must not be created"
    );
    drop(topology);
    let discovery = discover(&config(dir.path()), NodeId::new(2)).unwrap();
    assert_eq!(discovery.deployment(), Some(DEPLOYMENT));
    assert!(!discovery.format_and_open(None, remote).unwrap().fresh);
}

#[test]
fn starts_with_remaining_usable_drives() {
    let dir = tempfile::tempdir().unwrap();
    let path = |name: &str| dir.path().join(name);
    drop(start(dir.path(), 1, Some(DEPLOYMENT)).unwrap());
    drop(start(dir.path(), 3, Some(DEPLOYMENT)).unwrap());
    let offline = |reason: &str| Status::Offline(reason.into());
    // In turn, the first drive is missing, empty, and taken from another node.
    fs::remove_dir_all(path("1/1")).unwrap();
    let topology = start(dir.path(), 1, None).unwrap();
    assert_eq!(statuses(&topology)[0], offline("no such directory"));
    drop(topology);
    fs::create_dir(path("1/1")).unwrap();
    let topology = start(dir.path(), 1, None).unwrap();
    assert_eq!(statuses(&topology)[0], offline("the directory is empty"));
    assert_eq!(
        fs::read_dir(path("1/1")).unwrap().count(),
        0,
        "it is not formatted yet"
    );
    drop(topology);
    fs::remove_dir(path("1/1")).unwrap();
    fs::rename(path("3/1"), path("1/1")).unwrap();
    let topology = start(dir.path(), 1, None).unwrap();
    assert_eq!(statuses(&topology)[0], offline("drive belongs to node 3"));
    assert_eq!(statuses(&topology)[1..], [const { Status::Rebuilding }; 3]);
    drop(topology);
    let other = DeploymentId::from_bytes([8; 16]);
    let error = start(dir.path(), 1, Some(other)).err().unwrap();
    assert_eq!(
        error,
        "none of this node's 4 drives can be used (1/1: drive belongs to another deployment)"
    );
}

#[test]
fn formats_replacements_at_startup_without_intact_majority() {
    let dir = tempfile::tempdir().unwrap();
    drop(start(dir.path(), 1, Some(DEPLOYMENT)).unwrap());
    for drive in ["1/1", "1/2"] {
        fs::remove_dir_all(dir.path().join(drive)).unwrap();
        fs::create_dir(dir.path().join(drive)).unwrap();
    }
    let topology = start(dir.path(), 1, None).unwrap();
    assert_eq!(topology.open_drives().len(), 4);
}
