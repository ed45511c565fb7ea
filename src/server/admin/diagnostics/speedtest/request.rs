//! Requests for object, drive and network speed tests.

use std::ops::RangeInclusive;
use std::time::Duration;

use http_body_util::BodyExt;
use iam::IncomingBody;
use proto::{admin as pb, convert_struct};
use s3_types::{ErrorCode, Query, S3Error};
use tokio::time::timeout;
use types::parse_duration;

/// Allowed object and file sizes. A started transfer always completes, so its size must be bounded.
const SIZE_RANGE: RangeInclusive<u64> = 1..=5 << 30;
const DURATION_RANGE: RangeInclusive<Duration> =
    Duration::from_millis(100)..=Duration::from_secs(600);
const CONCURRENCY_RANGE: RangeInclusive<usize> = 1..=256;
const BLOCK_SIZE_RANGE: RangeInclusive<usize> = 4096..=64 << 20;

/// A speed test and its parameters.
#[derive(Debug, Clone, PartialEq, Eq)]
pub enum SpeedTestRequest {
    /// Writes and reads objects through all nodes.
    Objects(ObjectTestParams),
    /// Writes and reads a file on every drive.
    Drives(DriveTestParams),
    /// Measures each node's throughput from all other nodes for this duration.
    Network(Duration),
}

/// Parameters of an object speed test.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct ObjectTestParams {
    /// Object size in bytes.
    pub size: u64,
    /// Duration of the write phase, and of the read phase.
    pub duration: Duration,
    /// Number of concurrent requests per node.
    pub concurrency: usize,
    /// Whether to repeat the test with higher concurrency while throughput improves.
    pub autotune: bool,
}

/// Parameters of a drive speed test.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct DriveTestParams {
    /// Size of the file on each drive, in bytes.
    pub size: u64,
    /// Size of each read and write, in bytes.
    pub block_size: usize,
    /// Whether a node tests its drives one at a time.
    pub serial: bool,
}

convert_struct!(DriveTestParams => pb::DriveTestRequest { size, block_size, serial });

impl SpeedTestRequest {
    /// Parses a request. `kind` is the last path segment. Missing parameters get the defaults of
    /// `mc`.
    pub(crate) fn parse(kind: &str, query: &Query) -> Result<Self, S3Error> {
        let value = |name: &str| query.value(name).filter(|value| !value.is_empty());
        let number = |name: &str, default: u64| match value(name) {
            Some(value) => value.parse().unwrap_or(u64::MAX),
            None => default,
        };
        let usize_param = |name: &str, default| usize::try_from(number(name, default)).unwrap_or(0);
        let duration = value("duration").map_or(Some(Duration::from_secs(10)), parse_duration);
        let duration = duration.unwrap_or_default();
        let is_set = |name: &str| value(name) == Some("true");
        let (request, is_valid) = match kind {
            "net" => (Self::Network(duration), DURATION_RANGE.contains(&duration)),
            "drive" => {
                let size = number("filesize", 1 << 30);
                let block_size = usize_param("blocksize", 4 << 20);
                let serial = is_set("serial");
                let files = DriveTestParams {
                    size,
                    block_size,
                    serial,
                };
                let is_valid = SIZE_RANGE.contains(&size) && BLOCK_SIZE_RANGE.contains(&block_size);
                (Self::Drives(files), is_valid)
            }
            _ => {
                let size = number("size", 64 << 20);
                let concurrency = usize_param("concurrent", 32);
                let autotune = is_set("autotune");
                let params = ObjectTestParams {
                    size,
                    duration,
                    concurrency,
                    autotune,
                };
                let is_valid = SIZE_RANGE.contains(&size)
                    && DURATION_RANGE.contains(&duration)
                    && CONCURRENCY_RANGE.contains(&concurrency);
                (Self::Objects(params), is_valid)
            }
        };
        if is_valid {
            Ok(request)
        } else {
            Err(ErrorCode::XMinioAdminInvalidArgument.into())
        }
    }
}

/// Discards the body of a client upload test. The payload is not used, so it need not be signed.
pub(crate) async fn discard_body(mut body: IncomingBody) -> Result<(), S3Error> {
    let drain = async { while let Some(Ok(_)) = body.frame().await {} };
    timeout(*DURATION_RANGE.end(), drain)
        .await
        .map_err(|_| ErrorCode::RequestTimeout.into())
}

#[cfg(test)]
mod tests {
    use super::*;

    fn parse(kind: &str, query: &str) -> Option<SpeedTestRequest> {
        SpeedTestRequest::parse(kind, &Query::parse(query).unwrap()).ok()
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
