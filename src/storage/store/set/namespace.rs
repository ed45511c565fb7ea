//! A namespace: its drives and rows, and the in-memory state that its erasure sets share.

use std::collections::{BTreeMap, BTreeSet, HashMap};
use std::sync::{Arc, OnceLock, Weak};

use drive::{CommitWatermark, Drive, RecordKey, WatermarkUpdate};
use erasure::Codec;

use layout::{Layout, PositionState};
use placement::{ConfiguredParity, StorageClasses};
use quorum::DriveMask;
use tokio::time::Instant;
use types::{DeploymentId, DriveNumber, Epoch, Geometry, NamespaceId, Slot, SlotMask};

use crate::counters::Counters;
use crate::encoding::buffers::InlineBudget;
use crate::encoding::md5::Md5Pool;
use crate::encoding::parallel::HandoffBudget;
use crate::protocol::partition::PartitionId;
use crate::record::data_ids::DataIdGenerator;
use crate::set::downloads::Downloads;
use crate::set::drives::Drives;
use crate::set::extra_parity::ExtraParity;
use crate::set::file_check::FullFileCheck;
use crate::set::heal_queue::HealQueue;
use crate::set::hedge::HedgeTimer;
use crate::set::leaseholder::{LastIssued, Lease, Leaseholder};
use crate::set::member::Member;
use crate::set::position::Position;
use crate::set::presumption::PresumptionDelay;
use crate::set::queue_hooks::QueueHooks;
use crate::set::rebuilt::RebuiltPosition;
use crate::set::repair_budget::RepairBudget;
use crate::set::rescan::RescanSlots;
use crate::set::rows::{Rows, Table};
use crate::set::services::StoreServices;
use crate::set::slow_heals::SlowHeals;
use crate::set::under_replicated::UnderReplicated;
use crate::set::unhealed::UnhealedKeys;
use crate::set::{BufferBudget, CommitSender, ErasureSet};

/// How many extents are copied on several threads at once.
const THREADED_COPIES_MAX: usize = 4;
/// The read-ahead memory per partition for verification. It must cover two windows on each of 16
/// drives.
const VERIFY_READ_AHEAD_MIB: usize = 32;
/// A drive stores the log positions of this many others.
const PEERS_PER_DRIVE: usize = 16;

/// The records that the rows of one width store.
pub(crate) struct Namespace {
    pub(crate) deployment: DeploymentId,
    /// The namespace's number in the deployment.
    pub(crate) id: NamespaceId,
    pub(crate) rows: Arc<Rows>,
    all_drives: Arc<Drives>,
    /// The drives, by number.
    members: parking_lot::Mutex<Vec<Arc<Member>>>,
    /// The positions of each slot.
    positions: Vec<OnceLock<Arc<[Position]>>>,
    /// The initial standard geometry. It may be outdated, so use it only for values that all
    /// geometries of the namespace share, or as a performance hint.
    pub(crate) standard: Geometry,
    default_parity: u8,
    /// The geometries of new objects.
    pub(crate) classes: parking_lot::RwLock<StorageClasses>,
    pub(crate) leaseholder: Leaseholder,
    pub(crate) md5: Arc<Md5Pool>,
    pub(crate) handoff_budget: HandoffBudget,
    pub(crate) inline_budget: InlineBudget,
    pub(crate) data_ids: DataIdGenerator,
    pub(crate) heal_queue: HealQueue,
    /// The event queue, which all namespaces share.
    pub(crate) queue: Arc<dyn QueueHooks>,
    pub(crate) under_replicated: UnderReplicated,
    pub(crate) unhealed: UnhealedKeys,
    pub(crate) extra_parity: parking_lot::Mutex<ExtraParity>,
    /// When each key first failed to move to another namespace because of damage.
    pub(crate) unmovable_since: parking_lot::Mutex<HashMap<Arc<RecordKey>, Instant>>,
    pub(crate) full_file_check: FullFileCheck,
    pub(crate) rescan: RescanSlots,
    pub(crate) rebuilt: parking_lot::Mutex<BTreeMap<(Slot, usize), RebuiltPosition>>,
    pub(super) slow_heals: SlowHeals,

