//! `admin update` and `admin node`: starts, controls and describes rollouts.

use admin_types::routes;
use admin_types::routes::parameters::invalid_argument;
use admin_types::update::{
    NodeUpdateStatus, ServerUpdateResponse, ServerUpdateResult, UpdateStatus,
};
use bytes::Bytes;
use rollout::Control;
use s3_types::S3Error;

use crate::context::AdminContext;
use crate::handler::Handler;
use crate::response::{AdminResponse, json_response};
use crate::update::{MinioUpdate, ReleaseSource};

/// Returns the source of the release that a request names or uploads, if any.
fn source(
    url: Option<&str>,
    image: Option<&str>,
    body: &Bytes,
) -> Result<Option<ReleaseSource>, S3Error> {
    let url = url.filter(|url| !url.is_empty());
    let sources = [
        url.map(|url| ReleaseSource::Url(url.to_owned())),
        image.map(|version| ReleaseSource::Version(version.to_owned())),
        (!body.is_empty()).then(|| ReleaseSource::Bundle(body.clone())),
    ];
    let mut sources = sources.into_iter().flatten();
    match (sources.next(), sources.next()) {
        (source, None) => Ok(source),
        _ => Err(invalid_argument(
            "Pass only one of a URL, an image version and a bundle.",
        )),
    }
}

impl Handler for routes::GetUpdateStatus {
    async fn handle(self, ctx: &AdminContext) -> Result<UpdateStatus, S3Error> {
        Ok(ctx.admin.updater.status().await)
    }
}

impl Handler for routes::StartUpdate {
    fn validate(&self) -> Result<(), S3Error> {
        source(self.url.as_deref(), self.image.as_deref(), &Bytes::new()).map(drop)
    }

    async fn handle(self, ctx: &AdminContext) -> Result<UpdateStatus, S3Error> {
        let updater = &ctx.admin.updater;
        let source = source(self.url.as_deref(), self.image.as_deref(), &ctx.body)?;
        updater.update(source, self.flags.into()).await?;
        Ok(updater.status().await)
    }
}

impl Handler for routes::RollBackUpdate {
    fn validate(&self) -> Result<(), S3Error> {
        source(self.url.as_deref(), self.image.as_deref(), &Bytes::new()).map(drop)
    }

    async fn handle(self, ctx: &AdminContext) -> Result<UpdateStatus, S3Error> {
        let updater = &ctx.admin.updater;
        let source = source(self.url.as_deref(), self.image.as_deref(), &ctx.body)?;
        updater.roll_back(source, self.flags.into()).await?;
        Ok(updater.status().await)
    }
}

impl Handler for routes::StartMinioUpdate {
    fn validate(&self) -> Result<(), S3Error> {
        source(Some(&self.url), self.image.as_deref(), &Bytes::new()).map(drop)
    }

    async fn handle(self, ctx: &AdminContext) -> Result<AdminResponse, S3Error> {
        let mut update = MinioUpdate {
            source: source(Some(&self.url), self.image.as_deref(), &ctx.body)?,
            options: self.flags.into(),
            is_repeated: self.per_node,
        };
        // MinIO's clients cannot confirm, and expect a single node to restart.
        update.options.allow_downtime |= ctx.admin.nodes().len() == 1;
        let status = ctx.admin.updater.update_for_minio_client(&update).await?;
        let target = status
            .rollout
            .and_then(|rollout| rollout.version)
            .unwrap_or_default();
        let result = |node: NodeUpdateStatus| ServerUpdateResult {
            host: node.address,
            err: (node.from_version == target)
                .then(|| format!("server is already running the latest version: {target}")),
            current_version: node.from_version,
            updated_version: target.clone(),
        };
        let results: Vec<_> = status.nodes.into_iter().map(result).collect();
        if self.per_node {
            let dry_run = self.flags.dry_run;
            json_response(&ServerUpdateResponse { dry_run, results })
        } else {
            json_response(&results.iter().min_by_key(|result| result.err.is_some()))
        }
    }
}

impl Handler for routes::PauseUpdate {
    async fn handle(self, ctx: &AdminContext) -> Result<UpdateStatus, S3Error> {
        control(Control::Pause, ctx).await
    }
}

impl Handler for routes::ResumeUpdate {
    async fn handle(self, ctx: &AdminContext) -> Result<UpdateStatus, S3Error> {
        let force = self.flags.force;
        control(Control::Resume { force }, ctx).await
    }
}

impl Handler for routes::CancelUpdate {
    async fn handle(self, ctx: &AdminContext) -> Result<UpdateStatus, S3Error> {
        control(Control::Cancel, ctx).await
    }
}

impl Handler for routes::FinalizeUpdate {
    async fn handle(self, ctx: &AdminContext) -> Result<UpdateStatus, S3Error> {
        let updater = &ctx.admin.updater;
        updater.finalize().await?;
        Ok(updater.status().await)
    }
}

impl Handler for routes::DrainNode {
    async fn handle(self, ctx: &AdminContext) -> Result<UpdateStatus, S3Error> {
        let updater = &ctx.admin.updater;
        updater.drain(&self.node, self.flags.into()).await?;
        Ok(updater.status().await)
    }
}

impl Handler for routes::UndrainNode {
    async fn handle(self, ctx: &AdminContext) -> Result<UpdateStatus, S3Error> {
        let node = ctx.admin.updater.find_node(&self.node)?;
        control(Control::Undrain(node), ctx).await
    }
}

async fn control(control: Control, ctx: &AdminContext) -> Result<UpdateStatus, S3Error> {
    let updater = &ctx.admin.updater;
    updater.control(control).await?;
    Ok(updater.status().await)
}
