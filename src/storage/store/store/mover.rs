//! [`Mover`]: the work on this node's drives that a change of the layout needs.

use std::collections::{BTreeMap, BTreeSet};
use std::sync::Arc;
use std::sync::atomic::Ordering;
use std::time::Duration;

use bytes::Bytes;
use drive::{CopyRecord, Drive, MetaWrite, Status};
use futures_util::StreamExt;
use futures_util::future::BoxFuture;
use futures_util::stream::FuturesUnordered;
use layout::RowRef;
use tokio::time::timeout;
use types::{DriveNumber, Epoch, NamespaceId, Slot, SlotMask};

use crate::heal::rebuild::verified_positions;
use crate::set::drives::Drives;
use crate::set::namespace::Namespace;
use crate::transfer::purge::Purge;
use crate::transfer::{Route, Transfer, TransferKind};

const LAYOUT: CopyRecord<'_> = CopyRecord(b"store/layout");
/// The key of the retired namespaces that a drive has deleted. The value has one byte for each.
const PURGED_KEY: Bytes = Bytes::from_static(b"store/purged");
/// How long a further drive may take to store or return the layout, once one has done so.
const SAVE_TIMEOUT: Duration = Duration::from_millis(250);
const LOAD_TIMEOUT: Duration = Duration::from_secs(2);

/// The operations that move positions within one namespace. Created by
/// [`Store::mover`](crate::Store::mover).
#[derive(Clone)]
pub struct Mover {
    namespace: Arc<Namespace>,
    drives: Arc<Drives>,
}

impl Mover {
    pub(crate) fn new(namespace: &Arc<Namespace>, drives: &Arc<Drives>) -> Self {
        Self {
            namespace: Arc::clone(namespace),
            drives: Arc::clone(drives),
        }
    }

    /// Returns the namespace whose positions it moves.
    pub fn namespace(&self) -> NamespaceId {
        self.namespace.id
    }

    /// Returns the revision of the layout that this node's drives enforce.
    pub fn enforced_revision(&self) -> Epoch {
        self.drives.gate.revision()
    }

    /// Makes the drives reject requests until a layout of at least this revision is applied.
    pub fn require_revision(&self, revision: Epoch) {
        self.drives.gate.require_revision(revision);
    }

    /// Returns a drive's location for messages.
    pub fn endpoint(&self, drive: DriveNumber) -> String {
        self.namespace.member(drive).endpoint()
    }

    /// Returns the status of a drive.
    pub fn drive_status(&self, drive: DriveNumber) -> Status {
        self.namespace.member(drive).status()
    }

    /// Returns how many voting positions a row needs so that another can be rebuilt.
    pub fn rebuild_quorum(&self) -> usize {
        let geometry = self.namespace.classes.read().standard;
        geometry.data().max(geometry.read_quorum())
    }

    /// Stores an encoded layout on this node's drives. Returns whether any of them has it.
    pub fn save_layout(&self, encoded: Vec<u8>) -> BoxFuture<'_, bool> {
        Box::pin(async move {
            let encoded = Bytes::from(encoded);
            let drives = self.drives.all().into_iter();
            let writes = drives.map(|member| LAYOUT.write(&*member, encoded.clone()));
            !collect_successes(writes.collect(), SAVE_TIMEOUT)
                .await
                .is_empty()
        })
    }

    /// Returns the encoded layouts on this node's drives, or `None` if no drive responds.
    pub fn load_layouts(&self) -> BoxFuture<'_, Option<Vec<Bytes>>> {
        Box::pin(async move {
            let drives = self.drives.all().into_iter();
            let reads = drives.map(|member| LAYOUT.read(&*member));
            let found = collect_successes(reads.collect(), LOAD_TIMEOUT).await;
            (!found.is_empty()).then(|| found.into_iter().flatten().collect())
        })
    }

    /// Starts to record the changes to some slots on a local drive, in order to copy them. A drive can
    /// have one transfer at a time.
    pub fn transfer(
        &self,
        kind: TransferKind,
        source: DriveNumber,
        routes: BTreeMap<Slot, Route>,
    ) -> Transfer {
        Transfer::new(&self.namespace, kind, source, routes)
    }

    /// Creates the deletion of released slots of any namespace from a local drive.
    ///
    /// `fence` must not exceed the epoch of a cluster state in which the drive was released from all
    /// of them. A slot that has been moved back since is then protected by its higher fence.
    pub fn purge(
        &self,
        drive: DriveNumber,
        namespace: NamespaceId,
        slots: SlotMask,
        fence: Epoch,
    ) -> Option<Purge> {
        Some(Purge::new(
            self.namespace.deployment,
            self.drives.get(drive).unchecked(namespace).ok()?,
            slots,
            fence,
        ))
    }

    /// Returns the retired namespaces that a local drive has deleted, or `None` if it is offline.
    pub fn purged_namespaces(
        &self,
        drive: DriveNumber,
    ) -> BoxFuture<'_, Option<BTreeSet<NamespaceId>>> {
        Box::pin(async move {
            let found = self.drives.get(drive).meta_scan(PURGED_KEY).await.ok()?;
            Some(
                found
                    .into_iter()
                    .flat_map(|(_, value)| value)
                    .map(|stored| NamespaceId::new(stored.into()))
                    .collect(),
            )
        })
    }

    /// Stores the [`Self::purged_namespaces`] of a local drive. Returns `None` on failure.
    pub fn save_purged_namespaces(
        &self,
        drive: DriveNumber,
        purged: &BTreeSet<NamespaceId>,
    ) -> BoxFuture<'_, Option<()>> {
        let value = purged
            .iter()
            .filter_map(|namespace| u8::try_from(namespace.as_u16()).ok());
        let write = MetaWrite {
            key: PURGED_KEY,
            value: Some(value.collect()),
        };
        Box::pin(async move { self.drives.get(drive).meta_write(vec![write]).await.ok() })
    }

    /// Returns the admission epoch at which a local drive last purged its unassigned slots.
    ///
    /// The value is not persisted. It is 0 until this process completes a purge.
    pub fn purged_admission(&self, drive: DriveNumber) -> Epoch {
        let drive = self.drives.get(drive);
        Epoch::from_u64(drive.shared.purged_admission.load(Ordering::Acquire))
    }

    /// Sets the [`Self::purged_admission`] of a local drive.
    pub fn set_purged_admission(&self, drive: DriveNumber, epoch: Epoch) {
        let drive = self.drives.get(drive);
        drive
            .shared
            .purged_admission
            .store(epoch.as_u64(), Ordering::Release);
    }

    /// Returns this node's positions whose rebuild is complete, each with whether its slot has a
    /// version that could not be read.
    pub fn rebuilt_positions(&self) -> Vec<(RowRef, bool)> {
        verified_positions(&self.namespace)
    }
}

/// Waits for one success, and then at most `limit` for each further response.
async fn collect_successes<T>(
    mut requests: FuturesUnordered<drive::DriveFuture<T>>,
    limit: Duration,
) -> Vec<T> {
    let mut successes = Vec::new();
    loop {
        let next = if successes.is_empty() {
            requests.next().await
        } else {
            timeout(limit, requests.next()).await.ok().flatten()
        };
        let Some(result) = next else { return successes };
        successes.extend(result.ok());
    }
}
