//! Detects file systems whose `fsync` cannot be relied on for durability.

use std::path::Path;

use rustix::fs::statfs;

const NETWORK: &str = "network file systems are not supported";
const MEMORY: &str = "an in-memory file system loses all data at shutdown; set SARSEN_DEV=on to allow it for \
     testing";

/// Which unsupported file systems are allowed for testing.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub enum FsPolicy {
    /// Allow none.
    Strict,
    /// Allow only in-memory ones, because MinIO's equivalent switch is also set in production.
    AllowMemory,
    /// Allow in-memory and network file systems.
    AllowAll,
}

impl FsPolicy {
    /// Returns whether the policy overrides a reason returned by [`unsupported_fs`].
    pub fn allows(self, reason: &str) -> bool {
        self == Self::AllowAll || self == Self::AllowMemory && reason == MEMORY
    }
}

/// Returns the reason if `path`, or its nearest existing ancestor, is on an unsupported file
/// system. The magic numbers are from statfs(2).
pub fn unsupported_fs(path: &Path) -> Option<&'static str> {
    let kind = path.ancestors().find_map(|path| statfs(path).ok())?.f_type;
    match kind {
        // tmpfs, ramfs
        0x0102_1994 | 0x8584_58f6 => Some(MEMORY),
        // NFS, SMB (three generations), Ceph, 9P
        0x6969 | 0x517b | 0xff53_4d42 | 0xfe53_4d42 | 0x00c3_6400 | 0x0102_1997 => Some(NETWORK),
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
}
