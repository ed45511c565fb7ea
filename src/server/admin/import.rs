//! `admin import`: describes the import of MinIO's drives, and records the operator's decisions.

use admin_types::import::{ImportOptions, ImportStatus};
use admin_types::routes;
use admin_types::routes::parameters::invalid_argument;
use cluster_state::{Command, ImportRecord};
use s3_types::{ErrorCode, S3Error};
use server_node::import::{DriveImport, ImportDecision};

use crate::context::AdminContext;
use crate::handler::Handler;

impl Handler for routes::GetImportStatus {
    async fn handle(self, ctx: &AdminContext) -> Result<ImportStatus, S3Error> {
        Ok(importer(ctx)?
            .status(ImportRecord::clone(&ctx.state.import))
            .await)
    }
}

impl Handler for routes::AcceptImport {
    async fn handle(self, ctx: &AdminContext) -> Result<(), S3Error> {
        decide(ImportDecision::Accept(self.list), ctx).await
    }
}

impl Handler for routes::RepeatImport {
    async fn handle(self, ctx: &AdminContext) -> Result<(), S3Error> {
        let options = ImportOptions {
            applies_lifecycle: self.apply_lifecycle,
            accepts_differences: self.accept_differences,
        };
        decide(ImportDecision::Repeat(options), ctx).await
    }
}

impl Handler for routes::FreeImport {
    async fn handle(self, ctx: &AdminContext) -> Result<(), S3Error> {
        decide(ImportDecision::Free(self.discard), ctx).await
    }
}

fn importer(ctx: &AdminContext) -> Result<&dyn DriveImport, S3Error> {
    let import = ctx.admin.node.import.get();
    Ok(&**import.ok_or(ErrorCode::ServiceUnavailable)?)
}

async fn decide(decision: ImportDecision, ctx: &AdminContext) -> Result<(), S3Error> {
    let record = importer(ctx)?.decide(ImportRecord::clone(&ctx.state.import), decision);
    let record = record.await.map_err(invalid_argument)?;
    ctx.propose(Command::SetImport(Box::new(record))).await
}
