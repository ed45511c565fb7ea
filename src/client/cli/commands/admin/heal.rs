//! `admin heal`: runs heal jobs and shows the status of background healing.

use std::time::Instant;

use admin_types::heal::{
    BackgroundHealStatus, DEEP_SCAN, DriveStates, HealItem, HealJob, HealOptions, HealStatus,
    NORMAL_SCAN,
};
use admin_types::jobs::JobKind;
use admin_types::routes::{GetBackgroundHealStatus, Heal};
use clap::Args;
use s3_client::S3Client;
use serde_json::{Value, json};
use tokio::time::sleep;

use crate::commands::admin::jobs::warn_if_paused;
use crate::commands::admin::operations::POLL_INTERVAL;
use crate::error::Error;
use crate::session::Session;

/// Arguments of `admin heal`.
#[derive(Args)]
pub(crate) struct HealArgs {
    /// Scan mode: `normal` checks that shards exist, `deep` also reads and verifies them.
    #[arg(long, value_parser = ["normal", "deep"], default_value = "normal")]
    scan: String,
    /// Start even if a heal of the same path is running.
    #[arg(short, long)]
    force_start: bool,
    /// Stop the running heal.
    #[arg(short = 's', long, conflicts_with = "force_start")]
    force_stop: bool,
    /// Heal all buckets of ALIAS instead of showing the background heal status. A bucket or folder
    /// is always healed recursively.
    #[arg(short, long)]
    recursive: bool,
    /// Check objects without repairing them.
    #[arg(short = 'n', long)]
    dry_run: bool,
    /// Remove dangling data left by incomplete writes.
    #[arg(long)]
    remove: bool,
    /// Include healthy drives in the background heal status.
    #[arg(short, long)]
    verbose: bool,
    /// Same as --verbose.
    #[arg(short, long)]
    all_drives: bool,
    /// Ignored; there is no confirmation prompt.
    #[arg(long = "force")]
    _force: bool,
    /// ALIAS, ALIAS/BUCKET, or ALIAS/BUCKET/FOLDER.
    path: String,
}

impl HealArgs {
    pub(crate) async fn run(self, session: &Session) -> Result<(), Error> {
        let target = session.parse_remote(&self.path)?;
        let client = session.client(&target.alias)?;
        if target.bucket.is_empty() && !(self.recursive || self.force_start || self.force_stop) {
            warn_if_paused(session, &client, JobKind::Heal).await;
            return self.print_background_status(session, &client).await;
        }
        let scope = match (target.bucket.as_str(), target.key.as_str()) {
            (bucket @ "", _) | (bucket, "") => bucket.to_owned(),
            (bucket, key) => format!("{bucket}/{key}"),
        };
        let is_deep = self.scan == "deep";
        let options = HealOptions {
            recursive: true,
            dry_run: self.dry_run,
            scan_mode: if is_deep { DEEP_SCAN } else { NORMAL_SCAN },
            remove: Some(self.remove),
            recreate: Some(false),
        };
        let call = |token: Option<&str>| {
            let request = Heal {
                scope: scope.clone(),
                token: token.map(str::to_owned),
                force_start: self.force_start && !self.force_stop && token.is_none(),
                force_stop: self.force_stop,
            };
            client.call_with(request, &options)
        };
        if self.force_stop {
            call(None).send().await?;
            return session
                .output
                .print(json!({ "alias": self.path }), "Heal stopped.");
        }
        let token = call(None).document_as::<HealJob>().await?.0.client_token;
        warn_if_paused(session, &client, JobKind::ManualHeal).await;
        let mut scanned = 0_usize;
        let mut objects = 0_usize;
        let mut failed = 0_usize;
        let mut healed = 0_usize;
        let mut size = 0_u64;
        let started = Instant::now();
        loop {
            let (status, _) = call(Some(&token)).document_as::<HealStatus>().await?;
            for item in &status.items {
                scanned += 1;
                if item.kind == "object" {
                    objects += 1;
                    size += item.object_size;
                }
                healed += usize::from(healthy_drives(&item.after) > healthy_drives(&item.before));
                failed += usize::from(!is_healthy(item));
                print_item(session, item)?;
            }
            match status.summary.as_str() {
                "finished" => {
                    let record = json!({
                        "type": "summary", "objects_scanned": objects, "objects_healed": healed, "items_scanned": scanned,
                        "objects_failed": failed, "items_healed": healed, "size": size, "duration": started.elapsed().as_secs(),
                    });
                    let mut summary = match objects - failed {
                        1 => "1 object is healthy.".to_owned(),
                        healthy => format!("{healthy} objects are healthy."),
                    };
                    // Heal results do not name drives. The summary does not depend on this request.
                    if failed > 0
                        && let Ok((status, _)) = fetch_background_status(&client).await
                    {
                        summary.insert_str(0, &describe_offline_drives(&status));
                    }
                    session.output.print(record, summary)?;
                    return if failed == 0 || self.dry_run {
                        Ok(())
                    } else {
                        Err(Error::PartialFailure(failed))
                    };
                }
                "stopped" => {
                    let message = format!("the heal ended early: {}", status.detail);
                    return Err(Error::Usage(message));
                }
                "" => return Err(Error::InvalidResponse(self.path)),
                _ => sleep(POLL_INTERVAL).await,
            }
        }
    }

