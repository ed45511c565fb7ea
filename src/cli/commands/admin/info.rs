//! `admin info`: shows the status of a deployment.

use std::time::Duration;

use clap::Args;
use http::Method;
use serde_json::{Value, json};

use crate::admin::{AdminRequest, array_items};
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
        let mut info: Value = AdminRequest::new(&client, Method::GET, "info")
            .read_json()
            .await?;
        if self.offline
            && let Some(Value::Array(nodes)) = info.get_mut("servers")
        {
            nodes.retain(|node| {
                node["state"] != "online"
                    || array_items(&node["drives"]).any(|drive| drive["state"] != "ok")
            });
        }
        let lines = format_info(&info).join("\n");
        session.output.print(json!({ "info": info }), lines)
    }
}

/// Formats the status of each node, followed by deployment totals.
fn format_info(info: &Value) -> Vec<String> {
    let mut lines = Vec::new();
    for node in info["servers"].as_array().into_iter().flatten() {
        let text = |name: &str| node[name].as_str().unwrap_or_default();
        let drives = node["drives"].as_array().map_or(&[][..], Vec::as_slice);
        let healthy = drives.iter().filter(|drive| drive["state"] == "ok").count();
        lines.push(format!("●  {}: {}", text("endpoint"), text("state")));
        if let Some(uptime) = node["uptime"].as_u64() {
            lines.push(format!(
                "   Uptime: {}",
                format_duration(Duration::from_secs(uptime))
            ));
            lines.push(format!("   Version: {}", text("version")));
        }
        if let Some(expiry) = node["certificateExpiry"].as_str() {
            lines.push(format!("   Certificate: valid until {expiry}"));
        }
        if let Some(network) = node["network"]
            .as_object()
            .filter(|network| !network.is_empty())
        {
            let online = network.values().filter(|state| *state == "online").count();
            lines.push(format!("   Network: {online}/{} OK", network.len()));
        }
        if let Some(age) = node["stateAge"]
            .as_u64()
            .filter(|age| *age > MAX_CLUSTER_STATE_AGE_SECS)
        {
            let age = format_duration(Duration::from_secs(age));
            lines.push(format!("   Users and policies: as of {age} ago"));
        }
        lines.push(format!("   Drives: {healthy}/{} OK", drives.len()));
        for drive in drives.iter().filter(|drive| drive["state"] != "ok") {
            let text = |name: &str| drive[name].as_str().unwrap_or_default();
            lines.push(format!("     {}: {}", text("endpoint"), text("state")));
        }
        lines.push(String::new());
    }
    lines.extend(format_kms_status(&info["services"]["kmsStatus"][0]));
    lines.extend(format_services(&info["services"]));
    let count = |name: &str| info[name]["count"].as_u64().unwrap_or(0);
    let backend = |name: &str| info["backend"][name].as_u64().unwrap_or(0);
    if let Some(used) = info["usage"]["size"].as_u64() {
        lines.push(format!(
            "{} used, {} buckets, {} objects",
            format_size(used),
            count("buckets"),
            count("objects")
        ));
    }
    lines.extend(fault_tolerance(&info["faultTolerance"]));
    lines.push(format!(
        "{} drives online, {} drives offline, EC:{}",
        backend("onlineDisks"),
        backend("offlineDisks"),
        backend("standardSCParity"),
    ));
    let warnings = info["warnings"].as_array().into_iter().flatten();
    let warnings = warnings.filter_map(Value::as_str);
    lines.extend(warnings.map(|warning| format!("Warning: {warning}")));
    lines
}

/// Describes how many more drives or nodes may fail. Empty for servers that do not report it.
fn fault_tolerance(tolerance: &Value) -> Vec<String> {
    let line = |(field, title): (&str, &str)| {
        let tolerance = tolerance.get(field)?;
        let count = |noun: &str| {
            let count = tolerance[format!("{noun}s")].as_u64()?;
            Some(format!(
                "{count} {noun}{}",
                if count == 1 { "" } else { "s" }
            ))
        };
        Some(match count("drive").zip(count("node")) {
            Some((drives, nodes)) => format!("{title}: {drives} or {nodes} may fail"),
            None => format!("{title}: unavailable"),
        })
    };
    let kinds = [
        ("read", "Reads"),
        ("write", "Writes"),
        ("clusterState", "Admin changes"),
    ];
    kinds.into_iter().filter_map(line).collect()
}

/// Formats the master key source, its status, and any error or advice.
fn format_kms_status(status: &Value) -> Option<String> {
    let text = |name: &str| status[name].as_str();
    let line = format!(
        "Keys: {}/{}, {}.",
        text("source")?,
        text("defaultKey")?,
        text("status")?
    );
    Some(match text("error").or(text("advice")) {
        Some(detail) => format!("{line} {detail}"),
        None => line,
    })
}

/// Formats the status of the LDAP server and the webhook targets.
fn format_services(services: &Value) -> Vec<String> {
    let kinds = ["audit", "logger"].into_iter();
    let webhooks = kinds.filter_map(|kind| services[kind].as_array()).flatten();
    let webhooks = webhooks.filter_map(Value::as_object).flatten();
    let webhooks = webhooks.map(|(name, service)| (name.as_str(), service));
    let all = [("LDAP", &services["ldap"])].into_iter().chain(webhooks);
    let line =
        |(name, service): (&str, &Value)| Some(format!("{name}: {}.", service["status"].as_str()?));
    all.filter_map(line).collect()
}

/// Formats a duration with its two most significant units.
fn format_duration(time: Duration) -> String {
    let seconds = time.as_secs();
    let units = [
        (seconds / 86_400, "days"),
        (seconds / 3600 % 24, "hours"),
        (seconds / 60 % 60, "minutes"),
        (seconds % 60, "seconds"),
    ];
    let first = units
        .iter()
        .position(|(count, _)| *count > 0)
        .unwrap_or(units.len() - 1);
    let parts = units
        .iter()
        .skip(first)
        .take(2)
        .map(|(count, unit)| format!("{count} {unit}"));
    parts.collect::<Vec<_>>().join(" ")
}

#[cfg(test)]
mod tests {
    use super::*;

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
        let expected = "●  a:9000: online\n   Uptime: 1 days 1 hours\n   Version: v1\n   Network: 1/2 OK\n   Drives: 1/2 OK\n     /d2: offline\n\n\
                        ●  b:9000: offline\n   Drives: 0/0 OK\n\n2KiB used, 2 buckets, 3 objects\n1 drives online, 1 drives offline, EC:1";
        assert_eq!(format_info(&info).join("\n"), expected);
        assert_eq!(format_info(&json!({})).len(), 1);
    }
}
