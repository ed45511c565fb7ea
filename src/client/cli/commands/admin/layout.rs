//! `admin layout`: add, drain and remove nodes and drives, and change the width.

use std::time::Duration;

use admin_types::layout::{
    DomainTolerance, LayoutAddition, LayoutDrive, LayoutEdits, LayoutPlan, LayoutRemoval,
    LayoutStatus, LayoutSummary,
};
use admin_types::routes::{
    AddDrives, ApplyLayout, CancelLayout, GetLayoutStatus, PlanLayout, RemoveDrives,
};
use clap::{Args, Subcommand};
use s3_client::S3Client;
use serde_json::json;

use crate::error::Error;
use crate::output::{Output, format_size, format_table};
use crate::session::Session;

/// How often `--wait` requests the status.
const POLL_INTERVAL: Duration = Duration::from_secs(2);

/// Subcommands of `admin layout`.
#[derive(Subcommand)]
pub(crate) enum LayoutCommand {
    /// Show the drives, the progress of moves, and what is safe to unplug.
    Status(AliasArgs),
    /// Register new drives or nodes. They stay empty until `apply`. Needs the root credentials.
    Add {
        #[command(flatten)]
        scope: AliasArgs,
        /// Drive URLs, or paths on a single node. Ellipses are allowed.
        #[arg(required = true, value_name = "ENDPOINT")]
        endpoints: Vec<String>,
        /// Rack of the new nodes.
        #[arg(long)]
        rack: Option<String>,
        /// Zone of the new nodes.
        #[arg(long)]
        zone: Option<String>,
        /// Store only the cluster state there, so that the node can be a Raft voter.
        #[arg(long)]
        witness: bool,
        /// Address at which the new nodes reach this server, if it was started with local paths only.
        #[arg(long, value_name = "HOST:PORT")]
        address: Option<String>,
    },
    /// Show the data that `apply` would move, and the capacity and fault tolerance afterwards.
    Plan(EditArgs),
    /// Move data so that all drives, including new ones, fill in proportion to their size.
    Apply {
        #[command(flatten)]
        edits: EditArgs,
        /// Apply the plan even if it lowers fault tolerance.
        #[arg(long)]
        force: bool,
        /// Show the progress until the moves are complete. They continue if this is interrupted.
        #[arg(long)]
        wait: bool,
    },
    /// Stop the remaining moves. Data that has moved stays where it is, but a change of width is
    /// reversed.
    Cancel(AliasArgs),
    /// Permanently remove drained or unused drives or nodes.
    Remove {
        #[command(flatten)]
        scope: AliasArgs,
        /// Nodes as HOST:PORT, or drives as URLs or paths. Ellipses are allowed.
        #[arg(required = true, value_name = "TARGET")]
        targets: Vec<String>,
        /// Remove destroyed hardware that was not drained. DATA LOSS: objects with too few shards
        /// on other drives are lost permanently. Needs the root credentials.
        #[arg(long)]
        force: bool,
    },
}

/// Selects a deployment.
#[derive(Args)]
pub(crate) struct AliasArgs {
    /// Server alias.
    alias: String,
}

/// Arguments of `plan` and `apply`.
#[derive(Args)]
pub(crate) struct EditArgs {
    #[command(flatten)]
    scope: AliasArgs,
    /// Move all data off a node (HOST:PORT) or a drive (URL or path). Ellipses are allowed.
    #[arg(long, value_name = "TARGET")]
    drain: Vec<String>,
    /// Use a draining or drained node or drive again.
    #[arg(long, value_name = "TARGET")]
    undrain: Vec<String>,
    /// Set the rack and zone of a node. An empty value removes them.
    #[arg(long, value_name = "NODE=[ZONE/]RACK", value_parser = parse_label)]
    label: Vec<(String, String)>,
    /// Store each object on this many drives, from 2 to 16. This rewrites all data.
    #[arg(long, value_name = "N")]
    width: Option<u8>,
    /// Parity shards at the new width. Defaults to the configured parity, or that width's default.
    #[arg(long, value_name = "M")]
    parity: Option<u8>,
}

fn parse_label(text: &str) -> Result<(String, String), &'static str> {
    let (node, labels) = text
        .split_once('=')
        .ok_or("expected NODE=RACK or NODE=ZONE/RACK")?;
    Ok((node.to_owned(), labels.to_owned()))
}

impl From<EditArgs> for LayoutEdits {
    fn from(args: EditArgs) -> Self {
        Self {
            width: args.width,
            parity: args.parity,
            drain: args.drain,
            undrain: args.undrain,
            labels: args.label.into_iter().collect(),
        }
    }
}

impl LayoutCommand {
    fn scope(&self) -> &AliasArgs {
        match self {
            Self::Status(scope)
            | Self::Cancel(scope)
            | Self::Add { scope, .. }
            | Self::Remove { scope, .. } => scope,
            Self::Plan(edits) | Self::Apply { edits, .. } => &edits.scope,
        }
    }

