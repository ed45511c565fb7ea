//! The installed binary, and the directory of staged and previous ones. All functions block.

use std::fs::{self, DirBuilder, File};
use std::io;
use std::os::unix::fs::{DirBuilderExt, MetadataExt};
use std::path::{Path, PathBuf};

use release::RUNNING_BINARY;
use rustix::fs::{Access, access, getxattr, statvfs};
use server_config::{Config, UpdateConfig};
use types::NodeId;

use crate::update::installer::request_install;

/// Space that staging leaves free, in bytes.
const FREE_SPACE_MIN: u64 = 16 << 20;

/// The installed binary, and the way to replace it.
#[derive(Debug, Clone)]
pub(crate) struct Installation {
    pub(crate) program: PathBuf,
    /// The socket of the installer, if this process cannot write to the binary.
    pub(crate) installer: Option<PathBuf>,
}

impl Installation {
    pub(crate) fn new(program: &Path, config: &UpdateConfig) -> Self {
        Self {
            program: program.to_owned(),
            installer: config.installer.clone().filter(|_| !is_writable(program)),
        }
    }

    /// Returns whether this process can replace the binary.
    pub(crate) fn is_replaceable(&self) -> bool {
        match &self.installer {
            Some(socket) => socket.exists(),
            None => is_writable(&self.program),
        }
    }

    /// Returns the store of a node. Several nodes on one machine may share the installed binary.
    pub(crate) fn store(&self, config: &Config, deployment: &str, node: NodeId) -> BinaryStore {
        match (&self.installer, &config.state_dir) {
            (Some(_), Some(state_dir)) => BinaryStore(state_dir.join("releases")),
            _ => BinaryStore::beside(&self.program, &format!("{deployment}-{node}")),
        }
    }

    /// Fails if the installed binary has file capabilities. A replacement would lack them, and only a
    /// privileged process can set them.
    pub(crate) fn check_capabilities(&self) -> io::Result<()> {
        let mut value = [0_u8; 64];
        if getxattr(&self.program, "security.capability", &mut value[..]).is_err() {
            return Ok(());
        }
        Err(io::Error::other(format!(
            "{} has file capabilities, which an update would lose; grant them with \
             `AmbientCapabilities=` instead, and remove them with `setcap -r`",
            self.program.display()
        )))
    }

    /// Atomically and durably makes a stored binary the installed one.
    pub(crate) fn install(&self, binary: &Path) -> io::Result<()> {
        self.check_capabilities()?;
        let Some(socket) = &self.installer else {
            return link_over(binary, &self.program);
        };
        request_install(socket, binary)?;
        // The unit may have been changed to start another file than the one that is replaced.
        if fs::read(binary)? != fs::read(&self.program)? {
            let program = self.program.display();
            return Err(io::Error::other(format!(
                "the installer does not manage {program}"
            )));
        }
        Ok(())
    }
}

/// One node's binaries, each stored as `VERSION/sarsen`. A file gets that name only when it is
/// complete, verified and synced.
#[derive(Debug, Clone)]
pub(crate) struct BinaryStore(PathBuf);

impl BinaryStore {
    /// Returns the store next to the installed binary, from which installing takes one rename.
    fn beside(program: &Path, owner: &str) -> Self {
        Self(program.with_file_name(".sarsen-releases").join(owner))
    }

    /// Creates a private store in `parent`, for a binary that is only checked.
    pub(crate) fn create_temporary(parent: &Path) -> io::Result<Self> {
        let suffix = getrandom::u64().map_err(|error| io::Error::other(error.to_string()))?;
        let root = parent.join(format!("sarsen-check-{suffix:016x}"));
        DirBuilder::new().mode(0o700).create(&root)?;
        Ok(Self(root))
    }

    pub(crate) fn root(&self) -> &Path {
        &self.0
    }

    /// Returns the path of a version's binary, which may not exist.
    pub(crate) fn path(&self, version: &str) -> io::Result<PathBuf> {
        if release::is_version(version) {
            Ok(self.0.join(version).join("sarsen"))
        } else {
            Err(io::Error::other(format!("{version:?} is not a version")))
        }
    }

