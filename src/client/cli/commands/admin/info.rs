//! `admin info`: shows the status of a deployment.

use std::time::Duration;

use admin_types::capacity::Capacity;
use admin_types::info::{
    DriveInfo, FaultTolerance, KeySourceStatus, NodeInfo, NodeReport, ServerInfo, ServiceStatus,
    Services,
};
use admin_types::routes::GetServerInfo;
use clap::Args;
use s3_client::parse_document;
use serde_json::{Value, json};

use crate::commands::doctor::{format_finding, format_verdict};
use crate::error::Error;
use crate::output::format_size;
use crate::session::Session;

/// Nodes refresh the cluster state every second, so a node with older state is likely partitioned.
const MAX_CLUSTER_STATE_AGE_SECS: u64 = 5;

/// Arguments of `admin info`.
#[derive(Args)]
pub(crate) struct InfoArgs {
    /// Server alias.
    alias: String,
    /// Show only nodes that are offline or have an offline drive.
    #[arg(long)]
    offline: bool,
}

impl InfoArgs {
    pub(crate) async fn run(self, session: &Session) -> Result<(), Error> {
        let client = session.client(&session.parse_remote(&self.alias)?.alias)?;
        let mut info: Value = client.call(GetServerInfo).read_as().await?;
        if self.offline
            && let Some(Value::Array(nodes)) = info.get_mut("servers")
        {
            let is_healthy = |node: NodeInfo| {
                node.state == "online" && node.drives.iter().all(|drive| drive.state == "ok")
            };
            nodes.retain(|node| !parse_document("info", node).is_ok_and(is_healthy));
        }
        let lines = format_info(&parse_document("info", &info)?).join("\n");
        session.output.print(json!({ "info": info }), lines)
    }
}

/// Formats the status of each node, followed by deployment totals.
fn format_info(info: &ServerInfo) -> Vec<String> {
    let mut lines = Vec::new();
    for node in &info.servers {
        let usage = if node.unused { ", not in use" } else { "" };
        lines.push(format!("●  {}: {}{usage}", node.endpoint, node.state));
        lines.extend(node.report.iter().flat_map(format_report));
        let unhealthy = || node.drives.iter().filter(|drive| drive.state != "ok");
        let total = node.drives.len();
        let healthy = node.drives.len() - unhealthy().count();
        lines.push(format!("   Drives: {healthy}/{total} OK"));
        lines.extend(unhealthy().map(|drive| {
            let usage = if drive.drained { ", drained" } else { "" };
            format!("     {}: {}{usage}", drive.endpoint, drive.state)
        }));
        lines.push(String::new());
    }
    lines.extend(info.services.kms_status.first().and_then(format_kms_status));
    lines.extend(format_services(&info.services));
    lines.extend(format_targets(info));
    if let Some(usage) = &info.usage {
        let used = format_size(usage.size);
        let buckets = info.buckets.count;
        let objects = info.objects.as_ref().map_or(0, |objects| objects.count);
        let buckets = format_count(buckets, "bucket");
        let objects = format_count(objects, "object");
        lines.push(format!("{used} used, {buckets}, {objects}"));
    }
    if let Some(capacity) = &info.capacity {
        let objects = info.usage.as_ref().map_or(0, |usage| usage.size);
        lines.extend(format_capacity(capacity, objects));
    }
    if let Some(tolerance) = &info.fault_tolerance {
        lines.extend(format_tolerance(
            tolerance,
            info.drives_per_disk.unwrap_or(1),
        ));
    }
    let is_unplugged = |drive: &&DriveInfo| drive.drained && drive.state != "ok";
    let drives = info.servers.iter().flat_map(|node| &node.drives);
    let drained = match drives.filter(is_unplugged).count() {
        0 => String::new(),
        count => format!(" ({count} drained)"),
    };
    lines.push(format!(
        "{} online, {} offline{drained}, EC:{}",
        format_count(info.backend.online_disks as u64, "drive"),
        format_count(info.backend.offline_disks as u64, "drive"),
        info.backend.standard_parity,
    ));
    let available = info.available_version.iter();
    lines.extend(
        available.map(|version| format!("Version {version} is available: see `admin update`.")),
    );
    if let Some(report) = &info.advisor {
        lines.push(String::new());
        lines.extend(report.findings.iter().map(format_finding));
        let hint = if report.findings.is_empty() {
            ""
        } else {
            " `sarsen doctor` shows the remedies."
        };
        lines.push(format!("{}{hint}", format_verdict(report)));
    }
    lines
}

/// Describes the space and the forecast. `objects` is the size of all objects.
fn format_capacity(capacity: &Capacity, objects: u64) -> Vec<String> {
    let mut lines = vec![format!(
        "Capacity: {} usable, {} used ({}%), {} free",
        format_size(capacity.usable_bytes),
        format_size(capacity.used_bytes),
        capacity.used_percent,
        format_size(capacity.free_bytes),
    )];
    if capacity.used_bytes / 2 > objects {
        lines.push("   Used space includes reserves, and other files on the drives.".to_owned());
    }
    if capacity.omitted_drives > 0 {
        let drives = format_count(capacity.omitted_drives as u64, "unavailable drive");
        lines.push(format!("   These figures omit {drives}."));
    }
    let fullest = &capacity.fullest_drive;
    let percent = fullest.used_percent;
    lines.push(format!(
        "Fullest drive: {}, {percent}% used",
        fullest.endpoint
    ));
    lines.push(format!("Forecast: {}", capacity.forecast.summary));
    lines
}

