//! All that somebody needs who is to find out what ails a deployment, in one document.

use std::cmp::Reverse;

use s3_types::S3Error;
use serde_json::{Value, json};

use crate::context::{self, AdminContext, AdminResponse, format_time};
use crate::host_metrics::{HostMetrics, HostMetricsByNode, from_hundredths};
use crate::info;

/// The newest version of such documents.
const VERSION: &str = "3";
/// Blanks make the first document so long: `mc` drops what it read beyond that one, and then waits for ever.
const VERSION_LEN: usize = 4096;

/// Whether nodes are called by their names, or by numbers: others may be meant to read a diagnosis.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub(crate) enum NodeNames {
    Real,
    Anonymized,
}

/// What is asked for with every diagnosis. Clients look at the version first, in a document of its own.
pub(crate) async fn report(names: NodeNames, ctx: &AdminContext) -> Result<AdminResponse, S3Error> {
    let host_metrics = ctx.deployment.host_metrics().await;
    let version = json!({ "version": VERSION }).to_string();
    let mut document = report_json(&host_metrics, ctx).await?.to_string();
    if names == NodeNames::Anonymized {
        document = anonymize(document, host_metrics.keys());
    }
    Ok(context::raw_json_response(format!(
        "{version:VERSION_LEN$}\n{document}\n"
    )))
}

/// With `server1` in place of the first name, and so on.
fn anonymize<'a>(document: String, names: impl Iterator<Item = &'a String>) -> String {
    let names = names.filter(|name| !name.is_empty());
    let mut names: Vec<(usize, &String)> = (1..).zip(names).collect();
    // One may end like another one.
    names.sort_by_key(|(_, name)| Reverse(name.len()));
    names.iter().fold(document, |document, (number, name)| {
        document.replace(name.as_str(), &format!("server{number}"))
    })
}

async fn report_json(host: &HostMetricsByNode, ctx: &AdminContext) -> Result<Value, S3Error> {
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
    Ok(json!({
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
        "minio": { "info": info::server_info_json(ctx).await? },
    }))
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