    pub(crate) hedge: HedgeTimer,
    pub(crate) presumption_delay: PresumptionDelay,
    /// Read-ahead memory for repairs. Verification has its own budget, so that neither waits for
    /// the other.
    pub(crate) repair_budget: RepairBudget,
    pub(crate) verify_budget: BufferBudget,
    /// The resources of downloads, which all namespaces share.
    pub(crate) downloads: Arc<Downloads>,
    pub(crate) counters: Arc<Counters>,
    pub(crate) background_commits: CommitSender,
    pub(crate) services: Arc<StoreServices>,
    /// See [`layout::Previous::given_up`].
    pub(crate) given_up: parking_lot::RwLock<BTreeSet<DriveNumber>>,
    /// The other namespace of the running or last change of width.
    pub(crate) other: parking_lot::RwLock<Weak<Self>>,
    /// All relocating slots.
    pub(crate) relocating_slots: parking_lot::RwLock<SlotMask>,
    /// Admits the copies of extents that may process their shards on several threads.
    pub(crate) threaded_copies: tokio::sync::Semaphore,

    codecs: parking_lot::Mutex<Vec<Codec>>,
}

/// Resources that all namespaces of a store share.
pub(crate) struct SharedResources {
    pub(crate) deployment: DeploymentId,
    pub(crate) drives: Arc<Drives>,
    pub(crate) last_issued: Arc<LastIssued>,
    pub(crate) inline_budget: InlineBudget,
    pub(crate) queue: Arc<dyn QueueHooks>,
    pub(crate) downloads: Arc<Downloads>,
    pub(crate) md5: Arc<Md5Pool>,
    pub(crate) handoff_budget: HandoffBudget,
    pub(crate) counters: Arc<Counters>,
    pub(crate) services: Arc<StoreServices>,
}

/// Some slots of a namespace, which are scanned together.
#[derive(Clone)]
pub(crate) struct Partition {
    pub(crate) namespace: Arc<Namespace>,
    pub(crate) slots: SlotMask,
}

impl Partition {
    /// Returns the number of slots that are in any of `parts`.
    pub(crate) fn count_slots(parts: &[Self]) -> usize {
        parts
            .iter()
            .fold(SlotMask::default(), |all, part| all.or(part.slots))
            .len()
    }
}

impl From<&ErasureSet> for Partition {
    fn from(set: &ErasureSet) -> Self {
        Self {
            namespace: Arc::clone(&set.namespace),
            slots: set.slot.into(),
        }
    }
}

impl Namespace {
    /// Creates the namespace of a layout's rows.
    pub(crate) fn new(
        layout: &Layout,
        parity: ConfiguredParity,
        shared: &SharedResources,
        background_commits: CommitSender,
    ) -> Self {
        let (deployment, id) = (shared.deployment, layout.namespace);
        let member = |number| Arc::new(shared.drives.get(number).in_namespace(id));
        let members = Vec::from_iter(DriveNumber::all().take(layout.drives.len()).map(member));
        let classes = layout.classes(parity);
        let partitions = usize::from(layout.partitions);
        Self {
            deployment,
            id,
            rows: Arc::new(Rows::new(Table::new(
                layout,
                &members,
                shared.services.local_node,
                None,
            ))),
            all_drives: Arc::clone(&shared.drives),
            hedge: HedgeTimer::new(members.len()),
            members: parking_lot::Mutex::new(members),
            positions: (0..Slot::COUNT).map(|_| OnceLock::new()).collect(),
            given_up: parking_lot::RwLock::default(),
            other: parking_lot::RwLock::default(),
            relocating_slots: parking_lot::RwLock::default(),
            threaded_copies: tokio::sync::Semaphore::new(THREADED_COPIES_MAX),
            md5: Arc::clone(&shared.md5),
            handoff_budget: shared.handoff_budget.clone(),
            counters: Arc::clone(&shared.counters),
            inline_budget: shared.inline_budget.clone(),
            data_ids: DataIdGenerator::default(),
            heal_queue: HealQueue::default(),
            queue: Arc::clone(&shared.queue),
            under_replicated: UnderReplicated::default(),
            unhealed: UnhealedKeys::default(),
            extra_parity: parking_lot::Mutex::default(),
            unmovable_since: parking_lot::Mutex::default(),
            full_file_check: FullFileCheck::default(),
            rescan: RescanSlots::default(),
            rebuilt: parking_lot::Mutex::default(),
            slow_heals: SlowHeals::default(),
            presumption_delay: PresumptionDelay::default(),
            repair_budget: RepairBudget::new(shared.services.upload_pool.clone(), partitions),
            verify_budget: BufferBudget::new(VERIFY_READ_AHEAD_MIB * partitions),
            downloads: Arc::clone(&shared.downloads),
            background_commits,
            services: Arc::clone(&shared.services),
            standard: classes.standard,
            default_parity: layout.parity,
            classes: parking_lot::RwLock::new(classes),
            leaseholder: Leaseholder::new(deployment, Arc::clone(&shared.last_issued)),
            codecs: parking_lot::Mutex::new(Vec::new()),
        }
    }

