//! Requests for a stream of real-time metrics.

use std::collections::BTreeSet;
use std::time::Duration;

use s3_types::{ErrorCode, Query, S3Error};
use types::parse_duration;

use self::metric_kinds::{CPU, DRIVES, JOBS, MEMORY, NETWORK, RPC, SCANS};
use crate::request::split_names;
use crate::unsupported;

/// The bits of [`MetricsRequest::kinds`]. Others select features that Sarsen does not have.
pub mod metric_kinds {
    /// Scrubs and heal scans.
    pub const SCANS: u32 = 1;
    /// Drive states and I/O.
    pub const DRIVES: u32 = 1 << 1;
    /// Batch jobs.
    pub const JOBS: u32 = 1 << 3;
    /// Network traffic.
    pub const NETWORK: u32 = 1 << 5;
    /// Host memory.
    pub const MEMORY: u32 = 1 << 6;
    /// CPU time and load.
    pub const CPU: u32 = 1 << 7;
    /// Connections between nodes.
    pub const RPC: u32 = 1 << 8;
}

const REPLICATION: u32 = 1 << 4;
const SUPPORTED_KINDS: u32 = RPC | SCANS | DRIVES | JOBS | NETWORK | MEMORY | CPU;
/// The shortest interval between samples.
const INTERVAL_MIN: Duration = Duration::from_secs(1);

/// The parameters of a metrics stream.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct MetricsRequest {
    /// A set of [`metric_kinds`].
    pub kinds: u32,
    /// The number of samples.
    pub count: u64,
    /// The time between samples.
    pub interval: Duration,
    /// The nodes to include. An empty set selects all.
    pub nodes: BTreeSet<String>,
    /// The drives to include. An empty set selects all.
    pub drives: BTreeSet<String>,
    /// The ID of a batch job, or empty for all.
    pub job: String,
    /// Whether to report each node in addition to the totals.
    pub by_node: bool,
    /// Whether to report each drive in addition to the totals.
    pub by_drive: bool,
}

impl MetricsRequest {
    /// Parses the query of a request.
    ///
    /// # Errors
    ///
    /// Fails if a parameter is invalid, or selects only unsupported metrics.
    pub fn parse(query: &Query) -> Result<Self, S3Error> {
        let value = |name: &str| query.value(name).filter(|value| !value.is_empty());
        let number = |name: &str| value(name).map_or(Ok(0), str::parse::<u32>);
        let invalid = |_| ErrorCode::XMinioAdminInvalidArgument;
        let kinds = match number("types").map_err(invalid)? {
            0 => SUPPORTED_KINDS,
            REPLICATION => return Err(unsupported::feature_error(unsupported::TRACE_TYPE_MESSAGE)),
            kinds => kinds & SUPPORTED_KINDS,
        };
        if kinds == 0 {
            let reason = "Unsupported metric type. Metrics are available for drives, memory, CPU, \
                 network, RPC, scans and batch jobs.";
            return Err(S3Error::new(ErrorCode::XMinioAdminInvalidArgument, reason));
        }
        let interval = value("interval").map_or(Some(INTERVAL_MIN), parse_duration);
        let interval = interval.ok_or(ErrorCode::XMinioAdminInvalidArgument)?;
        let set = |name: &str| split_names(value(name).unwrap_or_default());
        Ok(Self {
            kinds,
            count: match number("n").map_err(invalid)? {
                0 => u64::MAX,
                count => u64::from(count),
            },
            interval: interval.max(INTERVAL_MIN),
            nodes: set("hosts"),
            drives: set("disks"),
            job: value("by-jobID").unwrap_or_default().to_owned(),
            by_node: value("by-host") == Some("true"),
            by_drive: value("by-disk") == Some("true"),
        })
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    fn parse(query: &str) -> Result<MetricsRequest, ErrorCode> {
        MetricsRequest::parse(&Query::parse(query).unwrap()).map_err(|error| error.code)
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
