//! A simulated server process: the real cluster state, store and maintenance, with stand-ins for
//! gossip and drive management.

use std::future::poll_fn;
use std::pin::pin;
use std::sync::{Arc, OnceLock};
use std::task::Poll;
use std::time::Duration;

use cluster_state::{
    ClusterSecret, ClusterState, ClusterStateConfig, Command, NodeConfig, PositionedDrive,
};
use crypto::VersionMac;
use drive::{Drive, Fault, MemoryDrive, Status};
use maintenance::{Maintenance, MaintenanceConfig, StoreSync};
use placement::{ConfiguredParity, LeaseholderId};
use store::{Store, StoreConfig, StoreServices};
use tokio::sync::watch;
use tokio::task::JoinSet;
use tokio::time::{Instant, sleep};
use types::{Epoch, StartId};

use crate::drives::{DriveBay, DriveClient};
use crate::level::AtNewestLevel;
use crate::mutants::{Mutant, copy_fences};
use crate::net::Process;
use crate::object_lock::SimClock;
use crate::oracles::compare_views;
use crate::rng::Rng;
use crate::transport::{SimForwarder, SimRaftTransport, node_id};
use crate::world::{World, deployment};

/// How often the status of remote drives is refreshed.
const DRIVE_POLL_INTERVAL: Duration = Duration::from_millis(300);
/// A process that is unreachable for this long is considered dead.
const FAILURE_TIMEOUT: Duration = Duration::from_millis(1_500);

/// A running process. Its fields are set as startup progresses.
#[derive(Default)]
pub(crate) struct Node {
    pub(crate) cluster_state: OnceLock<Arc<ClusterState>>,
    pub(crate) services: OnceLock<Arc<Services>>,
}

/// The components of a fully started process.
pub(crate) struct Services {
    pub(crate) process: Process,
    pub(crate) cluster_state: Arc<ClusterState>,
    pub(crate) bucket_state: maintenance::ClusterBucketState,
    pub(crate) store: Arc<Store>,
    pub(crate) maintenance: Maintenance,
}

/// Returns the identity under which a process holds leases.
pub(crate) fn leaseholder_id(world: &World, process: Process) -> LeaseholderId {
    let start = match world.plan.mutant {
        Some(Mutant::RestartInEpoch) => 1,
        _ => process.start,
    };
    (node_id(process.node), StartId::new(start))
}

impl Node {
    /// Runs the process until it is killed.
    pub(crate) async fn run(self: Arc<Self>, world: Arc<World>, local: Process) {
        tokio::select! {
            biased;
            () = world.net.wait_killed(local) => {}
            () = self.serve(&world, local) => {}
        }
        let cluster_state = self.cluster_state.get().cloned();
        drop(self);
        // A killed process cannot reach drives or nodes, but its Raft timers would keep running.
        if let Some(cluster_state) = cluster_state {
            cluster_state.close().await;
        }
    }

    async fn serve(&self, world: &Arc<World>, local: Process) {
        let cluster_state = open_cluster_state(world, local).await;
        self.cluster_state
            .get_or_init(|| Arc::clone(&cluster_state));
        let mut tasks = JoinSet::new();
        tasks.spawn(compare_views(Arc::clone(world), Arc::clone(&cluster_state)));
        cluster_state.wait_ready(Duration::MAX).await.unwrap();
        while cluster_state.view().deployment.is_empty() {
            sleep(world.plan.gossip_interval).await;
        }
        let clients = drive_clients(world, local, &world.bays.concat());
        let (synced_tx, synced_index) = watch::channel(0);
        let forwarder = SimForwarder {
            world: Arc::clone(world),
            local,
            cluster_state: Arc::clone(&cluster_state),
            synced_index,
        };
        let config = StoreConfig {
            deployment: deployment(),
            drives: as_dyn_drives(&clients),
            layout: &cluster_state.view().layout.clone(),
            parity: ConfiguredParity::default(),
            membership: Epoch::default(),
        };
        let services = StoreServices {
            transport: Arc::new(forwarder),
            // On wide sets, every other node writes objects above `INLINE_MAX` inline.
            inline_memory: (local.node as u64 % 2) << 20,
            local_node: Some(node_id(local.node)),
            version_mac: Some(VersionMac::new(cluster_state.keyring_root())),
            bucket_state: Arc::new(AtNewestLevel::new(&cluster_state)),
            clock: Arc::new(SimClock::new(world, local)),
            queue_rules: Vec::from_iter(world.plan.queue.then(|| Arc::clone(&world.queue) as _)),
            queue_window_len: crate::queue::window_len(world.plan.seed),
            ..StoreServices::fixture()
        };
        let store = Arc::new(Store::new(config, services));
        maintenance::apply_layout(&cluster_state.view(), &store);
        maintenance::load_layout(&store).await;
        export_drives(world, local, &store);
        let (node, start) = leaseholder_id(world, local);
        let sync = StoreSync::new(node, start).run(
            Arc::clone(&cluster_state),
            Arc::clone(&store),
            synced_tx,
        );
        tasks.spawn(with_wakeup_lag(Arc::clone(world), local, sync));
        let deletions = maintenance::cancel_stale_deletions(Arc::clone(&cluster_state));
        tasks.spawn(deletions);
        let allocator = allocate_leases(Arc::clone(world), local, Arc::clone(&cluster_state));
        tasks.spawn(allocator);
        if world.plan.queue {
            tasks.spawn(crate::queue::start(world, local, &store));
        }
        let maintenance = Maintenance::start(Arc::clone(&store), maintenance_config(world));
        tasks.spawn(maintenance::run_relocation(
            Arc::clone(maintenance.runner()),
            Arc::clone(&cluster_state),
            Arc::clone(&store),
        ));
        tasks.spawn(maintenance::run_layout_agent(
            node,
            Arc::clone(&cluster_state),
            Arc::clone(&store),
            Arc::clone(maintenance.runner()),
        ));
        let services = self.services.get_or_init(|| {
            Arc::new(Services {
                process: local,
                bucket_state: maintenance::ClusterBucketState::new(&cluster_state),
                cluster_state,
                store,
                maintenance,
            })
        });
        tasks.spawn(Arc::clone(services).manage_drives(Arc::clone(world)));
        loop {
            sleep(DRIVE_POLL_INTERVAL).await;
            clients.iter().for_each(DriveClient::poll_status);
            if world.plan.full_drives {
                crate::capacity::report_space(world, &services.store);
            }
        }
    }
}

