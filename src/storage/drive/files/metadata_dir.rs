//! The metadata directory: an optional directory on a faster disk that holds the index runs and the
//! metadata KV of a node's drives (`docs/internals/drive-engine.md`).

use std::fs;
use std::io;
use std::path::{Path, PathBuf};

use types::{DeploymentId, DriveId};

use super::identity::DriveFormat;
use super::inspect::{self, PathState};
use super::{format, fs_util};

/// Maximum length of the directory's path in bytes. Escaped, it must fit in `sarsen.json`.
const MAX_PATH_LEN: usize = 512;
/// The entries of a drive's subdirectory.
const KV: &str = "kv";
const RUNS: &str = "runs";

/// A drive's durable reference to its subdirectory of the metadata directory.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct MetadataLink {
    /// The absolute path at which the metadata directory was last used.
    pub path: String,
    /// Whether that path was a mount point.
    pub mounted: bool,
    /// The ID of the KV engine in the subdirectory. A replacement gets a new one.
    pub id: DriveId,
}

/// The state of a drive's metadata, as far as it is known without opening the drive.
#[derive(Debug, Clone, PartialEq, Eq)]
pub enum MetadataState {
    /// The drive holds its own metadata.
    OnDrive,
    /// The metadata directory has the drive's subdirectory.
    Present,
    /// The metadata directory is in its usual place, but lacks the drive's subdirectory.
    Lost,
    /// The metadata may still exist, but cannot be used. Holds the cause and the remedy.
    Unavailable(String),
}

/// A node's metadata directory.
#[derive(Debug, Clone)]
pub struct MetadataDir {
    path: String,
    /// Whether the path was a mount point when the node started.
    was_mounted: bool,
    /// Whether a drive whose subdirectory is lost opens as rebuilding, which cannot be undone.
    /// Otherwise it fails to open, and stays unchanged.
    pub may_rebuild: bool,
}

impl MetadataDir {
    /// Examines the existing directory at `path` without writing. Blocks.
    ///
    /// # Errors
    ///
    /// Fails if there is no readable directory, or its path cannot be recorded.
    pub fn open(path: &Path) -> io::Result<Self> {
        let path: PathBuf = std::path::absolute(path)?.components().collect();
        let text = path.to_str().filter(|text| text.len() <= MAX_PATH_LEN);
        let text = text.ok_or_else(|| {
            io::Error::other(format!(
                "the path is not UTF-8 of at most {MAX_PATH_LEN} bytes"
            ))
        })?;
        Ok(Self {
            path: text.to_owned(),
            was_mounted: is_mount(&path)?,
            may_rebuild: false,
        })
    }

    /// Returns the directory's absolute path.
    pub fn path(&self) -> &Path {
        Path::new(&self.path)
    }

    /// Returns the directory of the engine that holds a drive's metadata KV.
    pub(crate) fn kv_path(&self, drive: DriveId) -> PathBuf {
        self.drive_path(drive).join(KV)
    }

    /// Returns the directory of a drive's index runs.
    pub(crate) fn runs_path(&self, drive: DriveId) -> PathBuf {
        self.drive_path(drive).join(RUNS)
    }

    fn drive_path(&self, drive: DriveId) -> PathBuf {
        self.path().join(drive.to_string())
    }

    /// Returns a link to the KV engine `id` in this directory. Fails if the directory or its mount
    /// has disappeared, so that nothing is created on the disk beneath.
    pub(crate) fn link_to(&self, id: DriveId) -> io::Result<MetadataLink> {
        let mounted = is_mount(self.path())?;
        if self.was_mounted && !mounted {
            return Err(io::Error::other("it is no longer mounted"));
        }
        let path = self.path.clone();
        Ok(MetadataLink { path, mounted, id })
    }

    /// Lists the drives that have a subdirectory. Blocks.
    ///
    /// # Errors
    ///
    /// Fails if the directory cannot be read.
    pub fn list_drives(&self) -> io::Result<Vec<DriveId>> {
        let names = fs_util::list_names(fs::File::open(self.path())?)?;
        let drives = names.iter().filter_map(|name| DriveId::parse(name).ok());
        Ok(drives.collect())
    }

    /// Removes the subdirectory of a drive that `deployment` no longer uses. Returns `false`, and
    /// removes nothing, unless the subdirectory names that deployment. Blocks.
    ///
    /// # Errors
    ///
    /// Fails on I/O errors, and if the drive is open.
    pub fn remove_obsolete(&self, deployment: DeploymentId, drive: DriveId) -> io::Result<bool> {
        match inspect::inspect(&self.kv_path(drive)) {
            PathState::Formatted(kv) if kv.identity.deployment == deployment => {
                self.remove(drive).map(|()| true)
            }
            _ => Ok(false),
        }
    }

    /// Removes a drive's subdirectory if it exists. Fails if the drive is open.
    pub(crate) fn remove(&self, drive: DriveId) -> io::Result<()> {
        let kv = inspect::open_root(&self.kv_path(drive)).ok();
        kv.iter().try_for_each(format::lock)?;
        // The runs go first: the rest is small, and proves the ownership after an interruption.
        for path in [self.runs_path(drive), self.drive_path(drive)] {
            match fs::remove_dir_all(path) {
                Err(error) if error.kind() == io::ErrorKind::NotFound => {}
                removed => removed?,
            }
        }
        Ok(())
    }
}

/// Finds a drive's metadata, given the node's metadata directory. Blocks, and does not write.
pub fn inspect_metadata(drive: &DriveFormat, dir: Option<&MetadataDir>) -> MetadataState {
    let Some(link) = &drive.metadata else {
        return MetadataState::OnDrive;
    };
    let Some(dir) = dir else {
        return MetadataState::Unavailable(format!(
            "the drive's index is in a metadata directory; start with --metadata-dir {}",
            link.path
        ));
    };
    let is_usual_path = link.path == dir.path;
    let kv_path = dir.kv_path(drive.identity.drive);
    let problem = match (is_mount(dir.path()), inspect::inspect(&kv_path)) {
        (Err(error), _) => format!("cannot be read ({error}); check its mount"),
        (Ok(false), _) if link.mounted && is_usual_path => "is not mounted; mount it".to_owned(),
        (_, PathState::Formatted(kv))
            if (kv.identity.deployment, kv.identity.drive)
                == (drive.identity.deployment, link.id) =>
        {
            return MetadataState::Present;
        }
        (_, PathState::Missing | PathState::Empty { .. }) if is_usual_path => {
            return MetadataState::Lost;
        }
        (_, PathState::Missing | PathState::Empty { .. }) => format!(
            "does not hold the drive's index; start with --metadata-dir {}",
            link.path
        ),
        (_, PathState::Formatted(_)) => {
            "holds an index that was replaced or belongs to another drive; mount the current one"
                .to_owned()
        }
        (_, PathState::ReadOnly(_)) => "is read-only; mount it for writing".to_owned(),
        (_, other) => format!("is unusable ({}: {other})", kv_path.display()),
    };
    MetadataState::Unavailable(format!("the metadata directory {} {problem}", dir.path))
}

/// Returns whether a directory is a mount point. Blocks on disk I/O.
///
/// # Errors
///
/// Fails if the directory cannot be opened.
pub fn is_mount(path: &Path) -> io::Result<bool> {
    let root = inspect::open_root(path).map_err(|found| io::Error::other(found.to_string()))?;
    Ok(inspect::is_mount(&root)?)
}
