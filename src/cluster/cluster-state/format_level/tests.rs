//! Tests of the format level. In unit tests, [`SUPPORTED_LEVEL`] is one level ahead of the release.

use std::sync::Arc;
use std::time::Duration;

use bytes::Bytes;
use drive::{Drive, MemoryDrive};
use futures_util::FutureExt;
use openraft::storage::{RaftLogStorageExt, RaftStateMachine};
use serde_json::json;
use types::NodeId;

use super::*;
use crate::mirror::{self, Mirror, RecordChange};
use crate::raft::log_id;
use crate::snapshot::EncodedSnapshot;
use crate::view::StateImage;
use crate::{ClusterSecret, ClusterStateConfig, Error, LocalRaftState, NodeConfig};

const TOO_NEW: FormatLevel = FormatLevel(SUPPORTED_LEVEL.0 + 1);

/// Returns the configuration of node 1, with one drive and unreachable peers.
fn config(peers: &[u64]) -> ClusterStateConfig {
    let drive: Arc<dyn Drive> = Arc::new(MemoryDrive::at(0));
    let secret = ClusterSecret::from_bytes([7; 32]);
    let mut config = ClusterStateConfig::single_node(vec![drive], secret, NodeId::new(1));
    let peers = peers
        .iter()
        .map(|node| (NodeId::new(*node), NodeConfig::default()));
    config.nodes.extend(peers);
    config
}

async fn start(config: &ClusterStateConfig) -> Arc<ClusterState> {
    let node = ClusterState::open(config.clone()).await.unwrap();
    node.wait_ready(Duration::from_secs(10)).await.unwrap();
    node
}

async fn stored_records(config: &ClusterStateConfig) -> Vec<(Bytes, Bytes)> {
    config.drives[0].meta_scan(Bytes::new()).await.unwrap()
}

/// Returns log entries as a newer release encodes them.
fn too_new_entries(index: u64) -> [Vec<u8>; 2] {
    [
        json!({"RaiseFormatLevel": {"level": TOO_NEW}}),
        json!({"AtFormatLevel": {"level": TOO_NEW, "command": {"Unknown": [1]}}}),
    ]
    .map(|command| {
        let command = json!({"Deduplicated": {"id": 1, "since": 0, "command": command}});
        let entry = json!({"log_id": log_id(1, 1_u64, index), "payload": {"Normal": command}});
        entry.to_string().into_bytes()
    })
}

fn too_new_snapshot() -> EncodedSnapshot {
    let mut image = StateImage::default();
    image.state.format_level = TOO_NEW;
    EncodedSnapshot::build(&image).unwrap()
}

#[tokio::test(start_paused = true)]
async fn newer_command_is_not_logged_until_level_is_raised() {
    let create =
        json!({"CreateBucket": {"name": "photos", "id": 1, "created_ms": 1, "object_lock": false}});
    let newer = json!({"AtFormatLevel": {"level": SUPPORTED_LEVEL, "command": create}});
    let newer: Command = serde_json::from_str(&newer.to_string()).unwrap();
    let too_low = CommandError::FormatLevelTooLow;
    assert_eq!(State::default().apply(1, &newer), Err(too_low.clone()));

    let config = config(&[]);
    let node = start(&config).await;
    let last = node.log.last();
    assert_eq!(node.propose(newer.clone()).await, Err(too_low.into()));
    let unsupported = Command::RaiseFormatLevel { level: TOO_NEW };
    node.propose(unsupported).await.unwrap_err();
    assert_eq!(node.log.last(), last);

    let backup = State::clone(&node.view());
    assert_eq!(backup.format_level, FormatLevel::BASELINE);
    node.raise_format_level(SUPPORTED_LEVEL, [].into())
        .await
        .unwrap();
    let level = FormatLevel::BASELINE;
    node.propose(Command::RaiseFormatLevel { level })
        .await
        .unwrap();
    node.propose(newer).await.unwrap();
    node.close().await;

    let local = LocalRaftState::read(config.drives.clone(), &config.cipher);
    let local = local.await.unwrap();
    assert!(local.state().buckets.contains_key("photos"));
    local
        .force_new_cluster(NodeId::new(1), backup, 0)
        .await
        .unwrap();
    assert_eq!(start(&config).await.view().format_level, SUPPORTED_LEVEL);
}

