//! Tests of drives that fail, return or are replaced while the node runs.

use std::fs;
use std::path::{Path, PathBuf};

use drive::{
    DriveFormat, Fence, InlineFrames, MetaWrite, RecordsRequest, VersionSelector, WatermarkUpdate,
};
use maintenance::StoreSync;
use server_config::Endpoint;
use server_host::fs_check::FsPolicy;
use store::Versioning;
use types::{DeploymentId, DriveNumber, Epoch, NodeId, SequenceNumber, Slot, StartId};

use super::*;
use crate::activation::{readmit, rebuild_target};
use crate::fixture::{DRIVES, TestNode, content, key};

/// A node with a manually driven drive monitor.
struct Fixture {
    dir: tempfile::TempDir,
    node: TestNode,
    monitor: DriveMonitor,
    probes: Vec<ProbeState>,
}

fn block_on<T>(work: impl Future<Output = T>) -> T {
    let mut builder = tokio::runtime::Builder::new_multi_thread();
    let builder = builder.worker_threads(1).enable_all();
    builder.build().unwrap().block_on(work)
}

fn copy_tree(from: &Path, to: &Path) {
    fs::create_dir(to).unwrap();
    for entry in fs::read_dir(from).unwrap() {
        let entry = entry.unwrap();
        let from = entry.path();
        let to = to.join(entry.file_name());
        if from.is_dir() {
            copy_tree(&from, &to);
        } else {
            fs::copy(from, to).unwrap();
        }
    }
}

impl Fixture {
    async fn filled() -> Self {
        let dir = tempfile::tempdir().unwrap();
        let fixture = Self::start_in(dir).await;
        fixture.node.fill().await;
        fixture
    }

    async fn start_in(dir: tempfile::TempDir) -> Self {
        let node = TestNode::start(dir.path()).await;
        let monitor = DriveMonitor {
            topology: Arc::clone(&node.topology),
            cluster_state: Arc::clone(&node.cluster_state),
            store: Arc::clone(&node.store),
            close_lock: Mutex::default(),
            control: Arc::default(),
        };
        let probes = (0..DRIVES).map(|_| ProbeState::default()).collect();
        Self {
            dir,
            node,
            monitor,
            probes,
        }
    }

    async fn stop(self) -> tempfile::TempDir {
        drop(self.monitor);
        self.node.stop().await;
        self.dir
    }

    fn path(&self, index: usize) -> PathBuf {
        self.dir.path().join(index.to_string())
    }

    fn unmounted_path(&self, index: usize) -> PathBuf {
        self.dir.path().join(format!("{index}.away"))
    }

    fn handle(&self, index: usize) -> &Arc<DriveHandle> {
        &self.node.topology.all_handles()[index]
    }

    fn status(&self, index: usize) -> Status {
        self.handle(index).status()
    }

    async fn probe(&mut self, index: usize) -> Status {
        let probe = &mut self.probes[index];
        self.monitor
            .probe(DriveNumber::from_index(index).unwrap(), probe)
            .await;
        self.status(index)
    }

    /// Moves a drive's directory away, like an unmount, and probes until the drive is offline.
    async fn unmount(&mut self, index: usize) {
        fs::rename(self.path(index), self.unmounted_path(index)).unwrap();
        let found = self.handle(index).local().unwrap().check_files().await;
        assert!(matches!(found, Err(drive::Error::Offline(_))), "{found:?}");
        let offline = Status::Offline("no such directory".into());
        assert_eq!(self.probe(index).await, offline);
    }

    fn remount(&self, index: usize) {
        fs::rename(self.unmounted_path(index), self.path(index)).unwrap();
    }

    /// Creates an empty directory for a missing drive, and probes until it is formatted.
    async fn replace(&mut self, index: usize) {
        fs::create_dir(self.path(index)).unwrap();
        let empty = Status::Offline(EMPTY_DIR.into());
        assert_eq!(
            self.probe(index).await,
            empty,
            "the first probe must not format"
        );
        assert_eq!(fs::read_dir(self.path(index)).unwrap().count(), 0);
        assert_eq!(self.probe(index).await, Status::Rebuilding);
    }

