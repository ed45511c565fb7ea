//! The free space of a file system, and when queues must stop using it.

use std::io;
use std::path::Path;

/// The most free space that queues leave to objects, in bytes.
const RESERVE_MAX: u64 = 100 << 30;

/// Returns whether less than a tenth of a file system is free, and less than 100 GiB.
pub fn is_nearly_full(free: u64, total: u64) -> bool {
    free < (total / 10).min(RESERVE_MAX)
}

/// Returns the size in bytes of the file system with `path` if it is nearly out of space or inodes.
/// Performs blocking I/O.
///
/// # Errors
///
/// Fails if `path` does not exist.
pub fn size_if_nearly_full(path: &Path) -> io::Result<Option<u64>> {
    let stats = rustix::fs::statvfs(path)?;
    let bytes = |blocks: u64| blocks.saturating_mul(stats.f_frsize);
    let total = bytes(stats.f_blocks);
    let is_low =
        is_nearly_full(bytes(stats.f_bavail), total) || stats.f_favail < stats.f_files / 10;
    Ok(is_low.then_some(total))
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn large_drive_keeps_a_fixed_reserve_and_an_unmeasured_one_none() {
        let cases = [(9, 100), (10, 100), (99, 20_000), (100, 20_000), (0, 0)];
        assert_eq!(
            cases.map(|(free, total)| is_nearly_full(free << 30, total << 30)),
            [true, false, true, false, false]
        );
    }
}
