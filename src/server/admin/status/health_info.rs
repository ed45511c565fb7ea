//! The health report (`healthinfo`): one document for troubleshooting a deployment.

use std::cmp::Reverse;

use admin_types::routes;
use s3_types::S3Error;
use serde_json::{Value, json};
use server_host::metrics::HostMetrics;

use super::server_info;
use crate::cluster::ClusterAdmin;
use crate::cluster::calls::ByNode;
use crate::context::AdminContext;
use crate::diagnostics::metrics::from_hundredths;
use crate::handler::Handler;
use crate::response::{AdminResponse, format_time, raw_json_response};

/// Version of the report format.
const VERSION: &str = "3";
/// The version document is padded with spaces to this length. `mc` discards what it has buffered
/// beyond that document, and would then wait forever for the rest.
const VERSION_LEN: usize = 4096;

impl Handler for routes::GetHealthInfo {
    async fn handle(self, ctx: &AdminContext) -> Result<AdminResponse, S3Error> {
        Ok(report(self.anonymize, ctx).await)
    }
}

impl Handler for routes::GetObdInfo {
    async fn handle(self, ctx: &AdminContext) -> Result<AdminResponse, S3Error> {
        Ok(report(self.anonymize, ctx).await)
    }
}

/// Returns the health report, preceded by a separate version document that clients check first.
async fn report(is_anonymous: bool, ctx: &AdminContext) -> AdminResponse {
    let admin = &ctx.admin;
    let host_metrics = admin.host_metrics().await;
    let version = json!({ "version": VERSION }).to_string();
    let mut document = report_json(&host_metrics, admin, ctx).await.to_string();
    if is_anonymous {
        document = anonymize(document, host_metrics.keys());
    }
    raw_json_response(format!("{version:VERSION_LEN$}\n{document}\n"))
}

/// Replaces the node names with `server1`, `server2` and so on.
fn anonymize<'a>(document: String, names: impl Iterator<Item = &'a String>) -> String {
    let names = names.filter(|name| !name.is_empty());
    let mut names: Vec<(usize, &String)> = (1..).zip(names).collect();
    // Longest first, because one name may be a suffix of another.
    names.sort_by_key(|(_, name)| Reverse(name.len()));
    names.iter().fold(document, |document, (number, name)| {
        document.replace(name.as_str(), &format!("server{number}"))
    })
}

async fn report_json(
    host: &ByNode<HostMetrics>,
    admin: &ClusterAdmin,
    ctx: &AdminContext,
) -> Value {
    let per_node = |render: fn(&HostMetrics) -> Value| -> Vec<Value> {
        let entry = host.iter().map(|(node, result)| {
            let mut entry = result
                .as_ref()
                .map_or_else(|reason| json!({ "error": reason }), render);
            entry["addr"] = node.as_str().into();
            entry
        });
        entry.collect()
    };
    json!({
        "version": VERSION,
        "timestamp": format_time(ctx.now.as_millis()),
        "sys": {
            "cpus": per_node(|host| json!({ "cpus": [{ "cores": host.processors }], "load": host.load.map(from_hundredths) })),
            "meminfo": per_node(|host| json!({ "total": host.memory.total, "free": host.memory.free, "available": host.memory.available })),
            "osinfo": per_node(|host| {
                let [system, release, processor] = &host.system;
                json!({ "info": { "os": system, "kernelVersion": release, "kernelArch": processor, "uptime": host.uptime_secs } })
            }),
        },
        "minio": { "info": server_info(admin, ctx).await },
    })
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn anonymize_replaces_overlapping_node_names() {
        let names = ["a:1", "", "ba:1"].map(str::to_owned);
        let document = r#"["http://ba:1/d","a:1"]"#.to_owned();
        assert_eq!(
            anonymize(document, names.iter()),
            r#"["http://server2/d","server1"]"#
        );
    }
}