    async fn print_background_status(
        &self,
        session: &Session,
        client: &S3Client,
    ) -> Result<(), Error> {
        let (status, json) = fetch_background_status(client).await?;
        let offline = status.offline_nodes.iter();
        let mut lines: Vec<String> = offline.map(|node| format!("{node}: offline")).collect();
        let mut healing = 0;
        for drive in status.sets.iter().flat_map(|set| &set.disks) {
            let state = if drive.healing {
                "healing"
            } else {
                drive.state.as_str()
            };
            healing += usize::from(state == "healing");
            let progress = match &drive.heal_info {
                Some(info) if info.objects_total_count > 0 => {
                    let (done, total) = (info.items_healed, info.objects_total_count);
                    format!(", {done} of ~{total} keys")
                }
                _ => String::new(),
            };
            if state != "ok" || self.verbose || self.all_drives {
                lines.push(format!("{}: {state}{progress}", drive.endpoint));
            }
        }
        lines.push(format!("{healing} drives are being healed."));
        if let count @ 1.. = status.damaged_versions {
            lines.push(format!(
                "{count} versions cannot be healed: see `admin damage list`."
            ));
        }
        session
            .output
            .print(json!({ "HealInfo": json }), lines.join("\n"))
    }
}

async fn fetch_background_status(
    client: &S3Client,
) -> Result<(BackgroundHealStatus, Value), Error> {
    Ok(client.call(GetBackgroundHealStatus).document().await?)
}

/// Returns a line that names the offline drives, or an empty string if there are none.
fn describe_offline_drives(status: &BackgroundHealStatus) -> String {
    let drives = status.sets.iter().flat_map(|set| &set.disks);
    let offline: Vec<&str> = drives
        .filter(|drive| drive.state == "offline")
        .map(|drive| drive.endpoint.as_str())
        .collect();
    if offline.is_empty() {
        return String::new();
    }
    format!(
        "Shards on offline drives cannot be healed: {}\n",
        offline.join(", ")
    )
}

fn count_drives(states: &DriveStates, state: &str) -> usize {
    let drives = states.drives.iter().flatten();
    drives.filter(|drive| drive.state == state).count()
}

/// Returns the number of drives on which an item is intact.
fn healthy_drives(states: &DriveStates) -> usize {
    count_drives(states, "ok")
}

/// Prints the result for one bucket or object.
fn print_item(session: &Session, item: &HealItem) -> Result<(), Error> {
    let name = format!("{}/{}", item.bucket, item.object);
    let line = format!("{name}: {}", describe(item));
    session.output.print(item_record(item, &name), line)
}

/// Converts a heal result to `mc`'s JSON format.
fn item_record(item: &HealItem, name: &str) -> Value {
    let (kind, name, size) = match item.kind.as_str() {
        kind @ ("object" | "bucket") => (kind, name.to_owned(), item.object_size),
        kind => ("system", format!("{kind}:{name}"), 0),
    };
    json!({
        "type": kind, "name": name, "size": size, "detail": item.detail,
        "before": health_record(item, &item.before), "after": health_record(item, &item.after),
    })
}

/// Summarizes the item's drive states before or after healing, in `mc`'s JSON format.
fn health_record(item: &HealItem, states: &DriveStates) -> Value {
    let online = healthy_drives(states);
    let is_on_all_drives = online == states.drives.iter().flatten().count();
    let color = match online.checked_sub(item.data_blocks) {
        _ if item.disk_count == Some(online) => "green",
        // MinIO does not report the expected drive count for buckets.
        Some(1..) if item.kind != "object" && is_on_all_drives => "green",
        Some(0) => "red",
        Some(_) => "yellow",
        None => "grey",
    };
    let count = |state| count_drives(states, state);
    json!({
        "color": color, "online": online, "offline": count("offline"), "missing": count("missing"),
        "corrupted": count("corrupt"), "drives": states.drives,
    })
}

fn is_healthy(item: &HealItem) -> bool {
    let is_complete = |expected| healthy_drives(&item.after) >= expected;
    item.kind != "object" || item.disk_count.is_some_and(is_complete)
}

fn describe(item: &HealItem) -> String {
    let before = healthy_drives(&item.before);
    let after = healthy_drives(&item.after);
    match (item.detail.as_deref().unwrap_or_default(), before, after) {
        ("", before, after) if before == after => format!("on {after} drives"),
        ("", before, after) => format!("on {after} drives, previously {before}"),
        (reason, ..) => reason.to_owned(),
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn object_with_missing_shard_is_unhealthy() {
        let parse = |json| admin_types::from_response::<HealItem>(&json).unwrap();
        let drives = |states: &[&str]| json!({ "drives": states.iter().map(|state| json!({ "state": state })).collect::<Vec<_>>() });
        let item = |before: &[&str], after: &[&str]| {
            parse(
                json!({ "type": "object", "diskCount": 2, "before": drives(before), "after": drives(after) }),
            )
        };
        let healed = item(&["ok", "missing"], &["ok", "ok"]);
        assert_eq!(
            (is_healthy(&healed), describe(&healed).as_str()),
            (true, "on 2 drives, previously 1")
        );
        assert!(!is_healthy(&item(&["ok", "missing"], &["ok", "missing"])));
        let failed = parse(json!({ "type": "object", "diskCount": 2, "detail": "too few drives" }));
        assert_eq!(
            (is_healthy(&failed), describe(&failed).as_str()),
            (false, "too few drives")
        );
    }
}
