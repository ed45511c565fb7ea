//! Traces, logs, speed tests, profiles and record inspection.

use std::collections::BTreeMap;
use std::sync::Arc;
use std::time::Duration;

use admin_api::archive::{Files, pack};
use admin_api::response::streaming::{stream_lines, stream_raw};
use admin_api::response::{AdminResponse, empty_response, json_response, raw_json_response};
use admin_api::{
    AdminContext, DiagnosticOp, InspectTarget, SpeedTestRequest, StreamRequest, TraceKind,
};
use auth::{Action, encrypt_with_one_time_key};
use bytes::Bytes;
use futures_util::future::join_all;
use http::HeaderValue;
use http::header::CONTENT_TYPE;
use proto::node_control::ProfileRequest;
use proto::{Convert, admin as pb};
use s3_types::{ErrorCode, Query, S3Error};
use serde_json::json;
use server_host::profile::Profile;
use store::DriveInspection;
use tokio::sync::mpsc;
use types::ObjectKey;
use zeroize::Zeroizing;

use super::{ByNode, ClusterAdmin, health_info, metrics};
use crate::speedtest::{SpeedTestRunner, error_line};

/// Time allowed for a response beyond the profiling duration.
const PROFILE_TIMEOUT_MARGIN: Duration = Duration::from_secs(10);
/// First byte of an inspection. It announces the key, followed by the ciphertext.
const FORMAT_INLINE_KEY: u8 = 1;

pub(super) async fn handle(
    op: DiagnosticOp,
    admin: &Arc<ClusterAdmin>,
    ctx: &AdminContext,
) -> Result<AdminResponse, S3Error> {
    match op {
        DiagnosticOp::Subscribe(kind) => subscribe(kind, admin, ctx),
        DiagnosticOp::Metrics(options) => metrics::stream(options, admin, ctx),
        DiagnosticOp::HealthInfo(names) => health_info::report(names, admin, ctx).await,
        DiagnosticOp::SpeedTest(kind) => {
            stream_lines(&ctx.connection, || start_speed_test(kind, admin))
        }
        DiagnosticOp::Profile(ProfileRequest::Start) => start_profiling(admin, ctx).await,
        DiagnosticOp::Profile(request) => download_profiles(request, admin, ctx),
        DiagnosticOp::DevNull => Ok(empty_response()),
        // MinIO reports the time spent waiting for a lock. Sarsen takes none.
        DiagnosticOp::DevNullExtraTime => json_response(&json!({ "dur": 0 })),
        DiagnosticOp::Inspect(target) => inspect(target, admin, ctx).await,
    }
}

/// Streams trace events or logs until the client disconnects.
fn subscribe(
    mut request: StreamRequest,
    admin: &ClusterAdmin,
    ctx: &AdminContext,
) -> Result<AdminResponse, S3Error> {
    // Bootstrap traces expose most of the log, so they need the permission to read logs.
    if let StreamRequest::Trace { kinds, .. } = &mut request
        && let Err(denied) = ctx.authorize(Action::ConsoleLog)
        && kinds.remove(&TraceKind::Bootstrap)
        && kinds.is_empty()
    {
        return Err(denied);
    }
    stream_lines(&ctx.connection, || admin.subscribe(&request))
}

/// Starts a speed test, and returns its results as JSON lines.
fn start_speed_test(kind: SpeedTestRequest, admin: &ClusterAdmin) -> mpsc::Receiver<Bytes> {
    let (sender, receiver) = mpsc::channel(1);
    let Ok(guard) = Arc::clone(&admin.speed_test_lock).try_lock_owned() else {
        let busy = error_line("another speed test is running".to_owned());
        // The new channel has capacity for this line.
        let _ = sender.try_send(busy);
        return receiver;
    };
    let test = SpeedTestRunner {
        node: Arc::clone(&admin.node),
        nodes: admin.addresses(),
    };
    // Run to completion even if the client disconnects, so that the test data is removed.
    tokio::spawn(async move {
        let _guard = guard;
        test.run(kind, &sender).await;
    });
    receiver
}

/// Starts profiling on all nodes.
async fn start_profiling(admin: &ClusterAdmin, _: &AdminContext) -> Result<AdminResponse, S3Error> {
    let mut nodes = Vec::new();
    for (node, result) in run_profilers(ProfileRequest::Start, admin).await {
        nodes.push(json!({ "nodeName": node, "success": result.is_ok(), "error": result.err() }));
    }
    json_response(&nodes)
}

