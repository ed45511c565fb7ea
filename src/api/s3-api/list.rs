//! Listing objects and versions.

mod metadata;

use http::StatusCode;
use s3_types::{
    ListObjectVersions, ListObjects, ListObjectsV2, ListScope, ListedMetadata, ListedObject, Page,
    S3Error, VersionKind,
};
use store::{ListItem, ListRequest, ListedVersion, VersionsRequest};
use types::{BucketId, BucketName, RecordHeader, RecordKind, VersionId};

use crate::error::map_store_error;
use crate::handler::S3Handler;
use crate::request::S3Request;
use crate::response::S3Response;
use crate::sse;

fn store_request(
    req: &S3Request,
    bucket: &BucketName,
    scope: &ListScope,
    after: Option<&str>,
) -> Result<ListRequest, S3Error> {
    Ok(ListRequest {
        bucket: req.bucket(bucket)?.id(),
        prefix: scope.prefix.clone(),
        after: after.filter(|after| !after.is_empty()).map(str::to_owned),
        delimiter: scope.delimiter.clone(),
        max_entries: usize::try_from(scope.keys_max).unwrap_or(1000).min(1000),
    })
}

/// A listed object, version or delete marker.
struct Entry {
    key: String,
    header: RecordHeader,
    /// The version ID, in a listing of versions.
    version: Option<VersionId>,
    is_latest: bool,
    metadata: Option<ListedMetadata>,
}

impl Entry {
    fn as_listed(&self, handler: &S3Handler, bucket: BucketId) -> ListedObject<'_> {
        ListedObject {
            key: &self.key,
            modified: self.header.modified,
            etag: sse::decrypt_etag(handler, bucket, &self.key, self.header.etag),
            size: self.header.size,
            storage_class: self.header.class,
            checksum: None,
            metadata: self.metadata.as_ref(),
        }
    }
}

/// Lists one page of current objects and responds with the document that `render` returns.
async fn list_current(
    handler: &S3Handler,
    req: &S3Request,
    bucket: &BucketName,
    scope: &ListScope,
    after: Option<&str>,
    render: impl FnOnce(&Page<'_, ListedObject<'_>, &str>) -> String,
) -> Result<S3Response, S3Error> {
    let request = store_request(req, bucket, scope, after)?;
    let page = handler.store.list(&request).await;
    let page = page.map_err(|error| map_store_error(&error))?;
    let last = page.entries.last().filter(|_| page.truncated);
    let next = last.map(|last| last.name().to_owned());
    let mut entries = Vec::with_capacity(page.entries.len());
    let mut prefixes = Vec::new();
    for entry in page.entries {
        match entry {
            ListItem::Key(key, header) => entries.push(Entry {
                key,
                header,
                version: None,
                is_latest: true,
                metadata: None,
            }),
            ListItem::Prefix(prefix) => prefixes.push(prefix),
        }
    }
    if scope.with_metadata {
        entries = metadata::attach(handler, req, bucket, entries).await?;
    }
    let objects = entries
        .iter()
        .map(|entry| entry.as_listed(handler, request.bucket));
    let page = Page {
        entries: &objects.collect::<Vec<_>>(),
        prefixes: &prefixes,
        next: next.as_deref(),
    };
    Ok(S3Response::xml(StatusCode::OK, render(&page)))
}

pub(crate) async fn objects(
    handler: &S3Handler,
    op: &ListObjects,
    req: &S3Request,
) -> Result<S3Response, S3Error> {
    list_current(
        handler,
        req,
        &op.bucket,
        &op.scope,
        Some(op.marker.as_str()),
        |page| s3_types::object_list(op, page, &handler.owner),
    )
    .await
}

pub(crate) async fn objects_v2(
    handler: &S3Handler,
    op: &ListObjectsV2,
    req: &S3Request,
) -> Result<S3Response, S3Error> {
    let after = op.after.as_deref().or(op.start_after.as_deref());
    list_current(handler, req, &op.bucket, &op.scope, after, |page| {
        s3_types::object_list_v2(op, page, &handler.owner)
    })
    .await
}

pub(crate) async fn versions(
    handler: &S3Handler,
    op: &ListObjectVersions,
    req: &S3Request,
) -> Result<S3Response, S3Error> {
    let request = VersionsRequest {
        keys: store_request(req, &op.bucket, &op.scope, Some(&op.key_marker))?,
        after_version: op.version_marker,
    };
    let page = handler.store.list_versions(&request).await;
    let page = page.map_err(|error| map_store_error(&error))?;
    let mut entries = Vec::new();
    let mut prefixes = Vec::new();
    let mut next = None;
    for entry in &page.entries {
        match entry {
            ListedVersion::Version {
                key,
                header,
                latest,
            } => {
                next = Some((&**key, Some(header.version)));
                entries.push(Entry {
                    key: key.to_string(),
                    header: *header,
                    version: Some(header.version),
                    is_latest: *latest,
                    metadata: None,
                });
            }
            ListedVersion::Prefix(prefix) => {
                next = Some((prefix.as_str(), None));
                prefixes.push(prefix.clone());
            }
        }
    }
    if op.scope.with_metadata {
        entries = metadata::attach(handler, req, &op.bucket, entries).await?;
    }
    let versions = entries.iter().map(|entry| s3_types::ListedVersion {
        kind: match entry.header.kind {
            RecordKind::DeleteMarker => VersionKind::DeleteMarker,
            RecordKind::Object | RecordKind::Tombstone => VersionKind::Version,
        },
        object: entry.as_listed(handler, request.keys.bucket),
        version: entry.header.version,
        is_latest: entry.is_latest,
        is_imported: crate::reserved_version::is_imported(&entry.header, &req.state.deployment),
    });
    let page = Page {
        entries: &versions.collect::<Vec<_>>(),
        prefixes: &prefixes,
        next: next.filter(|_| page.truncated),
    };
    Ok(S3Response::xml(
        StatusCode::OK,
        s3_types::version_list(op, &page, &handler.owner),
    ))
}
