//! The two virtual objects of Veeam's Smart Object Storage API (SOSAPI), which report capacity.

use bytes::Bytes;
use futures_util::{StreamExt, stream};
use s3_types::{Document, ErrorCode, ReadObject, S3Error};
use types::Etag;

use crate::handler::S3Handler;
use crate::object::read::{apply_response_overrides, plan_derived_read};
use crate::request::S3Request;
use crate::response::S3Response;

const FOLDER: &str = ".system-d26a9498-cb7c-4a87-a44a-8ae204f5ba6c/";
/// The recommended size of backup blocks, in KiB. Large blocks make fewer objects.
const BLOCK_SIZE_KIB: u32 = 4096;
/// Free space is rounded down to this many bytes, so that consecutive reads rarely differ.
const FREE_SPACE_UNIT: u64 = 64 << 20;

/// Serves a virtual object if an authorized read found no stored one. Otherwise returns `error`.
pub(super) fn read_instead(
    handler: &S3Handler,
    op: &ReadObject,
    req: &S3Request,
    method: &str,
    error: S3Error,
) -> Result<S3Response, S3Error> {
    let applies = error.code == ErrorCode::NoSuchKey
        && op.version.is_none()
        && op.part_number.is_none()
        && req.ctx.identity().access_key().is_some();
    let document = match op.key.as_str().strip_prefix(FOLDER).filter(|_| applies) {
        Some("system.xml") => system_info(),
        Some("capacity.xml") => {
            let bucket = req.bucket(&op.bucket)?;
            let free = (handler.free_space)() / FREE_SPACE_UNIT * FREE_SPACE_UNIT;
            let free = free.min(handler.quotas.free_bytes(&bucket).unwrap_or(u64::MAX));
            capacity_info(bucket.quota, handler.quotas.used_bytes(&bucket), free)
        }
        _ => return Err(error),
    };
    let etag = Etag::Md5(store::md5_of(document.as_bytes())).to_string();
    let (range, response) =
        plan_derived_read(op, document.len() as u64, &etag, req.now, "application/xml")?;
    let response = apply_response_overrides(response, &op.overrides);
    if method == "HEAD" {
        return Ok(response);
    }
    let offset = |position: u64| usize::try_from(position).map_err(|_| ErrorCode::InternalError);
    let bytes = Bytes::from(document).slice(offset(range.start)?..offset(range.end)?);
    Ok(response.with_stream(range.len(), stream::iter([Ok(bytes)]).boxed()))
}

fn system_info() -> String {
    let mut document = Document::without_namespace("SystemInfo");
    // The quotes are part of the protocol.
    document.text("ProtocolVersion", "\"1.0\"");
    document.text("ModelName", "\"Sarsen\"");
    document.element("ProtocolCapabilities", |xml| {
        xml.unescaped_text("CapacityInfo", true);
        xml.unescaped_text("UploadSessions", false);
        xml.unescaped_text("IAMSTS", false);
    });
    document.element("SystemRecommendations", |xml| {
        xml.unescaped_text("KbBlockSize", BLOCK_SIZE_KIB);
    });
    document.finish()
}

/// Describes a bucket that holds `used` bytes, on drives with room for `free` more.
fn capacity_info(quota: Option<u64>, used: u64, free: u64) -> String {
    let capacity = quota.unwrap_or(used.saturating_add(free));
    let mut document = Document::without_namespace("CapacityInfo");
    document.unescaped_text("Capacity", capacity);
    document.unescaped_text("Available", capacity.saturating_sub(used).min(free));
    document.unescaped_text("Used", used);
    document.finish()
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn available_space_is_limited_by_quota_and_drives() {
        for (quota, capacity, available) in [
            (None, 60, 50),
            (Some(30), 30, 20),
            (Some(99), 99, 50),
            (Some(5), 5, 0),
        ] {
            let expected = format!(">{capacity}</Capacity><Available>{available}<");
            assert!(
                capacity_info(quota, 10, 50).contains(&expected),
                "{quota:?}"
            );
        }
    }
}
