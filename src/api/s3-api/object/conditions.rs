//! Converts and checks the conditions of a write.

use s3_types::{EtagMatch, S3Error, WriteConditions};
use store::{EtagPattern, Preconditions};
use types::Etag;

use crate::error::map_store_error;
use crate::handler::S3Handler;
use crate::sse::{self, ObjectRef};

/// Returns each ETag in both forms that drives may store: plain and encrypted.
fn stored_etags(handler: &S3Handler, object_ref: ObjectRef<'_>, etags: &EtagMatch) -> EtagPattern {
    match etags {
        EtagMatch::Any => EtagPattern::Any,
        EtagMatch::OneOf(tags) => {
            let encrypted = tags.iter().filter_map(|tag| Etag::parse(tag));
            let encrypted =
                encrypted.map(|tag| sse::encrypt_etag(handler, object_ref, tag).to_string());
            EtagPattern::OneOf(tags.iter().cloned().chain(encrypted).collect())
        }
    }
}

/// Converts the conditional headers of a write to the store's preconditions.
pub(crate) fn preconditions(
    handler: &S3Handler,
    object_ref: ObjectRef<'_>,
    conditions: &WriteConditions,
) -> Result<Preconditions, S3Error> {
    if let Some(revision) = &conditions.if_revision {
        let others = WriteConditions {
            if_revision: None,
            if_modified_at: None,
            if_versioned: false,
            ..conditions.clone()
        };
        if !others.is_empty() {
            return Err(S3Error::not_implemented(
                "x-sarsen-if-revision together with a condition on the ETag or the size",
            ));
        }
        return Ok(Preconditions::IfRevision(
            revision.clone(),
            conditions.if_modified_at,
        ));
    }
    if conditions.if_size.is_some() || conditions.if_last_modified.is_some() {
        if conditions.if_none_match.is_some() || conditions.if_modified_at.is_some() {
            return Err(S3Error::not_implemented(
                "x-amz-if-match-* together with If-None-Match or x-sarsen-if-modified-at",
            ));
        }
        let etags = conditions.if_match.as_ref().unwrap_or(&EtagMatch::Any);
        return Ok(Preconditions::IfObjectMatches(store::ObjectMatch {
            etags: stored_etags(handler, object_ref, etags),
            size: conditions.if_size,
            modified_secs: conditions.if_last_modified.map(|time| time.as_secs()),
        }));
    }
    match (&conditions.if_match, &conditions.if_none_match) {
        (None, None) => Ok(conditions
            .if_modified_at
            .map_or(Preconditions::Unconditional, Preconditions::IfModifiedAt)),
        _ if conditions.if_modified_at.is_some() => Err(S3Error::not_implemented(
            "x-sarsen-if-modified-at together with a condition on the ETag",
        )),
        (Some(etags), None) => Ok(Preconditions::IfMatch(stored_etags(
            handler, object_ref, etags,
        ))),
        (None, Some(etags)) => Ok(Preconditions::IfNoneMatch(stored_etags(
            handler, object_ref, etags,
        ))),
        (Some(_), Some(_)) => Err(S3Error::not_implemented(
            "If-Match together with If-None-Match",
        )),
    }
}

/// Checks a write's preconditions before its data is received. The store checks them again.
pub(crate) async fn check_preconditions(
    handler: &S3Handler,
    object: ObjectRef<'_>,
    preconditions: &Preconditions,
) -> Result<(), S3Error> {
    let ObjectRef { bucket, key } = object;
    let checked = handler
        .store
        .check_preconditions(bucket, key, preconditions);
    checked.await.map_err(|error| map_store_error(&error))
}