    async fn put(&self, name: &str, seed: usize) {
        let put = self.node.put(name, content(70_000, seed), Versioning::Off);
        put.await;
    }

    async fn assert_readable(&self, context: &str, name: &str, seed: usize) {
        self.node
            .assert_content(context, name, &content(70_000, seed))
            .await;
    }

    fn assignment(&self, index: u8) -> cluster_state::DriveAssignment {
        self.node.cluster_state.view().assignments[&DriveNumber::new(index.into())].clone()
    }
}

/// Otherwise a heal scan from before the loss could reactivate the drive.
#[test]
fn demoted_drive_cannot_be_activated_before_admission() {
    block_on(async {
        let fixture = Fixture::filled().await;
        let node = &fixture.node;
        let drive = fixture.handle(1).local().unwrap();
        drive
            .set_rebuild_state(RebuildState::Rebuilding)
            .await
            .unwrap();
        assert_eq!(rebuild_target(&drive, &node.cluster_state), None);
        readmit(&node.topology, &node.cluster_state, &node.store).await;
        assert!(rebuild_target(&drive, &node.cluster_state).is_some());
    });
}

#[test]
fn returning_drive_is_reattached_and_healed() {
    block_on(async {
        let mut fixture = Fixture::filled().await;
        fixture.node.heal_fully("filled").await;
        let identity = fixture.handle(1).identity();
        fixture.unmount(1).await;
        fixture.put("missed", 1).await;
        fixture.node.store.healer().take_scan_due();
        fixture.remount(1);
        assert_eq!(fixture.probe(1).await, Status::Online);
        assert_eq!(fixture.handle(1).identity(), identity);
        assert_eq!(
            [0, 1].map(|index| fixture.handle(index).reattachments()),
            [0, 1]
        );
        assert!(
            fixture.node.store.healer().take_scan_due(),
            "a heal scan must be scheduled"
        );
        fixture.put("after", 2).await;
        fixture.node.heal_fully("reattached").await;
        fixture.unmount(2).await;
        fixture.unmount(3).await;
        for (name, seed) in [("missed", 1), ("after", 2)] {
            fixture
                .assert_readable("other drives offline", name, seed)
                .await;
        }
        let inline = key("inline");
        let found = fixture
            .node
            .store
            .find(fixture.node.bucket, &inline, None)
            .await;
        assert!(found.is_ok());
    });
}

/// A replacement must reject requests from before its admission, and must hold the cluster state
/// and its secret share before it counts toward quorum.
#[test]
fn successive_replacements_are_fully_rebuilt() {
    block_on(async {
        let mut fixture = Fixture::filled().await;
        for index in [1, 2] {
            let before = fixture.handle(index).identity().drive;
            fixture.unmount(index).await;
            fixture.replace(index).await;
            let id = fixture.handle(index).identity().drive;
            assert_ne!(id, before);
            let assigned = fixture.assignment(index as u8);
            assert_eq!(
                (assigned.drive, assigned.in_quorum),
                (id.to_string(), false)
            );
            let old = RecordsRequest {
                raise_fence: Some(Fence {
                    slot: Slot::new(5),
                    epoch: Epoch::new(0, 1),
                }),
                slot: Slot::new(5),
                record_key: Arc::new(drive::RecordKey::object(fixture.node.bucket, &key("k"))),
                selector: VersionSelector::CreatedAt(SequenceNumber::ZERO),
                frames: InlineFrames::All,
                membership: Epoch::default(),
            };
            let result = fixture.handle(index).read_records(old).await;
            assert!(matches!(result, Err(drive::Error::Fenced { .. })));
            fixture.node.heal_fully("replaced").await;
            assert!(fixture.assignment(index as u8).in_quorum);
        }
        let dir = fixture.stop().await;
        // Erase the original drives, so that only the replacements hold data.
        for index in [0, 3] {
            let path = dir.path().join(index.to_string());
            fs::remove_dir_all(&path).unwrap();
            fs::create_dir(&path).unwrap();
        }
        let fixture = Fixture::start_in(dir).await;
        fixture.node.check("from the two that were replaced").await;
        fixture.node.heal_fully("the other two").await;
    });
}

