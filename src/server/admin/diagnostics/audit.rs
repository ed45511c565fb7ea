//! Searches, describes and verifies the audit history.

use std::net::IpAddr;
use std::sync::Arc;
use std::time::Duration;

use admin_types::audit::{AuditPage, AuditStatus};
use admin_types::routes;
use admin_types::routes::parameters::invalid_argument;
use audit_history::{Kind, NodeReport, NodeReports, Position, Query};
use s3_types::{S3Error, parse_iso8601};
use server_node::local_node::LocalNode;
use server_node::streaming::json_line;
use tokio::sync::mpsc;
use types::Timestamp;

use crate::cluster::calls::NodeHandler;
use crate::context::AdminContext;
use crate::handler::Handler;
use crate::response::AdminResponse;
use crate::response::streaming::stream_lines;

/// It is short, because a hung node withholds only its last seconds.
const PEER_TIMEOUT: Duration = Duration::from_secs(2);
const DEFAULT_PAGE_LEN: u32 = 100;
const PAGE_LEN_MAX: u32 = 1000;

/// Parses an optional parameter, or explains what it must be.
fn parse<T>(
    text: &Option<String>,
    parse: impl Fn(&str) -> Option<T>,
    expected: &str,
) -> Result<Option<T>, S3Error> {
    let parse = |text| parse(text).ok_or_else(|| invalid_argument(expected));
    text.as_deref().map(parse).transpose()
}

fn to_query(request: &routes::SearchAudit) -> Result<Query, S3Error> {
    let time = |text| {
        let expected = "A time must have the form 2027-01-31T12:00:00Z.";
        Ok::<_, S3Error>(parse(text, parse_iso8601, expected)?.map(Timestamp::as_millis))
    };
    let (since_ms, until_ms) = (time(&request.since)?.unwrap_or(0), time(&request.until)?);
    if until_ms.is_some_and(|until_ms| until_ms < since_ms) {
        return Err(invalid_argument("The period ends before it starts."));
    }
    let limit = request.limit.unwrap_or(DEFAULT_PAGE_LEN);
    if !(1..=PAGE_LEN_MAX).contains(&limit) {
        return Err(invalid_argument("The limit must be from 1 to 1000."));
    }
    let address = |text: &str| Some(text.parse::<IpAddr>().ok()?.to_canonical().to_string());
    let request_id = |text: &str| {
        u64::from_str_radix(text.trim(), 16)
            .ok()
            .filter(|id| *id > 0)
    };
    let kind = |text: &str| Kind::ALL.into_iter().find(|kind| kind.name() == text);
    let kinds = "The kind must be write, delete, bucket, admin, session or denied.";
    let ids = "A request ID has 16 hexadecimal digits.";
    let markers = "The marker must be the nextMarker of a page.";
    Ok(Query {
        bucket: request.bucket.clone(),
        key: request.key.clone(),
        prefix: request.prefix.clone(),
        user: request.user.clone(),
        address: parse(
            &request.address,
            address,
            "The address must be an IP address.",
        )?,
        request_id: parse(&request.request_id, request_id, ids)?,
        kind: parse(&request.kind, kind, kinds)?,
        since_ms,
        until_ms,
        before: parse(&request.marker, Position::parse, markers)?,
        limit: limit as usize,
    })
}

async fn ask_nodes(ctx: &AdminContext, query: Option<Query>) -> NodeReports {
    let asked = ctx
        .admin
        .ask_all::<routes::SearchAudit>(query, PEER_TIMEOUT);
    asked.await
}

impl Handler for routes::SearchAudit {
    async fn handle(self, ctx: &AdminContext) -> Result<AuditPage, S3Error> {
        let query = to_query(&self)?;
        let reports = ask_nodes(ctx, Some(query.clone())).await;
        Ok(ctx.admin.node.audit_history.search(query, reports).await)
    }
}

impl NodeHandler for routes::SearchAudit {
    type Input = Option<Query>;
    type Output = NodeReport;

    async fn execute(query: Self::Input, node: &LocalNode) -> Result<NodeReport, String> {
        let report = node.audit_history.report(query).await;
        report.map_err(|error| error.to_string())
    }
}

impl Handler for routes::GetAuditStatus {
    async fn handle(self, ctx: &AdminContext) -> Result<AuditStatus, S3Error> {
        let reports = ask_nodes(ctx, None).await;
        Ok(ctx.admin.node.audit_history.status(reports).await)
    }
}

impl Handler for routes::VerifyAudit {
    async fn handle(self, ctx: &AdminContext) -> Result<AdminResponse, S3Error> {
        let reports = ask_nodes(ctx, None).await;
        let node = Arc::clone(&ctx.admin.node);
        stream_lines(&ctx.connection, move || {
            let (sender, lines) = mpsc::channel(1);
            tokio::spawn(async move {
                let mut draining = node.draining.clone();
                tokio::select! {
                    result = node.audit_history.verify(reports) => {
                        let _ = sender.try_send(json_line(&result));
                    }
                    () = sender.closed() => {}
                    _ = draining.wait_for(|draining| *draining) => {}
                }
            });
            lines
        })
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::handler::parse_for_test;

    fn parse_query(target: &str) -> Result<Query, S3Error> {
        to_query(&parse_for_test(target).unwrap())
    }

    #[test]
    fn filters_are_normalized() {
        let target = "?address=::ffff:192.0.2.7&request-id=00ab&since=1970-01-01T00:00:01Z";
        let query = parse_query(target).unwrap();
        assert_eq!(query.address.as_deref(), Some("192.0.2.7"));
        assert_eq!((query.request_id, query.since_ms), (Some(0xAB), 1000));
    }

    #[test]
    fn invalid_filter_is_rejected_and_never_ignored() {
        for target in [
            "?kind=read",
            "?address=host",
            "?request-id=xyz",
            "?since=yesterday",
            "?since=2027-01-02T00:00:00Z&until=2027-01-01T00:00:00Z",
            "?marker=1",
            "?limit=0",
            "?limit=1001",
        ] {
            assert!(parse_query(target).is_err(), "{target}");
        }
    }
}
