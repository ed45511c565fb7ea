//! The file in the state directory that holds the cluster secret.

use std::fs;
use std::io::{self, Write};
use std::os::unix::fs::MetadataExt;
use std::path::{Path, PathBuf};

use cluster_state::ClusterSecret;
use rustix::fs::{StatVfsMountFlags, statfs, statvfs};
use server_host::clock_ms;
use support::{AtomicFile, read_text_file, sync_parent};

pub(super) const FILE_NAME: &str = "cluster-secret";
/// The end of the name of a file that was moved aside.
const OLD_SUFFIX: &str = ".old";
/// The files by which Docker and Podman mark a container.
const CONTAINER_MARKERS: [&str; 2] = ["/.dockerenv", "/run/.containerenv"];

/// Reads a secret. Returns `None` if the file does not exist.
pub(super) fn read(path: &Path) -> io::Result<Option<ClusterSecret>> {
    let text = match read_text_file(path) {
        Err(error) if error.kind() == io::ErrorKind::NotFound => return Ok(None),
        text => text?,
    };
    let invalid = || io::Error::new(io::ErrorKind::InvalidData, "not 64 hexadecimal digits");
    ClusterSecret::parse(&text).ok_or_else(invalid).map(Some)
}

/// Returns the readable secrets in a directory: the current one, then those that were moved aside,
/// newest first.
pub(super) fn read_all(directory: &Path) -> Vec<ClusterSecret> {
    let entries = fs::read_dir(directory).into_iter().flatten().flatten();
    let mut names: Vec<String> = entries
        .filter_map(|entry| entry.file_name().into_string().ok())
        .filter(|name| name.starts_with(FILE_NAME) && name.ends_with(OLD_SUFFIX))
        .collect();
    names.sort_unstable();
    names.push(FILE_NAME.to_owned());
    let paths = names.iter().rev().map(|name| directory.join(name));
    paths.filter_map(|path| read(&path).ok()?).collect()
}

/// Durably makes `path` hold `secret`. A file with other contents is moved aside, because other
/// drives or backups may depend on it.
pub(super) fn store(path: &Path, secret: &ClusterSecret) -> io::Result<()> {
    let has_secret = || matches!(read(path), Ok(Some(stored)) if stored.bytes() == secret.bytes());
    let is_occupied = path.symlink_metadata().is_ok();
    if has_secret() {
        return Ok(());
    }
    let directory = std::path::absolute(path.parent().unwrap_or(path))?;
    let missing_dirs = directory.ancestors().take_while(|path| !path.exists());
    let missing_dirs = missing_dirs.count();
    fs::create_dir_all(&directory)?;
    let file = AtomicFile::create(path, 0o600)?;
    file.as_file().write_all(secret.to_hex().as_bytes())?;
    if is_occupied {
        let old = directory.join(format!("{FILE_NAME}.{}{OLD_SUFFIX}", clock_ms()));
        fs::rename(path, &old)?;
        tracing::warn!(path = %old.display(), "moved aside a file that does not hold the current cluster secret");
    }
    match file.commit_new() {
        // Nodes can share a state directory.
        Err(error) if error.kind() == io::ErrorKind::AlreadyExists && has_secret() => {}
        committed => committed?,
    }
    tracing::info!(path = %path.display(), "stored the cluster secret");
    directory
        .ancestors()
        .take(missing_dirs)
        .try_for_each(sync_parent)
}

/// Returns the kind of storage that `directory` is on, if a reboot or a new container empties it
/// while the drives remain.
pub(super) fn volatile_storage(directory: &Path, drives: &[PathBuf]) -> Option<&'static str> {
    let device = |path: &Path| {
        let path = std::path::absolute(path).ok()?;
        Some(
            path.ancestors()
                .find_map(|path| path.metadata().ok())?
                .dev(),
        )
    };
    let own_device = device(directory);
    // A read-only mount, such as a Kubernetes secret, is filled from elsewhere.
    let is_read_only =
        statvfs(directory).is_ok_and(|fs| fs.f_flag.contains(StatVfsMountFlags::RDONLY));
    if is_read_only || drives.iter().all(|drive| device(drive) == own_device) {
        return None;
    }
    let is_container = CONTAINER_MARKERS.iter().any(|it| Path::new(it).exists());
    // The magic numbers are from statfs(2).
    match statfs(directory).ok()?.f_type {
        0x0102_1994 | 0x8584_58f6 => Some("in memory"),
        0x794c_7630 => Some("on an overlay file system"),
        _ if is_container && own_device == device(Path::new("/")) => {
            Some("on the container's own file system")
        }
        _ => None,
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn another_secret_is_moved_aside_and_still_found() {
        let dir = tempfile::tempdir().unwrap();
        let directory = dir.path().join("new/state");
        for byte in [1, 2, 2] {
            let secret = ClusterSecret::from_bytes([byte; 32]);
            store(&directory.join(FILE_NAME), &secret).unwrap();
        }
        let found = read_all(&directory);
        assert_eq!(Vec::from_iter(found.iter().map(|it| it.bytes()[0])), [2, 1]);
    }

    #[test]
    fn memory_is_volatile_unless_the_drives_are_there_too() {
        let memory = Path::new("/dev/shm");
        assert_eq!(
            volatile_storage(memory, &["/proc/drive".into()]),
            Some("in memory")
        );
        assert_eq!(volatile_storage(memory, &[memory.join("drive")]), None);
    }
}
