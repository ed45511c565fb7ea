//! Requests to list, revert and delete lost and undecidable object versions.

use http::Method;
use s3_types::{Query, S3Error};
use types::{BucketId, ObjectKey, VersionId};

use crate::request::invalid_argument;

/// An operation on damaged versions.
#[derive(Debug, PartialEq, Eq)]
pub enum DamageOp {
    /// Lists one page of them.
    List(DamageFilter),
    /// Restores the previous version.
    Revert(DamageTarget),
    /// Deletes the version.
    Delete(DamageTarget),
}

/// The damaged versions to list.
#[derive(Debug, PartialEq, Eq)]
pub struct DamageFilter {
    /// The bucket, or `None` for all.
    pub bucket: Option<String>,
    /// The key prefix.
    pub prefix: String,
    /// The last key of the previous page.
    pub marker: Option<(BucketId, String)>,
}

/// The damaged version to revert or delete.
#[derive(Debug, PartialEq, Eq)]
pub struct DamageTarget {
    /// The bucket name.
    pub bucket: String,
    /// The object key.
    pub key: ObjectKey,
    /// May be `None` if only one version is damaged.
    pub version: Option<VersionId>,
    /// Whether to discard a version that offline drives may still restore.
    pub force: bool,
}

impl DamageOp {
    /// Returns `None` for other routes.
    pub(crate) fn parse(
        method: &Method,
        path: &str,
        query: &Query,
    ) -> Result<Option<Self>, S3Error> {
        let value = |name| query.value(name).filter(|value| !value.is_empty());
        let target = || {
            Some(DamageTarget {
                bucket: value("bucket")?.to_owned(),
                key: ObjectKey::parse(value("key")?).ok()?,
                version: value("versionId").map(VersionId::parse).transpose().ok()?,
                force: value("force") == Some("true"),
            })
        };
        let target = || {
            target().ok_or_else(|| invalid_argument("Specify a valid bucket, key and version ID."))
        };
        Ok(Some(match (method.as_str(), path) {
            ("GET", "damage/list") => Self::List(DamageFilter {
                bucket: value("bucket").map(str::to_owned),
                prefix: value("prefix").unwrap_or_default().to_owned(),
                marker: value("marker").map(parse_marker).transpose()?,
            }),
            ("POST", "damage/revert") => Self::Revert(target()?),
            ("POST", "damage/delete") => Self::Delete(target()?),
            _ => return Ok(None),
        }))
    }
}

fn parse_marker(marker: &str) -> Result<(BucketId, String), S3Error> {
    let parse =
        |(id, key): (&str, &str)| Some((BucketId::from_u64(id.parse().ok()?), key.to_owned()));
    marker
        .split_once('/')
        .and_then(parse)
        .ok_or_else(|| invalid_argument("The marker is invalid."))
}