/// Collects the profiles of all nodes and returns them as a zip archive.
fn download_profiles(
    request: ProfileRequest,
    admin: &Arc<ClusterAdmin>,
    ctx: &AdminContext,
) -> Result<AdminResponse, S3Error> {
    let admin = Arc::clone(admin);
    let mut response =
        stream_raw(&ctx.connection, || {
            let (sender, archive) = mpsc::channel(1);
            tokio::spawn(async move {
                let mut files = Files::new();
                for (node, result) in run_profilers(request, &admin).await {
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

async fn run_profilers(mode: ProfileRequest, admin: &ClusterAdmin) -> ByNode<Profile> {
    let time = match mode {
        ProfileRequest::Timed(time) => time,
        ProfileRequest::Start | ProfileRequest::Stop => Duration::ZERO,
    };
    let node = &admin.node;
    let results = admin
        .addresses()
        .into_iter()
        .map(async |(target, address)| {
            let results = if target == node.topology.node_id {
                node.profiler.run(mode).await
            } else {
                let request: pb::ProfileRequest = mode.to_proto();
                let response = node
                    .admin_client
                    .call_with_timeout(target, request, time + PROFILE_TIMEOUT_MARGIN)
                    .await;
                response.map(|response| response.reports)
            };
            (address, results)
        });
    join_all(results).await.into_iter().collect()
}

/// Returns each drive's records of an object, encrypted with a one-time key for passing on to third
/// parties. If `target` is `None`, the request body names the object.
///
/// Clients also send the public key of a discontinued support service there. It is ignored: they
/// accept a response that includes its own key.
async fn inspect(
    target: Option<InspectTarget>,
    admin: &ClusterAdmin,
    ctx: &AdminContext,
) -> Result<AdminResponse, S3Error> {
    let target = match target {
        Some(target) => target,
        None => {
            let form =
                str::from_utf8(&ctx.body).map_err(|_| ErrorCode::XMinioAdminInvalidArgument)?;
            InspectTarget::parse(&Query::parse(form)?)?
        }
    };
    let records = records_by_drive(&target.bucket, &target.key, admin, ctx).await?;
    let is_absent = |records: &Result<Vec<String>, _>| records.as_ref().is_ok_and(Vec::is_empty);
    if records.values().all(is_absent) {
        return Err(ErrorCode::NoSuchKey.into());
    }
    let file = |(drive, records): (String, Result<Vec<String>, String>)| {
        let text = records.map_or_else(|reason| reason + "\n", |records| records.join("\n"));
        let drive = drive.trim_start_matches('/');
        let key = target.key.as_str();
        let name = format!("{drive}/{}/{key}/rows.txt", target.bucket);
        (name, text.into_bytes())
    };
    let archive = pack(records.into_iter().map(file).collect::<Files>())?;
    let mut key = Zeroizing::new([0; 32]);
    getrandom::fill(&mut key[..]).map_err(|_| ErrorCode::InternalError)?;
    let ciphertext = encrypt_with_one_time_key(&key, &archive).ok_or(ErrorCode::InternalError)?;
    let mut response =
        raw_json_response([&[FORMAT_INLINE_KEY][..], &key[..], &ciphertext].concat());
    let content_type = HeaderValue::from_static("application/octet-stream");
    response.headers_mut().insert(CONTENT_TYPE, content_type);
    Ok(response)
}

/// Returns the records of a key as text, or the error that prevented reading them, by drive name.
pub(super) async fn records_by_drive(
    bucket: &str,
    key: &ObjectKey,
    admin: &ClusterAdmin,
    ctx: &AdminContext,
) -> Result<BTreeMap<String, Result<Vec<String>, String>>, S3Error> {
    let bucket = ctx
        .state
        .buckets
        .get(bucket)
        .ok_or(ErrorCode::NoSuchBucket)?;
    let found = admin.node.store.inspect(bucket.id(), key).await;
    let with_name = |DriveInspection { drive, records }| {
        let handle = admin.node.topology.drive(drive)?;
        Some((admin.drive_name(handle), records))
    };
    Ok(found.into_iter().filter_map(with_name).collect())
}