    pub(crate) async fn run(self, session: &Session) -> Result<(), Error> {
        let alias = session.parse_remote(&self.scope().alias)?.alias;
        let client = session.client(&alias)?;
        let output = session.output;
        match self {
            Self::Status(_) => {
                let status = client.call(GetLayoutStatus).await?;
                output.print(json!(status), format_status(&status))
            }
            Self::Add {
                endpoints,
                rack,
                zone,
                witness,
                address,
                ..
            } => {
                let addition = LayoutAddition {
                    endpoints,
                    rack: rack.unwrap_or_default(),
                    zone: zone.unwrap_or_default(),
                    witness,
                    address,
                };
                client.call_with(AddDrives, &addition).await?;
                let line = format!(
                    "Registered {}. Run `admin layout status` to check that the drives are online.",
                    addition.endpoints.join(" ")
                );
                output.print(json!(addition), line)
            }
            Self::Plan(edits) => {
                let edits = LayoutEdits::from(edits);
                let (plan, json) = client.call_with(PlanLayout, &edits).document().await?;
                output.print(json, format_plan(&plan, &edits))
            }
            Self::Apply { edits, force, wait } => {
                let edits = LayoutEdits::from(edits);
                let call = client.call_with(ApplyLayout { force }, &edits);
                let (plan, json) = call.document().await?;
                output.print(json, format_plan(&plan, &edits))?;
                if wait {
                    wait_until_settled(&client, &plan, output).await?;
                } else if !output.json {
                    output.print_line("Applied. Run `admin layout status` to see the progress.")?;
                }
                Ok(())
            }
            Self::Cancel(_) => {
                let pending = client.call(GetLayoutStatus).await?;
                client.call(CancelLayout).await?;
                let line = match client.call(GetLayoutStatus).await?.width_change {
                    Some(_) => "Cancelled. Rewritten objects now return to the earlier width.",
                    None if pending.pending_moves == 0 && pending.width_change.is_none() => {
                        "No moves were pending."
                    }
                    None => "Cancelled the remaining moves.",
                };
                output.print(json!({ "action": "cancel" }), line)
            }
            Self::Remove { targets, force, .. } => {
                let before = client.call(GetLayoutStatus).await.ok();
                let removal = LayoutRemoval { targets };
                client.call_with(RemoveDrives { force }, &removal).await?;
                if before.is_some_and(|status| removes_responder(&status, &removal.targets)) {
                    let warning = format!(
                        "The node behind `{alias}` was removed, and exits. Point the alias at \
                         another node."
                    );
                    Output::print_warning(&session.program, &warning);
                }
                if force {
                    let warning = "Never start this hardware with its data again. Objects with too \
                                   few shards on other drives are lost: see `admin damage list`.";
                    Output::print_warning(&session.program, warning);
                }
                super::secret::warn_of_departed_nodes(session, &alias, &client).await;
                output.print(
                    json!(removal),
                    format!("Removed {}.", removal.targets.join(" ")),
                )
            }
        }
    }
}

/// Returns whether `targets` name the node that sent `status`, or each of its drives.
fn removes_responder(status: &LayoutStatus, targets: &[String]) -> bool {
    let drives = status.drives.iter();
    let mut own = drives
        .filter(|it| it.node == status.responding_node)
        .peekable();
    own.peek().is_some()
        && own.all(|it| targets.contains(&it.node) || targets.contains(&it.endpoint))
}

/// Prints the progress whenever it changes. Fails if the plan is cancelled, or replaced by one that
/// keeps a drive that this one empties.
async fn wait_until_settled(
    client: &S3Client,
    plan: &LayoutPlan,
    output: Output,
) -> Result<(), Error> {
    let is_undrained = |drive: &LayoutDrive| {
        let mut emptied = plan
            .drives
            .iter()
            .filter(|planned| planned.positions_after == 0);
        drive.positions > 0 && emptied.any(|planned| planned.endpoint == drive.endpoint)
    };
    let mut printed = None;
    loop {
        let status = client.call(GetLayoutStatus).await?;
        if status.width != plan.after.width
            || plan.moves > 0 && status.planned_moves == 0
            || status.settled && status.drives.iter().any(is_undrained)
        {
            let message = "the plan was cancelled or replaced: see `admin layout status`";
            return Err(Error::Usage(message.to_owned()));
        }
        let progress = format_progress(&status);
        if printed.as_ref() != Some(&progress) {
            output.print(json!(status), printed.insert(progress))?;
        }
        if status.settled {
            return Ok(());
        }
        tokio::time::sleep(POLL_INTERVAL).await;
    }
}

