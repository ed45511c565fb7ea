//! Describes rollouts and versions to operators.

use std::io;
use std::time::Duration;

use admin_types::update::{NodeUpdateStatus, RolloutStatus, UpdateStatus};
use bytes::Bytes;
use cluster_state::FormatLevel;
use health::NodeRisk;
use release::{Bundle, HEADER_LEN_MAX, VERSION};
use rollout::{Goal, Observation, ObservedNode, Phase, Rollout, RolloutState, Status};
use s3_types::iso8601;
use server_host::certs::trust::client_config;
use tokio::time::{Instant, timeout};
use types::{NodeId, Timestamp};

use crate::update::Updater;

/// How long the result of querying the release URL is reused.
const LATEST_RELEASE_TTL: Duration = Duration::from_secs(60);
/// Time limit for that query, for which a status request waits.
const LATEST_RELEASE_TIMEOUT: Duration = Duration::from_secs(3);

impl Updater {
    pub(crate) async fn status(&self) -> UpdateStatus {
        let state = self.state();
        let level = self.node.cluster_state.view().format_level;
        let observation = self.observe(&state).await;
        let rollout = state.current.as_ref();
        let describe_node = |(id, node): (&NodeId, &ObservedNode)| {
            let report = node.report.as_ref();
            let own = rollout.and_then(|rollout| rollout.nodes.get(id));
            NodeUpdateStatus {
                address: node.address.clone(),
                online: report.is_some(),
                version: report
                    .map(|report| report.version.clone())
                    .unwrap_or_default(),
                from_version: own.map(|own| own.from_version.clone()).unwrap_or_default(),
                leader: observation.leader == Some(*id),
                drained: state.drained.contains(id),
                external: report.is_some_and(|report| report.is_external),
                phase: own.map_or("", |own| own.phase.name()).to_owned(),
                error: own.and_then(|own| own.error.clone()),
            }
        };
        let is_unfinalized = level < FormatLevel::NEWEST || !state.previous_versions.is_empty();
        UpdateStatus {
            enabled: self.config.update.is_enabled,
            format_level: level.0,
            can_finalize: is_unfinalized && state.check_can_finalize(&observation).is_ok(),
            rollback_version: state.previous_versions.last().cloned(),
            available_version: self.available_version().await,
            downtime_warning: self.downtime_warning(),
            rollout: rollout.map(|rollout| RolloutStatus {
                id: rollout.id,
                kind: rollout.goal.name().to_owned(),
                state: rollout.status_name().to_owned(),
                in_progress: rollout.is_in_progress(),
                version: rollout.goal.target().map(|target| target.version.clone()),
                dry_run: rollout.dry_run,
                started_at: iso8601(Timestamp::from_millis(rollout.started_ms)),
                message: describe(rollout, &observation),
            }),
            nodes: observation.nodes.iter().map(describe_node).collect(),
        }
    }

    /// Returns what the current rollout is waiting for, or why it has halted.
    pub(crate) async fn explain(&self, state: &RolloutState) -> String {
        let observation = self.observe(state).await;
        let rollout = state.current.as_ref();
        rollout.map_or_else(String::new, |rollout| describe(rollout, &observation))
    }

    /// Returns the version at the configured release URL, if it is signed and newer than this one.
    pub(crate) async fn available_version(&self) -> Option<String> {
        let config = &self.config.update;
        let url = config.url.as_ref().filter(|_| config.is_enabled)?;
        if let Some((queried, version)) = &*self.latest_release.lock()
            && queried.elapsed() < LATEST_RELEASE_TTL
        {
            return version.clone();
        }
        let version = self.query_version(url).await;
        let version =
            version.inspect_err(|error| tracing::warn!(%error, "failed to query the release URL"));
        let version = version
            .ok()
            .filter(|version| release::is_newer(version, VERSION));
        *self.latest_release.lock() = Some((Instant::now(), version.clone()));
        version
    }

    pub(crate) async fn query_version(&self, url: &str) -> io::Result<String> {
        let header = timeout(LATEST_RELEASE_TIMEOUT, self.download(url, HEADER_LEN_MAX)).await??;
        let keys = &self.config.update.keys;
        let manifest = Bundle::parse(&header)
            .and_then(|bundle| keys.verify(bundle.manifest, bundle.signature));
        Ok(manifest.map_err(io::Error::other)?.build.version)
    }

    pub(crate) async fn download(&self, url: &str, len_max: usize) -> io::Result<Bytes> {
        http_client::download(client_config(&self.config.webhooks.ca_paths), url, len_max).await
    }

    /// Returns the effect of a restart, if the deployment cannot spare a node even when it is healthy.
    pub(crate) fn downtime_warning(&self) -> Option<String> {
        if self.node.topology.is_single_node() {
            return Some(
                "this deployment has a single node, so requests wait while it restarts".into(),
            );
        }
        Some(match self.node.node_risk()? {
            NodeRisk::StoredParity(parity) => format!(
                "objects that are stored with EC:{parity} are unreadable while a node is stopped \
                 (see `sarsen admin parity status`)"
            ),
            NodeRisk::TwoNodes | NodeRisk::Layout => {
                "this layout cannot spare a node, so requests fail while one is stopped".to_owned()
            }
        })
    }
}

/// Returns what a rollout is waiting for, or why it has ended.
pub(crate) fn describe(rollout: &Rollout, observation: &Observation) -> String {
    let version = rollout.goal.target().map_or("", |target| &target.version);
    match (rollout.status, rollout.turn()) {
        (Status::Halted, _) => {
            let errors = rollout.nodes.iter();
            let errors = errors.filter_map(|(id, node)| {
                Some(format!(
                    "{}: {}",
                    observation.address(*id),
                    node.error.as_ref()?
                ))
            });
            let note = (!rollout.is_staged)
                .then(|| "staging failed, and no node was restarted".to_owned());
            let reasons: Vec<String> = note
                .into_iter()
                .chain(rollout.halt_reason.clone())
                .chain(errors)
                .collect();
            reasons.join("; ")
        }
        (_, Some((id, node))) if node.phase == Phase::WaitingForImage => format!(
            "waiting for image {version} on {}: replace its container, or install the package and restart it",
            observation.address(id)
        ),
        (Status::Running, None) => rollout
            .blocker(observation)
            .map(|blocker| blocker.to_string())
            .unwrap_or_default(),
        (Status::Done, _) => match rollout.goal {
            Goal::Update(_)
                if rollout
                    .nodes
                    .values()
                    .all(|node| node.from_version == version) =>
            {
                format!("all nodes were already running version {version}")
            }
            Goal::Drain(id) => format!(
                "{} has handed over its leases and can be stopped",
                observation.address(id)
            ),
            _ if rollout.dry_run => {
                "all nodes passed the checks, and none was restarted".to_owned()
            }
            _ => String::new(),
        },
        _ => String::new(),
    }
}