fn export_drives(world: &World, local: Process, store: &Store) {
    for bay in world
        .bays
        .iter()
        .flatten()
        .filter(|bay| bay.node == local.node)
    {
        bay.export(Some(store.export_drive(bay.drive().identity().number)));
    }
}

fn drive_clients(world: &World, local: Process, bays: &[Arc<DriveBay>]) -> Vec<DriveClient> {
    bays.iter()
        .map(|bay| DriveClient::new(&world.net, local, bay, &world.plan))
        .collect()
}

fn as_dyn_drives(clients: &[DriveClient]) -> Vec<Arc<dyn Drive>> {
    clients
        .iter()
        .map(|client| Arc::new(client.clone()) as _)
        .collect()
}

/// Returns settings under which healing runs, but the scrub and upload expiry do not.
fn maintenance_config(world: &World) -> MaintenanceConfig {
    MaintenanceConfig {
        scrub_interval: Duration::MAX,
        upload_max_age: Duration::MAX,
        poll_interval: world.plan.poll_interval,
        max_retry_delay: Duration::from_secs(30),
        repair: layout::RepairPolicy::default(),
        ..MaintenanceConfig::default()
    }
}

/// Opens the cluster state, retrying until enough mirror drives are available.
async fn open_cluster_state(world: &Arc<World>, local: Process) -> Arc<ClusterState> {
    loop {
        let net = Arc::clone(&world.net);
        let gossip = Arc::clone(world);
        let live = move || {
            (0..gossip.plan.nodes)
                .filter(|node| gossips_to(&gossip, *node, local.node))
                .map(node_id)
                .collect()
        };
        let drives = as_dyn_drives(&drive_clients(world, local, &world.mirrors[local.node]));
        let config = ClusterStateConfig {
            nodes: (0..world.plan.nodes)
                .map(|at| (node_id(at), NodeConfig::default()))
                .collect(),
            transport: Arc::new(SimRaftTransport(Arc::clone(world), local)),
            live_nodes: Arc::new(live),
            wall_clock: Arc::new(move || net.wall_clock(local.node)),
            snapshot_every: world.plan.snapshot_every,
            ..ClusterStateConfig::single_node(
                drives,
                ClusterSecret::from_bytes([7; 32]),
                node_id(local.node),
            )
        };
        match ClusterState::open(config).await {
            Ok(cluster_state) => return cluster_state,
            Err(cluster_state::Error::TooFewDrives) => sleep(DRIVE_POLL_INTERVAL).await,
            Err(error) => panic!("failed to open the cluster state of {local:?}: {error}"),
        }
    }
}

/// Runs `work`, delaying each of its wakeups randomly while faults are being injected.
async fn with_wakeup_lag(world: Arc<World>, local: Process, work: impl Future<Output = ()>) {
    let mut work = pin!(work);
    let mut rng = Rng::new(world.plan.seed, 100 + local.start);
    loop {
        let mut is_woken = false;
        let is_done = poll_fn(|context| {
            if std::mem::replace(&mut is_woken, true) {
                Poll::Ready(false)
            } else {
                work.as_mut().poll(context).map(|()| true)
            }
        });
        if is_done.await {
            return;
        }
        if !world.is_fault_free() {
            sleep(rng.millis(0, world.plan.lag_max_ms)).await;
        }
        world.net.wait_runnable(local).await;
    }
}

