//! Profiles and record inspection, and the other diagnostics.

pub(crate) mod audit;
pub(crate) mod locks;
pub(crate) mod metrics;
pub(crate) mod speedtest;
mod trace;

use std::collections::BTreeMap;
use std::ops::RangeInclusive;
use std::sync::Arc;
use std::time::Duration;

use admin_types::routes;
use auth::encrypt_with_one_time_key;
use s3_types::{ErrorCode, Query, S3Error};
use serde_json::json;
use server_host::profile::{Profile, ProfileRequest};
use server_node::local_node::LocalNode;
use store::DriveInspection;
use tokio::sync::mpsc;
use types::ObjectKey;
use zeroize::Zeroizing;

use crate::archive::{Files, pack};
use crate::cluster::ClusterAdmin;
use crate::cluster::calls::{ByNode, NodeHandler};
use crate::context::AdminContext;
use crate::handler::Handler;
use crate::response::streaming::stream_raw;
use crate::response::{AdminResponse, ZIP, json_response, response_with_type};

/// Time allowed for a response beyond the profiling duration.
const PROFILE_TIMEOUT_MARGIN: Duration = Duration::from_secs(10);
/// First byte of an inspection. It announces the key, followed by the ciphertext.
const FORMAT_INLINE_KEY: u8 = 1;
/// MinIO's per-object metadata file. Its documentation appends this to the object name.
const XL_META_SUFFIX: &str = "/xl.meta";
/// The allowed durations of profiles and speed tests.
const DURATION_RANGE: RangeInclusive<Duration> =
    Duration::from_millis(100)..=Duration::from_secs(600);

/// Returns the duration of a profile or speed test, which defaults to 10 seconds.
fn requested_duration(time: Option<Duration>) -> Result<Duration, S3Error> {
    let time =
        Some(time.unwrap_or(Duration::from_secs(10))).filter(|time| DURATION_RANGE.contains(time));
    time.ok_or_else(|| ErrorCode::XMinioAdminInvalidArgument.into())
}

impl Handler for routes::Profile {
    fn validate(&self) -> Result<(), S3Error> {
        requested_duration(self.duration).map(drop)
    }

    async fn handle(self, ctx: &AdminContext) -> Result<AdminResponse, S3Error> {
        download_profiles(
            ProfileRequest::Timed(requested_duration(self.duration)?),
            ctx,
        )
    }
}

impl NodeHandler for routes::Profile {
    type Input = ProfileRequest;
    type Output = Profile;

    async fn execute(mode: ProfileRequest, node: &LocalNode) -> Result<Self::Output, String> {
        node.profiler.run(mode).await
    }
}

impl Handler for routes::StopProfiling {
    async fn handle(self, ctx: &AdminContext) -> Result<AdminResponse, S3Error> {
        download_profiles(ProfileRequest::Stop, ctx)
    }
}

impl Handler for routes::StartProfiling {
    async fn handle(self, ctx: &AdminContext) -> Result<AdminResponse, S3Error> {
        let mut nodes = Vec::new();
        for (node, result) in run_profilers(ProfileRequest::Start, &ctx.admin).await {
            nodes.push(
                json!({ "nodeName": node, "success": result.is_ok(), "error": result.err() }),
            );
        }
        json_response(&nodes)
    }
}

/// Collects the profiles of all nodes and returns them as a zip archive.
fn download_profiles(
    request: ProfileRequest,
    ctx: &AdminContext,
) -> Result<AdminResponse, S3Error> {
    let admin = Arc::clone(&ctx.admin);
    stream_raw(&ctx.connection, ZIP, || {
        let (sender, archive) = mpsc::channel(1);
        tokio::spawn(async move {
            let mut files = Files::new();
            for (node, result) in run_profilers(request, &admin).await {
                let texts = result
                    .unwrap_or_else(|reason| [("error".to_owned(), reason + "\n")].into())
                    .into_iter();
                files.extend(
                    texts.map(|(kind, text)| {
                        (format!("profile-{node}-{kind}.txt"), text.into_bytes())
                    }),
                );
            }
            if let Ok(packed) = pack(files) {
                // The client may have disconnected.
                let _ = sender.send(packed.into()).await;
            }
        });
        archive
    })
}