fn format_report(report: &NodeReport) -> Vec<String> {
    let mut lines = Vec::new();
    if let Some(uptime) = report.uptime {
        let uptime = format_duration(Duration::from_secs(uptime));
        lines.push(format!("   Uptime: {uptime}"));
        lines.push(format!("   Version: {}", report.version));
    }
    if let Some(expiry) = &report.certificate_expiry {
        lines.push(format!("   Certificate: valid until {expiry}"));
    }
    let network = &report.network;
    if !network.is_empty() {
        let online = network.values().filter(|state| *state == "online").count();
        lines.push(format!("   Network: {online}/{} OK", network.len()));
    }
    if report.state_age > MAX_CLUSTER_STATE_AGE_SECS {
        let age = format_duration(Duration::from_secs(report.state_age));
        lines.push(format!(
            "   Users and policies: out of date, last synchronized {age} ago"
        ));
    }
    lines
}

/// Describes how many more drives or nodes may fail.
fn format_tolerance(tolerance: &FaultTolerance, drives_per_disk: usize) -> [String; 3] {
    let kinds = [
        ("Reads", tolerance.read),
        ("Writes", tolerance.write),
        ("Admin changes", tolerance.cluster_state),
    ];
    kinds.map(|(title, tolerance)| match tolerance {
        Some(tolerance) => {
            let caveat = tolerance.shared_disk_caveat(drives_per_disk);
            format!("{title}: {tolerance} may fail{caveat}")
        }
        None => format!("{title}: unavailable"),
    })
}

/// Formats the master key source, its status, and any error or advice.
fn format_kms_status(keys: &KeySourceStatus) -> Option<String> {
    let source = keys.source.as_ref()?;
    let line = format!("Keys: {source}/{}, {}.", keys.default_key, keys.status);
    Some(match keys.error.as_ref().or(keys.advice.as_ref()) {
        Some(detail) => format!("{line} {detail}"),
        None => line,
    })
}

/// Formats the status of the LDAP server and the webhook targets.
fn format_services(services: &Services) -> Vec<String> {
    let webhooks = services.audit.iter().chain(&services.logger).flatten();
    let webhooks = webhooks.map(|(name, service)| (name.as_str(), service));
    let all = [("LDAP", &services.ldap)].into_iter().chain(webhooks);
    let line = |(name, service): (&str, &ServiceStatus)| {
        Some(format!("{name}: {}.", service.status.as_ref()?))
    };
    all.filter_map(line).collect()
}

/// Formats the ARN and status of each notification target.
fn format_targets(info: &ServerInfo) -> Vec<String> {
    let mut lines = Vec::new();
    for (kind, targets) in info.services.notifications.iter().flatten() {
        for (id, target) in targets.iter().flatten() {
            let name = format!("{id}:{kind}");
            let mut arns = info.sqs_arn.iter();
            let arn = arns.find(|arn| arn.ends_with(&format!(":{name}")));
            let status = target.status.as_deref().unwrap_or_default();
            lines.push(format!("{}: {status}.", arn.unwrap_or(&name)));
        }
    }
    lines
}

/// Formats a number with a noun, which is plural unless the number is 1.
pub(super) fn format_count(count: u64, noun: &str) -> String {
    format!("{count} {noun}{}", if count == 1 { "" } else { "s" })
}

/// Formats a duration with its two most significant units.
pub(crate) fn format_duration(time: Duration) -> String {
    let seconds = time.as_secs();
    let units = [
        (seconds / 86_400, "day"),
        (seconds / 3600 % 24, "hour"),
        (seconds / 60 % 60, "minute"),
        (seconds % 60, "second"),
    ];
    let first = units
        .iter()
        .position(|(count, _)| *count > 0)
        .unwrap_or(units.len() - 1);
    let parts = units
        .iter()
        .skip(first)
        .take(2)
        .map(|(count, unit)| format_count(*count, unit));
    parts.collect::<Vec<_>>().join(" ")
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn shows_space_and_what_it_omits() {
        let info = json!({
            "usage": { "size": 3072 },
            "capacity": {
                "usableBytes": 4096, "usedBytes": 3072, "freeBytes": 1024, "usedPercent": 75, "omittedDrives": 2,
                "fullestDrive": { "endpoint": "/d1", "usedPercent": 79 }, "forecast": { "summary": "Soon." },
            },
        });
        let lines = format_info(&parse_document("info", &info).unwrap());
        let expected = [
            "Capacity: 4KiB usable, 3KiB used (75%), 1KiB free",
            "   These figures omit 2 unavailable drives.",
            "Fullest drive: /d1, 79% used",
            "Forecast: Soon.",
        ];
        assert_eq!(lines[1..5], expected);
    }

    #[test]
    fn lists_offline_nodes_and_drives() {
        let info = json!({
            "mode": "online", "buckets": { "count": 2 }, "objects": { "count": 3 }, "usage": { "size": 2048 },
            "backend": { "backendType": "Erasure", "onlineDisks": 1, "offlineDisks": 1, "standardSCParity": 1 },
            "servers": [
                { "state": "online", "endpoint": "a:9000", "uptime": 90_061, "version": "v1", "network": { "a:9000": "online", "b:9000": "offline" },
                  "drives": [{ "endpoint": "/d1", "state": "ok" }, { "endpoint": "/d2", "state": "offline" }] },
                { "state": "offline", "endpoint": "b:9000" },
            ],
        });
        let expected = "●  a:9000: online\n   Uptime: 1 day 1 hour\n   Version: v1\n   Network: 1/2 OK\n   Drives: 1/2 OK\n     /d2: offline\n\n\
                        ●  b:9000: offline\n   Drives: 0/0 OK\n\n2KiB used, 2 buckets, 3 objects\n1 drive online, 1 drive offline, EC:1";
        let parse = |json| parse_document("info", &json).unwrap();
        assert_eq!(format_info(&parse(info)).join("\n"), expected);
        assert_eq!(format_info(&parse(json!({}))).len(), 1);
    }
}
