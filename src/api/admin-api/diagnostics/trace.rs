//! Subscriptions to trace events and logs.

use std::collections::BTreeSet;
use std::time::Duration;

use auth::Action;
use s3_types::{ErrorCode, Query, S3Error};
use types::parse_duration;

use crate::context::AdminContext;
use crate::deployment::diagnostics::{StreamRequest, TraceKind};
use crate::response::AdminResponse;
use crate::response::streaming::stream_lines;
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

/// Streams trace events or logs until the client disconnects.
pub(crate) fn subscribe(
    mut request: StreamRequest,
    ctx: &AdminContext,
) -> Result<AdminResponse, S3Error> {
    // Bootstrap traces expose most of the log, so they need the permission to read logs.
    if let StreamRequest::Trace { kinds, .. } = &mut request
        && let Err(denied) = ctx.authorize(Action::ConsoleLog)
        && kinds.remove(&TraceKind::Bootstrap)
        && kinds.is_empty()
    {
        return Err(denied);
    }
    stream_lines(&ctx.connection, || ctx.deployment.subscribe(request))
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