async fn run_profilers(mode: ProfileRequest, admin: &ClusterAdmin) -> ByNode<Profile> {
    let time = match mode {
        ProfileRequest::Timed(time) => time,
        ProfileRequest::Start | ProfileRequest::Stop => Duration::ZERO,
    };
    let nodes = Vec::from_iter(admin.addresses().into_keys());
    let results = admin
        .ask_each::<routes::Profile>(nodes, mode, time + PROFILE_TIMEOUT_MARGIN)
        .await;
    let results = results.into_iter();
    results
        .map(|(node, result)| (admin.address(node), result))
        .collect()
}

/// The object to inspect. MinIO's API calls the bucket `volume` and the key `file`.
#[derive(Debug, PartialEq, Eq)]
struct InspectTarget {
    bucket: String,
    key: ObjectKey,
}

impl InspectTarget {
    fn parse(volume: &str, file: &str) -> Result<Self, S3Error> {
        let key = file.trim_matches('/');
        let key = ObjectKey::parse(key.strip_suffix(XL_META_SUFFIX).unwrap_or(key));
        Ok(Self {
            bucket: volume.trim_matches('/').to_owned(),
            key: key.map_err(|_| ErrorCode::XMinioAdminInvalidArgument)?,
        })
    }
}

impl Handler for routes::Inspect {
    fn validate(&self) -> Result<(), S3Error> {
        InspectTarget::parse(&self.bucket, &self.key).map(drop)
    }

    async fn handle(self, ctx: &AdminContext) -> Result<AdminResponse, S3Error> {
        inspect(InspectTarget::parse(&self.bucket, &self.key)?, ctx).await
    }
}

impl Handler for routes::InspectWithForm {
    /// Clients also send the public key of a discontinued support service in the form. It is
    /// ignored: they accept a response that includes its own key.
    async fn handle(self, ctx: &AdminContext) -> Result<AdminResponse, S3Error> {
        let form = str::from_utf8(&ctx.body).map_err(|_| ErrorCode::XMinioAdminInvalidArgument)?;
        let form = Query::parse(form)?;
        let value = |name| form.value(name).unwrap_or_default();
        inspect(InspectTarget::parse(value("volume"), value("file"))?, ctx).await
    }
}

/// Returns each drive's records of an object, encrypted with a one-time key for passing on to third
/// parties.
async fn inspect(target: InspectTarget, ctx: &AdminContext) -> Result<AdminResponse, S3Error> {
    let records = records_by_drive(&target.bucket, &target.key, &ctx.admin, ctx).await?;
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
    let document = [&[FORMAT_INLINE_KEY][..], &key[..], &ciphertext].concat();
    Ok(response_with_type(
        "application/octet-stream",
        document.into(),
    ))
}

/// Returns the records of a key as text, or the error that prevented reading them, by drive name.
pub(crate) async fn records_by_drive(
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

#[cfg(test)]
mod tests {
    use super::*;
    use crate::handler::parse_for_test;

    #[test]
    fn parses_target_with_or_without_xl_meta() {
        let target = |form: &str| {
            let request: routes::Inspect = parse_for_test(&format!("?{form}")).ok()?;
            InspectTarget::parse(&request.bucket, &request.key).ok()
        };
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
        let time = |query: &str| {
            let request = parse_for_test::<routes::Profile>(&format!("?{query}"));
            request.map(|request| requested_duration(request.duration).unwrap())
        };
        let seconds = |seconds| Ok(Duration::from_secs(seconds));
        assert_eq!(time("profilerType=cpu,mem,block&duration=3s"), seconds(3));
        assert_eq!(time("profilerType=cpu"), seconds(10));
        let too_long = "profilerType=cpu&duration=1h";
        assert_eq!(time(too_long), Err(ErrorCode::XMinioAdminInvalidArgument));
    }
}
