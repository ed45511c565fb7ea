//! Identifies this node in log lines, traces and audit records.

use admin_types::diagnostics::TraceEntry;
use s3_types::{Domains, iso8601};
use server_host::clock_ms;
use types::Timestamp;

use crate::stream_request::TraceKind;

/// The node and deployment that records are attributed to.
#[derive(Debug, Clone)]
pub struct NodeContext {
    /// The deployment's id.
    pub deployment: String,
    /// This node's address as other nodes know it.
    pub node: String,
    /// The domains for virtual-hosted-style requests.
    pub domains: Domains,
}

impl NodeContext {
    /// Builds a trace event that carries a message for subscribers.
    pub fn notice(&self, message: &str) -> TraceEntry {
        TraceEntry {
            kind: TraceKind::S3 as u64,
            nodename: self.node.clone(),
            funcname: "trace.Notice".to_owned(),
            time: iso8601(Timestamp::from_millis(clock_ms())),
            msg: Some(Some(message.to_owned())),
            error: Some(message.to_owned()),
            ..TraceEntry::default()
        }
    }
}
