//! Requests for a stream of real-time metrics.

use std::collections::BTreeSet;
use std::time::Duration;

use admin_types::routes;
use s3_types::{ErrorCode, S3Error};

use self::metric_kinds::{CPU, DRIVES, JOBS, MEMORY, NETWORK, RPC, SCANS};
use crate::unsupported;

/// The bits of [`MetricsRequest::kinds`]. Others select features that Sarsen does not have.
pub(crate) mod metric_kinds {
    /// Scrubs and heal scans.
    pub(crate) const SCANS: u32 = 1;
    /// Drive states and I/O.
    pub(crate) const DRIVES: u32 = 1 << 1;
    /// Batch jobs.
    pub(crate) const JOBS: u32 = 1 << 3;
    /// Network traffic.
    pub(crate) const NETWORK: u32 = 1 << 5;
    /// Host memory.
    pub(crate) const MEMORY: u32 = 1 << 6;
    /// CPU time and load.
    pub(crate) const CPU: u32 = 1 << 7;
    /// Connections between nodes.
    pub(crate) const RPC: u32 = 1 << 8;
}

const REPLICATION: u32 = 1 << 4;
const SUPPORTED_KINDS: u32 = RPC | SCANS | DRIVES | JOBS | NETWORK | MEMORY | CPU;
/// The shortest interval between samples.
const INTERVAL_MIN: Duration = Duration::from_secs(1);

/// The parameters of a metrics stream.
#[derive(Debug, Clone, PartialEq, Eq)]
pub(crate) struct MetricsRequest {
    /// A set of [`metric_kinds`].
    pub(crate) kinds: u32,
    /// The number of samples.
    pub(crate) count: u64,
    /// The time between samples.
    pub(crate) interval: Duration,
    /// The nodes to include. An empty set selects all.
    pub(crate) nodes: BTreeSet<String>,
    /// The drives to include. An empty set selects all.
    pub(crate) drives: BTreeSet<String>,
    /// The ID of a batch job, or empty for all.
    pub(crate) job: String,
    /// Whether to report each node in addition to the totals.
    pub(crate) by_node: bool,
    /// Whether to report each drive in addition to the totals.
    pub(crate) by_drive: bool,
}

impl MetricsRequest {
    /// Applies the defaults. Fails if the request selects only unsupported metrics.
    pub(crate) fn of(request: &routes::StreamMetrics) -> Result<Self, S3Error> {
        let kinds = match request.types.unwrap_or(0) {
            0 => SUPPORTED_KINDS,
            REPLICATION => return Err(unsupported::feature_error(unsupported::TRACE_TYPE_MESSAGE)),
            kinds => kinds & SUPPORTED_KINDS,
        };
        if kinds == 0 {
            let reason = "Unsupported metric type. Metrics are available for drives, memory, CPU, \
                 network, RPC, scans and batch jobs.";
            return Err(S3Error::new(ErrorCode::XMinioAdminInvalidArgument, reason));
        }
        Ok(Self {
            kinds,
            count: match request.count.unwrap_or(0) {
                0 => u64::MAX,
                count => u64::from(count),
            },
            interval: request.interval.unwrap_or_default().max(INTERVAL_MIN),
            nodes: request.nodes.clone(),
            drives: request.drives.clone(),
            job: request.job.clone(),
            by_node: request.by_node,
            by_drive: request.by_drive,
        })
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    fn parse(query: &str) -> Result<MetricsRequest, ErrorCode> {
        let request = crate::handler::parse_for_test(&format!("?{query}"))?;
        Ok(MetricsRequest::of(&request).unwrap())
    }

    #[test]
    fn rejects_unsupported_or_invalid_parameters() {
        assert_eq!(parse("types=16"), Err(ErrorCode::NotImplemented));
        for invalid in ["types=x", "n=-1", "interval=5"] {
            assert_eq!(
                parse(invalid),
                Err(ErrorCode::XMinioAdminInvalidArgument),
                "{invalid}"
            );
        }
        let all = parse("types=511&n=0&interval=1ms&hosts=a:1,b:1").unwrap();
        assert_eq!(
            (all.kinds, all.count, all.interval),
            (SUPPORTED_KINDS, u64::MAX, INTERVAL_MIN)
        );
    }
}
