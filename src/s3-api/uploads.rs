//! Listing multipart uploads.

use http::StatusCode;
use s3_types::{ErrorCode, ListMultipartUploads, Page, S3Error};
use store::{ListedUpload, UploadsRequest};
use types::{BucketId, SequenceNumber};

use crate::error::map_store_error;
use crate::handler::{S3Handler, S3Request};
use crate::multipart::checksum_spec;
use crate::response::S3Response;
use crate::upload_id::{UploadId, parse_position};

pub(crate) async fn list(
    handler: &S3Handler,
    op: &ListMultipartUploads,
    req: &S3Request,
) -> Result<S3Response, S3Error> {
    let request = store_request(req.bucket(&op.bucket)?.id(), op)?;
    let page = handler.store.list_uploads(&request).await;
    let page = page.map_err(|error| map_store_error(&error))?;
    let (mut prefixes, mut uploads) = (Vec::new(), Vec::new());
    for entry in &page.entries {
        match entry {
            ListedUpload::Upload(key, seq, upload) => {
                let (seq, is_tagged) = (*seq, upload.metadata.has_tagged_id);
                let id =
                    handler
                        .upload_ids
                        .format(request.bucket, key, UploadId { seq, is_tagged });
                uploads.push((key, id, upload));
            }
            ListedUpload::Prefix(prefix) => prefixes.push(prefix.clone()),
        }
    }
    let listed = uploads
        .iter()
        .map(|(key, id, upload)| s3_types::ListedUpload {
            key,
            upload_id: id,
            initiated: upload.header.modified,
            storage_class: upload.header.class,
            checksum: checksum_spec(upload),
        });
    let listed: Vec<_> = listed.collect();
    let last = page.entries.last().filter(|_| page.truncated);
    let next = last.map(|last| match last {
        ListedUpload::Upload(key, ..) => {
            let id = uploads.last().map(|(_, id, _)| id.as_str());
            (key.as_str(), id)
        }
        ListedUpload::Prefix(prefix) => (prefix.as_str(), None),
    });
    let page = Page {
        entries: &listed,
        prefixes: &prefixes,
        next,
    };
    Ok(S3Response::xml(
        StatusCode::OK,
        s3_types::upload_list(op, &page, &handler.owner),
    ))
}

fn store_request(bucket: BucketId, op: &ListMultipartUploads) -> Result<UploadsRequest, S3Error> {
    let marker = op.upload_id_marker.as_deref().map(parse_upload_marker);
    let after = (!op.key_marker.is_empty()).then(|| op.key_marker.clone());
    let upload = marker.transpose()?;
    Ok(UploadsRequest {
        bucket,
        prefix: op.scope.prefix.clone(),
        after: after.map(|key| (key, upload)),
        delimiter: op.scope.delimiter.clone(),
        max_entries: usize::try_from(op.scope.keys_max).unwrap_or(1000).min(1000),
    })
}

fn parse_upload_marker(text: &str) -> Result<SequenceNumber, S3Error> {
    let invalid = || S3Error::new(ErrorCode::InvalidArgument, "Invalid uploadId marker");
    parse_position(text).ok_or_else(invalid)
}