/// Whether gossip arrives directly. A node sends none to a peer that cannot call it.
fn gossips_to(world: &World, from: usize, to: usize) -> bool {
    let is_muted = |sender: Arc<ClusterState>| sender.is_unreachable_from(node_id(to));
    world.net.is_reachable(from, to) && !world.cluster_state(from).is_some_and(is_muted)
}

/// Runs the lease allocator with simulated gossip: a process is live if it is reachable directly or
/// through one other node.
async fn allocate_leases(world: Arc<World>, local: Process, cluster_state: Arc<ClusterState>) {
    let (serving_tx, serving) = watch::channel(Vec::new());
    let (_changed, changes) = watch::channel(0);
    let gossip = async {
        let net = &world.net;
        let mut last_seen = vec![None; world.plan.nodes];
        loop {
            for (node, last_seen) in last_seen.iter_mut().enumerate() {
                if (0..net.nodes())
                    .any(|via| gossips_to(&world, node, via) && gossips_to(&world, via, local.node))
                {
                    *last_seen = world
                        .services(node)
                        .filter(|services| !services.cluster_state.is_isolated())
                        .map(|services| (services.process, Instant::now()));
                }
            }
            let recent = last_seen
                .iter()
                .flatten()
                .filter(|(_, at)| at.elapsed() < FAILURE_TIMEOUT);
            serving_tx.send_replace(
                recent
                    .map(|(process, _)| leaseholder_id(&world, *process))
                    .collect(),
            );
            sleep(world.plan.gossip_interval).await;
        }
    };
    tokio::join!(
        gossip,
        maintenance::run_lease_allocator(cluster_state, || serving.borrow().clone(), changes)
    );
}

/// Returns a drive's position and ID for a cluster state command.
pub(crate) fn assignment_of(drive: &MemoryDrive) -> PositionedDrive {
    let identity = drive.identity();
    PositionedDrive {
        number: identity.number,
        drive: identity.drive.to_string(),
    }
}

impl Services {
    /// Admits this node's replacement drives, and activates them once rebuilt.
    /// Failed steps are retried.
    async fn manage_drives(self: Arc<Self>, world: Arc<World>) {
        loop {
            sleep(world.plan.poll_interval).await;
            for bay in world
                .bays
                .iter()
                .flatten()
                .filter(|bay| bay.node == self.process.node && !world.is_destroyed(bay))
            {
                if let Some(replacement) = bay.replacement() {
                    self.admit_drive(&world, bay, &replacement).await;
                } else if bay.drive().status() == Status::Rebuilding {
                    self.activate_if_rebuilt(bay).await;
                }
            }
        }
    }

    /// Admits a replacement drive, fences it at the new membership index, and installs it.
    async fn admit_drive(
        &self,
        world: &World,
        bay: &DriveBay,
        replacement: &MemoryDrive,
    ) -> Option<()> {
        let assignment = assignment_of(replacement);
        bay.retire_drive();
        self.cluster_state
            .propose(Command::AdmitDrive { drive: assignment })
            .await
            .ok()?;
        self.store.catch_up().await;
        if world.plan.mutant == Some(Mutant::FencesFromPeers) {
            let peer = world.bays[bay.set]
                .iter()
                .rfind(|peer| peer.drive_index != bay.drive_index)?;
            copy_fences(&peer.drive(), replacement);
        } else {
            let membership = self
                .cluster_state
                .view()
                .admission_epoch(replacement.identity().number);
            self.store
                .fence_admitted_drive(Arc::new(replacement.clone()), membership)
                .await
                .ok()?;
        }
        if world.plan.mutant == Some(Mutant::EmptyVotes) {
            let assignment = assignment_of(replacement);
            self.cluster_state
                .propose(Command::ActivateDrive { drive: assignment })
                .await
                .ok()?;
        }
        world.net.wait_runnable(self.process).await;
        bay.install_replacement();
        self.store
            .on_drive_reattached(replacement.identity().number);
        Some(())
    }

    /// Lets a drive count toward quorum once its rebuild is complete.
    async fn activate_if_rebuilt(&self, bay: &DriveBay) {
        let up_to_date = self.store.healer().verified_drives();
        let drive = bay.drive();
        let number = drive.identity().number;
        let state = self.cluster_state.view();
        let fence = state.layout.rebuild_fence(number, &state.admissions());
        let rebuilt = store::VerifiedDrive {
            drive: number,
            membership_epoch: fence,
        };
        let assignment = assignment_of(&drive);
        if up_to_date.contains(&rebuilt)
            && !maintenance::awaits_purge(&state, &self.store, number)
            && self
                .cluster_state
                .propose(Command::ActivateDrive { drive: assignment })
                .await
                .is_ok()
        {
            drive.clear_fault(Fault::Rebuilding);
        }
    }
}
