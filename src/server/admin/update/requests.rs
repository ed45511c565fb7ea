//! Handles the operator's requests, on any node.
//!
//! A bad release causes `XMinioAdminUpdateURLNotReachable` or `XMinioAdminUpdateApplyFailure`. If
//! the state of the rollout or of the nodes does not allow a request, it fails with
//! `OperationAborted`.

use std::sync::Arc;
use std::time::Duration;

use admin_types::routes::parameters::RolloutFlags;
use bytes::Bytes;
use cluster_state::{CommandError, FormatLevel, ProposeError, RaiseLevelError};
use iam::map_propose_error;
use release::{BUNDLE_LEN_MAX, Bundle};
use rollout::{
    Control, Error, Gates, Goal, Observation, Plan, RolloutState, SignedManifest, Status, Target,
};
use s3_types::{ErrorCode, S3Error};
use tokio::task::spawn_blocking;
use tokio::time::timeout;
use types::NodeId;

use crate::update::Updater;
use crate::update::staging::Upload;

/// How often a request is evaluated again because the rollout advanced in the meantime.
const ATTEMPTS_MAX: usize = 10;
/// How long a request waits for staging or for the current turn. The rollout is not affected.
const WAIT_MAX: Duration = Duration::from_secs(120);

/// Where a release comes from.
#[derive(Debug, Clone, PartialEq, Eq)]
pub(crate) enum ReleaseSource {
    /// The URL of a bundle.
    Url(String),
    /// An uploaded bundle.
    Bundle(Bytes),
    /// Only its version, because the nodes receive it in an image or package.
    Version(String),
}

/// The options of a rollout.
#[derive(Debug, Clone, Copy, Default, PartialEq, Eq)]
pub(crate) struct RolloutOptions {
    /// Whether an update or rollback ends after staging.
    pub(crate) dry_run: bool,
    /// Whether to proceed if the layout cannot spare a node.
    pub(crate) allow_downtime: bool,
    /// Whether to skip offline nodes and the availability gates.
    pub(crate) force: bool,
    /// Whether the response waits until all nodes have finished staging.
    pub(crate) wait_for_staging: bool,
}

impl From<RolloutFlags> for RolloutOptions {
    fn from(flags: RolloutFlags) -> Self {
        Self {
            dry_run: flags.dry_run,
            allow_downtime: flags.confirm,
            force: flags.force,
            wait_for_staging: false,
        }
    }
}

impl Updater {
    /// Restarts the nodes one at a time.
    pub(crate) async fn restart_all(
        self: &Arc<Self>,
        options: RolloutOptions,
    ) -> Result<(), S3Error> {
        self.start(Goal::Restart, options, None).await
    }

    /// Takes the node with this address out of service.
    pub(crate) async fn drain(
        self: &Arc<Self>,
        node: &str,
        options: RolloutOptions,
    ) -> Result<(), S3Error> {
        if self.node.topology.is_single_node() {
            return Err(S3Error::invalid_request(
                "The only node of a deployment cannot be drained.",
            ));
        }
        self.start(Goal::Drain(self.find_node(node)?), options, None)
            .await
    }

    fn check_enabled(&self) -> Result<(), S3Error> {
        if self.config.update.is_enabled {
            return Ok(());
        }
        let message = "Updates are disabled by SARSEN_UPDATE=off or MINIO_UPDATE=off.";
        Err(S3Error::new(ErrorCode::MethodNotAllowed, message))
    }

    /// Updates to a release, by default the one at the configured URL.
    pub(crate) async fn update(
        self: &Arc<Self>,
        source: Option<ReleaseSource>,
        options: RolloutOptions,
    ) -> Result<(), S3Error> {
        self.check_enabled()?;
        self.state().check_idle(false).map_err(rejected)?;
        let source = source.or(self.config.update.url.clone().map(ReleaseSource::Url));
        let message = "No release URL is configured. Pass the URL or file of a release bundle, or \
                       set SARSEN_UPDATE_URL on all nodes.";
        let source =
            source.ok_or_else(|| S3Error::new(ErrorCode::XMinioAdminInvalidArgument, message))?;
        let (target, upload) = self.resolve(source).await?;
        self.start(Goal::Update(target), options, upload).await
    }

