//! Changes the registry when the nodes have been restarted with other drive arguments, as MinIO's
//! procedures for expansion and decommissioning prescribe (`docs/internals/layout.md`).
//!
//! Each node gossips how its arguments differ from the registry. The leader acts only on what all
//! live nodes agree on, so that a mistake on one node changes nothing.

use std::collections::BTreeSet;
use std::path::Path;
use std::sync::Arc;
use std::time::Duration;

use cluster_state::State;
use futures_util::future::BoxFuture;
use layout::{DriveRole, Edits, Labels};
use node_drives::initial_layout::{Code, codes_for_growth};
use node_drives::registry::{Registry, Summary, has_role};
use node_drives::status::counts_toward_quorum;
use node_join::commit_registry;
use support::tick;
use tokio::time::Instant;

use crate::layout_planning::{PlanningError, apply_edits};
use crate::local_node::LocalNode;
use crate::registry_admin::{commit_additions, is_group_drained, read_registry, remove_drives};

const POLL_INTERVAL: Duration = Duration::from_millis(500);
/// The delay after a failed plan. Each attempt measures all slots.
const PLAN_RETRY_INTERVAL: Duration = Duration::from_secs(5);

/// A condition that is logged once for as long as it lasts.
#[derive(PartialEq)]
enum Notice {
    DifferentEndpoints {
        peer: String,
    },
    RemovedArgument {
        path: String,
    },
    IncompleteArguments {
        first: String,
    },
    Unregistered {
        first: String,
        nodes: String,
    },
    AwaitingDrive {
        drive: String,
    },
    Failed {
        operation: &'static str,
        error: String,
    },
}

impl Notice {
    fn log(&self) {
        match self {
            Self::DifferentEndpoints { peer } => tracing::warn!(
                peer,
                "peer was started with different addresses or paths for the drives than this node"
            ),
            Self::RemovedArgument { path } => tracing::warn!(
                path,
                "ignoring drive arguments that name removed drives; omit them, or run `sarsen admin layout add`"
            ),
            Self::IncompleteArguments { first } => tracing::warn!(
                first,
                "ignoring drive arguments that are not registered, because drives in use are omitted; list those too, or run `sarsen admin layout add`"
            ),
            Self::Unregistered { first, nodes } => tracing::warn!(
                first,
                nodes,
                "new drives are not registered until these nodes are restarted with the same arguments"
            ),
            Self::AwaitingDrive { drive } => {
                tracing::info!(drive, "new drives receive data when all of them are online")
            }
            Self::Failed { operation, error } => {
                tracing::warn!(error, "failed to {operation}; will retry")
            }
        }
    }
}

/// Registers and fills appended drives, removes omitted groups that are drained, and records
/// changed addresses. Never returns.
pub fn follow_arguments(node: Arc<LocalNode>) -> BoxFuture<'static, ()> {
    Box::pin(async move {
        let mut sync = ArgumentSync {
            node: &node,
            notices: Vec::new(),
            failed_plan: None,
        };
        loop {
            let logged = std::mem::take(&mut sync.notices);
            sync.step().await;
            sync.notices
                .iter()
                .filter(|notice| !logged.contains(notice))
                .for_each(Notice::log);
            tick(POLL_INTERVAL).await;
        }
    })
}

struct ArgumentSync<'a> {
    node: &'a LocalNode,
    /// The conditions that the current step has found.
    notices: Vec<Notice>,
    /// The time and error of the last plan, if it failed.
    failed_plan: Option<(Instant, String)>,
}

