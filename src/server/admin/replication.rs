//! Handlers for bucket replication and the standby site, and for MinIO's tiers and site
//! replication, which are always off.

mod remote_targets;
pub(crate) mod standby;

use admin_types::routes;
use s3_types::S3Error;

use crate::context::AdminContext;
use crate::handler::Handler;
use crate::response::{AdminResponse, raw_json_response};

impl Handler for routes::ListTiers {
    async fn handle(self, _: &AdminContext) -> Result<AdminResponse, S3Error> {
        Ok(raw_json_response("[]"))
    }
}

impl Handler for routes::GetTierUsage {
    async fn handle(self, _: &AdminContext) -> Result<AdminResponse, S3Error> {
        Ok(raw_json_response("[]"))
    }
}

impl Handler for routes::GetSiteReplicationInfo {
    async fn handle(self, _: &AdminContext) -> Result<AdminResponse, S3Error> {
        Ok(raw_json_response(r#"{"enabled":false}"#))
    }
}

impl Handler for routes::GetSiteReplicationStatus {
    async fn handle(self, _: &AdminContext) -> Result<AdminResponse, S3Error> {
        Ok(raw_json_response(r#"{"Enabled":false}"#))
    }
}

impl Handler for routes::GetSiteReplicationMetadata {
    async fn handle(self, _: &AdminContext) -> Result<AdminResponse, S3Error> {
        Ok(raw_json_response(r#"{"Enabled":false}"#))
    }
}
