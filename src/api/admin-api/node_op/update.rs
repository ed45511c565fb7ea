//! Requests for rolling updates, rolling restarts and node drains.

use std::time::Duration;

use auth::Action;
use bytes::Bytes;
use http::Method;
use http_body::Body;
use http_body_util::BodyExt;
use release::BUNDLE_LEN_MAX;
use s3_types::{ErrorCode, Query, S3Error};
use tokio::time::timeout;

use crate::request::invalid_argument;

/// How long the upload of a bundle may stall.
const UPLOAD_IDLE_TIMEOUT: Duration = Duration::from_secs(30);

/// The response format of an update request.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub enum UpdateReply {
    /// The status of the rollout.
    Status,
    /// MinIO's format before 2024, which describes one node.
    MinioV1,
    /// MinIO's format with one result per node.
    MinioV2,
}

/// A parsed request for a rollout.
#[derive(Debug, PartialEq, Eq)]
pub struct UpdateOp {
    /// The requested action.
    pub action: RolloutAction,
    /// Its options.
    pub options: RolloutOptions,
    /// The format that the client expects.
    pub format: UpdateReply,
}

/// What an operator requests.
#[derive(Debug, Clone, PartialEq, Eq)]
pub enum RolloutAction {
    /// Changes nothing.
    Status,
    /// Updates to a release, by default the one at the configured URL.
    Update(Option<ReleaseSource>),
    /// Returns to the previous version, by default with the binary that each node has retained.
    Rollback(Option<ReleaseSource>),
    /// Restarts the nodes one at a time.
    Restart,
    /// Takes the node with this address out of service.
    Drain(String),
    /// Returns the node with this address to service.
    Undrain(String),
    /// Stops after the current node.
    Pause,
    /// Continues after a pause or a failure.
    Resume,
    /// Ends the rollout after the current node.
    Cancel,
    /// Enables the formats of the running release, which rules out a rollback.
    Finalize,
}

/// Where a release comes from.
#[derive(Debug, Clone, PartialEq, Eq)]
pub enum ReleaseSource {
    /// The URL of a bundle.
    Url(String),
    /// An uploaded bundle.
    Bundle(Bytes),
    /// Only its version, because the nodes receive it in an image or package.
    Version(String),
}

/// The options of a [`RolloutAction`].
#[derive(Debug, Clone, Copy, Default, PartialEq, Eq)]
pub struct RolloutOptions {
    /// Whether an update or rollback ends after staging.
    pub dry_run: bool,
    /// Whether to proceed if the layout cannot spare a node.
    pub allow_downtime: bool,
    /// Whether to skip offline nodes and the availability gates.
    pub force: bool,
    /// Whether the response waits until all nodes have finished staging.
    pub wait_for_staging: bool,
}

/// The response format of a service request.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub enum ServiceReply {
    /// No body, as old clients expect.
    Empty,
    /// The result of each node.
    PerNode,
    /// Lists the nodes without performing the action.
    DryRun,
}

/// Parses the options. A malformed flag is rejected, so that a dry run never becomes an update.
pub(crate) fn parse_options(query: &Query) -> Result<RolloutOptions, S3Error> {
    let flag = |name| match query.value(name) {
        None | Some("false") => Ok(false),
        Some("true") => Ok(true),
        Some(_) => Err(invalid_argument(format!(
            "The parameter {name} must be true or false."
        ))),
    };
    Ok(RolloutOptions {
        dry_run: flag("dry-run")?,
        allow_downtime: flag("confirm")?,
        force: flag("force")?,
        wait_for_staging: false,
    })
}

