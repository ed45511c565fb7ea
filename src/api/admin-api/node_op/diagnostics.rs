//! Requests for traces, logs, metrics, profiles, speed tests and record inspection.

use std::ops::RangeInclusive;
use std::time::Duration;

use auth::Action;
use http::Method;
use proto::node_control::ProfileRequest;
use s3_types::{ErrorCode, Query, S3Error};
use types::{ObjectKey, parse_duration};

use crate::node_op::metrics::MetricsRequest;
use crate::node_op::speed_test::SpeedTestRequest;
use crate::node_op::trace::StreamRequest;

/// MinIO's per-object metadata file. Its documentation appends this to the object name.
const XL_META_SUFFIX: &str = "/xl.meta";
/// The allowed profiling durations.
const DURATION_RANGE: RangeInclusive<Duration> =
    Duration::from_millis(100)..=Duration::from_secs(600);

/// A diagnostic operation with its parsed query parameters.
#[derive(Debug, PartialEq, Eq)]
pub enum DiagnosticOp {
    /// Streams trace events or logs until the client disconnects.
    Subscribe(StreamRequest),
    /// Streams periodic samples of node metrics.
    Metrics(MetricsRequest),
    /// Returns a health report.
    HealthInfo(NodeNames),
    /// Runs an object, drive or network speed test.
    SpeedTest(SpeedTestRequest),
    /// Profiles the CPU and memory use of the nodes.
    Profile(ProfileRequest),
    /// Discards the request body, to measure the client's upload speed.
    DevNull,
    /// Returns the server-side overhead of that upload.
    DevNullExtraTime,
    /// Returns each drive's records of an object. If `None`, the body names the object.
    Inspect(Option<InspectTarget>),
}

impl DiagnosticOp {
    /// Routes a request. Returns `None` for other routes.
    pub(crate) fn parse(
        method: &Method,
        path: &str,
        query: &Query,
    ) -> Result<Option<Self>, S3Error> {
        let parse_test = |kind| SpeedTestRequest::parse(kind, query).map(Self::SpeedTest);
        Ok(Some(match (method.as_str(), path) {
            ("GET", "trace") => Self::Subscribe(StreamRequest::parse_trace(query)?),
            ("GET", "log") => Self::Subscribe(StreamRequest::parse_logs(query)?),
            ("GET", "metrics") => Self::Metrics(MetricsRequest::parse(query)?),
            ("GET", "healthinfo") | ("GET", "obdinfo") => {
                Self::HealthInfo(match query.value("anonymize") {
                    Some("strict") => NodeNames::Anonymized,
                    _ => NodeNames::Real,
                })
            }
            ("POST", "speedtest") | ("POST", "speedtest/object") => parse_test("object")?,
            ("POST", "speedtest/drive") => parse_test("drive")?,
            ("POST", "speedtest/net") => parse_test("net")?,
            ("POST", "profile") => Self::Profile(ProfileRequest::Timed(requested_duration(query)?)),
            ("POST", "profiling/start") => Self::Profile(ProfileRequest::Start),
            ("GET", "profiling/download") => Self::Profile(ProfileRequest::Stop),
            ("POST", "speedtest/client/devnull") => Self::DevNull,
            ("POST", "speedtest/client/devnull/extratime") => Self::DevNullExtraTime,
            ("GET", "inspect-data") => Self::Inspect(Some(InspectTarget::parse(query)?)),
            ("POST", "inspect-data") => Self::Inspect(None),
            _ => return Ok(None),
        }))
    }

    /// Returns the actions of which the caller needs at least one.
    pub(crate) fn required_actions(&self) -> &'static [Action] {
        match self {
            Self::Subscribe(StreamRequest::Trace { .. }) => &[Action::ServerTrace],
            Self::Subscribe(StreamRequest::Logs { .. }) => &[Action::ConsoleLog],
            Self::Subscribe(StreamRequest::Listen(_)) => &[Action::ListenNotification],
            Self::Metrics(_) => &[Action::ServerInfo],
            Self::HealthInfo(_) | Self::SpeedTest(_) => &[Action::OBDInfo],
            Self::Profile(_) => &[Action::Profiling],
            Self::DevNull | Self::DevNullExtraTime => &[Action::BandwidthMonitor],
            Self::Inspect(_) => &[Action::InspectData],
        }
    }
}

/// Whether a report shows node names, or replaces them so that it can be shared.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub enum NodeNames {
    /// The addresses of the nodes.
    Real,
    /// `server1`, `server2` and so on.
    Anonymized,
}

/// The object to inspect. MinIO's API calls the bucket `volume` and the key `file`.
#[derive(Debug, PartialEq, Eq)]
pub struct InspectTarget {
    /// The bucket name.
    pub bucket: String,
    /// The object key.
    pub key: ObjectKey,
}

impl InspectTarget {
    /// Parses a query or a form.
    ///
    /// # Errors
    ///
    /// Fails if the key is invalid.
    pub fn parse(form: &Query) -> Result<Self, S3Error> {
        let value = |name: &str| form.value(name).unwrap_or_default().trim_matches('/');
        let key = value("file");
        let key = ObjectKey::parse(key.strip_suffix(XL_META_SUFFIX).unwrap_or(key));
        Ok(Self {
            bucket: value("volume").to_owned(),
            key: key.map_err(|_| ErrorCode::XMinioAdminInvalidArgument)?,
        })
    }
}

/// Parses the `duration` parameter, which defaults to 10 seconds.
fn requested_duration(query: &Query) -> Result<Duration, S3Error> {
    let time = query.value("duration").filter(|time| !time.is_empty());
    let time = time.map_or(Some(Duration::from_secs(10)), parse_duration);
    let time = time.filter(|time| DURATION_RANGE.contains(time));
    time.ok_or_else(|| ErrorCode::XMinioAdminInvalidArgument.into())
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn parses_target_with_or_without_xl_meta() {
        let target = |form: &str| InspectTarget::parse(&Query::parse(form).unwrap()).ok();
        let key = |key: &str| {
            let bucket = "b".to_owned();
            let key = ObjectKey::parse(key).unwrap();
            Some(InspectTarget { bucket, key })
        };
        assert_eq!(target("volume=b&file=a%2Fc%2Fxl.meta"), key("a/c"));
        assert_eq!(target("volume=b&file=/a"), key("a"));
        assert_eq!(target("volume=b"), None);
    }

    #[test]
    fn parses_duration_and_ignores_profiler_type() {
        let time =
            |query| requested_duration(&Query::parse(query).unwrap()).map_err(|error| error.code);
        let seconds = |seconds| Ok(Duration::from_secs(seconds));
        assert_eq!(time("profilerType=cpu,mem,block&duration=3s"), seconds(3));
        assert_eq!(time("profilerType=cpu"), seconds(10));
        let too_long = "profilerType=cpu&duration=1h";
        assert_eq!(time(too_long), Err(ErrorCode::XMinioAdminInvalidArgument));
    }
}
