//! Requests for the fault-tolerance map and the metrics history.

use std::collections::BTreeSet;
use std::ops::RangeInclusive;

use admin_types::history::MetricsSample;
use s3_types::{Query, S3Error};
use types::ObjectKey;

use crate::request::invalid_argument;

const PERIOD_SECS: RangeInclusive<u64> = 60..=MetricsSample::RETENTION_SECS;
const DEFAULT_PERIOD_SECS: u64 = 3600;

/// Failures to simulate in addition to the actual ones.
#[derive(Debug, Default, PartialEq, Eq)]
pub struct AssumedFailures {
    /// Node addresses.
    pub nodes: BTreeSet<String>,
    /// Drives, as the node address followed by the path.
    pub drives: BTreeSet<String>,
}

/// A request for the map.
#[derive(Debug, PartialEq, Eq)]
pub struct FaultMapRequest {
    /// The failures to simulate.
    pub failures: AssumedFailures,
    /// The bucket and key whose drives are marked.
    pub object: Option<(String, ObjectKey)>,
}

impl FaultMapRequest {
    pub(crate) fn parse(query: &Query) -> Result<Self, S3Error> {
        let values = |param: &str| {
            let pairs = query.pairs().filter(|(name, _)| *name == param);
            pairs.map(|(_, value)| value.to_owned()).collect()
        };
        let object = match (
            query.value("bucket"),
            query.value("key").map(ObjectKey::parse),
        ) {
            (None, None) => None,
            (Some(bucket), Some(Ok(key))) => Some((bucket.to_owned(), key)),
            _ => {
                return Err(invalid_argument(
                    "Give both a bucket and a valid key, or neither.",
                ));
            }
        };
        Ok(Self {
            failures: AssumedFailures {
                nodes: values("node"),
                drives: values("drive"),
            },
            object,
        })
    }
}

/// A request for the metrics of the last `seconds`, from one node or all.
#[derive(Debug, PartialEq, Eq)]
pub struct HistoryRequest {
    /// The length of the period.
    pub seconds: u64,
    /// The address of the node, or `None` for all.
    pub node: Option<String>,
}

impl HistoryRequest {
    pub(crate) fn parse(query: &Query) -> Result<Self, S3Error> {
        let seconds = query
            .value("seconds")
            .map_or(Ok(DEFAULT_PERIOD_SECS), str::parse);
        let seconds = seconds.ok().filter(|seconds| PERIOD_SECS.contains(seconds));
        let message = "The period must be between 60 and 86400 seconds.";
        Ok(Self {
            seconds: seconds.ok_or_else(|| invalid_argument(message))?,
            node: query
                .value("node")
                .filter(|node| !node.is_empty())
                .map(str::to_owned),
        })
    }
}
