//! Receives the body of a request, as its row specifies.

use std::sync::Arc;
use std::time::Duration;

use admin_types::routes::{Property, Route};
use admission::{Connection, Resource};
use auth::{PayloadHash, VerifiedSignature};
use bytes::Bytes;
use http_body::Body;
use http_body_util::BodyExt;
use iam::{IncomingBody, read_body};
use release::BUNDLE_LEN_MAX;
use s3_types::{ErrorCode, S3Error};
use sha2::{Digest, Sha256};
use tokio::time::timeout;

/// Default limit for a request body, in bytes.
const BODY_MAX: usize = 262_272;
/// The limit for an archive, and for an export of the settings, which is several times their size.
const LARGE_BODY_MAX: usize = 16 << 20;
/// How long the upload of a bundle may stall.
const UPLOAD_IDLE_TIMEOUT: Duration = Duration::from_secs(30);
/// How long a client may test its upload speed.
const DISCARD_TIMEOUT: Duration = Duration::from_secs(600);

/// Reads the request body and acquires an admin request slot, if the operation needs one.
///
/// A small body is read without a slot, so that slow clients cannot block other requests.
pub(super) async fn receive_body(
    incoming: IncomingBody,
    route: &Route,
    connection: &Connection,
    verified: Option<&VerifiedSignature>,
    is_console: bool,
) -> Result<(Bytes, Option<Arc<admission::Permit>>), S3Error> {
    if route.has(Property::Unmetered) {
        return Ok((Bytes::new(), None));
    }
    let acquire_slot = || connection.acquire(Resource::AdminRequests, 1);
    let mut slot = None;
    let body = if route.has(Property::DiscardsBody) {
        discard_body(incoming).await?;
        Bytes::new()
    } else if route.has(Property::BundleBody) {
        slot = Some(acquire_slot().await?);
        read_bundle(incoming).await?
    } else {
        let len_max = if route.has(Property::LargeBody) {
            slot = Some(acquire_slot().await?);
            LARGE_BODY_MAX
        } else {
            let len = incoming
                .size_hint()
                .exact()
                .and_then(|len| usize::try_from(len).ok());
            connection
                .reserve_memory(len.unwrap_or(BODY_MAX).min(BODY_MAX))
                .await?;
            BODY_MAX
        };
        if is_console {
            // The gateway signs in this process, where a digest would protect nothing.
            read_body(incoming, len_max).await?
        } else {
            read_signed_body(incoming, verified, len_max).await?
        }
    };
    if slot.is_none() {
        slot = Some(acquire_slot().await?);
    }
    Ok((body, slot.map(Arc::new)))
}

/// Reads the whole body and verifies it against the signed SHA-256 digest.
async fn read_signed_body(
    incoming: IncomingBody,
    verified: Option<&VerifiedSignature>,
    len_max: usize,
) -> Result<Bytes, S3Error> {
    let Some(PayloadHash::Sha256(signed)) = verified.map(VerifiedSignature::payload) else {
        return Err(S3Error::invalid_request("The body must be signed."));
    };
    let body = read_body(incoming, len_max).await?;
    if <[u8; 32]>::from(Sha256::digest(&body)) != signed {
        return Err(ErrorCode::XAmzContentSHA256Mismatch.into());
    }
    Ok(body)
}

/// Reads an uploaded bundle.
async fn read_bundle(mut body: IncomingBody) -> Result<Bytes, S3Error> {
    let declared = usize::try_from(body.size_hint().lower()).unwrap_or(usize::MAX);
    let check_len = |len| {
        if len <= BUNDLE_LEN_MAX {
            Ok(len)
        } else {
            Err(S3Error::new(
                ErrorCode::EntityTooLarge,
                "The file is too large for a release bundle.",
            ))
        }
    };
    let mut bundle = Vec::with_capacity(check_len(declared)?);
    while let Some(frame) = timeout(UPLOAD_IDLE_TIMEOUT, body.frame())
        .await
        .map_err(|_| ErrorCode::RequestTimeout)?
    {
        let data = frame
            .map_err(|_| ErrorCode::IncompleteBody)?
            .into_data()
            .unwrap_or_default();
        check_len(bundle.len() + data.len())?;
        bundle.extend_from_slice(&data);
    }
    Ok(bundle.into())
}

async fn discard_body(mut body: IncomingBody) -> Result<(), S3Error> {
    let drain = async { while let Some(Ok(_)) = body.frame().await {} };
    timeout(DISCARD_TIMEOUT, drain)
        .await
        .map_err(|_| ErrorCode::RequestTimeout.into())
}
