//! Describes the objects of the plain-file mode: a file, and perhaps its `fs.json`.

use std::collections::BTreeMap;
use std::sync::Arc;

use serde::Deserialize;

use crate::attributes::{Attributes, Subject};
use crate::content::{Storage, StoredPart};
use crate::error::Obstacle;
use crate::files::{DriveFiles, Entry, Layout, SYSTEM_BUCKET};
use crate::set::Found;
use crate::version::Version;

/// The ETag that MinIO reports, and can store, for a file that it did not write.
const PLACEHOLDER_ETAG: &str = "00000000000000000000000000000000-1";
const EMPTY_ETAG: &str = "d41d8cd98f00b204e9800998ecf8427e";

#[derive(Deserialize, Default)]
struct FsJson {
    meta: Option<BTreeMap<String, Option<String>>>,
    parts: Option<Vec<FsPart>>,
}

#[derive(Deserialize)]
struct FsPart {
    number: u32,
    size: u64,
    #[serde(rename = "actualSize", default)]
    actual_size: i64,
}

/// Returns the path of the directory that has the metadata for the object or directory `path`.
pub(crate) fn metadata_dir(path: &str) -> String {
    format!("{SYSTEM_BUCKET}/buckets/{path}")
}

/// Describes a key from its entry in the bucket, and the entry of its metadata directory.
pub(crate) fn describe(
    drive: &Arc<dyn DriveFiles>,
    subject: Subject<'_>,
    entry: &Entry,
    metadata: &Entry,
) -> Found {
    let mut found = Found::default();
    match (entry, subject.key.ends_with('/')) {
        (Entry::Failed(cause), _) => found.obstacle = Some(Obstacle::Damaged(cause.clone())),
        (
            Entry::Directory {
                has_children: true, ..
            },
            true,
        ) => found.has_children = true,
        (Entry::Directory { modified_nanos, .. }, true) => found.versions.push(Version {
            modified_nanos: *modified_nanos,
            etag: EMPTY_ETAG.to_owned(),
            ..Version::default()
        }),
        (
            Entry::File {
                size,
                modified_nanos,
            },
            false,
        ) => {
            let mut version = Version {
                modified_nanos: *modified_nanos,
                size: *size,
                stored_size: *size,
                ..Version::default()
            };
            match parse(metadata) {
                Ok(json) => describe_file(drive, subject, &json, &mut version),
                Err(cause) => {
                    let cause = format!("its fs.json cannot be read: {cause}");
                    version.obstacle = Some(Obstacle::Damaged(cause));
                }
            }
            found.versions.push(version);
        }
        _ => {}
    }
    found
}

fn parse(metadata: &Entry) -> Result<FsJson, String> {
    match metadata {
        Entry::Directory {
            metadata: Some(file),
            ..
        } if !file.is_empty() => serde_json::from_slice(file).map_err(|error| error.to_string()),
        Entry::Failed(cause) => Err(cause.clone()),
        _ => Ok(FsJson::default()),
    }
}

fn describe_file(
    drive: &Arc<dyn DriveFiles>,
    subject: Subject<'_>,
    json: &FsJson,
    version: &mut Version,
) {
    let fields = json.meta.iter().flatten().filter_map(|(name, value)| {
        let value = value
            .as_ref()
            .filter(|value| name != "etag" || *value != PLACEHOLDER_ETAG)?;
        Some((name.as_bytes(), value.as_bytes()))
    });
    let attributes = Attributes::new(fields);
    let listed = json.parts.iter().flatten().map(|part| StoredPart {
        number: part.number,
        size: part.actual_size.try_into().unwrap_or(0),
        stored_size: part.size,
        ..StoredPart::default()
    });
    let mut parts = Vec::from_iter(listed);
    let total = parts
        .iter()
        .fold(0, |total: u64, part| total.saturating_add(part.stored_size));
    // Other programs can replace the file. It is then served whole.
    if total != version.stored_size || parts.is_empty() {
        if attributes.is_transformed() && parts.len() > 1 {
            let cause = "the size of its file differs from that in its fs.json";
            version.obstacle = Some(Obstacle::Damaged(cause.to_owned()));
            return;
        }
        parts = vec![StoredPart {
            number: 1,
            stored_size: version.stored_size,
            ..StoredPart::default()
        }];
    }
    let path = format!(
        "{}/{}",
        subject.bucket,
        Layout::Plain.stored_name(subject.key)
    );
    attributes.describe(
        subject,
        parts,
        Storage::File(Arc::clone(drive), path),
        version,
    );
    // An ETag that counts other parts cannot be verified or kept.
    let count = version.etag.split_once('-').map(|(_, count)| count.parse());
    if count.is_some_and(|count| count != Ok(version.parts.len())) {
        version.etag.clear();
        version.parts.clear();
    }
}
