//! Deletes MinIO's files from one drive. Every step blocks, and can be repeated after a crash.

use std::fs;
use std::io::{self, ErrorKind};
use std::path::{Path, PathBuf};

use maintenance::Progress;
use minio_drives::{SARSEN_DIR, SYSTEM_BUCKET};
use serde_json::{Value, json};
use types::BucketName;

const FORMAT_FILE: &str = "format.json";
/// The `format` of a freed drive. MinIO refuses a drive whose format it does not know, whereas it
/// would format one without the file, and serve whatever is left.
const FREED_FORMAT: &str = "freed-by-sarsen";
/// The `format` of a drive whose objects are plain files.
const PLAIN_FORMAT: &str = "fs";
/// The length of a UUID with hyphens, which names a directory of shards.
const UUID_LEN: usize = 36;

/// What `format.json` says about a drive. The default stands for a missing or damaged file.
#[derive(Default)]
pub(crate) struct Format {
    /// MinIO's deployment ID.
    deployment: String,
    pub(crate) is_plain: bool,
    pub(crate) is_freed: bool,
}

impl Format {
    pub(crate) fn read(drive: &Path) -> Self {
        let file = fs::read(drive.join(SYSTEM_BUCKET).join(FORMAT_FILE)).unwrap_or_default();
        let document: Value = serde_json::from_slice(&file).unwrap_or_default();
        Self {
            deployment: document["id"].as_str().unwrap_or_default().to_owned(),
            is_plain: document["format"] == PLAIN_FORMAT || document["plain"] == true,
            is_freed: document["format"] == FREED_FORMAT,
        }
    }
}

/// Returns the directories that can be buckets. Links are not followed.
pub(crate) fn bucket_directories(drive: &Path) -> io::Result<Vec<PathBuf>> {
    let mut directories = Vec::new();
    for entry in fs::read_dir(drive)? {
        let entry = entry?;
        let name = entry.file_name();
        let name = name.as_encoded_bytes();
        // This also excludes the snapshots and recycle bins of file servers.
        let is_bucket = !name.starts_with(b".")
            && name
                .iter()
                .all(|byte| byte.is_ascii_alphanumeric() || b"._-".contains(byte));
        if is_bucket && entry.file_type()?.is_dir() {
            directories.push(entry.path());
        }
    }
    Ok(directories)
}

/// Returns whether a directory inside a drive is itself the drive of some deployment.
pub(crate) fn is_nested_drive(directory: &Path) -> bool {
    let has = |name| directory.join(name).symlink_metadata().is_ok();
    has(SYSTEM_BUCKET) || has(SARSEN_DIR)
}

/// Makes MinIO refuse a drive, unless that is absent or belongs to another deployment than `source`.
pub(crate) fn disable(drive: &Path, source: &str) -> io::Result<()> {
    let format = Format::read(drive);
    if format.is_freed || !drive.join(SARSEN_DIR).is_dir() {
        return Ok(());
    }
    if !format.deployment.is_empty() && format.deployment != source {
        let drive = drive.display();
        tracing::warn!(%drive, "not freeing a drive of another MinIO deployment");
        return Ok(());
    }
    let system = drive.join(SYSTEM_BUCKET);
    fs::create_dir_all(&system)?;
    support::sync_parent(&system)?;
    let document = json!({ "version": "1", "format": FREED_FORMAT, "plain": format.is_plain });
    let text = document.to_string();
    support::write_atomic(&system.join(FORMAT_FILE), text.as_bytes(), 0o644)
}

/// Deletes the objects and the state of MinIO from a drive, if [`disable`] has marked it.
/// `progress` counts the files of objects.
pub(crate) fn delete(drive: &Path, progress: &Progress) -> io::Result<()> {
    let format = Format::read(drive);
    if !format.is_freed {
        return Ok(());
    }
    for bucket in bucket_directories(drive)? {
        let name = bucket.file_name().and_then(|name| name.to_str());
        // Only its place shows that a plain file is an object.
        if !format.is_plain || name.is_some_and(|name| BucketName::parse(name).is_ok()) {
            delete_objects(&bucket, &format, progress)?;
            remove_if_empty(&bucket)?;
        }
    }
    for entry in fs::read_dir(drive.join(SYSTEM_BUCKET))? {
        let entry = entry?;
        if entry.file_type()?.is_dir() {
            fs::remove_dir_all(entry.path())?;
        } else if entry.file_name() != FORMAT_FILE {
            fs::remove_file(entry.path())?;
        }
    }
    Ok(())
}

/// Deletes MinIO's files below `directory`. Other files stay, with the directories beside them.
fn delete_objects(directory: &Path, format: &Format, progress: &Progress) -> io::Result<()> {
    if is_nested_drive(directory) {
        let directory = directory.display();
        tracing::warn!(%directory, "not freeing a directory that looks like another drive");
        return Ok(());
    }
    let name = directory.file_name().unwrap_or_default();
    let has_shards =
        name.len() == UUID_LEN || name == "legacy" || directory.join("xl.json").exists();
    let is_object_file = |name: &str| match name.strip_prefix("part.") {
        Some(number) => has_shards && number.parse::<u32>().is_ok(),
        None => matches!(name, "xl.meta" | "xl.meta.bkp" | "xl.json"),
    };
    let (mut has_directories, mut has_other_files) = (false, false);
    for entry in fs::read_dir(directory)? {
        let entry = entry?;
        let kind = entry.file_type()?;
        let is_object = format.is_plain || entry.file_name().to_str().is_some_and(is_object_file);
        if kind.is_dir() {
            has_directories = true;
        } else if kind.is_file() && is_object {
            fs::remove_file(entry.path())?;
            progress.advance(1);
        } else {
            has_other_files = true;
        }
    }
    if !has_directories {
        return Ok(());
    }
    for entry in fs::read_dir(directory)? {
        let entry = entry?;
        if entry.file_type()?.is_dir() {
            let path = entry.path();
            let is_foreign = has_other_files && fs::read_dir(&path)?.next().is_none();
            if !is_foreign {
                delete_objects(&path, format, progress)?;
                remove_if_empty(&path)?;
            }
        }
    }
    Ok(())
}

fn remove_if_empty(directory: &Path) -> io::Result<()> {
    match fs::remove_dir(directory) {
        // A mount point is busy.
        Err(error)
            if matches!(
                error.kind(),
                ErrorKind::DirectoryNotEmpty | ErrorKind::ResourceBusy
            ) =>
        {
            Ok(())
        }
        result => result,
    }
}