    /// Checks that `size` bytes fit, and returns an unused path to pass to [`publish`] later.
    pub(crate) fn reserve(&self, version: &str, size: u64) -> io::Result<PathBuf> {
        let partial = self.path(version)?.with_extension("partial");
        DirBuilder::new()
            .recursive(true)
            .mode(0o700)
            .create(self.0.join(version))?;
        remove_if_present(&partial)?;
        let space = statvfs(&self.0)?;
        let free = space.f_bavail.saturating_mul(space.f_frsize);
        let needed = size.saturating_add(FREE_SPACE_MIN);
        if size > 0 && free < needed {
            let free = free >> 20;
            let needed = needed.div_ceil(1 << 20);
            return Err(io::Error::other(format!(
                "not enough disk space: {needed} MiB are needed and {free} MiB are free"
            )));
        }
        Ok(partial)
    }

    /// Stores the binary of this process, and returns its path.
    pub(crate) fn retain_running(&self, program: &Path) -> io::Result<PathBuf> {
        let path = self.path(release::VERSION)?;
        let running = fs::metadata(RUNNING_BINARY)?;
        let is_running = |path: &Path| {
            fs::metadata(path)
                .is_ok_and(|file| (file.dev(), file.ino()) == (running.dev(), running.ino()))
        };
        if is_running(&path) {
            return Ok(path);
        }
        let partial = self.reserve(release::VERSION, 0)?;
        // The installed file may have been replaced since this process started.
        if fs::hard_link(program, &partial).is_err() || !is_running(&partial) {
            fs::copy(
                RUNNING_BINARY,
                self.reserve(release::VERSION, running.len())?,
            )?;
        }
        publish(&partial)
    }

    /// Removes all versions except `keep`.
    pub(crate) fn prune(&self, keep: &[String]) -> io::Result<()> {
        for entry in fs::read_dir(&self.0).into_iter().flatten() {
            let entry = entry?;
            if !keep.iter().any(|version| entry.file_name() == **version) {
                fs::remove_dir_all(entry.path())?;
            }
        }
        Ok(())
    }
}

/// Durably gives a complete binary its final name and permissions, and returns the name.
pub(crate) fn publish(partial: &Path) -> io::Result<PathBuf> {
    let path = partial.with_extension("");
    let permissions = fs::metadata(RUNNING_BINARY)?.permissions();
    // A hard link to the running binary may belong to another user.
    if fs::metadata(partial)?.permissions() != permissions {
        fs::set_permissions(partial, permissions)?;
    }
    File::open(partial)?.sync_all()?;
    fs::rename(partial, &path)?;
    // The directories of the version, the node and the store may all be new.
    for directory in path.ancestors().skip(1).take(3) {
        File::open(directory)?.sync_all()?;
    }
    Ok(path)
}

/// Replaces `program` with a hard link, which needs no free space.
fn link_over(binary: &Path, program: &Path) -> io::Result<()> {
    let link = binary.with_extension("link");
    remove_if_present(&link)?;
    fs::hard_link(binary, &link)?;
    fs::rename(&link, program)?;
    // `rename` does nothing if both names already refer to the same file.
    remove_if_present(&link)?;
    File::open(program.with_file_name("."))?.sync_all()
}

fn is_writable(program: &Path) -> bool {
    program
        .ancestors()
        .take(2)
        .all(|path| access(path, Access::WRITE_OK).is_ok())
}

fn remove_if_present(path: &Path) -> io::Result<()> {
    match fs::remove_file(path) {
        Err(error) if error.kind() == io::ErrorKind::NotFound => Ok(()),
        result => result,
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn installed_binary_survives_repetition_and_pruning() {
        let directory = tempfile::tempdir().unwrap();
        let program = directory.path().join("sarsen");
        let store = BinaryStore::beside(&program, "node");
        for version in ["1.0.0", "2.0.0", "2.0.0"] {
            let partial = store.reserve(version, 5).unwrap();
            fs::write(&partial, version).unwrap();
            let binary = publish(&partial).unwrap();
            link_over(&binary, &program).unwrap();
            link_over(&binary, &program).unwrap();
        }
        store.prune(&["1.0.0".to_owned()]).unwrap();
        assert_eq!(fs::read(&program).unwrap(), b"2.0.0");
        assert_eq!(fs::read(store.path("1.0.0").unwrap()).unwrap(), b"1.0.0");
        assert!(!store.path("2.0.0").unwrap().exists());
        assert!(store.path("../..").is_err() && store.reserve("3.0.0", u64::MAX).is_err());
    }
}
