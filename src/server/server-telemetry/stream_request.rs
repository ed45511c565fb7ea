//! Subscriptions to trace events and logs.

use std::collections::BTreeSet;
use std::time::Duration;

use notify::ListenRequest;
use proto::{admin as pb, convert_enum, convert_oneof};

/// A subscription to trace events, logs or bucket events.
#[derive(Debug, Clone, PartialEq, Eq)]
pub enum StreamRequest {
    /// Trace events (`mc admin trace`).
    Trace {
        /// The event kinds to include.
        kinds: BTreeSet<TraceKind>,
        /// Whether to include only failed operations.
        errors_only: bool,
        /// Operations faster than this are omitted.
        min_duration: Duration,
    },
    /// Log lines (`mc admin logs`).
    Logs {
        /// Restricts the stream to the node with this address.
        node: Option<String>,
        /// Number of past lines to send first, per node.
        last: usize,
    },
    /// The events of buckets and objects (`mc watch`).
    Listen(ListenRequest),
}

/// A kind of trace event. The values are MinIO's trace type bits.
#[derive(Debug, Clone, Copy, PartialEq, Eq, PartialOrd, Ord)]
pub enum TraceKind {
    /// Requests to the node's own drives.
    Storage = 1 << 1,
    /// Client requests.
    S3 = 1 << 2,
    /// Health probes and metrics scrapes.
    Internal = 1 << 3,
    /// Keys that were scanned and found healthy.
    Scanner = 1 << 4,
    /// Keys that needed healing.
    Healing = 1 << 6,
    /// Log events about relocation between pools.
    Rebalance = 1 << 10,
    /// Log events about the server itself, from startup onwards.
    Bootstrap = 1 << 12,
    /// Log events about master keys and re-wrap jobs.
    Kms = 1 << 15,
}

convert_enum!(TraceKind => pb::TraceKind {
    Storage, S3, Internal, Scanner, Healing, Rebalance, Bootstrap, Kms,
});
convert_oneof!(StreamRequest => pb::EventFilter, pb::event_filter::Kind {
    Trace { kinds, errors_only, min_duration } =>
        Trace(pb::TraceFilter { kinds, errors_only, min_duration_ns: min_duration }),
    Logs { node, last } => Logs(pb::LogFilter { node, last }),
    Listen(request) => Listen(request),
});