/// The drive lacks writes that it acknowledged to this same process.
#[test]
fn rebuilds_drive_restored_from_old_copy() {
    block_on(async {
        let dir = Fixture::filled().await.stop().await;
        copy_tree(&dir.path().join("1"), &dir.path().join("copy"));
        let mut fixture = Fixture::start_in(dir).await;
        fixture.put("later", 1).await;
        let membership = fixture.node.cluster_state.view().membership_epoch();
        fixture.unmount(1).await;
        fs::rename(fixture.dir.path().join("copy"), fixture.path(1)).unwrap();
        assert_eq!(fixture.probe(1).await, Status::Rebuilding);
        assert!(!fixture.assignment(1).in_quorum);
        assert!(fixture.node.cluster_state.view().membership_epoch() > membership);
        fixture.assert_readable("during rebuild", "later", 1).await;
        fixture.node.heal_fully("put back from a copy").await;
        assert_eq!(fixture.status(1), Status::Online);
    });
}

/// Simulates a peer that belatedly reports a higher log position for a drive, and returns that
/// position.
async fn report_higher_position(fixture: &mut Fixture, index: u8) -> u64 {
    let topology = &fixture.node.topology;
    let mut drives = topology.all_handles().to_vec();
    let endpoint = Endpoint {
        node: NodeId::new(2),
        path: fixture.path(3),
    };
    let remote = Arc::clone(&drives[3]) as Arc<dyn Drive>;
    drives[3] = Arc::new(DriveHandle::new_remote(endpoint, remote));
    fixture.monitor.topology = Arc::new(Topology {
        deployment: topology.deployment,
        cipher: topology.cipher.clone(),
        pending_secret: Default::default(),
        secret_location: topology.secret_location.clone(),
        row_cache: Default::default(),
        secret_store: <_>::default(),
        record_dir: None,
        required_keys: <_>::default(),
        node_id: topology.node_id,
        hardware: crate::topology::Hardware {
            drives,
            ..<_>::default()
        },
        released_drives: <_>::default(),
        fresh: topology.fresh,
        arguments: topology.arguments.clone(),
        parity: topology.parity,
        dir_policy: topology.dir_policy,
        options: topology.options.clone(),
        traces: Arc::clone(&topology.traces),
    });
    let before = fixture.status(index.into());
    assert_eq!(fixture.probe(index.into()).await, before);
    let ahead = fixture.handle(index.into()).log_positions().0 + 1_000;
    let marks = WatermarkUpdate {
        peer_positions: vec![(DriveNumber::new(index.into()), ahead)],
        ..WatermarkUpdate::default()
    };
    fixture.handle(3).mark_committed(marks);
    // The next log batch records the peer positions.
    let write = MetaWrite {
        key: "note".into(),
        value: Some("".into()),
    };
    fixture.handle(3).meta_write(vec![write]).await.unwrap();
    ahead
}

/// Only a peer knows of the lost writes, and it reports them after the drive is in service.
#[test]
fn rebuilds_drive_when_peer_reports_higher_log_position() {
    block_on(async {
        let mut fixture = Fixture::filled().await;
        let ahead = report_higher_position(&mut fixture, 1).await;
        assert_eq!(fixture.probe(1).await, Status::Rebuilding);
        assert!(fixture.handle(1).log_positions().0 > ahead);
        assert!(!fixture.assignment(1).in_quorum);
        // In a cluster, the store learns of admissions by following the cluster state.
        let mut follower = StoreSync::new(NodeId::new(1), StartId::new(1));
        follower.apply(&fixture.node.cluster_state.view(), &fixture.node.store);
        fixture
            .node
            .heal_fully("peer reported a higher position")
            .await;
        assert_eq!(fixture.probe(1).await, Status::Online);
    });
}

