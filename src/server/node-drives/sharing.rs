//! Finds drives that share a file system or a disk. Only reports use this; quorums count drives.

use std::collections::{BTreeMap, BTreeSet};

use drive::LocalDrive;
use health::LayoutRows;
use membership::{DriveBacking, NodeDriveStatus};
use server_host::disks::{boot_id, disk_names};
use types::{DriveNumber, NodeId};

/// The most disks that are reported for one drive, to keep gossip messages small.
const DISKS_MAX: usize = 16;

/// A drive's equal part of its file system.
#[derive(Debug, Clone, Copy, Default, PartialEq, Eq)]
pub struct SpaceShare {
    /// The size in bytes.
    pub total: u64,
    /// The free bytes.
    pub free: u64,
    /// The number of drives on the file system.
    pub drives: u64,
}

/// A disk that holds several drives.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct SharedDisk {
    /// The kernel's name for it.
    pub name: String,
    /// The drive numbers, in order.
    pub drives: Vec<DriveNumber>,
    /// The most shards that one object has on the disk.
    pub shards: usize,
}

pub(crate) fn find_backing(drive: &LocalDrive, node: NodeId) -> DriveBacking {
    let names = |device| disk_names(device).into_iter().take(DISKS_MAX).collect();
    DriveBacking {
        host: boot_id().unwrap_or_else(|| node.to_string()),
        device: drive.device(),
        disks: names(drive.device()),
        metadata_disks: drive.metadata_device().map(names).unwrap_or_default(),
    }
}

/// Divides the space of each file system among its drives, so that sums count it once. Omits drives
/// of unknown size.
pub fn space_shares(drives: &[NodeDriveStatus]) -> BTreeMap<DriveNumber, SpaceShare> {
    let measured = || drives.iter().filter(|drive| drive.total > 0);
    let mut counts: BTreeMap<_, u64> = BTreeMap::new();
    for backing in measured().flat_map(|drive| &drive.backing) {
        *counts.entry((&backing.host, backing.device)).or_default() += 1;
    }
    let shares = measured().map(|drive| {
        let backing = drive.backing.as_ref();
        let count = backing.and_then(|backing| counts.get(&(&backing.host, backing.device)));
        let count = count.copied().unwrap_or(1);
        let share = SpaceShare {
            total: drive.total / count,
            free: drive.free / count,
            drives: count,
        };
        (drive.number, share)
    });
    shares.collect()
}

/// Returns the disks that hold more than one drive.
pub fn shared_disks(rows: &LayoutRows, drives: &[NodeDriveStatus]) -> Vec<SharedDisk> {
    group_by_disk(rows, drives, |backing| backing.disks.iter().collect())
}

/// Returns the disks that hold the metadata of more than one drive.
pub fn shared_metadata_disks(rows: &LayoutRows, drives: &[NodeDriveStatus]) -> Vec<SharedDisk> {
    group_by_disk(rows, drives, |backing| {
        backing.metadata_disks.iter().collect()
    })
}

fn group_by_disk(
    rows: &LayoutRows,
    drives: &[NodeDriveStatus],
    disks_of: fn(&DriveBacking) -> BTreeSet<&String>,
) -> Vec<SharedDisk> {
    let mut disks: BTreeMap<_, Vec<DriveNumber>> = BTreeMap::new();
    for drive in drives {
        let Some(backing) = &drive.backing else {
            continue;
        };
        for name in disks_of(backing) {
            disks
                .entry((&backing.host, name))
                .or_default()
                .push(drive.number);
        }
    }
    disks
        .into_iter()
        .filter(|(_, drives)| drives.len() > 1)
        .map(|((_, name), mut drives)| {
            drives.sort_unstable();
            SharedDisk {
                shards: rows.most_in_one_row(&drives),
                name: name.clone(),
                drives,
            }
        })
        .collect()
}

/// Returns the most drives that one erasure set loses when a disk fails, including the disk of a
/// metadata directory.
pub fn drives_per_disk(rows: &LayoutRows, drives: &[NodeDriveStatus]) -> usize {
    let disks = group_by_disk(rows, drives, |backing| {
        backing
            .disks
            .iter()
            .chain(&backing.metadata_disks)
            .collect()
    });
    let shards = disks.into_iter().map(|disk| disk.shards);
    shards.fold(1, usize::max)
}

#[cfg(test)]
mod tests {
    use super::*;

    fn rows() -> LayoutRows {
        LayoutRows::new(
            &layout::Layout::new(4, 2, (0..8).map(NodeId::new)),
            placement::ConfiguredParity::default(),
        )
    }

    #[test]
    fn partitions_share_a_disk_but_no_space_and_hosts_share_neither() {
        let drive = |number, host: &str, device| NodeDriveStatus {
            number: DriveNumber::new(number),
            total: 100,
            backing: Some(DriveBacking {
                host: host.to_owned(),
                device,
                disks: vec!["sda".to_owned()],
                metadata_disks: Vec::new(),
            }),
            ..NodeDriveStatus::default()
        };
        let drives = [
            drive(0, "a", 1),
            drive(4, "a", 1),
            drive(1, "a", 2),
            drive(2, "b", 1),
        ];
        let totals = space_shares(&drives).into_values().map(|share| share.total);
        assert_eq!(Vec::from_iter(totals), [50, 100, 100, 50]);
        let disks = shared_disks(&rows(), &drives)
            .into_iter()
            .map(|disk| disk.drives);
        assert_eq!(Vec::from_iter(disks), [[0, 1, 4].map(DriveNumber::new)]);
        assert_eq!(drives_per_disk(&rows(), &drives), 2);
        assert_eq!(drives_per_disk(&rows(), &drives[2..]), 1);
    }

    #[test]
    fn drives_on_separate_disks_share_the_disk_of_their_metadata() {
        let drives = [0, 1, 2].map(|number| NodeDriveStatus {
            number: DriveNumber::new(number),
            backing: Some(DriveBacking {
                disks: vec![format!("hdd{number}")],
                metadata_disks: vec!["ssd".to_owned()],
                ..DriveBacking::default()
            }),
            ..NodeDriveStatus::default()
        });
        assert_eq!(shared_disks(&rows(), &drives), []);
        assert_eq!(shared_metadata_disks(&rows(), &drives)[0].drives.len(), 3);
        assert_eq!(drives_per_disk(&rows(), &drives), 3);
    }
}
