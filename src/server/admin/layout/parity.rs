//! `admin parity`: gives stored versions the configured parity (`docs/internals/layout.md`).

use admin_types::parity::{ParityPlan, ParityStatus};
use admin_types::routes;
use admin_types::routes::parameters::invalid_argument;
use cluster_state::{Command, JobsChange, ParityChange, State};
use layout::{Facts, Layout, LayoutError};
use maintenance::parity_status;
use placement::ConfiguredParity;
use s3_types::{ErrorCode, S3Error};
use server_node::layout_facts::{measure, observe};
use server_node::local_node::LocalNode;

use crate::context::AdminContext;
use crate::handler::Handler;

impl Handler for routes::GetParityStatus {
    async fn handle(self, ctx: &AdminContext) -> Result<ParityStatus, S3Error> {
        Ok(describe(&ctx.admin.node))
    }
}

impl Handler for routes::ApplyParity {
    async fn handle(self, ctx: &AdminContext) -> Result<ParityPlan, S3Error> {
        let force = self.force;
        let plan = compute_plan(&ctx.admin.node, &ctx.state).await?;
        if self.dry_run {
            return Ok(plan);
        }
        let ParityPlan {
            parity,
            extra_bytes,
            ..
        } = plan;
        if !plan.fits {
            return Err(invalid_argument(format!(
                "there is no space for {extra_bytes} more bytes of parity; add drives, or \
                 configure a lower parity"
            )));
        }
        if !force && plan.lowers_parity {
            return Err(invalid_argument(
                "this can lower the parity of stored objects; review the settings with `sarsen admin \
                 parity status`, and confirm them with --force",
            ));
        }
        ctx.propose(Command::Jobs(JobsChange::Parity(
            ctx.state.layout.namespace,
            ParityChange::Apply(parity),
        )))
        .await?;
        tracing::info!(
            standard = parity.standard,
            reduced = parity.reduced,
            force,
            "started to change the parity of stored objects"
        );
        Ok(plan)
    }
}

/// Describes the first storage class to which `configured` gives less parity than it has now.
pub(crate) fn describe_loss(node: &LocalNode, configured: ConfiguredParity) -> Option<String> {
    let view = node.layout_view();
    let (old, new) = (
        view.classes,
        node.cluster_state.view().layout.classes(configured),
    );
    let classes = [
        ("STANDARD", old.standard.parity(), new.standard.parity()),
        (
            "REDUCED_REDUNDANCY",
            old.reduced.parity(),
            new.reduced.parity(),
        ),
    ];
    let (class, old, new) = classes.into_iter().find(|(_, old, new)| new < old)?;
    let failures = |parity| {
        let plural = if parity == 1 { "" } else { "s" };
        let domains = view.rows.survived_by(parity).describe_domains();
        format!("{parity} drive{plural}{domains}")
    };
    Some(format!(
        "This lowers the {class} parity from EC:{old} to EC:{new}: new objects would survive the \
         loss of {}, instead of {}.",
        failures(new),
        failures(old)
    ))
}

fn describe(node: &LocalNode) -> ParityStatus {
    ParityStatus {
        lowest_stored: node.observe_cluster().reduced_parity(),
        ..parity_status(&node.cluster_state, &node.store)
    }
}

async fn compute_plan(node: &LocalNode, state: &State) -> Result<ParityPlan, S3Error> {
    let (layout, status) = (&state.layout, describe(node));
    if layout.previous.is_some() {
        return Err(invalid_argument(LayoutError::WidthChanging.to_string()));
    }
    let facts = measure(node, layout, observe(node, layout))
        .await
        .map_err(|error| S3Error::new(ErrorCode::ServiceUnavailable, error.to_string()))?;
    let usage = node.newest_usage().await;
    let buckets = usage.buckets();
    let bytes = usage.total_bytes();
    let (extra_bytes, fits) = estimate_growth(layout, &facts, bytes);
    Ok(ParityPlan {
        parity: status.configured,
        lowers_parity: status.retained != status.configured,
        versions: buckets.values().map(|bucket| bucket.charged.objects).sum(),
        bytes,
        extra_bytes,
        fits,
    })
}

/// Returns `value * numerator / denominator`, or `value` if the denominator is zero.
fn scale(value: u64, numerator: u64, denominator: u64) -> u64 {
    let scaled = (u128::from(value) * u128::from(numerator)).checked_div(denominator.into());
    scaled.map_or(value, |scaled| scaled.try_into().unwrap_or(u64::MAX))
}

/// Returns the additional space that objects of `bytes` need with the geometry in `facts`, and
/// whether every drive of known size has space for its share.
fn estimate_growth(layout: &Layout, facts: &Facts, bytes: u64) -> (u64, bool) {
    let before: u64 = facts.shard_bytes.iter().sum();
    let after = bytes / facts.geometry.data() as u64;
    let mut needed = vec![0; facts.drives.len()];
    for (row, stored) in layout.rows.iter().zip(&facts.shard_bytes) {
        for drive in &row.drives {
            needed[drive.index()] += scale(*stored, after, before);
        }
    }
    let mut drives = facts.drives.iter().zip(needed);
    let fits = after <= before
        || drives.all(|(drive, needed)| drive.capacity == 0 || needed <= drive.capacity);
    (after.saturating_sub(before) * u64::from(layout.width), fits)
}

#[cfg(test)]
mod tests {
    use layout::DriveFacts;
    use types::{Geometry, NodeId};

    use super::*;

    #[test]
    fn more_parity_must_fit_on_the_smallest_drive() {
        // 300 KiB are stored as 3+1.
        let estimate = |parity, smallest: u64| {
            let drive = |kib: u64| DriveFacts {
                capacity: kib << 10,
                offline_for: None,
                is_node_offline: false,
            };
            let facts = Facts {
                geometry: Geometry::new(4 - parity, parity).unwrap(),
                drives: [900, smallest, 900, 900].map(drive).into(),
                shard_bytes: vec![100; 1024],
                record_bytes: 0,
                now_ms: 0,
            };
            estimate_growth(
                &Layout::new(4, 1, [1; 4].map(NodeId::new)),
                &facts,
                300 << 10,
            )
        };
        assert_eq!(estimate(2, 150), (200 << 10, true));
        assert_eq!(estimate(2, 149), (200 << 10, false));
        assert_eq!(estimate(1, 99), (0, true));
    }
}
