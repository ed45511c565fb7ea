//! Changes which of a node's drives count for its mirror.
//!
//! The members are a record of the mirror. A change first copies all records to a majority of the
//! new members, and then writes that record to a majority of the old ones and of the new ones. A
//! start that can read either group therefore finds the change.
//!
//! Without a majority of the old members, the node abandons its copy instead.

use std::collections::BTreeSet;
use std::sync::Arc;
use std::time::Duration;

use bytes::Bytes;
use drive::{Drive, Identity, MetaWrite, Status};
use futures_util::future::BoxFuture;
use types::DriveNumber;

use super::catch_up::{INCOMPLETE_KEY, encrypted_write};
use super::{Mirror, PREFIX, RecordChange, SEQUENCE_GAP, record_key, scan_all, scan_within};
use crate::error::Error;
use crate::record_cipher::StateCipher;

pub(super) const MEMBERS_RECORD: &str = "drives";

type Drives = Vec<Arc<dyn Drive>>;

/// The numbers of the drives that store a node's copy of the cluster state. Until they are first
/// recorded, all of its drives are members.
#[derive(Debug, Clone, Default, PartialEq, Eq)]
pub struct MirrorMembers(Option<BTreeSet<DriveNumber>>);

impl MirrorMembers {
    /// Reads the newest record on a node's drives.
    pub fn read<'a>(drives: &'a [Arc<dyn Drive>], cipher: &'a StateCipher) -> BoxFuture<'a, Self> {
        Box::pin(async move {
            StoredMembers::load(&mut drives.to_vec(), cipher)
                .await
                .members
        })
    }

    /// Whether a drive is a member.
    pub fn contains(&self, drive: &Identity) -> bool {
        self.0
            .as_ref()
            .is_none_or(|members| members.contains(&drive.number))
    }

    fn new(drives: &[Arc<dyn Drive>]) -> Self {
        Self(Some(
            drives.iter().map(|drive| drive.identity().number).collect(),
        ))
    }

    pub(super) fn to_record(&self) -> Option<RecordChange> {
        self.0.as_ref().map(|members| RecordChange {
            name: MEMBERS_RECORD.to_owned(),
            content: serde_json::to_vec(members).ok(),
        })
    }
}

/// The members at startup.
pub(super) struct StoredMembers {
    pub(super) members: MirrorMembers,
    /// The sequence number of their record, which may be only on a former member.
    pub(super) sequence: u64,
    /// The members that were removed from the deployment before the mirror could leave them. They
    /// count as offline.
    pub(super) missing: usize,
}

impl StoredMembers {
    /// Reads the newest record, and reduces `drives` to the members.
    pub(super) async fn load(drives: &mut Drives, cipher: &StateCipher) -> Self {
        let key = record_key(MEMBERS_RECORD);
        let scans = scan_all(drives, &key).await;
        let records = scans.iter().flatten().flatten();
        let newest = records
            .filter_map(|(_, record)| cipher.decrypt(&key, record))
            .max();
        let (sequence, content) = newest.unwrap_or_default();
        let members = MirrorMembers(serde_json::from_slice(&content).unwrap_or_default());
        if !drives
            .iter()
            .any(|drive| members.contains(&drive.identity()))
        {
            // The other drives take over, and can never prove that their copy is current.
            return Self {
                members: MirrorMembers::new(drives),
                sequence,
                missing: drives.len() + 1,
            };
        }
        drives.retain(|drive| members.contains(&drive.identity()));
        let missing = members
            .0
            .as_ref()
            .map_or(0, BTreeSet::len)
            .saturating_sub(drives.len());
        Self {
            members,
            sequence,
            missing,
        }
    }
}

