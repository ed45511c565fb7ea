//! Finds the disks below a file system, from sysfs, which a hung disk does not block.

use std::collections::BTreeSet;
use std::fs::{read_dir, read_to_string};
use std::path::Path;

use rustix::fs::{major, minor};

/// The most layers of partitions and device-mapper volumes that are followed.
const DEPTH_MAX: usize = 8;

/// Returns the ID of the running kernel, which all containers on a host share.
pub fn boot_id() -> Option<String> {
    let id = read_to_string("/proc/sys/kernel/random/boot_id").ok()?;
    Some(id.trim().to_owned()).filter(|id| !id.is_empty())
}

/// Returns the names of the disks that hold the file system `device`, or else its device number.
pub fn disk_names(device: u64) -> BTreeSet<String> {
    let number = format!("{}:{}", major(device), minor(device));
    resolve(&Path::new("/sys/dev/block").join(&number), DEPTH_MAX)
        .unwrap_or_else(|| [number].into())
}

fn resolve(device: &Path, depth: usize) -> Option<BTreeSet<String>> {
    let depth = depth.checked_sub(1)?;
    let device = device.canonicalize().ok()?;
    if device.join("partition").exists() {
        return resolve(device.parent()?, depth);
    }
    let mut disks = BTreeSet::new();
    // The members of an MD array are not followed, because the array may survive their failure.
    if device.join("dm").exists() {
        for member in read_dir(device.join("slaves")).ok()? {
            disks.extend(resolve(&member.ok()?.path(), depth)?);
        }
    }
    if disks.is_empty() {
        disks.insert(device.file_name()?.to_str()?.to_owned());
    }
    Some(disks)
}

#[cfg(test)]
mod tests {
    use std::fs::create_dir_all;
    use std::os::unix::fs::symlink;

    use super::*;

    #[test]
    fn follows_partitions_and_device_mapper_but_not_raid() {
        let sysfs = tempfile::tempdir().unwrap();
        let path = |name: &str| sysfs.path().join(name);
        for name in [
            "sda/sda1/partition",
            "sdb",
            "dm-0/dm",
            "dm-0/slaves",
            "md0/slaves",
        ] {
            create_dir_all(path(name)).unwrap();
        }
        symlink(path("sda/sda1"), path("dm-0/slaves/sda1")).unwrap();
        symlink(path("sdb"), path("dm-0/slaves/sdb")).unwrap();
        symlink(path("sdb"), path("md0/slaves/sdb")).unwrap();
        let disks = |name| Vec::from_iter(resolve(&path(name), DEPTH_MAX).unwrap());
        assert_eq!(disks("sda/sda1"), ["sda"]);
        assert_eq!(disks("dm-0"), ["sda", "sdb"]);
        assert_eq!(disks("md0"), ["md0"]);
        assert_eq!(Vec::from_iter(disk_names(7)), ["0:7"]);
    }
}
