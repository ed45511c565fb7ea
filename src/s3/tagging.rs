//! Tags of objects.

use http::StatusCode;
use hyper::body::Incoming;
use s3wire::{BodyHeaders, ErrorCode, OnVersion, S3Error, TagSet, Tagged};
use store::Properties;
use types::VersionId;

use crate::answer::Answer;
use crate::body::{Arrival, Proof, RequestBody};
use crate::door::{Call, Door};
use crate::error::of_store;
use crate::object::{find, of_marker, with_version};

/// Ten tags of the longest names and values fit, also where every character is escaped.
const TAGS_LEN_MAX: u64 = 64 << 10;

pub(crate) async fn get(door: &Door, op: &OnVersion, call: &Call) -> Result<Answer, S3Error> {
    let what = (&op.bucket, &op.key, op.version);
    let (found, versioned) = find(door, call, what, "GET").await?;
    let tags = TagSet::new(found.properties.tags, Tagged::Object)?;
    let answer = Answer::xml(StatusCode::OK, s3wire::tagging(&tags));
    Ok(with_version(answer, versioned, found.head.version))
}

/// What a request wants to tag an object with. It is read before anybody knows whether the request may do that, since
/// policies ask for it: so it must be short.
pub(crate) async fn read(
    incoming: Incoming,
    headers: &BodyHeaders,
    proof: Result<Proof, S3Error>,
    arrival: Arrival,
) -> Result<TagSet, S3Error> {
    let body = RequestBody::new(incoming, headers, proof?, arrival, Properties::default())?;
    if body.size() > TAGS_LEN_MAX {
        return Err(ErrorCode::EntityTooLarge.into());
    }
    s3wire::parse_tagging(&body.document().await?, Tagged::Object)
}

pub(crate) async fn put(door: &Door, op: &OnVersion, call: &Call) -> Result<Answer, S3Error> {
    let tags = call.tags.as_ref().ok_or(ErrorCode::InternalError)?;
    let (version, versioned) = set(door, op, call, tags.pairs().to_vec(), "PUT").await?;
    Ok(with_version(
        Answer::empty(StatusCode::OK),
        versioned,
        version,
    ))
}

pub(crate) async fn delete(door: &Door, op: &OnVersion, call: &Call) -> Result<Answer, S3Error> {
    let (version, versioned) = set(door, op, call, Vec::new(), "DELETE").await?;
    let answer = Answer::empty(StatusCode::NO_CONTENT);
    Ok(with_version(answer, versioned, version))
}

/// Replaces the tags. Says of which version, and whether the bucket ever kept versions.
async fn set(
    door: &Door,
    op: &OnVersion,
    call: &Call,
    tags: Vec<(String, String)>,
    method: &'static str,
) -> Result<(VersionId, bool), S3Error> {
    let bucket = call.bucket(&op.bucket)?;
    let _pass = door.store.enter(bucket.id());
    door.alive(&op.bucket, bucket.id())?;
    let done = door.store.set_tags(bucket.id(), &op.key, op.version, tags);
    let versioned = bucket.versioning != ledger::Versioning::Off;
    match done.await {
        Ok(version) => Ok((version, versioned)),
        Err(store::Error::DeleteMarker { version, modified }) => {
            Err(of_marker(op.version, version, modified, method))
        }
        Err(error) => Err(of_store(&error)),
    }
}