    /// Sets the parity of new objects.
    pub(crate) fn set_parity(&self, parity: ConfiguredParity) {
        let width = u8::try_from(self.width()).unwrap_or(u8::MAX);
        *self.classes.write() = parity.classes(width, self.default_parity);
    }

    /// Returns the positions that must show that a relocating slot has nothing left here. Drives that
    /// were given up are omitted if a majority votes without them, which has every committed record.
    pub(crate) fn positions_to_empty(&self, slot: Slot) -> DriveMask {
        let (row, given_up) = (self.rows.row(slot), self.given_up.read());
        let kept = row.select(|_, member| !given_up.contains(&member.number));
        if kept.intersection(row.voters()).len() >= self.standard.write_quorum_min() {
            kept
        } else {
            DriveMask::all(self.width())
        }
    }

    /// Returns whether [`Self::positions_to_empty`] omits any. Heal needs all drives to remove what
    /// interrupted writes have left, so the relocation must not wait for that.
    pub(crate) fn has_given_up(&self, slot: Slot) -> bool {
        self.positions_to_empty(slot).len() < self.width()
    }

    /// Returns the erasure set of a slot.
    pub(crate) fn set(self: &Arc<Self>, slot: Slot) -> Arc<ErasureSet> {
        let position = |index| Position {
            rows: Arc::clone(&self.rows),
            slot,
            index,
        };
        let drives =
            self.positions[slot.index()].get_or_init(|| (0..self.width()).map(position).collect());
        Arc::new(ErasureSet {
            namespace: Arc::clone(self),
            slot,
            drives: Arc::clone(drives),
        })
    }

    /// Returns whether this process maintains queue entries on the drives.
    pub(crate) fn uses_queue(&self) -> bool {
        !self.services.queue_rules.is_empty()
    }

    /// Returns the number of positions in a row.
    pub(crate) fn width(&self) -> usize {
        self.standard.drives()
    }

    /// Returns the IDs of the namespace's partitions.
    pub(crate) fn partition_ids(&self) -> impl Iterator<Item = PartitionId> + use<> {
        let namespace = self.id;
        let indices = (0..).take(self.rows.table().partitions);
        indices.map(move |index| PartitionId { namespace, index })
    }

    /// Returns the partition with this index. Until positions move, it has the slots of one row.
    pub(crate) fn partition(self: &Arc<Self>, index: u16) -> Partition {
        let slots = SlotMask::all()
            .iter()
            .skip(index.into())
            .step_by(self.rows.table().partitions);
        self.part(slots.collect())
    }

    pub(crate) fn part(self: &Arc<Self>, slots: SlotMask) -> Partition {
        Partition {
            namespace: Arc::clone(self),
            slots,
        }
    }