    /// Returns to the previous version, by default with the binary that each node has retained.
    pub(crate) async fn roll_back(
        self: &Arc<Self>,
        source: Option<ReleaseSource>,
        options: RolloutOptions,
    ) -> Result<(), S3Error> {
        self.check_enabled()?;
        let state = self.state();
        let previous = state
            .previous_versions
            .last()
            .ok_or(Error::NoPreviousVersion);
        let retained = ReleaseSource::Version(previous.map_err(rejected)?.clone());
        let (target, upload) = self.resolve(source.unwrap_or(retained)).await?;
        let is_updating = |state: &RolloutState| {
            let current = state.current.as_ref();
            current.is_some_and(|rollout| {
                matches!(rollout.goal, Goal::Update(_))
                    && rollout.is_staged
                    && rollout.is_in_progress()
            })
        };
        if is_updating(&state) && !options.dry_run {
            // If the update is still in progress afterwards, `start` reports that.
            let _ = self.control(Control::Pause).await;
            let mut draining = self.node.draining.clone();
            tokio::select! {
                _ = timeout(WAIT_MAX, self.wait_for(|state| !is_updating(state))) => {}
                // If it is this node's turn, its restart waits for this request.
                _ = draining.wait_for(|draining| *draining) => {}
            }
        }
        self.start(Goal::Rollback(target), options, upload).await
    }

    /// Obtains and verifies a release.
    async fn resolve(&self, source: ReleaseSource) -> Result<(Target, Option<Upload>), S3Error> {
        let bytes: Bytes = match source {
            ReleaseSource::Bundle(bytes) => bytes,
            ReleaseSource::Url(url) => {
                self.download(&url, BUNDLE_LEN_MAX).await.map_err(|error| {
                    let message = format!("Failed to download the release: {error}.");
                    S3Error::new(ErrorCode::XMinioAdminUpdateURLNotReachable, message)
                })?
            }
            ReleaseSource::Version(version) if release::is_version(&version) => {
                return Ok((
                    Target {
                        version,
                        manifest: None,
                    },
                    None,
                ));
            }
            ReleaseSource::Version(_) => {
                let message = "The image must be named by its version, such as 1.2.3.";
                return Err(S3Error::new(ErrorCode::XMinioAdminInvalidArgument, message));
            }
        };
        let keys = self.config.update.keys.clone();
        let verify = move || {
            let bundle = Bundle::parse(&bytes)?;
            let (manifest, binary) = bundle.verify(&keys)?;
            let version = manifest.build.version;
            let upload = Upload {
                version: version.clone(),
                binary: bytes.slice_ref(binary),
                trailer: bundle.trailer().into(),
            };
            let text = bundle.manifest.to_owned();
            let signature = bundle.signature.to_owned();
            Ok((
                Target {
                    version,
                    manifest: Some(SignedManifest { text, signature }),
                },
                Some(upload),
            ))
        };
        let result = spawn_blocking(verify)
            .await
            .map_err(|_| ErrorCode::InternalError)?;
        result.map_err(|error: release::Error| {
            S3Error::new(ErrorCode::XMinioAdminUpdateApplyFailure, error.to_string())
        })
    }

