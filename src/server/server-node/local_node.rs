//! The components of the running node. Other modules implement what it does with them.

use std::net::SocketAddr;
use std::sync::{Arc, OnceLock};

use admin_types::advisor::Check;
use admin_types::import::ImportStatus;
use cluster_state::{ClusterState, Credential};
use health::{History, NodeReport};
use iam::Iam;
use internal_bucket::InternalBucket;
use kms::Keyring;
use maintenance::{MaintenanceStats, PrefixScanStats};
use node_drives::topology::{LayoutView, Topology};
use node_join::CaManager;
use parking_lot::Mutex;
use s3_api::{IgnoredAcls, Quotas};
use server_host::profile::Profiler;
use server_host::shutdown::ServiceControl;
use server_http::tls::Certificates;
use store::Store;
use tokio::sync::watch;
use tokio::time::Instant;
use types::DriveNumber;

use crate::bucket_usage::UsageSnapshot;
use crate::heal_jobs::HealJobs;
use crate::import::DriveImport;
use crate::metrics_history::SampleBuffer;
use crate::node_admin_client::NodeAdminClient;
use crate::speed_tests::SpeedTests;
use crate::streaming::EventSources;

/// This node's last report, and when it was built.
#[derive(Default)]
pub struct ReportCache(pub(crate) Mutex<Option<(Instant, NodeReport)>>);

/// The last reading of the parts on this node's drives. `None` before the first.
#[derive(Default)]
pub struct StoredParity(pub(crate) Mutex<Option<PartsReading>>);

#[derive(Clone, Copy)]
pub(crate) struct PartsReading {
    /// The end of the count that named the buckets with parts.
    pub(crate) counted_until: Instant,
    pub(crate) lowest: Option<usize>,
}

/// The outcome of applying this node's setup file.
pub struct SetupStatus {
    /// Whether the health probes still wait for the file to be applied.
    pub delays_readiness: bool,
    /// Why the last attempt failed.
    pub error: Option<String>,
}

/// What a node has found while relocating keys and, as the Raft leader, by planning changes.
#[derive(Debug, Clone, Default, serde::Serialize, serde::Deserialize)]
#[serde(default)]
pub struct LayoutReport {
    /// Why the last attempt at re-protection failed.
    pub repair_blocker: Option<String>,
    /// The usable capacity that `admin layout apply` would add.
    pub gain_percent: u64,
    /// See [`store::RelocationObstacles::space_shortages`].
    pub space_shortages: std::collections::BTreeMap<DriveNumber, u64>,
    /// See [`store::RelocationObstacles::error`].
    pub relocation_error: Option<String>,
}

/// Shared handles to the components of the running node.
pub struct LocalNode {
    /// Becomes true when shutdown begins.
    pub draining: watch::Receiver<bool>,
    /// The bound addresses of the S3 port.
    pub listening: Vec<SocketAddr>,
    /// The server certificates, if HTTPS is enabled.
    pub certificates: Option<Arc<Certificates>>,
    /// The nodes and their drives.
    pub topology: Arc<Topology>,
    /// The object store.
    pub store: Arc<Store>,
    /// The cluster's own objects.
    pub internal: Arc<InternalBucket>,
    /// The stored changes and denials of all nodes.
    pub audit_history: audit_history::History,
    /// This node's replica of the cluster state.
    pub cluster_state: Arc<ClusterState>,
    /// The CA of the node certificates.
    pub node_ca: Arc<CaManager>,
    /// Authenticates and authorizes requests.
    pub iam: Arc<Iam>,
    /// The master keys for server-side encryption.
    pub keyring: Arc<Keyring>,
    /// The outgoing bucket replication.
    pub replicator: Arc<replication::Replicator>,
    /// Runs the background jobs.
    pub jobs: Arc<maintenance::JobRunner>,
    /// Whether every upload needs the default master key.
    pub encrypts_by_default: bool,
    /// The progress of heal scans and scrubs.
    pub maintenance: Arc<MaintenanceStats>,
    /// The scans for a bucket's largest prefixes.
    pub prefix_scans: PrefixScanStats,
    /// The latest bucket usage, summed here or fetched from the leader.
    pub usage: watch::Receiver<UsageSnapshot>,
    /// Saves the daily usage.
    pub usage_history: usage_history::Recorder,
    /// The parity that the usage omits.
    pub stored_parity: StoredParity,
    /// Keeps the health probes cheap.
    pub report_cache: ReportCache,
    /// Enforces the bucket quotas.
    pub quotas: Arc<Quotas>,
    /// The buckets in which a public ACL had no effect.
    pub ignored_acls: Arc<IgnoredAcls>,
    /// Freezes, restarts or stops this node.
    pub control: Arc<ServiceControl>,
    /// The root credential in this node's environment.
    pub configured_root: Option<Credential>,
    /// The outcome of applying the setup file.
    pub setup: Mutex<SetupStatus>,
    /// The import of MinIO's drives. Set before the node serves requests.
    pub import: OnceLock<Arc<dyn DriveImport>>,
    /// Takes CPU and memory profiles.
    pub profiler: Profiler,
    /// The metrics of the last day.
    pub samples: SampleBuffer,
    /// The samples behind the forecast of the free space.
    pub capacity_history: Mutex<History>,
    /// The running speed tests.
    pub speed_tests: SpeedTests,
    /// Whether each check had a finding in the advisor's last periodic run.
    pub advisor_results: Mutex<Vec<(Check, bool)>>,
    /// Empty unless this node is the Raft leader.
    pub layout_report: Mutex<LayoutReport>,
    /// The heal jobs started through this node.
    pub heal_jobs: HealJobs,
    /// The sources of logs, traces and audit records.
    pub sources: Arc<EventSources>,
    /// Sends admin requests to the peers.
    pub admin_client: NodeAdminClient,
}

impl LocalNode {
    pub(crate) fn import_summary(&self) -> ImportStatus {
        let import = self.import.get();
        import.map(|import| import.summary()).unwrap_or_default()
    }

    /// Returns the current rows, drives and storage classes.
    pub fn layout_view(&self) -> LayoutView {
        self.topology
            .layout_view(&self.cluster_state.view(), self.store.parity())
    }

    /// Counts the nodes, except for offline ones that are drained or have never started.
    pub(crate) fn expected_node_count(&self) -> usize {
        let nodes = self.topology.nodes().into_iter();
        nodes
            .filter(|node| !self.cluster_state.is_absent(*node))
            .count()
    }
}