#[tokio::test(start_paused = true)]
async fn raise_names_old_and_offline_nodes_but_not_removed_ones() {
    let mut config = config(&[2, 3, 4, 5]);
    config.removed_nodes.insert(NodeId::new(5));
    let node = ClusterState::open(config).await.unwrap();
    let levels = BTreeMap::from([(NodeId::new(2), 1..=TOO_NEW.0), (NodeId::new(3), 1..=1)]);
    for (level, lacking) in [(SUPPORTED_LEVEL, &[3, 4][..]), (TOO_NEW, &[1, 3, 4])] {
        let names = lacking.iter().map(|node| format!("node {node}")).collect();
        let raised = node.raise_format_level(level, levels.clone()).await;
        assert_eq!(raised, Err(RaiseLevelError::Unsupported(names)));
    }
}

#[tokio::test(start_paused = true)]
async fn stored_too_new_record_fails_every_open_without_writes() {
    let entries = too_new_entries(0).map(|entry| ("log/0000000000000000", entry));
    let snapshot = (mirror::SNAPSHOT, too_new_snapshot().record.to_vec());
    for (name, content) in entries.into_iter().chain([snapshot]) {
        let config = config(&[2, 3]);
        let opened = Mirror::open(config.drives.clone(), config.cipher.clone());
        let mirror = Arc::new(tokio::sync::Mutex::new(opened.await.unwrap().0));
        let name = name.to_owned();
        let content = Some(content);
        let changes = [RecordChange { name, content }];
        mirror::write(&mirror, &changes).await.unwrap();
        let before = stored_records(&config).await;
        for error in [
            ClusterState::open(config.clone()).await.err(),
            ClusterState::open_detached(config.clone()).await.err(),
            LocalRaftState::read(config.drives.clone(), &config.cipher)
                .await
                .err(),
        ] {
            assert!(matches!(error, Some(Error::TooNew(_))), "{error:?}");
        }
        assert_eq!(stored_records(&config).await, before);
    }
}

/// Asserts that `receive` asks a node to stop, and changes neither its drive nor its view.
async fn assert_stops(receive: impl AsyncFnOnce(&ClusterState, u64)) {
    let config = config(&[]);
    let node = start(&config).await;
    let before = stored_records(&config).await;
    let applied = *node.watch_applied().borrow();
    assert_eq!(node.wait_too_new().now_or_never(), None);
    receive(&node, applied + 1).await;
    let expected = TooNew::check(TOO_NEW, SUPPORTED_LEVEL).err();
    assert_eq!(node.wait_too_new().now_or_never(), expected);
    assert_eq!(stored_records(&config).await, before);
    assert_eq!(*node.watch_applied().borrow(), applied);
}

#[tokio::test(start_paused = true)]
async fn received_too_new_entry_or_snapshot_stops_node_without_writes() {
    for kind in 0..2 {
        let entry =
            |index| -> Entry { serde_json::from_slice(&too_new_entries(index)[kind]).unwrap() };
        assert_stops(async |node, index| node.machine.apply_fetched(0, &[entry(index)])).await;
        assert_stops(async |node, index| {
            let mut log = node.log.clone();
            log.blocking_append([entry(index)]).await.unwrap_err();
        })
        .await;
    }
    assert_stops(async |node, _| {
        let mut machine = node.machine.clone();
        let received = too_new_snapshot().into_snapshot();
        let installed = machine.install_snapshot(&received.meta, received.snapshot);
        installed.await.unwrap_err();
    })
    .await;
}