fn format_plan(plan: &LayoutPlan, edits: &LayoutEdits) -> String {
    let LayoutPlan {
        moves,
        before,
        after,
        ..
    } = plan;
    let bytes = format_size(plan.bytes_to_move);
    let percent = 100.0 * plan.bytes_to_move as f64 / plan.stored_bytes.max(1) as f64;
    let tolerance = |name: &str, before: &DomainTolerance, after: &DomainTolerance| {
        [
            format!("{name} that may fail (reads/writes)"),
            format!("{}/{}", before.reads, before.writes),
            format!("{}/{}", after.reads, after.writes),
        ]
    };
    let code = |summary: &LayoutSummary| {
        format!(
            "{}+{}",
            summary.width.saturating_sub(summary.parity),
            summary.parity
        )
    };
    let mut heading = if before.width == after.width {
        format!("Plan: {moves} positions to move, {bytes} ({percent:.1}% of the data)")
    } else {
        format!(
            "Plan: change the width from {} to {}. All data is rewritten ({bytes} with parity).",
            before.width, after.width
        )
    };
    for (label, targets) in [("Drains", &edits.drain), ("Undrains", &edits.undrain)] {
        if !targets.is_empty() {
            heading += &format!("\n{label}: {}", targets.join(", "));
        }
    }
    let summary = vec![
        [
            "Erasure code (data+parity)".to_owned(),
            code(before),
            code(after),
        ],
        [
            "Usable capacity".to_owned(),
            format_size(before.usable_bytes),
            format_size(after.usable_bytes),
        ],
        tolerance("Nodes", &before.nodes, &after.nodes),
        tolerance("Racks", &before.racks, &after.racks),
        tolerance("Zones", &before.zones, &after.zones),
    ];
    let mut sections = vec![heading, format_table(["", "BEFORE", "AFTER"], summary)];
    if !plan.drives.is_empty() {
        let rows = plan.drives.iter().map(|drive| {
            [
                drive.endpoint.clone(),
                format!("{} -> {}", drive.positions_before, drive.positions_after),
                match drive.unusable_bytes {
                    0 => "-".to_owned(),
                    bytes => format_size(bytes),
                },
            ]
        });
        sections.push(format_table(
            ["DRIVE", "POSITIONS", "UNUSABLE SPACE"],
            rows.collect(),
        ));
    }
    sections.extend(plan.warnings.iter().map(|text| format!("Warning: {text}")));
    sections.join("\n\n")
}

fn format_progress(status: &LayoutStatus) -> String {
    let planned = status.planned_moves;
    let progress = match (&status.width_change, status.pending_moves) {
        (Some(change), _) => format!(
            "{} from width {} to {}, {} objects rewritten ({} of {}){}",
            if change.cancelled {
                "returning"
            } else {
                "changing"
            },
            change.previous_width,
            status.width,
            change.moved_objects,
            format_size(change.moved_bytes),
            format_size(change.total_bytes),
            // Slots finish together near the end, so all 1,024 are no measure of progress.
            match change.pending_slots {
                1024.. => String::new(),
                slots => format!(", {slots} of 1024 slots left"),
            }
        ),
        (None, 0) if status.settled => "settled".to_owned(),
        (None, 0) => "waiting".to_owned(),
        (None, pending) => format!(
            "{} of {planned} positions moved ({} in total)",
            planned.saturating_sub(pending),
            format_size(status.planned_bytes)
        ),
    };
    let eta = status.eta_seconds.map_or_else(String::new, |seconds| {
        format!(", about {} min left", seconds.div_ceil(60).max(1))
    });
    let mut lines = vec![format!("Layout: {progress}{eta}")];
    lines.extend(
        status
            .waiting_for
            .iter()
            .map(|cause| format!("Waiting: {cause}")),
    );
    if let Some(cause) = &status.repair_blocker {
        lines.push(format!("Re-protection is blocked: {cause}"));
    }
    lines.join("\n")
}

fn format_status(status: &LayoutStatus) -> String {
    let label = |name: &str| if name.is_empty() { "-" } else { name }.to_owned();
    let rows = status.drives.iter().map(|drive| {
        let released = format!("{} moved slots to delete", drive.released_slots);
        let mut state = vec![match (drive.online, &*drive.role) {
            (true, _) => "online",
            (false, "spare") => "offline, or being prepared",
            (false, _) => "offline",
        }];
        state.extend(drive.lost.then_some("lost"));
        state.extend(drive.safe_to_unplug.then_some("safe to unplug"));
        state.extend((drive.released_slots > 0).then_some(released.as_str()));
        [
            drive.endpoint.clone(),
            label(&drive.zone),
            label(&drive.rack),
            drive.role.clone(),
            drive.positions.to_string(),
            state.join(", "),
        ]
    });
    let heading = ["DRIVE", "ZONE", "RACK", "ROLE", "POSITIONS", "STATE"];
    let table = format_table(heading, rows.collect());
    format!(
        "{}\nWidth: {}, with parity {}\n{table}",
        format_progress(status),
        status.width,
        status.parity
    )
}
