//! Diagnostic operations: traces, logs, metrics, profiles and speed tests.

mod health_info;
mod inspect;
mod metrics;
mod profile;
pub(crate) mod speed_test;
mod trace;

use auth::Action;
use http::Method;
use s3_types::{Query, S3Error};
use serde_json::json;

use self::health_info::NodeNames;
use self::inspect::Target;
use self::metrics::MetricsRequest;
use crate::context::AdminContext;
use crate::deployment::diagnostics::{ProfileRequest, SpeedTestRequest, StreamRequest};
use crate::response::{AdminResponse, empty_response, json_response};

/// A diagnostic operation with its parsed query parameters.
#[derive(Debug, PartialEq, Eq)]
pub(crate) enum DiagnosticOp {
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
    Inspect(Option<Target>),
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
            ("POST", "profile") => {
                Self::Profile(ProfileRequest::Timed(profile::requested_duration(query)?))
            }
            ("POST", "profiling/start") => Self::Profile(ProfileRequest::Start),
            ("GET", "profiling/download") => Self::Profile(ProfileRequest::Stop),
            ("POST", "speedtest/client/devnull") => Self::DevNull,
            ("POST", "speedtest/client/devnull/extratime") => Self::DevNullExtraTime,
            ("GET", "inspect-data") => Self::Inspect(Some(Target::parse(query)?)),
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

    pub(crate) async fn handle(self, ctx: &AdminContext) -> Result<AdminResponse, S3Error> {
        match self {
            Self::Subscribe(kind) => trace::subscribe(kind, ctx),
            Self::Metrics(options) => metrics::stream(options, ctx),
            Self::HealthInfo(names) => health_info::report(names, ctx).await,
            Self::SpeedTest(kind) => speed_test::run(kind, ctx),
            Self::Profile(ProfileRequest::Start) => profile::start(ctx).await,
            Self::Profile(request) => profile::profile(request, ctx),
            Self::DevNull => Ok(empty_response()),
            // MinIO reports the time spent waiting for a lock. Sarsen takes none.
            Self::DevNullExtraTime => json_response(&json!({ "dur": 0 })),
            Self::Inspect(target) => inspect::inspect(target, ctx).await,
        }
    }
}
