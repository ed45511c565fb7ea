//! Requests for object, drive and network speed tests.

use std::ops::RangeInclusive;
use std::time::Duration;

use admin_types::routes;
use s3_types::{ErrorCode, S3Error};
use serde::{Deserialize, Serialize};

use crate::diagnostics::requested_duration;

/// Allowed object and file sizes. A transfer may outlast the test, so its size must be bounded.
const SIZE_RANGE: RangeInclusive<u64> = 1..=5 << 30;
const CONCURRENCY_RANGE: RangeInclusive<usize> = 1..=256;
const BLOCK_SIZE_RANGE: RangeInclusive<usize> = 4096..=64 << 20;

/// A speed test and its parameters.
#[derive(Debug, Clone, PartialEq, Eq)]
pub(crate) enum SpeedTestRequest {
    /// Writes and reads objects through all nodes.
    Objects(ObjectTestParams),
    /// Writes and reads a file on every drive.
    Drives(DriveTestParams),
    /// Measures each node's throughput from all other nodes for this duration.
    Network(Duration),
}

/// Parameters of an object speed test.
#[derive(Debug, Clone, PartialEq, Eq)]
pub(crate) struct ObjectTestParams {
    /// Object size in bytes.
    pub(crate) size: u64,
    /// Duration of the write phase, and of the read phase.
    pub(crate) duration: Duration,
    /// Number of concurrent requests per node.
    pub(crate) concurrency: usize,
    /// Whether to repeat the test with higher concurrency while throughput improves.
    pub(crate) autotune: bool,
}

/// Parameters of a drive speed test.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
pub(crate) struct DriveTestParams {
    /// Size of the file on each drive, in bytes.
    pub(crate) size: u64,
    /// Size of each read and write, in bytes.
    pub(crate) block_size: usize,
    /// Whether a node tests its drives one at a time.
    pub(crate) serial: bool,
}

/// Missing parameters get the defaults of `mc`.
impl SpeedTestRequest {
    pub(crate) fn objects(request: &routes::TestObjects) -> Result<Self, S3Error> {
        Ok(Self::Objects(ObjectTestParams {
            size: within(request.size.unwrap_or(64 << 20), SIZE_RANGE)?,
            duration: requested_duration(request.duration)?,
            concurrency: within(request.concurrency.unwrap_or(32), CONCURRENCY_RANGE)?,
            autotune: request.autotune,
        }))
    }

    pub(crate) fn drives(request: &routes::TestDrives) -> Result<Self, S3Error> {
        Ok(Self::Drives(DriveTestParams {
            size: within(request.size.unwrap_or(1 << 30), SIZE_RANGE)?,
            block_size: within(request.block_size.unwrap_or(4 << 20), BLOCK_SIZE_RANGE)?,
            serial: request.serial,
        }))
    }

    pub(crate) fn network(request: &routes::TestNetwork) -> Result<Self, S3Error> {
        requested_duration(request.duration).map(Self::Network)
    }
}

fn within<T: TryFrom<u64> + PartialOrd>(
    value: u64,
    range: RangeInclusive<T>,
) -> Result<T, S3Error> {
    let value = T::try_from(value)
        .ok()
        .filter(|value| range.contains(value));
    value.ok_or_else(|| ErrorCode::XMinioAdminInvalidArgument.into())
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::handler::parse_for_test;

    fn parse(kind: &str, query: &str) -> Option<SpeedTestRequest> {
        let target = format!("?{query}");
        match kind {
            "net" => SpeedTestRequest::network(&parse_for_test(&target).ok()?).ok(),
            "drive" => SpeedTestRequest::drives(&parse_for_test(&target).ok()?).ok(),
            _ => SpeedTestRequest::objects(&parse_for_test(&target).ok()?).ok(),
        }
    }

    #[test]
    fn rejects_out_of_range_parameters() {
        let params = |size, seconds, concurrency, autotune| {
            let duration = Duration::from_secs(seconds);
            Some(SpeedTestRequest::Objects(ObjectTestParams {
                size,
                duration,
                concurrency,
                autotune,
            }))
        };
        assert_eq!(parse("", ""), params(64 << 20, 10, 32, false));
        let all = "size=4096&duration=1m&concurrent=8&autotune=true&bucket=";
        assert_eq!(parse("object", all), params(4096, 60, 8, true));
        for invalid in [
            "size=0",
            "size=x",
            "size=99999999999",
            "duration=10",
            "duration=1ms",
            "concurrent=1000",
        ] {
            assert_eq!(parse("object", invalid), None, "{invalid}");
        }
        let size = 1 << 20;
        let block_size = 4096;
        let serial = true;
        let files = SpeedTestRequest::Drives(DriveTestParams {
            size,
            block_size,
            serial,
        });
        assert_eq!(
            parse("drive", "filesize=1048576&blocksize=4096&serial=true"),
            Some(files)
        );
        assert_eq!(parse("drive", "blocksize=1"), None);
        assert_eq!(parse("net", "duration=0"), None);
    }
}
