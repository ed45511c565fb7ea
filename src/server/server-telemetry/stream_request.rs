//! Subscriptions to trace events and logs.

use std::collections::BTreeSet;
use std::time::Duration;

use notify::ListenRequest;
use proto::{admin as pb, convert_enum, convert_oneof};
use s3_types::{ErrorCode, Query, S3Error};
use types::parse_duration;

use crate::unsupported;

/// Number of past log lines sent if the request has no `limit`.
const DEFAULT_LOG_LINES: usize = 10;

/// The query parameters that select each kind.
const TRACE_PARAMS: [(&str, TraceKind); 12] = [
    ("batch-keyrotation", TraceKind::Kms),
    ("bootstrap", TraceKind::Bootstrap),
    ("decommission", TraceKind::Rebalance),
    ("formatting", TraceKind::Bootstrap),
    ("healing", TraceKind::Healing),
    ("internal", TraceKind::Internal),
    ("kms", TraceKind::Kms),
    ("os", TraceKind::Storage),
    ("rebalance", TraceKind::Rebalance),
    ("s3", TraceKind::S3),
    ("scanner", TraceKind::Scanner),
    ("storage", TraceKind::Storage),
];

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

impl StreamRequest {
    /// Parses the query of a trace request.
    pub(crate) fn parse_trace(query: &Query) -> Result<Self, S3Error> {
        let is_set = |name: &str| query.value(name) == Some("true");
        let kinds = TRACE_PARAMS
            .iter()
            .filter(|(name, _)| is_set(name) || is_set("all"));
        let mut kinds: BTreeSet<TraceKind> = kinds.map(|(_, kind)| *kind).collect();
        if kinds.is_empty() {
            if query
                .pairs()
                .any(|(name, value)| name != "err" && value == "true")
            {
                return Err(unsupported::feature_error(unsupported::TRACE_TYPE_MESSAGE));
            }
            // Old clients do not specify a kind.
            kinds.insert(TraceKind::S3);
        }
        let min_duration = match query.value("threshold").filter(|text| !text.is_empty()) {
            Some(text) => parse_duration(text).ok_or(ErrorCode::XMinioAdminInvalidArgument)?,
            None => Duration::ZERO,
        };
        Ok(Self::Trace {
            kinds,
            errors_only: is_set("err"),
            min_duration,
        })
    }

    /// Parses the query of a log request.
    pub(crate) fn parse_logs(query: &Query) -> Result<Self, S3Error> {
        let value = |name: &str| query.value(name).filter(|value| !value.is_empty());
        let last = value("limit").map(str::parse).transpose();
        let last = last.map_err(|_| ErrorCode::XMinioAdminInvalidArgument)?;
        Ok(Self::Logs {
            node: value("node").map(str::to_owned),
            // `mc` sends 0 if the user gave no limit.
            last: last.filter(|last| *last > 0).unwrap_or(DEFAULT_LOG_LINES),
        })
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    fn parse(query: &str) -> Result<StreamRequest, ErrorCode> {
        let query = Query::parse(query).unwrap();
        StreamRequest::parse_trace(&query).map_err(|error| error.code)
    }

    #[test]
    fn parses_trace_queries_of_old_and_new_clients() {
        let trace = |kinds: &[TraceKind], errors_only, millis| {
            Ok(StreamRequest::Trace {
                kinds: kinds.iter().copied().collect(),
                errors_only,
                min_duration: Duration::from_millis(millis),
            })
        };
        for (query, expected) in [
            ("", trace(&[TraceKind::S3], false, 0)),
            (
                "all=true&err=false",
                trace(&TRACE_PARAMS.map(|(_, kind)| kind), false, 0),
            ),
            (
                "s3=true&err=true&threshold=5ms",
                trace(&[TraceKind::S3], true, 5),
            ),
            (
                "internal=true&os=true&threshold=1m0.5s",
                trace(&[TraceKind::Internal, TraceKind::Storage], false, 60_500),
            ),
            ("ilm=true", Err(ErrorCode::NotImplemented)),
            ("threshold=5", Err(ErrorCode::XMinioAdminInvalidArgument)),
            ("threshold=-5s", Err(ErrorCode::XMinioAdminInvalidArgument)),
        ] {
            assert_eq!(parse(query), expected, "{query}");
        }
    }
}