impl ArgumentSync<'_> {
    async fn step(&mut self) {
        let LocalNode {
            topology,
            cluster_state,
            ..
        } = self.node;
        let state = cluster_state.view();
        let Ok(registry) = read_registry(self.node, &state) else {
            return;
        };
        // Drained nodes keep their old arguments until they are switched off.
        let mut nodes = topology.nodes();
        nodes.retain(|node| !state.is_node_unused(*node));
        let peers = self
            .node
            .admin_client
            .live_peers()
            .filter(|peer| nodes.contains(&peer.node));
        let peers = Vec::from_iter(peers.map(|peer| {
            (
                peer.status.address,
                serde_json::from_str(&peer.status.arguments).unwrap_or_default(),
            )
        }));
        let own = Summary::new(&topology.arguments, &registry, &state.layout);
        self.note_differences(&registry, &own, &peers);
        if !cluster_state.is_leader() || cluster_state.is_read_only() || state.may_lack_drives() {
            return;
        }
        if let Some(agreed) = own.agreed(peers.iter().map(|(_, summary)| summary), nodes.len()) {
            self.apply(&state, &registry, &agreed).await;
        }
        if registry.groups.iter().any(|group| group.awaits_plan)
            && cluster_state.view().registry == state.registry
        {
            self.fill_new_drives(&state, registry).await;
        }
    }

    fn note_differences(
        &mut self,
        registry: &Registry,
        own: &Summary,
        peers: &[(String, Summary)],
    ) {
        let mut disagreeing = Vec::new();
        for (peer, summary) in peers
            .iter()
            .filter(|(_, summary)| summary.version == own.version)
        {
            if summary.endpoints != own.endpoints {
                self.notices
                    .push(Notice::DifferentEndpoints { peer: peer.clone() });
            }
            if summary.additions != own.additions {
                disagreeing.push(&**peer);
            }
        }
        let (named, unknown) = self.node.topology.arguments.look_up(registry);
        if let Some(path) = named
            .intersection(&registry.removed_drives)
            .find_map(|drive| registry.path_of(*drive))
        {
            self.notices.push(Notice::RemovedArgument {
                path: path.display().to_string(),
            });
        }
        if let Some((address, path)) = unknown.first() {
            let first = format!("{address}{}", path.display());
            if own.additions.is_none() {
                self.notices.push(Notice::IncompleteArguments { first });
            } else if !disagreeing.is_empty() {
                self.notices.push(Notice::Unregistered {
                    first,
                    nodes: disagreeing.join(", "),
                });
            }
        }
    }

    fn note_failure(&mut self, operation: &'static str, error: String) {
        self.notices.push(Notice::Failed { operation, error });
    }

    /// Makes at most one of the changes that the nodes agree on.
    async fn apply(&mut self, state: &State, registry: &Registry, agreed: &Summary) {
        let node = self.node;
        let mut next = node.topology.arguments.rename(registry);
        next.name_groups(&node.topology.arguments.groups);
        for drive in agreed.omitted.intersection(&registry.removed_drives) {
            next.set_path(*drive, Path::new(""));
        }
        if next != *registry {
            next.revision += 1;
            return commit_registry(&node.cluster_state, state, &next).await;
        }
        if agreed.additions.is_some() {
            match self.register(state, registry).await {
                Ok(()) => return tracing::warn!("registered the new drives in the arguments"),
                Err(error) => self.note_failure("register the new drives in the arguments", error),
            }
        }
        for group in &registry.groups {
            if group.drives.is_subset(&agreed.omitted) && is_group_drained(node, group) {
                match remove_drives(node, &group.drives, false).await {
                    Ok(()) => {
                        return tracing::warn!(
                            drives = group.args,
                            "removed drained drives that the arguments no longer name"
                        );
                    }
                    Err(error) => self.note_failure("remove drained drives", error.to_string()),
                }
            }
        }
    }

    async fn register(&self, state: &State, registry: &Registry) -> Result<(), String> {
        let next = registry.with_appended(&self.node.topology.arguments.groups)?;
        let committed = commit_additions(
            self.node,
            state,
            &next,
            &Labels::default(),
            DriveRole::Spare,
        )
        .await;
        committed.map_err(|error| error.to_string())
    }

    /// Applies the plan that some groups await, once their drives are online.
    async fn fill_new_drives(&mut self, state: &State, mut registry: Registry) {
        let LocalNode {
            topology,
            cluster_state,
            ..
        } = self.node;
        let groups = || registry.groups.iter().filter(|group| group.awaits_plan);
        let spares = groups()
            .flat_map(|group| &group.drives)
            .copied()
            .filter(|drive| has_role(&state.layout, *drive, DriveRole::Spare));
        let spares = BTreeSet::from_iter(spares);
        let online = self
            .node
            .drive_reports()
            .into_iter()
            .filter(counts_toward_quorum)
            .map(|report| report.number);
        if let Some(offline) = spares.difference(&online.collect()).next() {
            let drive = topology
                .drive(*offline)
                .map(|handle| topology.endpoint(handle))
                .unwrap_or_default();
            return self.notices.push(Notice::AwaitingDrive { drive });
        }
        let width = groups().map(|group| group.width).max().unwrap_or(0);
        let codes = codes_for_growth(&state.layout, width, self.node.store.parity());
        if !spares.is_empty()
            && let Err(error) = self.plan(codes).await
        {
            return self.note_failure("plan the use of the new drives", error);
        }
        registry
            .groups
            .iter_mut()
            .for_each(|group| group.awaits_plan = false);
        registry.revision += 1;
        commit_registry(cluster_state, state, &registry).await;
    }

    /// Fills the spare drives with the first of `codes` that has a plan, unless that lowers the fault
    /// tolerance. Fails if it should be called again.
    async fn plan(&mut self, codes: Vec<Option<Code>>) -> Result<(), String> {
        self.failed_plan
            .take_if(|(at, _)| at.elapsed() >= PLAN_RETRY_INTERVAL);
        if self.failed_plan.is_none() {
            let mut result = Ok(());
            for code in codes {
                let edits = Edits {
                    geometry: code.map(|code| code.geometry(<_>::default())),
                    ..Edits::default()
                };
                result = apply_edits(self.node, edits).await;
                // Other errors are transient, and no reason to settle for a weaker code.
                if !matches!(
                    result,
                    Err(PlanningError::LowersTolerance | PlanningError::Preview(_))
                ) {
                    break;
                }
            }
            match result {
                Ok(()) => tracing::info!("moving data to the new drives"),
                Err(PlanningError::LowersTolerance) => tracing::warn!(
                    "the new drives stay spares, because using them would lower the fault tolerance; see `sarsen admin layout plan`"
                ),
                Err(error) => self.failed_plan = Some((Instant::now(), error.to_string())),
            }
        }
        self.failed_plan
            .clone()
            .map_or(Ok(()), |(_, error)| Err(error))
    }
}
