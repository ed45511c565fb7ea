//! `admin heal`: runs heal jobs and shows the status of background healing.

use std::time::Instant;

use clap::Args;
use http::Method;
use serde_json::{Map, Value, json};
use tokio::time::sleep;

use crate::admin::{AdminRequest, array_items, str_field};
use crate::commands::admin::operations::POLL_INTERVAL;
use crate::error::Error;
use crate::s3_client::S3Client;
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
            return self.print_background_status(session, &client).await;
        }
        let path = match (target.bucket.as_str(), target.key.as_str()) {
            ("", _) => "heal/".to_owned(),
            (bucket, "") => format!("heal/{bucket}"),
            (bucket, key) => format!("heal/{bucket}/{key}"),
        };
        let mode = if self.scan == "deep" { 2 } else { 1 };
        let options = json!({ "recursive": true, "dryRun": self.dry_run, "remove": self.remove, "recreate": false, "scanMode": mode });
        let mut request = AdminRequest::new(&client, Method::POST, &path).json(&options);
        if self.force_stop {
            request.query("forceStop", "true").send().await?;
            return session
                .output
                .print(json!({ "alias": self.path }), "Heal stopped.");
        }
        if self.force_start {
            request = request.query("forceStart", "true");
        }
        let job: Value = request.read_json().await?;
        let token = job["clientToken"].as_str().unwrap_or_default().to_owned();
        let (mut scanned, mut objects, mut failed) = (0_usize, 0_usize, 0_usize);
        let (mut healed, mut size, started) = (0_usize, 0_u64, Instant::now());
        loop {
            let poll = AdminRequest::new(&client, Method::POST, &path).query("clientToken", &token);
            let status = lowercase_keys(poll.json(&options).read_json().await?);
            for item in array_items(&status["items"]) {
                scanned += 1;
                objects += usize::from(item["type"] == "object");
                healed +=
                    usize::from(healthy_drives(item, "after") > healthy_drives(item, "before"));
                size += item["objectSize"]
                    .as_u64()
                    .filter(|_| item["type"] == "object")
                    .unwrap_or(0);
                failed += usize::from(!is_healthy(item));
                print_item(session, item)?;
            }
            match str_field(&status, "summary") {
                "finished" => {
                    let record = json!({
                        "type": "summary", "objects_scanned": objects, "objects_healed": healed, "items_scanned": scanned,
                        "objects_failed": failed, "items_healed": healed, "size": size, "duration": started.elapsed().as_secs(),
                    });
                    session
                        .output
                        .print(record, format!("{} objects are healthy.", objects - failed))?;
                    return match failed == 0 || self.dry_run {
                        true => Ok(()),
                        false => Err(Error::PartialFailure(failed)),
                    };
                }
                "stopped" => {
                    return Err(Error::Usage(format!(
                        "the heal ended early: {}",
                        str_field(&status, "detail")
                    )));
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
        let status: Value = AdminRequest::new(client, Method::POST, "background-heal/status")
            .read_json()
            .await?;
        let offline = array_items(&status["offline_nodes"]).filter_map(Value::as_str);
        let mut lines: Vec<String> = offline.map(|node| format!("{node}: offline")).collect();
        let mut healing = 0;
        for drive in array_items(&status["sets"]).flat_map(|set| array_items(&set["disks"])) {
            let state = if drive["healing"] == true {
                "healing"
            } else {
                str_field(drive, "state")
            };
            healing += usize::from(state == "healing");
            if state != "ok" || self.verbose || self.all_drives {
                lines.push(format!("{}: {state}", str_field(drive, "endpoint")));
            }
        }
        lines.push(format!("{healing} drives are being healed."));
        if let Some(count @ 1..) = status["damaged_versions"].as_u64() {
            lines.push(format!(
                "{count} versions cannot be healed: see `admin damage list`."
            ));
        }
        session
            .output
            .print(json!({ "HealInfo": status }), lines.join("\n"))
    }
}

/// Lowercases the top-level field names, which MinIO capitalizes.
fn lowercase_keys(fields: Map<String, Value>) -> Value {
    fields
        .into_iter()
        .map(|(name, value)| (name.to_lowercase(), value))
        .collect()
}

fn count_drives(snapshot: &Value, state: &str) -> usize {
    array_items(&snapshot["drives"])
        .filter(|drive| drive["state"] == state)
        .count()
}

/// Returns the number of drives on which the item is intact. `phase` is `before` or `after`.
fn healthy_drives(item: &Value, phase: &str) -> usize {
    count_drives(&item[phase], "ok")
}

/// Prints the result for one bucket or object.
fn print_item(session: &Session, item: &Value) -> Result<(), Error> {
    let name = format!(
        "{}/{}",
        str_field(item, "bucket"),
        str_field(item, "object")
    );
    session.output.print(
        item_record(item, &name),
        format!("{name}: {}", describe(item)),
    )
}

/// Converts a heal result to `mc`'s JSON format.
fn item_record(item: &Value, name: &str) -> Value {
    let (kind, name, size) = match str_field(item, "type") {
        kind @ ("object" | "bucket") => (kind, name.to_owned(), item["objectSize"].as_u64()),
        kind => ("system", format!("{kind}:{name}"), None),
    };
    json!({
        "type": kind, "name": name, "size": size.unwrap_or(0), "detail": item["detail"],
        "before": health_record(item, "before"), "after": health_record(item, "after"),
    })
}

/// Summarizes the item's drive states before or after healing, in `mc`'s JSON format.
fn health_record(item: &Value, phase: &str) -> Value {
    let (snapshot, online) = (&item[phase], healthy_drives(item, phase) as u64);
    let needed = item["dataBlocks"].as_u64().unwrap_or(0);
    let color = match online.checked_sub(needed) {
        _ if item["diskCount"] == online => "green",
        // MinIO does not report the expected drive count for buckets.
        Some(1..)
            if item["type"] != "object"
                && array_items(&snapshot["drives"]).all(|drive| drive["state"] == "ok") =>
        {
            "green"
        }
        Some(0) => "red",
        Some(_) => "yellow",
        None => "grey",
    };
    json!({
        "color": color, "online": online, "offline": count_drives(snapshot, "offline"), "missing": count_drives(snapshot, "missing"),
        "corrupted": count_drives(snapshot, "corrupt"), "drives": snapshot["drives"],
    })
}

fn is_healthy(item: &Value) -> bool {
    let expected = item["diskCount"]
        .as_u64()
        .and_then(|count| usize::try_from(count).ok());
    item["type"] != "object"
        || expected.is_some_and(|expected| healthy_drives(item, "after") >= expected)
}

fn describe(item: &Value) -> String {
    match (
        str_field(item, "detail"),
        healthy_drives(item, "before"),
        healthy_drives(item, "after"),
    ) {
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
        let drives = |states: &[&str]| json!({ "drives": states.iter().map(|state| json!({ "state": state })).collect::<Vec<_>>() });
        let item = |before: &[&str], after: &[&str]| json!({ "type": "object", "diskCount": 2, "before": drives(before), "after": drives(after) });
        let healed = item(&["ok", "missing"], &["ok", "ok"]);
        assert_eq!(
            (is_healthy(&healed), describe(&healed).as_str()),
            (true, "on 2 drives, previously 1")
        );
        assert!(!is_healthy(&item(&["ok", "missing"], &["ok", "missing"])));
        let failed = json!({ "type": "object", "diskCount": 2, "detail": "too few drives" });
        assert_eq!(
            (is_healthy(&failed), describe(&failed).as_str()),
            (false, "too few drives")
        );
    }
}
