//! CPU and memory profiling of the nodes.

use std::ops::RangeInclusive;
use std::time::Duration;

use http::HeaderValue;
use http::header::CONTENT_TYPE;
use s3_types::{ErrorCode, Query, S3Error};
use serde_json::json;
use tokio::sync::mpsc;
use types::parse_duration;

use crate::archive::{Files, pack};
use crate::context::AdminContext;
use crate::deployment::diagnostics::ProfileRequest;
use crate::response::streaming::stream_raw;
use crate::response::{AdminResponse, json_response};

/// The allowed profiling durations.
const DURATION_RANGE: RangeInclusive<Duration> =
    Duration::from_millis(100)..=Duration::from_secs(600);

/// Parses the `duration` parameter, which defaults to 10 seconds.
pub(crate) fn requested_duration(query: &Query) -> Result<Duration, S3Error> {
    let time = query.value("duration").filter(|time| !time.is_empty());
    let time = time.map_or(Some(Duration::from_secs(10)), parse_duration);
    let time = time.filter(|time| DURATION_RANGE.contains(time));
    time.ok_or_else(|| ErrorCode::XMinioAdminInvalidArgument.into())
}

/// Starts profiling on all nodes.
pub(crate) async fn start(ctx: &AdminContext) -> Result<AdminResponse, S3Error> {
    let result = ctx
        .deployment
        .profile(ProfileRequest::Start)
        .await
        .into_iter();
    let result = result.map(
        |(node, result)| json!({ "nodeName": node, "success": result.is_ok(), "error": result.err() }),
    );
    json_response(&result.collect::<Vec<_>>())
}

/// Collects the profiles of all nodes and returns them as a zip archive.
pub(crate) fn profile(
    request: ProfileRequest,
    ctx: &AdminContext,
) -> Result<AdminResponse, S3Error> {
    let profiles = ctx.deployment.profile(request);
    let mut response =
        stream_raw(&ctx.connection, || {
            let (sender, archive) = mpsc::channel(1);
            tokio::spawn(async move {
                let mut files = Files::new();
                for (node, result) in profiles.await {
                    let texts = result
                        .unwrap_or_else(|reason| [("error".to_owned(), reason + "\n")].into())
                        .into_iter();
                    files.extend(texts.map(|(kind, text)| {
                        (format!("profile-{node}-{kind}.txt"), text.into_bytes())
                    }));
                }
                if let Ok(packed) = pack(files) {
                    // The client may have disconnected.
                    let _ = sender.send(packed.into()).await;
                }
            });
            archive
        })?;
    let kind = HeaderValue::from_static("application/zip");
    response.headers_mut().insert(CONTENT_TYPE, kind);
    Ok(response)
}

#[cfg(test)]
mod tests {
    use super::*;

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
