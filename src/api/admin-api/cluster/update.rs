//! The routes of rolling updates and node drains.

use std::time::Duration;

use admin_types::update::{
    NodeUpdateStatus, ServerUpdateResponse, ServerUpdateResult, UpdateStatus,
};
use auth::Action;
use bytes::Bytes;
use http::Method;
use http_body::Body;
use http_body_util::BodyExt;
use release::BUNDLE_LEN_MAX;
use s3_types::{ErrorCode, Query, S3Error};
use tokio::time::timeout;

use crate::context::AdminContext;
use crate::deployment::rollout::{ReleaseSource, RolloutAction, RolloutOptions};
use crate::request::invalid_argument;
use crate::response::{AdminResponse, json_response};

/// How long the upload of a bundle may stall.
const UPLOAD_IDLE_TIMEOUT: Duration = Duration::from_secs(30);

#[derive(Debug, Clone, Copy, PartialEq, Eq)]
enum ResponseFormat {
    Status,
    /// MinIO's format before 2024, which describes one node.
    MinioV1,
    MinioV2,
}

/// A parsed request for a rollout.
#[derive(Debug, PartialEq, Eq)]
pub(crate) struct UpdateOp {
    action: RolloutAction,
    options: RolloutOptions,
    format: ResponseFormat,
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
                .filter(|it| !it.is_empty())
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
            ("update", Some("2")) => ResponseFormat::MinioV2,
            ("update", _) => ResponseFormat::MinioV1,
            _ => ResponseFormat::Status,
        };
        let op = Self {
            action,
            options: parse_options(query)?,
            format,
        };
        match op.options.dry_run && !op.accepts_bundle() {
            true => Err(invalid_argument(
                "Only an update or a rollback has a dry run.",
            )),
            false => Ok(Some(op)),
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

    pub(crate) async fn handle(mut self, ctx: &AdminContext) -> Result<AdminResponse, S3Error> {
        if let RolloutAction::Update(source) | RolloutAction::Rollback(source) = &mut self.action
            && !ctx.body.is_empty()
            && source
                .replace(ReleaseSource::Bundle(ctx.body.clone()))
                .is_some()
        {
            return Err(several_sources());
        }
        if self.format == ResponseFormat::Status {
            return json_response(&ctx.deployment.rollout(self.action, self.options).await?);
        }
        // MinIO's clients cannot confirm, and expect a single node to restart.
        self.options.allow_downtime |= ctx.deployment.nodes().len() == 1;
        let status = start_and_stage(self.action, self.options, ctx).await?;
        let target = status.rollout.and_then(|it| it.version).unwrap_or_default();
        let result = |node: NodeUpdateStatus| ServerUpdateResult {
            host: node.address,
            err: (node.from_version == target)
                .then(|| format!("server is already running the latest version: {target}")),
            current_version: node.from_version,
            updated_version: target.clone(),
        };
        let results: Vec<_> = status.nodes.into_iter().map(result).collect();
        match self.format {
            ResponseFormat::MinioV1 => {
                json_response(&results.iter().min_by_key(|it| it.err.is_some()))
            }
            _ => json_response(&ServerUpdateResponse {
                dry_run: self.options.dry_run,
                results,
            }),
        }
    }
}

/// Starts a rollout for a client that does not poll its status. Fails if staging does.
pub(crate) async fn start_and_stage(
    action: RolloutAction,
    mut options: RolloutOptions,
    ctx: &AdminContext,
) -> Result<UpdateStatus, S3Error> {
    options.wait_for_staging = true;
    let status = ctx.deployment.rollout(action, options).await?;
    match status.rollout.as_ref().filter(|it| it.state == "halted") {
        Some(it) => Err(S3Error::new(
            ErrorCode::XMinioAdminUpdateApplyFailure,
            it.message.clone(),
        )),
        None => Ok(status),
    }
}

/// Reads an uploaded bundle. The request's signature need not cover it, because it has its own.
pub(crate) async fn read_bundle(
    mut body: impl Body<Data = Bytes> + Unpin,
) -> Result<Bytes, S3Error> {
    let declared = usize::try_from(body.size_hint().lower()).unwrap_or(usize::MAX);
    let check_len = |len| match len <= BUNDLE_LEN_MAX {
        true => Ok(len),
        false => Err(S3Error::new(
            ErrorCode::EntityTooLarge,
            "The file is too large for a release bundle.",
        )),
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