impl Mirror {
    /// Makes `drives` the members. The caller must prevent concurrent snapshot writes.
    pub(crate) async fn set_members(&mut self, drives: Drives) -> Result<(), Error> {
        let members = MirrorMembers::new(&drives);
        if members == self.members && self.is_sequence_reserved {
            return Ok(());
        }
        let record = Vec::from_iter(members.to_record());
        let current =
            MirrorMembers::new(&[&self.drives[..], self.pair.excluded.as_slice()].concat());
        if members == current {
            self.write(&record).await?;
            self.members = members;
            return Ok(());
        }
        // A start must find the old members if the new record reaches only a minority.
        self.write(current.to_record().as_slice()).await?;
        self.members = current;
        let scans = scan_within(&drives, PREFIX, Duration::ZERO).await;
        let mut intact = 0;
        for (drive, scan) in drives.iter().zip(scans) {
            let Ok(scan) = scan else { continue };
            let is_current = if self.members.contains(&drive.identity()) {
                self.recover_drive(drive.as_ref(), &scan).await
            } else {
                self.replace_copy(drive.as_ref(), &scan).await.is_ok()
            };
            intact +=
                usize::from(is_current && matches!(drive.status(), Status::Online | Status::Full));
        }
        if 2 * intact <= drives.len() {
            return Err(Error::TooFewDrives);
        }
        // If a write fails from here on, the next one first records the members in effect again.
        self.is_sequence_reserved = false;
        self.write_once(&Vec::from_iter(&record), &|_| true).await?;
        (self.drives, self.pair.excluded, self.members) = (drives, None, members);
        self.pair.is_position_due = true;
        self.write(&record).await
    }

    /// Gives up this copy, and makes `drives` the members of a new one, which the next start fetches
    /// from the peers as a new installation. `local` are all of the node's drives.
    ///
    /// Every later write fails, even if this returns an error. The caller must prevent concurrent
    /// snapshot writes.
    pub(crate) async fn abandon(&mut self, drives: Drives, mut local: Drives) -> Result<(), Error> {
        (self.drives, self.pair.excluded) = (Vec::new(), None);
        let stored = StoredMembers::load(&mut local, &self.cipher).await;
        self.sequence = self.sequence.max(stored.sequence) + SEQUENCE_GAP;
        let members = serde_json::to_vec(&MirrorMembers::new(&drives).0).unwrap_or_default();
        let key = record_key(MEMBERS_RECORD);
        let members = encrypted_write(&self.cipher, key, self.sequence, &members);
        let incomplete = MetaWrite {
            key: Bytes::from_static(INCOMPLETE_KEY),
            value: Some(Bytes::new()),
        };
        // The drives may lack acknowledged records, so all are marked before any counts as a member.
        for write in [incomplete, members.map_err(|_| Error::TooFewDrives)?] {
            for drive in &drives {
                let written = drive.meta_write(vec![write.clone()]).await;
                written.map_err(|_| Error::TooFewDrives)?;
            }
        }
        Ok(())
    }
}

#[cfg(test)]
mod tests {
    use drive::{Fault, MemoryDrive};

    use super::*;
    use crate::mirror::{MirrorScan, PeerFallback};

    struct Node(Vec<MemoryDrive>, StateCipher);

    impl Node {
        /// Returns seven drives, and a mirror on the first three.
        async fn new() -> (Self, Mirror) {
            let drives = (0..7).map(MemoryDrive::at).collect();
            let node = Self(
                drives,
                StateCipher::new(&crate::ClusterSecret::generate().unwrap()),
            );
            let (mut mirror, _) = Mirror::open(node.select(0b111), node.1.clone())
                .await
                .unwrap();
            write(&mut mirror, "old").await;
            (node, mirror)
        }

        fn select(&self, mask: u8) -> Drives {
            let drives = (0..).zip(&self.0).filter(|(at, _)| mask >> at & 1 == 1);
            drives
                .map(|(_, drive)| Arc::new(drive.clone()) as _)
                .collect()
        }

        fn attach(&self, mask: u8) {
            for (at, drive) in self.0.iter().enumerate() {
                if mask >> at & 1 == 1 {
                    drive.clear_fault(Fault::Offline);
                } else {
                    drive.inject_fault(Fault::Offline);
                }
            }
        }

        async fn read(&self, configured: u8) -> Option<Vec<u8>> {
            let (_, mut records) = Mirror::open(self.select(configured), self.1.clone())
                .await
                .ok()?;
            Some(records.remove("vote").unwrap_or_default())
        }