    /// Returns the drive with this number. It is offline unless it has been attached.
    pub(crate) fn member(&self, number: DriveNumber) -> Arc<Member> {
        let mut members = self.members.lock();
        let new = (0..=number.as_u16())
            .map(DriveNumber::new)
            .skip(members.len());
        members
            .extend(new.map(|number| Arc::new(self.all_drives.get(number).in_namespace(self.id))));
        Arc::clone(&members[number.index()])
    }

    /// Sends all further requests to the drives that `layout` names.
    pub(crate) fn route_by(&self, layout: &Layout) {
        let members = Vec::from_iter(
            DriveNumber::all()
                .take(layout.drives.len())
                .map(|number| self.member(number)),
        );
        let table = Table::new(
            layout,
            &members,
            self.services.local_node,
            Some(&self.rows.table()),
        );
        let drives = table.holders().count();
        self.hedge.set_drive_count(drives);
        self.under_replicated.set_scale(drives / self.width());
        self.rows.replace(table);
    }

    /// Returns the number of offline drives that hold a position.
    pub(crate) fn offline_drives(&self) -> usize {
        self.rows
            .table()
            .holders()
            .filter(|holder| holder.member.is_offline())
            .count()
    }

    /// Returns the number of drives with a position that is offline or rebuilding.
    pub(crate) fn non_voting_drives(&self) -> usize {
        let table = self.rows.table();
        table.holders().filter(|holder| !holder.is_voting()).count()
    }

    /// Records the slots that have too few online drives for a leaseholder to complete a record.
    pub(crate) fn observe_majorities(&self) {
        let mut lacking = SlotMask::default();
        if 2 * self.non_voting_drives() >= self.width() {
            for (row, slots) in &self.rows.table().rows {
                let online = row
                    .select(|state, member| state != PositionState::Vacant && !member.is_offline());
                if online.len() <= self.width() / 2 {
                    lacking = lacking.or(*slots);
                }
            }
        }
        self.presumption_delay.observe(lacking);
    }

    /// Sends each drive the watermarks and floors of its slots, and the log positions of some peers.
    pub(crate) fn send_marks(&self, watermarks: &[CommitWatermark], floors: &[(Slot, Epoch)]) {
        let table = self.rows.table();
        let blocks = Vec::from_iter(table.drives.chunks(PEERS_PER_DRIVE));
        for (index, holder) in table.holders().enumerate() {
            let watermarks = Vec::from_iter(
                watermarks
                    .iter()
                    .copied()
                    .filter(|mark| holder.slots.contains(mark.slot)),
            );
            let floors = Vec::from_iter(
                floors
                    .iter()
                    .copied()
                    .filter(|(slot, _)| holder.slots.contains(*slot)),
            );
            if watermarks.is_empty() && floors.is_empty() {
                continue;
            }
            // The drives that store a block's positions are spread over the list, and so over nodes.
            let peers = blocks[(index + index / PEERS_PER_DRIVE) % blocks.len()].iter();
            let peer_positions = peers
                .map(|peer| (peer.member.number, peer.member.known_log_position()))
                .collect();
            holder.member.mark_committed(WatermarkUpdate {
                watermarks,
                floors,
                peer_positions,
            });
        }
    }

    /// Requests a heal scan that checks for every shard file instead of a sample.
    pub(crate) fn request_full_file_check(&self) {
        self.full_file_check.request();
        self.heal_queue.request_scan();
    }

    /// Returns the cached codec for a geometry.
    pub(crate) fn codec(&self, geometry: Geometry) -> Codec {
        let mut codecs = self.codecs.lock();
        if let Some(codec) = codecs.iter().find(|codec| codec.geometry() == geometry) {
            return codec.clone();
        }
        let codec = Codec::new(geometry);
        codecs.push(codec.clone());
        codec
    }

    /// Handles a drive's rejection of the lease's fence, after catching up with the cluster state.
    ///
    /// Returns the same lease with a higher fence if the cause was a drive admission, or `None` if
    /// the lease is lost.
    pub(crate) async fn handle_fenced(&self, lease: Lease) -> Option<Lease> {
        self.services.transport.catch_up().await;
        self.leaseholder.handle_fenced(lease)
    }
}
