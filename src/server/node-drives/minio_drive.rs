//! Detects a drive directory inside a drive of MinIO.
//!
//! MinIO lists such a directory as an empty bucket, and deleting that bucket erases it. It ignores
//! top-level names that start with a dot, except for its own.

use std::path::{Component, Path, PathBuf};

const MINIO_SYSTEM_DIR: &str = ".minio.sys";
/// The directory of a MinIO drive in which Sarsen keeps its data.
pub const DATA_DIR: &str = ".sarsen-data";

/// Checks that MinIO cannot delete `path`, which need not exist. Blocks on disk I/O.
///
/// # Errors
///
/// Returns the cause and the remedy.
pub(crate) fn check_outside_minio(path: &Path) -> Result<(), String> {
    let Some(drive) = enclosing_minio_drive(path) else {
        return Ok(());
    };
    Err(format!(
        "is inside the MinIO drive {}, where MinIO can delete it; use {} instead, and if the \
         directory already holds data, rename it to that path first",
        drive.display(),
        drive.join(DATA_DIR).display()
    ))
}

fn enclosing_minio_drive(path: &Path) -> Option<PathBuf> {
    resolve(path)?.ancestors().find_map(|directory| {
        let parent = directory.parent()?;
        let name = directory.file_name()?;
        let is_ignored = name.as_encoded_bytes().starts_with(b".") && name != MINIO_SYSTEM_DIR;
        (!is_ignored && parent.join(MINIO_SYSTEM_DIR).exists()).then(|| parent.to_owned())
    })
}

/// Like [`Path::canonicalize`], but allows missing components.
fn resolve(path: &Path) -> Option<PathBuf> {
    let mut resolved = PathBuf::new();
    for component in std::path::absolute(path).ok()?.components() {
        if component == Component::ParentDir {
            resolved.pop();
        } else {
            resolved.push(component);
            resolved = resolved.canonicalize().unwrap_or(resolved);
        }
    }
    Some(resolved)
}

#[cfg(test)]
mod tests {
    use std::fs::create_dir_all;
    use std::os::unix::fs::symlink;

    use super::*;

    #[test]
    fn only_hidden_top_level_directories_of_a_minio_drive_are_accepted() {
        let home = tempfile::tempdir().unwrap();
        let drive = home.path().canonicalize().unwrap().join("minio");
        create_dir_all(drive.join(MINIO_SYSTEM_DIR)).unwrap();
        create_dir_all(drive.join("bucket")).unwrap();
        symlink("minio/bucket", home.path().join("link")).unwrap();
        symlink("bucket", drive.join(".link")).unwrap();
        let enclosing = |path| enclosing_minio_drive(&home.path().join(path));
        for path in [
            "minio/bucket",
            "minio/missing/1",
            "minio/bucket/.sarsen-data",
            "minio/.minio.sys/sarsen",
            "minio/.missing/../sarsen",
            "minio/.link",
            "link/1",
            "link/../sarsen",
        ] {
            assert_eq!(enclosing(path).as_ref(), Some(&drive), "{path}");
        }
        for path in ["minio/.sarsen-data", "minio/.a/1", "minio/../a", "minio2"] {
            assert_eq!(enclosing(path), None, "{path}");
        }
    }
}
