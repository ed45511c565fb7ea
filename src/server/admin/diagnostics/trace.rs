//! Streams of trace events and log lines.

use std::collections::BTreeSet;

use admin_types::routes;
use auth::Action;
use s3_types::S3Error;
use server_telemetry::stream_request::{StreamRequest, TraceKind};

use crate::context::AdminContext;
use crate::handler::Handler;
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

fn selected_kinds(request: &routes::StreamTrace) -> Result<BTreeSet<TraceKind>, S3Error> {
    // Old clients do not specify a kind.
    if request.kinds.is_empty() {
        return Ok([TraceKind::S3].into());
    }
    let is_set = |name: &str| request.kinds.contains(name) || request.kinds.contains("all");
    let selected = TRACE_PARAMS.iter().filter(|(name, _)| is_set(name));
    let kinds = BTreeSet::from_iter(selected.map(|(_, kind)| *kind));
    if kinds.is_empty() {
        return Err(unsupported::feature_error(unsupported::TRACE_TYPE_MESSAGE));
    }
    Ok(kinds)
}

impl Handler for routes::StreamTrace {
    fn validate(&self) -> Result<(), S3Error> {
        selected_kinds(self).map(drop)
    }

    async fn handle(self, ctx: &AdminContext) -> Result<AdminResponse, S3Error> {
        let mut kinds = selected_kinds(&self)?;
        // Bootstrap traces expose most of the log, so they need the permission to read logs.
        if let Err(denied) = ctx.authorize(Action::ConsoleLog)
            && kinds.remove(&TraceKind::Bootstrap)
            && kinds.is_empty()
        {
            return Err(denied);
        }
        let request = StreamRequest::Trace {
            kinds,
            errors_only: self.errors_only,
            min_duration: self.threshold.unwrap_or_default(),
        };
        stream_lines(&ctx.connection, || ctx.admin.subscribe(&request))
    }
}

impl Handler for routes::StreamLogs {
    async fn handle(self, ctx: &AdminContext) -> Result<AdminResponse, S3Error> {
        // `mc` sends 0 if the user gave no limit.
        let limit = self.limit.filter(|limit| *limit > 0);
        let last = limit.map_or(DEFAULT_LOG_LINES, |limit| {
            usize::try_from(limit).unwrap_or(usize::MAX)
        });
        let request = StreamRequest::Logs {
            node: self.node,
            last,
        };
        stream_lines(&ctx.connection, || ctx.admin.subscribe(&request))
    }
}

#[cfg(test)]
mod tests {
    use std::time::Duration;

    use s3_types::ErrorCode;

    use super::*;
    use crate::handler::parse_for_test;

    #[test]
    fn parses_trace_queries_of_old_and_new_clients() {
        let parse = |query: &str| {
            let request: routes::StreamTrace = parse_for_test(&format!("?{query}"))?;
            let threshold = request.threshold.unwrap_or_default();
            Ok((
                selected_kinds(&request).unwrap(),
                request.errors_only,
                threshold,
            ))
        };
        let trace = |kinds: &[TraceKind], errors_only, millis| {
            Ok((
                BTreeSet::from_iter(kinds.iter().copied()),
                errors_only,
                Duration::from_millis(millis),
            ))
        };
        for (query, expected) in [
            ("", trace(&[TraceKind::S3], false, 0)),
            ("err=true", trace(&[TraceKind::S3], true, 0)),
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
