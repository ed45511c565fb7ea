//! MinIO's headers that turn an operation into another: forced delete, snowball extraction and
//! reading inside ZIP files.

use http::HeaderMap;

use crate::error::S3Error;
use crate::header_value::non_empty_header;
use crate::op::Op;
use crate::target::object_key;

pub(super) const FORCE_DELETE_HEADER: &str = "x-minio-force-delete";
pub(super) const ZIP_HEADER: &str = "x-minio-extract";
pub(super) const SNOWBALL_HEADER: &str = "x-amz-meta-snowball-auto-extract";
/// Separates the key of a ZIP archive from a path inside it.
const ZIP_MARKER: &str = ".zip/";

/// A MinIO extension that changes what an operation does.
#[derive(Debug, Clone, PartialEq, Eq)]
pub enum Extension {
    /// `DeleteBucket` or `DeleteObject` removes every version in the bucket, or at and below the
    /// key.
    ForceDelete,
    /// The body of `PutObject` is a tar archive, whose entries become objects.
    Snowball(SnowballOptions),
    /// `GetObject` or `HeadObject` reads the file with this path from the ZIP archive at its key.
    ZipMember(String),
    /// `ListObjectsV2` lists the files of the ZIP archive with this key.
    ZipListing(types::ObjectKey),
}

/// The `x-amz-meta-minio-snowball-*` headers.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct SnowballOptions {
    /// The folder to extract into. Empty for the root of the bucket.
    pub prefix: String,
    /// Whether directory entries are skipped instead of becoming empty objects.
    pub ignore_dirs: bool,
    /// Whether entries that are invalid or denied are skipped.
    pub ignore_errors: bool,
}

impl Extension {
    /// Returns the name for metrics.
    pub fn name(&self) -> &'static str {
        match self {
            Self::ForceDelete => "force-delete",
            Self::Snowball(_) => "snowball",
            Self::ZipMember(_) | Self::ZipListing(_) => "zip",
        }
    }

    /// Returns the extension that applies to `op`. For a ZIP member, changes the key of `op` to
    /// that of the archive, which is what policies must see.
    pub(super) fn parse(headers: &HeaderMap, op: &mut Op) -> Result<Option<Self>, S3Error> {
        let is_forced = || flag(headers, FORCE_DELETE_HEADER);
        Ok(match op {
            Op::DeleteBucket(_) if is_forced()? => Some(Self::ForceDelete),
            Op::DeleteObject(op)
                if op.version.is_none() && op.conditions.is_empty() && is_forced()? =>
            {
                Some(Self::ForceDelete)
            }
            Op::PutObject(_) if flag(headers, SNOWBALL_HEADER)? => {
                Some(Self::Snowball(SnowballOptions {
                    prefix: non_empty_header(headers, "x-amz-meta-minio-snowball-prefix")?
                        .unwrap_or_default(),
                    ignore_dirs: flag(headers, "x-amz-meta-minio-snowball-ignore-dirs")?,
                    ignore_errors: flag(headers, "x-amz-meta-minio-snowball-ignore-errors")?,
                }))
            }
            Op::GetObject(op) | Op::HeadObject(op) if flag(headers, ZIP_HEADER)? => {
                let Some((archive, member)) = split_zip_path(op.key.as_str()) else {
                    return Ok(None);
                };
                let member = member.to_owned();
                op.key = object_key(archive)?;
                Some(Self::ZipMember(member))
            }
            Op::ListObjectsV2(op) if flag(headers, ZIP_HEADER)? => {
                let archive =
                    split_zip_path(&op.scope.prefix).map(|(archive, _)| object_key(archive));
                archive.transpose()?.map(Self::ZipListing)
            }
            _ => None,
        })
    }
}

/// Returns the header of an extension that a request enables but `op` does not support.
pub(super) fn misplaced_header(
    headers: &HeaderMap,
    op: &Op,
    extension: Option<&Extension>,
) -> Result<Option<&'static str>, S3Error> {
    let zip_path = match op {
        Op::ListObjects(op) => Some(op.scope.prefix.as_str()),
        Op::ListObjectVersions(op) => Some(op.scope.prefix.as_str()),
        Op::CopyObject(op) => Some(op.source.key.as_str()),
        Op::UploadPartCopy(op) => Some(op.source.key.as_str()),
        // On an upload, the header only makes MinIO index the archive in advance.
        Op::PutObject(_) | Op::GetObject(_) | Op::HeadObject(_) => None,
        _ => op.key().map(types::ObjectKey::as_str),
    };
    let is_delete = matches!(op, Op::DeleteObject(_) | Op::DeleteObjects(_));
    let creates_object = matches!(op, Op::CopyObject(_) | Op::CreateMultipartUpload(_));
    for (name, is_misplaced) in [
        (FORCE_DELETE_HEADER, is_delete && extension.is_none()),
        (SNOWBALL_HEADER, creates_object),
        (
            ZIP_HEADER,
            zip_path.is_some_and(|path| path.contains(ZIP_MARKER)),
        ),
    ] {
        if is_misplaced && flag(headers, name)? {
            return Ok(Some(name));
        }
    }
    Ok(None)
}

/// Splits `a.zip/b` into the key of the archive and the path inside it.
fn split_zip_path(path: &str) -> Option<(&str, &str)> {
    let end = path.find(ZIP_MARKER)? + ZIP_MARKER.len();
    Some((&path[..end - 1], &path[end..]))
}

/// Parses a boolean header in the forms that MinIO accepts. A missing header is `false`.
pub(super) fn flag(headers: &HeaderMap, name: &str) -> Result<bool, S3Error> {
    let Some(text) = non_empty_header(headers, name)? else {
        return Ok(false);
    };
    match text.to_ascii_lowercase().as_str() {
        "true" | "t" | "1" => Ok(true),
        "false" | "f" | "0" => Ok(false),
        _ => Err(S3Error::invalid_argument(
            name,
            &text,
            "The value must be true or false.",
        )),
    }
}