/// Mistaking new drives for rolled-back ones would close all drives of a new node at once, and its
/// Raft log with them.
#[test]
fn replacement_stays_open_when_peer_reports_predecessor_position() {
    block_on(async {
        let mut fixture = Fixture::filled().await;
        fixture.unmount(1).await;
        fixture.replace(1).await;
        let ahead = report_higher_position(&mut fixture, 1).await;
        let reattachments = fixture.handle(1).reattachments();
        assert_eq!(fixture.probe(1).await, Status::Rebuilding);
        assert_eq!(
            fixture.handle(1).reattachments(),
            reattachments,
            "it was closed"
        );
        assert!(fixture.handle(1).log_positions().0 > ahead);
    });
}

/// A drive's own claim to count toward quorum is not enough.
#[test]
fn rebuilds_drive_that_cluster_state_lists_as_rebuilding() {
    block_on(async {
        let mut fixture = Fixture::filled().await;
        let entry = drive_entry(&fixture.handle(1).identity());
        fixture.unmount(1).await;
        let admitted = fixture
            .node
            .cluster_state
            .propose(Command::AdmitDrive { drive: entry })
            .await;
        admitted.unwrap();
        fixture.remount(1);
        assert_eq!(fixture.probe(1).await, Status::Rebuilding);
        fixture.node.heal_fully("admitted while offline").await;
    });
}

/// The log position alone does not reveal this, because no peer recorded a write by the
/// replacement.
#[test]
fn rebuilds_replaced_drive_that_reappears_at_startup() {
    block_on(async {
        let fixture = Fixture::filled().await;
        let first = drive_entry(&fixture.handle(1).identity());
        let entry = cluster_state::PositionedDrive {
            drive: DriveId::from_bytes([7; 16]).to_string(),
            ..first.clone()
        };
        for command in [
            Command::AdmitDrive {
                drive: entry.clone(),
            },
            Command::ActivateDrive { drive: entry },
        ] {
            fixture.node.cluster_state.propose(command).await.unwrap();
        }
        let fixture = Fixture::start_in(fixture.stop().await).await;
        assert_eq!(fixture.status(1), Status::Rebuilding);
        assert_eq!(fixture.assignment(1).drive, first.drive);
        fixture.node.heal_fully("its successor is gone").await;
    });
}

/// Otherwise a restart in these tests would race with tasks of the previous run.
#[test]
fn stop_unlocks_drives_while_handles_are_held() {
    block_on(async {
        let fixture = Fixture::filled().await;
        let _held = Arc::clone(&fixture.node.topology);
        let fixture = Fixture::start_in(fixture.stop().await).await;
        fixture.node.check("started again").await;
    });
}

#[test]
fn unexpected_drive_is_neither_attached_nor_modified() {
    block_on(async {
        let mut fixture = Fixture::filled().await;
        let first = fixture.handle(1).identity();
        fixture.unmount(1).await;
        let other = Identity {
            deployment: DeploymentId::from_bytes([1; 16]),
            ..first.clone()
        };
        let formatted = drive::format(
            &fixture.path(1),
            &other,
            false,
            &fixture.node.topology.options.secret,
            None,
        )
        .unwrap();
        let foreign = Status::Offline("drive belongs to another deployment".into());
        for _ in 0..3 {
            assert_eq!(fixture.probe(1).await, foreign);
        }
        assert_eq!(inspect(&fixture.path(1)), PathState::Formatted(formatted));
        fs::remove_dir_all(fixture.path(1)).unwrap();
        // The original drive is rejected too, once it has been replaced.
        fixture.replace(1).await;
        let second = fixture.handle(1).identity();
        fs::rename(fixture.path(1), fixture.dir.path().join("second")).unwrap();
        assert!(
            fixture
                .handle(1)
                .local()
                .unwrap()
                .check_files()
                .await
                .is_err()
        );
        fixture.remount(1);
        let reason = format!("found drive {} instead of {}", first.drive, second.drive);
        assert_eq!(fixture.probe(1).await, Status::Offline(reason.into()));
    });
}

