//! The checks that keep outdated requests from a drive (commit rule 12, moves).

use std::sync::OnceLock;
use std::sync::atomic::{AtomicU64, Ordering};

use drive::{Error, Fence, Scan};
use layout::Layout;
use types::{Epoch, NamespaceId, Slot};

const CLOSED_NAMESPACE: &str = "the request is for a layout that this node does not use";
const OUTDATED_LAYOUT: &str = "the layout in the cluster state is older than the one on the drives";

/// What requests to the drives must know of the layout.
///
/// A sender that passes these checks has the slot's current row. A drive therefore receives no
/// request for a slot that it has left, and never reports such a key as absent.
pub(crate) struct Gate {
    /// By namespace.
    namespaces: Vec<OnceLock<RowEpochs>>,
    /// A bit for each namespace that accepts requests.
    open: AtomicU64,
    /// The revision of the layout in use, and the highest that this node has seen.
    revision: AtomicU64,
    newest_revision: AtomicU64,
}

/// What requests to one namespace must know.
struct RowEpochs {
    /// The lowest fence and the membership index of each row.
    rows: Vec<(AtomicU64, AtomicU64)>,
    /// The highest of those membership indexes.
    membership: AtomicU64,
}

impl Default for Gate {
    fn default() -> Self {
        Self {
            namespaces: NamespaceId::all().map(|_| OnceLock::new()).collect(),
            open: AtomicU64::new(0),
            revision: AtomicU64::new(0),
            newest_revision: AtomicU64::new(0),
        }
    }
}

impl Gate {
    pub(crate) fn enforce(&self, layout: &Layout) {
        let previous = layout
            .previous
            .as_ref()
            .map(|previous| (previous.namespace, &previous.rows));
        let mut open = 0;
        for (namespace, rows) in previous
            .into_iter()
            .chain([(layout.namespace, &layout.rows)])
        {
            let epochs = self.namespaces[namespace.index()].get_or_init(|| RowEpochs {
                rows: (0..Slot::COUNT).map(|_| Default::default()).collect(),
                membership: AtomicU64::new(0),
            });
            for ((fence, membership), row) in epochs.rows.iter().zip(rows) {
                fence.fetch_max(row.fence.as_u64(), Ordering::SeqCst);
                membership.fetch_max(row.membership.as_u64(), Ordering::SeqCst);
                epochs
                    .membership
                    .fetch_max(row.membership.as_u64(), Ordering::SeqCst);
            }
            open |= 1 << namespace.index();
        }
        self.open.store(open, Ordering::SeqCst);
        self.revision
            .store(layout.revision.as_u64(), Ordering::SeqCst);
        self.require_revision(layout.revision);
    }

    /// Rejects requests for as long as the layout in use is older than `revision`.
    pub(crate) fn require_revision(&self, revision: Epoch) {
        self.newest_revision
            .fetch_max(revision.as_u64(), Ordering::SeqCst);
    }

    /// Starts to reject requests if `revision` is older than the layout in use.
    pub(crate) fn prepare(&self, revision: Epoch) {
        self.revision.fetch_min(revision.as_u64(), Ordering::SeqCst);
    }

    pub(crate) fn revision(&self) -> Epoch {
        Epoch::from_u64(self.revision.load(Ordering::SeqCst))
    }

    fn check(
        &self,
        namespace: NamespaceId,
        known: Epoch,
        required: impl FnOnce(&RowEpochs) -> &AtomicU64,
    ) -> Result<(), Error> {
        if self.newest_revision.load(Ordering::SeqCst) > self.revision().as_u64() {
            return Err(Error::Offline(OUTDATED_LAYOUT.into()));
        }
        let epochs = self
            .namespaces
            .get(namespace.index())
            .and_then(OnceLock::get)
            .filter(|_| self.open.load(Ordering::SeqCst) & (1 << namespace.index()) != 0)
            .ok_or_else(|| Error::Offline(CLOSED_NAMESPACE.into()))?;
        let stored = Epoch::from_u64(required(epochs).load(Ordering::SeqCst));
        if known < stored {
            Err(Error::Fenced { stored })
        } else {
            Ok(())
        }
    }

    pub(super) fn check_fence(&self, fence: Fence) -> Result<(), Error> {
        self.check(fence.slot.namespace(), fence.epoch, |epochs| {
            &epochs.rows[fence.slot.index()].0
        })
    }

    pub(super) fn check_read(&self, slot: Slot, membership: Epoch) -> Result<(), Error> {
        self.check(slot.namespace(), membership, |epochs| {
            &epochs.rows[slot.index()].1
        })
    }

    /// Returns the check for a qualified scan, which spans all rows of its namespace.
    pub(super) fn scan_check(scan: &Scan) -> impl Fn(&Self) -> Result<(), Error> + use<> {
        let membership = scan.membership;
        let namespace = NamespaceId::new(scan.prefix.first().copied().map_or(u16::MAX, u16::from));
        move |gate: &Self| gate.check(namespace, membership, |epochs| &epochs.membership)
    }
}