    async fn start(
        self: &Arc<Self>,
        goal: Goal,
        options: RolloutOptions,
        upload: Option<Upload>,
    ) -> Result<(), S3Error> {
        let gates = match self.downtime_warning() {
            _ if options.force => Gates::Forced,
            None => Gates::All,
            Some(_) if options.allow_downtime || options.dry_run => Gates::AllowDowntime,
            Some(warning) => {
                let message = format!(
                    "{warning}; to confirm, run the command with the sarsen client and --yes"
                );
                return Err(S3Error::invalid_request(message));
            }
        };
        let upload = upload.map(|upload| self.offer(upload));
        let is_update = matches!(goal, Goal::Update(_));
        let plan = Plan {
            goal,
            gates,
            dry_run: options.dry_run,
            caller_node: options
                .wait_for_staging
                .then(|| self.node.cluster_state.node())
                .filter(|_| is_update),
            now_ms: self.node.cluster_state.now().as_millis(),
        };
        let id = self
            .change(&|state, observation| state.start(plan.clone(), observation))
            .await?;
        let this = Arc::clone(self);
        let staging = tokio::spawn(async move {
            let is_staging = |state: &RolloutState| {
                let current = state
                    .current
                    .as_ref()
                    .filter(|rollout| rollout.id == id && !rollout.is_staged);
                current.is_some_and(|rollout| {
                    matches!(rollout.status, Status::Staging | Status::Paused)
                })
            };
            this.wait_for(|state| !is_staging(state)).await;
            drop(upload);
        });
        if options.wait_for_staging {
            // The returned status shows how far staging has come.
            let _ = timeout(WAIT_MAX, staging).await;
        }
        Ok(())
    }

    pub(crate) async fn control(&self, control: Control) -> Result<(), S3Error> {
        self.change(&|state, observation| state.control(control, observation))
            .await
            .map(drop)
    }

    /// Commits a transition from the latest state, and returns the new revision.
    async fn change(&self, transition: &Transition<'_>) -> Result<u64, S3Error> {
        for _ in 0..ATTEMPTS_MAX {
            let state = self.state();
            let next = transition(&state, &self.observe(&state).await).map_err(rejected)?;
            let revision = next.revision;
            match self.commit(next).await {
                Ok(()) => return Ok(revision),
                Err(ProposeError::Rejected(CommandError::Conflict)) => {}
                Err(error) => return Err(map_propose_error(&error)),
            }
        }
        Err(ErrorCode::OperationAborted.into())
    }

    pub(crate) async fn finalize(&self) -> Result<(), S3Error> {
        let cluster_state = &self.node.cluster_state;
        // This comes first, so that no rollback can start while the level rises.
        self.control(Control::Finalize).await?;
        let levels = self.node.admin_client.members().format_levels();
        let raised = cluster_state.raise_format_level(FormatLevel::NEWEST, levels);
        raised.await.map_err(|error| match &error {
            RaiseLevelError::Propose(error) => map_propose_error(error),
            RaiseLevelError::Unsupported(_) => {
                S3Error::new(ErrorCode::OperationAborted, error.to_string())
            }
        })
    }

    /// Returns the ID of the only node with this address or host name.
    pub(crate) fn find_node(&self, name: &str) -> Result<NodeId, S3Error> {
        let name = name
            .rsplit("://")
            .next()
            .unwrap_or(name)
            .trim_end_matches('/');
        let addresses = self.addresses();
        let has_name = |address: &str| {
            address == name
                || address
                    .rsplit_once(':')
                    .is_some_and(|(host, _)| host == name)
        };
        let mut found = addresses.iter().filter(|(_, address)| has_name(address));
        if let (Some((id, _)), None) = (found.next(), found.next()) {
            return Ok(*id);
        }
        let known = Vec::from_iter(addresses.into_values()).join(", ");
        let message = format!("{name:?} does not identify a node. Use one of: {known}.");
        Err(S3Error::new(ErrorCode::XMinioAdminInvalidArgument, message))
    }
}

type Transition<'a> =
    dyn Fn(&RolloutState, &Observation) -> Result<RolloutState, Error> + Sync + 'a;

fn rejected(error: Error) -> S3Error {
    S3Error::new(ErrorCode::OperationAborted, error.to_string())
}