/// The missing drive may hold the only copy of some data, so its position must stay reserved.
#[test]
fn empty_directory_is_not_formatted_without_rebuild_quorum() {
    block_on(async {
        let mut fixture = Fixture::filled().await;
        for index in [1, 2, 3] {
            fixture.unmount(index).await;
        }
        fs::create_dir(fixture.path(1)).unwrap();
        for _ in 0..3 {
            let reason = Status::Offline(NO_REBUILD_QUORUM.into());
            assert_eq!(fixture.probe(1).await, reason);
        }
        fs::remove_dir(fixture.path(1)).unwrap();
        for index in [1, 2, 3] {
            fixture.remount(index);
            assert_eq!(fixture.probe(index).await, Status::Online);
        }
        fixture.node.check("all are back").await;
    });
}

#[test]
fn classifies_directory_contents() {
    let identity = |drive: u8| Identity {
        deployment: DeploymentId::from_bytes([7; 16]),
        drive: DriveId::from_bytes([drive; 16]),
        number: DriveNumber::new(1),
    };
    let formatted = |drive: u8| DriveFormat {
        identity: identity(drive),
        standalone: false,
        mounted: true,
        key_check: [0; 16],
        level: drive::FormatLevel::BASELINE,
        metadata: None,
    };
    let policy = |requires_mount| DirPolicy {
        requires_mount,
        fs_policy: FsPolicy::AllowAll,
    };
    let classified = |found: PathState, requires_mount, can_rebuild| {
        classify(&found, &[identity(1)], policy(requires_mount), can_rebuild)
    };
    let expected = ProbeResult::Drive(identity(1));
    assert_eq!(
        classified(PathState::Formatted(formatted(1)), true, false),
        expected
    );
    assert_eq!(
        classified(PathState::ReadOnly(formatted(1)), true, false),
        expected
    );
    let unusable = [
        PathState::Formatted(formatted(2)),
        PathState::Unmounted(formatted(1)),
        PathState::Missing,
        PathState::TooOld,
        PathState::Damaged("it is damaged"),
        PathState::Empty { mounted: false },
    ];
    for found in unusable {
        let classified = classified(found.clone(), true, true);
        assert!(matches!(classified, ProbeResult::Unusable(_)), "{found}");
    }
    let empty = |mounted, requires_mount, can_rebuild| {
        classified(PathState::Empty { mounted }, requires_mount, can_rebuild)
    };
    assert_eq!(empty(true, true, true), ProbeResult::Blank);
    assert_eq!(empty(false, false, true), ProbeResult::Blank);
    assert_eq!(
        empty(true, true, false),
        ProbeResult::Unusable(NO_REBUILD_QUORUM.to_owned())
    );
}

#[test]
fn flapping_drive_backs_off_exponentially() {
    let mut now = Instant::now();
    let mut backoff = RetrySchedule::default();
    backoff.record_detach(now);
    assert!(backoff.has_elapsed(now), "the first time");
    let mut delays = Vec::new();
    for _ in 0..8 {
        backoff.record_attach(now);
        backoff.record_detach(now + Duration::from_secs(1));
        assert!(!backoff.has_elapsed(now + Duration::from_secs(1)));
        let until = backoff.not_before.unwrap();
        delays.push(until.duration_since(now).as_secs() - 1);
        now = until;
        assert!(backoff.has_elapsed(now));
    }
    assert_eq!(delays, [10, 20, 40, 80, 160, 300, 300, 300]);
    backoff.record_attach(now);
    backoff.record_detach(now + BACKOFF_RESET_AFTER);
    assert!(
        backoff.has_elapsed(now + BACKOFF_RESET_AFTER),
        "the backoff must reset"
    );
    backoff.record_failure(now);
    assert_eq!(backoff.not_before, Some(now + BACKOFF_MIN));
}
