//! The quotas that span the buckets with one tag.

use std::collections::BTreeMap;

use admin_types::routes;
use admin_types::routes::parameters::invalid_argument;
use admin_types::tenants::{TagQuota, TagQuotaStatus, parse_tag};
use auth::Action;
use cluster_state::{Command, Subject};
use s3_types::S3Error;

use crate::context::AdminContext;
use crate::handler::Handler;
use crate::request::from_json;

/// The file of a bucket export that has the quotas. It is in no bucket's folder.
pub(super) const FILE: &str = "tag-quotas.json";
/// How many tags can have a quota.
const ENTRIES_MAX: usize = 10_000;

impl Handler for routes::ListTagQuotas {
    async fn handle(self, ctx: &AdminContext) -> Result<Vec<TagQuotaStatus>, S3Error> {
        if ctx.state.tag_quotas.is_empty() {
            return Ok(Vec::new());
        }
        let usage = ctx.admin.usage().await.unwrap_or_default();
        Ok(usage.tag_quotas(&ctx.state))
    }
}

impl Handler for routes::GetTagQuota {
    async fn handle(self, ctx: &AdminContext) -> Result<TagQuota, S3Error> {
        check_tag(&self.tag)?;
        ctx.report_revision(Subject::TagQuota(&self.tag));
        let quota = ctx.state.tag_quotas.all().get(&self.tag);
        Ok(quota.copied().unwrap_or_default())
    }
}

impl Handler for routes::SetTagQuota {
    async fn handle(self, ctx: &AdminContext) -> Result<(), S3Error> {
        let quota = ctx.json_body().map_err(|_| {
            invalid_argument("`size` and `objects` must be positive whole numbers, or absent.")
        })?;
        store(self.tag, quota, ctx).await
    }
}

/// Sets the quotas of an export. Those of other tags stay.
pub(super) async fn import(file: &[u8], ctx: &AdminContext) -> Result<(), S3Error> {
    ctx.check_not_denied(Action::SetBucketQuota)?;
    let quotas: BTreeMap<String, TagQuota> = from_json(file)?;
    for (tag, quota) in quotas {
        if ctx.state.tag_quotas.all().get(&tag) != Some(&quota) {
            store(tag, quota, ctx).await?;
        }
    }
    Ok(())
}

fn check_tag(tag: &str) -> Result<(), S3Error> {
    let parsed = parse_tag(tag).map(drop);
    parsed.map_err(|reason| invalid_argument(format!("Invalid tag: {reason}.")))
}

async fn store(tag: String, quota: TagQuota, ctx: &AdminContext) -> Result<(), S3Error> {
    check_tag(&tag)?;
    let quotas = ctx.cluster_state.view().tag_quotas.clone();
    if quotas.all().len() >= ENTRIES_MAX && !quotas.all().contains_key(&tag) {
        return Err(invalid_argument(format!(
            "{ENTRIES_MAX} tags already have a quota. Remove some."
        )));
    }
    ctx.propose(Command::SetTagQuota { tag, quota }).await
}
