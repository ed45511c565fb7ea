//! Builds the values of policy condition keys from a parsed request.
//!
//! Values describing the operation must never be read from raw headers or the query: the parser
//! joins repeated headers, merges presigned parameters and ignores fields that do not apply, so
//! policies would see another request than the handler.

use auth::ConditionValues;
use s3_types::{
    Directive, Encryption, EtagMatch, ListScope, NewObject, Op, Request, TagSet, key_arn,
    storage_class_name,
};
use types::Timestamp;

use crate::metadata::{KEY_ID_HEADER, SSE_HEADER};
use crate::request::acl::canned_names;
use crate::request::authorization::{new_tags, requested_lock, set_request_lock, set_request_tags};
use crate::request::early_document::EarlyDocument;

/// Adds the condition keys of an operation.
pub(crate) fn describe(
    context: &mut ConditionValues,
    request: &Request,
    document: Option<&EarlyDocument>,
    region: &str,
    now: Timestamp,
) {
    let op = &request.op;
    describe_preconditions(context, op);
    describe_copy(context, request);
    if let Some(new) = new_object(op) {
        if request.explicit.storage_class {
            let class = storage_class_name(new.storage_class);
            context.set("s3:x-amz-storage-class", class);
        }
        if let Some(location) = &new.headers.website_redirect {
            context.set("s3:x-amz-website-redirect-location", location);
        }
        describe_encryption(context, request.encryption.as_ref());
    }
    if request.keys.object.is_some() {
        context.set(&format!("s3:{SSE_HEADER}-customer-algorithm"), "AES256");
    }
    if let Some(acl) = canned_names(request, document).next() {
        context.set("s3:x-amz-acl", acl);
    }
    if let Some(grant) = &request.explicit.public_grant {
        context.set("s3:x-amz-grant-read", grant);
    }
    if let (Op::CreateBucket(_), Some(ownership)) = (op, request.explicit.ownership) {
        context.set("s3:x-amz-object-ownership", ownership.as_str());
    }
    if let Some(creates) = creates_object(op) {
        context.set("s3:ObjectCreationOperation", creates.to_string());
    }
    if matches!(op, Op::CreateBucket(_)) {
        // Every bucket is created in the server's region.
        context.set("s3:LocationConstraint", region);
    }
    if let Some(scope) = list_scope(op) {
        context.set("s3:prefix", scope.prefix.as_str());
        context.set("s3:max-keys", scope.keys_max.to_string());
        if let Some(delimiter) = &scope.delimiter {
            context.set("s3:delimiter", delimiter.as_str());
        }
    }
    let mut tags = new_tags(op);
    let mut lock = requested_lock(op);
    match document {
        Some(EarlyDocument::Tags(new)) => tags = Some(new),
        Some(EarlyDocument::Retention(retention)) => lock.retention = *retention,
        Some(EarlyDocument::LegalHold(is_on)) => lock.legal_hold = Some(*is_on),
        Some(EarlyDocument::Acl(_)) | None => {}
    }
    set_request_tags(context, tags.map(TagSet::pairs).unwrap_or_default());
    set_request_lock(context, lock, now);
}

fn describe_preconditions(context: &mut ConditionValues, op: &Op) {
    let (read, write) = match op {
        Op::GetObject(op) | Op::HeadObject(op) => (Some(&op.conditions), None),
        Op::GetObjectAttributes(op) => (Some(&op.conditions), None),
        _ => (None, op.write_conditions()),
    };
    if let Some(read) = read {
        set_etags(context, "s3:if-match", read.if_match.as_ref());
        set_etags(context, "s3:if-none-match", read.if_none_match.as_ref());
    }
    if let Some(write) = write {
        set_etags(context, "s3:if-match", write.if_match.as_ref());
        // Policies use this key to forbid overwrites, which only `*` does.
        let absent = write.if_none_match.as_ref();
        let absent = absent.filter(|etags| **etags == EtagMatch::Any);
        set_etags(context, "s3:if-none-match", absent);
    }
}

/// Sets a list of ETags as a whole, both with and without quotes.
fn set_etags(context: &mut ConditionValues, key: &str, etags: Option<&EtagMatch>) {
    match etags {
        Some(EtagMatch::Any) => context.set(key, "*"),
        Some(EtagMatch::OneOf(etags)) if etags.iter().any(|etag| !etag.is_empty()) => {
            context.set(key, etags.join(","));
            context.set(key, format!("\"{}\"", etags.join("\",\"")));
        }
        _ => {}
    }
}

fn describe_copy(context: &mut ConditionValues, request: &Request) {
    let (source, metadata) = match &request.op {
        Op::CopyObject(op) => (&op.source, Some(op.metadata)),
        Op::UploadPartCopy(op) => (&op.source, None),
        _ => return,
    };
    // Clients and policies write the source both with and without the leading slash.
    for slash in ["", "/"] {
        let source = format!("{slash}{}/{}", source.bucket, source.key);
        context.set("s3:x-amz-copy-source", source);
    }
    if let Some(metadata) = metadata.filter(|_| request.explicit.metadata_directive) {
        let directive = match metadata {
            Directive::Copy => "COPY",
            Directive::Replace => "REPLACE",
        };
        context.set("s3:x-amz-metadata-directive", directive);
    }
}

fn describe_encryption(context: &mut ConditionValues, encryption: Option<&Encryption>) {
    let (method, key) = match encryption {
        None => return,
        Some(Encryption::SseS3) => ("AES256", None),
        Some(Encryption::SseKms { key, .. }) => ("aws:kms", key.as_deref()),
    };
    context.set(&format!("s3:{SSE_HEADER}"), method);
    if let Some(key) = key {
        context.set(&format!("s3:{KEY_ID_HEADER}"), key);
        context.set(&format!("s3:{KEY_ID_HEADER}"), key_arn(key));
    }
}

fn new_object(op: &Op) -> Option<&NewObject> {
    match op {
        Op::PutObject(op) => Some(&op.new),
        Op::CopyObject(op) => Some(&op.new),
        Op::CreateMultipartUpload(op) => Some(&op.new),
        _ => None,
    }
}

fn list_scope(op: &Op) -> Option<&ListScope> {
    match op {
        Op::ListObjects(op) => Some(&op.scope),
        Op::ListObjectsV2(op) => Some(&op.scope),
        Op::ListObjectVersions(op) => Some(&op.scope),
        Op::ListMultipartUploads(op) => Some(&op.scope),
        _ => None,
    }
}

/// Returns whether a write creates an object or only prepares one (S3 User Guide, "Enforce
/// conditional writes"). `None` for other operations.
fn creates_object(op: &Op) -> Option<bool> {
    match op {
        Op::PutObject(_) | Op::CopyObject(_) | Op::CompleteMultipartUpload(_) => Some(true),
        Op::CreateMultipartUpload(_) | Op::UploadPart(_) | Op::UploadPartCopy(_) => Some(false),
        _ => None,
    }
}