        /// Starts as a cluster node that has no recorded position. Returns its vote.
        async fn start(&self) -> Option<(Mirror, Vec<u8>)> {
            let scan = MirrorScan::read(
                self.select(0x7f),
                self.1.clone(),
                PeerFallback::Available,
                0,
            );
            let (mirror, mut records) = scan.await.ok()?.open().await.ok()?;
            Some((mirror, records.remove("vote").unwrap_or_default()))
        }
    }

    async fn write(mirror: &mut Mirror, content: &str) {
        let change = RecordChange {
            name: "vote".to_owned(),
            content: Some(content.into()),
        };
        mirror.write(&[change]).await.unwrap();
    }

    #[tokio::test]
    async fn start_after_a_change_needs_exactly_a_majority_of_the_new_members() {
        for members in [0b1_u8, 0b1_1111, 0b111_0000] {
            for online in 0..0x80 {
                let (node, mut mirror) = Node::new().await;
                mirror.set_members(node.select(members)).await.unwrap();
                write(&mut mirror, "new").await;
                node.attach(online);
                let has_majority = 2 * (online & members).count_ones() > members.count_ones();
                // Four drives that have never held a record look like a new node.
                let read = node
                    .read(0x7f)
                    .await
                    .filter(|_| online & (members | 0b111) != 0);
                assert_eq!(
                    read,
                    has_majority.then(|| b"new".to_vec()),
                    "{members:b} {online:b}"
                );
            }
        }
    }

    #[tokio::test]
    async fn change_needs_a_majority_of_the_old_and_of_the_new_members() {
        for online in [0b111_0001, 0b001_0111] {
            let (node, mut mirror) = Node::new().await;
            mirror.set_members(node.select(0b111)).await.unwrap();
            node.attach(online);
            assert!(mirror.set_members(node.select(0b111_0000)).await.is_err());
            node.attach(0b110);
            write(&mut mirror, "new").await;
            node.attach(0x7f);
            assert_eq!(node.read(0x7f).await.unwrap(), b"new");
        }
    }

    /// Drive 2 misses the last vote, and then becomes a member of the new copy.
    #[tokio::test]
    async fn start_after_an_abandoned_copy_never_returns_an_outdated_vote() {
        for members in [0b100_u8, 0b1100, 0b1_1100, 0b1000] {
            for online in 0..0x20 {
                let (node, mut mirror) = Node::new().await;
                mirror.set_members(node.select(0b111)).await.unwrap();
                node.attach(0b011);
                write(&mut mirror, "last").await;
                node.attach(0b111_1100);
                mirror
                    .abandon(node.select(members), node.select(0x7f))
                    .await
                    .unwrap();
                node.attach(0x7f);
                assert!(mirror.write(&[]).await.is_err());
                node.attach(online);
                let vote = node.start().await.map(|(_, vote)| vote);
                assert_ne!(vote.as_deref(), Some(&b"old"[..]), "{members:b} {online:b}");
                if online & members == members {
                    assert_eq!(vote, Some(Vec::new()), "{members:b} {online:b}");
                }
            }
        }
    }

    #[tokio::test]
    async fn returning_members_do_not_restore_an_abandoned_copy() {
        let (node, mut mirror) = Node::new().await;
        mirror.set_members(node.select(0b111)).await.unwrap();
        node.attach(0b1100);
        // A node that started without these drives does not know their sequence numbers.
        let mut detached = Mirror::without_drives(node.1.clone());
        detached
            .abandon(node.select(0b1100), node.select(0x7f))
            .await
            .unwrap();
        write(&mut node.start().await.unwrap().0, "new").await;
        node.attach(0x7f);
        assert_eq!(node.start().await.unwrap().1, b"new");
    }

    #[tokio::test]
    async fn removed_members_count_as_offline() {
        let (node, mut mirror) = Node::new().await;
        mirror.set_members(node.select(0b111)).await.unwrap();
        node.attach(0b011);
        write(&mut mirror, "new").await;
        node.attach(0x7f);
        assert_eq!(node.read(0b100).await, None);
        assert_eq!(node.read(0b110).await.unwrap(), b"new");
    }
}