impl UpdateOp {
    /// Routes a request. Returns `None` for other routes.
    pub(crate) fn parse(
        method: &Method,
        path: &str,
        query: &Query,
    ) -> Result<Option<Self>, S3Error> {
        let value = |name| {
            query
                .value(name)
                .filter(|value| !value.is_empty())
                .map(str::to_owned)
        };
        let node =
            || value("node").ok_or_else(|| invalid_argument("The parameter node is required."));
        let source = || match (value("updateURL"), value("image")) {
            (Some(_), Some(_)) => Err(several_sources()),
            (url, image) => Ok(url
                .map(ReleaseSource::Url)
                .or(image.map(ReleaseSource::Version))),
        };
        let action = match (method.as_str(), path) {
            ("GET", "update/status") => RolloutAction::Status,
            ("POST", "update" | "update/start") => RolloutAction::Update(source()?),
            ("POST", "update/rollback") => RolloutAction::Rollback(source()?),
            ("POST", "update/pause") => RolloutAction::Pause,
            ("POST", "update/resume") => RolloutAction::Resume,
            ("POST", "update/cancel") => RolloutAction::Cancel,
            ("POST", "update/finalize") => RolloutAction::Finalize,
            ("POST", "node/drain") => RolloutAction::Drain(node()?),
            ("POST", "node/undrain") => RolloutAction::Undrain(node()?),
            _ => return Ok(None),
        };
        let format = match (path, query.value("type")) {
            ("update", Some("2")) => UpdateReply::MinioV2,
            ("update", _) => UpdateReply::MinioV1,
            _ => UpdateReply::Status,
        };
        let op = Self {
            action,
            options: parse_options(query)?,
            format,
        };
        if op.options.dry_run && !op.accepts_bundle() {
            Err(invalid_argument(
                "Only an update or a rollback has a dry run.",
            ))
        } else {
            Ok(Some(op))
        }
    }

    /// Returns the actions of which the caller needs one.
    pub(crate) fn required_actions(&self) -> &'static [Action] {
        match self.action {
            RolloutAction::Status => &[
                Action::ServerUpdate,
                Action::ServerInfo,
                Action::ServiceRestart,
            ],
            RolloutAction::Drain(_) | RolloutAction::Undrain(_) => &[Action::ServiceRestart],
            _ => &[Action::ServerUpdate],
        }
    }

    pub(crate) fn accepts_bundle(&self) -> bool {
        matches!(
            self.action,
            RolloutAction::Update(_) | RolloutAction::Rollback(_)
        )
    }

    /// Uses an uploaded bundle, if there is one, as the source of the release.
    pub(crate) fn attach_bundle(&mut self, body: &Bytes) -> Result<(), S3Error> {
        if let RolloutAction::Update(source) | RolloutAction::Rollback(source) = &mut self.action
            && !body.is_empty()
            && source
                .replace(ReleaseSource::Bundle(body.clone()))
                .is_some()
        {
            return Err(several_sources());
        }
        Ok(())
    }
}

/// Reads an uploaded bundle. The request's signature need not cover it, because it has its own.
pub(crate) async fn read_bundle(
    mut body: impl Body<Data = Bytes> + Unpin,
) -> Result<Bytes, S3Error> {
    let declared = usize::try_from(body.size_hint().lower()).unwrap_or(usize::MAX);
    let check_len = |len| {
        if len <= BUNDLE_LEN_MAX {
            Ok(len)
        } else {
            Err(S3Error::new(
                ErrorCode::EntityTooLarge,
                "The file is too large for a release bundle.",
            ))
        }
    };
    let mut bundle = Vec::with_capacity(check_len(declared)?);
    while let Some(frame) = timeout(UPLOAD_IDLE_TIMEOUT, body.frame())
        .await
        .map_err(|_| ErrorCode::RequestTimeout)?
    {
        let data = frame
            .map_err(|_| ErrorCode::IncompleteBody)?
            .into_data()
            .unwrap_or_default();
        check_len(bundle.len() + data.len())?;
        bundle.extend_from_slice(&data);
    }
    Ok(bundle.into())
}

fn several_sources() -> S3Error {
    invalid_argument("Pass only one of a URL, an image version and a bundle.")
}
