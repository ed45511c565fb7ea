//! The input of the advisor.

use std::collections::{BTreeMap, BTreeSet};

use admin_types::capacity::Capacity;
use admin_types::iam::PublicAccess;
use admin_types::jobs::JobKind;
use admin_types::secret::DepartedNode;
use admin_types::standby::SiteStatus;
use health::{NodeRisk, Uncertainty};
use node_drives::sharing::SharedDisk;
use server_node::node_facts::NodeFacts;
use types::DriveNumber;

/// The observations of a deployment at one time. Nodes are named by their address.
#[derive(Default)]
pub(crate) struct Facts {
    /// Cluster time, in Unix seconds.
    pub(crate) now_s: u64,
    pub(crate) is_cluster: bool,
    /// The nodes that reported.
    pub(crate) nodes: BTreeMap<String, NodeFacts>,
    /// The live nodes that did not, with the faults that they publish through gossip.
    pub(crate) unresponsive_nodes: BTreeMap<String, Vec<String>>,
    pub(crate) offline_nodes: Vec<String>,
    pub(crate) drained_nodes: Vec<String>,
    /// The nodes that have left with the current cluster secret.
    pub(crate) departed_nodes: Vec<DepartedNode>,
    /// The nodes that a restored layout waits for.
    pub(crate) unreported_nodes: BTreeSet<String>,
    pub(crate) spare_drives: Vec<String>,
    /// The drives of the live nodes.
    pub(crate) drives: BTreeMap<DriveNumber, DriveFacts>,
    pub(crate) capacity: Option<Capacity>,
    pub(crate) shared_disks: Vec<SharedDisk>,
    pub(crate) shared_metadata_disks: Vec<SharedDisk>,
    /// The `STANDARD` parity. During a change of width, the lower one.
    pub(crate) parity: usize,
    /// The `REDUCED_REDUNDANCY` parity.
    pub(crate) rrs_parity: usize,
    /// Whether new objects get no parity although several drives store objects.
    pub(crate) is_parity_off: bool,
    /// The number of drives of each new object.
    pub(crate) width: u8,
    /// The lowest stored parity, if it is less than that.
    pub(crate) reduced_parity: Option<usize>,
    /// The most shards that an object lacks.
    pub(crate) missing_shards: usize,
    /// Why the cluster tolerates no node failure.
    pub(crate) node_risk: Option<NodeRisk>,
    pub(crate) uncertainty: Option<Uncertainty>,
    /// `None` after a timeout.
    pub(crate) public_buckets: Option<Vec<(String, PublicAccess)>>,
    /// `None` after a timeout.
    pub(crate) sites: Option<SiteStatus>,
    pub(crate) paused_jobs: BTreeSet<JobKind>,
    pub(crate) rollout: Option<RolloutFacts>,
    pub(crate) is_unfinalized: bool,
    /// The size of the cluster state, relative to the limit for tenants.
    pub(crate) state_used_percent: u64,
    pub(crate) is_ldap_offline: bool,
    /// The host names of the OIDC providers that do not respond.
    pub(crate) offline_oidc_hosts: Vec<String>,
    /// The buckets with a quota, and their use of the tighter limit in percent.
    pub(crate) quota_percents: Vec<(String, u64)>,
    /// The same for the bucket tags with a quota.
    pub(crate) tag_quota_percents: Vec<(String, u64)>,
    /// What is wrong with the root password. Set only if the caller is root.
    pub(crate) weak_password: Option<String>,
}

/// A drive, as the responding node sees it.
pub(crate) struct DriveFacts {
    /// The address of its node, followed by its path.
    pub(crate) name: String,
    pub(crate) status: drive::Status,
    pub(crate) used_percent: u64,
}

/// An unfinished rollout, with the names that `admin update status` uses.
#[derive(Clone, Copy)]
pub(crate) struct RolloutFacts {
    pub(crate) kind: &'static str,
    pub(crate) status: &'static str,
}
