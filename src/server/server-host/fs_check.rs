//! Detects file systems that lack the durability or the space reservations that drives need.

use std::path::Path;

use rustix::fs::{FsWord, statfs};

const NETWORK: &str = "network file systems are not supported";
const MEMORY: &str = "an in-memory file system loses all data at shutdown; set SARSEN_DEV=on to allow it for \
     testing";

const FUSE: &str = "a FUSE file system may be remote or ignore fsync, and then loses acknowledged \
     writes; use a local disk with XFS or ext4";
const OVERLAY: &str = "an overlay file system, such as a container's writable layer, is deleted \
     with its container; mount a volume";
const COPY_ON_WRITE: &str = "ZFS and Btrfs need free space to overwrite a block, so deletes and \
     restarts can fail once other files fill the disk; keep free space, or use XFS or ext4";

/// Which unsupported file systems are allowed for testing.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub enum FsPolicy {
    /// Reject in-memory and network file systems. The others only cause a warning.
    Strict,
    /// Also allow in-memory ones, because MinIO's equivalent switch is also set in production.
    AllowMemory,
    /// Allow in-memory and network file systems.
    AllowAll,
}

impl FsPolicy {
    /// Returns whether the policy overrides a reason returned by [`unsupported_fs`].
    pub fn allows(self, reason: &str) -> bool {
        match reason {
            NETWORK => self == Self::AllowAll,
            MEMORY => self != Self::Strict,
            _ => true,
        }
    }

    /// Accepts the result of [`unsupported_fs`] for `path`, with a warning if it has a reason.
    ///
    /// # Errors
    ///
    /// Returns a reason that the policy does not allow.
    pub fn admit(self, path: &Path, reason: Option<&'static str>) -> Result<(), &'static str> {
        match reason {
            Some(reason) if !self.allows(reason) => return Err(reason),
            Some(reason) => {
                // It is allowed already, so the advice on how to allow it is left out.
                let reason = reason
                    .split_once("; set ")
                    .map_or(reason, |(cause, _)| cause);
                tracing::warn!(path = %path.display(), reason, "file system is not supported")
            }
            None => {}
        }
        Ok(())
    }
}

/// Returns the reason if `path`, or its nearest existing ancestor, is on an unsupported file
/// system.
pub fn unsupported_fs(path: &Path) -> Option<&'static str> {
    classify(path.ancestors().find_map(|path| statfs(path).ok())?.f_type)
}

/// The magic numbers are from statfs(2) and OpenZFS.
fn classify(kind: FsWord) -> Option<&'static str> {
    match kind {
        // tmpfs, ramfs
        0x0102_1994 | 0x8584_58f6 => Some(MEMORY),
        // NFS, SMB (three generations), Ceph, 9P
        0x6969 | 0x517b | 0xff53_4d42 | 0xfe53_4d42 | 0x00c3_6400 | 0x0102_1997 => Some(NETWORK),
        // GlusterFS, sshfs, s3fs, ceph-fuse and virtiofs share this number with local ones.
        0x6573_5546 => Some(FUSE),
        0x794c_7630 => Some(OVERLAY),
        // ZFS, Btrfs
        0x2fc1_2fc1 | 0x9123_683e => Some(COPY_ON_WRITE),
        _ => None,
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn detects_in_memory_file_system() {
        assert_eq!(
            unsupported_fs(Path::new("/dev/shm/not/there/yet")),
            Some(MEMORY)
        );
        assert_eq!(unsupported_fs(Path::new("/proc")), None);
        assert!(FsPolicy::AllowMemory.allows(MEMORY) && !FsPolicy::AllowMemory.allows(NETWORK));
    }

    #[test]
    fn doubtful_file_systems_are_named_but_not_rejected() {
        for (kind, name) in [
            (0x6573_5546, "FUSE"),
            (0x794c_7630, "overlay"),
            (0x2fc1_2fc1, "ZFS"),
            (0x9123_683e, "Btrfs"),
        ] {
            let reason = classify(kind).unwrap();
            assert!(reason.contains(name) && FsPolicy::Strict.allows(reason));
        }
        let path = Path::new("/mnt");
        assert_eq!(FsPolicy::Strict.admit(path, classify(0x6969)), Err(NETWORK));
    }
}
