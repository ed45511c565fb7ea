//! Startup recovery: loads the manifest, opens the runs and replays the log.

use std::collections::{BTreeMap, HashSet};
use std::fs;
use std::io;
use std::path::Path;
use std::sync::Arc;
use std::sync::atomic::{AtomicU64, Ordering};

use parking_lot::{Mutex, Once, RwLock};
use types::{Epoch, SequenceNumber, Slot};

use super::batch::{Batch, HEADER_LEN};
use super::checkpoint::{Checkpointer, run_path, runs_directory, sync_directory};
use super::committer::{CommitterInit, PruneQueue};
use super::entry::{self, Entry, RebuildState};
use super::external::{ExternalMetadata, check_current, missing_index_error};
use super::health::Health;
use super::index_value;
use super::keys;
use super::log::{LogPosition, LogWriter};
use super::log_gaps::LogGaps;
use super::log_record::{EncryptedRecord, FreedSpace};
use super::manifest::{LoadedManifest, Manifest, ManifestStore};
use super::options::{DamagePolicy, Options};
use super::pins::FilePins;
use super::queue_entries::decode_changes;
use super::replay::{ReplayOutcome, replay};
use super::reserve::SpaceReserve;
use super::scope::RecordScope;
use super::segment::{
    FIRST_BATCH_OFFSET, OpenSegment, Segment, Segments, TARGET_SPARES, WritePurpose,
};
use super::shared::{BackgroundTasks, EngineState, LogKeys};
use super::tree::Tree;
use super::watermarks::Watermarks;
use crate::api::{Error, Identity};
use crate::encryption::DriveKeys;
use crate::failpoint::Failpoints;
use crate::files::{DriveRoot, MountMode, ShardFiles};
use crate::index::{BlockCache, Memtable, Run, RunKeys, RunMeta, copy_path};
use crate::os_error::from_io;
use crate::record_key::RecordKey;

/// A recovered drive whose threads have not been started.
pub(super) struct RecoveredDrive {
    pub(super) shared: Arc<EngineState>,
    pub(super) checkpointer: Checkpointer,
    /// `None` on a read-only mount.
    pub(super) committer_init: Option<CommitterInit>,
    /// The damage found, if some of the drive's data may be lost.
    pub(super) damage: Option<&'static str>,
}

/// The manifest's state with the replayed batches applied.
struct RecoveryState {
    log_keys: LogKeys,
    run_keys: RunKeys,
    table: Memtable,
    fences: BTreeMap<Slot, Epoch>,
    max_seq: BTreeMap<Slot, SequenceNumber>,
    watermarks: Watermarks,
    rebuild_state: RebuildState,
    live_deltas: BTreeMap<u64, i128>,
    records: Vec<ReplayedRecord>,
    replay_bytes: u64,
}

/// A record found during replay.
struct ReplayedRecord {
    slot: Slot,
    seq: SequenceNumber,
    scope: RecordScope,
    /// Whether an earlier replayed entry has the same record key.
    has_earlier: bool,
}

/// The files of a drive, which recovery passes on to the engine.
struct OpenedFiles {
    root: DriveRoot,
    external: Option<ExternalMetadata>,
    shards: Arc<ShardFiles>,
    segments: Segments,
    reserve: SpaceReserve,
    runs: Vec<Arc<Run>>,
}

/// Opens the drive at `path`.
pub(super) fn open(
    path: &Path,
    expected: &Identity,
    options: &Options,
) -> Result<RecoveredDrive, Error> {
    let root = DriveRoot::open(path, expected)?;
    options.record_progress();
    let keys = root.drive_format().keys(&options.secret);
    let keys =
        keys.ok_or_else(|| Error::Offline("the drive is encrypted with another secret".into()))?;
    let external = ExternalMetadata::open(&root, options)?;
    let writable = is_writable(&root, options);
    let failpoints = options.failpoints.for_drive(expected.number);
    let shards = ShardFiles::open(&root, &keys)?.with_open_file_limit(options.limits.open_files);
    let shards = shards.with_buffers(options.limits.read_buffers.clone());
    let shards = Arc::new(shards.with_failpoints(failpoints.clone()));
    options.record_progress();
    let index = path.join("index");
    let runs = match &external {
        Some(external) => external.runs.clone(),
        None => runs_directory(&index),
    };
    // Read errors at startup are not treated as corruption. An offline drive can be retried,
    // whereas discarding unreadable data loses it permanently.
    let io = |error: io::Error| from_io(&error);
    let segments = open_log(&root, &index, &runs, options).map_err(io)?;
    let ids = segments.list(writable).map_err(io)?;
    options.record_progress();
    let mut manifests = ManifestStore::new(&index, &keys);
    manifests.is_duplicated = root.drive_format().standalone;
    let (mut manifest, mut damage) = load_manifest(&manifests, &ids, options)?;
    check_damage_policy(&root, options, damage)?;
    let reserve = SpaceReserve::open(&index);
    if writable && manifest.generation == 0 && damage.is_none() {
        // A new drive has no orphans.
        shards.finish_sweep(0);
    }
    if writable && (manifest.generation == 0 || damage.is_some()) {
        manifest.generation += 1;
        reserve.retry_if_full(|| manifests.write(&manifest, &failpoints).map_err(io))?;
    }
    if let Some(external) = &external {
        check_external_runs(external, &mut manifest)?;
    }
    let mut state = RecoveryState::from_manifest(&manifest, &keys);
    let cache = Arc::new(BlockCache::new(options.limits.cache_bytes));
    let opened_runs = open_runs(
        &runs,
        &mut manifest,
        &state.run_keys,
        &cache,
        &mut damage,
        options,
    )?;
    let ids = open_segments(&segments, &manifest, &ids, writable, options).map_err(io)?;
    let mut replayed = replay(
        &segments,
        expected.drive,
        &ids,
        manifest.replay,
        writable,
        |batch, segment, offset| {
            options.record_progress();
            state.apply(batch, segment, offset).is_some()
        },
    )
    .map_err(io)?;
    options.record_progress();
    let damage = damage.or(replayed.damage);
    check_damage_policy(&root, options, damage)?;
    let behind = skip_to_expected_position(&mut replayed.end.next_batch, options);
    // A replacement is always behind the drive that it replaces.
    let is_new = damage.is_none()
        && state.rebuild_state == RebuildState::Rebuilding
        && opened_runs.is_empty();
    let damage = state.apply_damage(damage.or(behind), is_new, options);
    if writable && manifests.is_duplicated && damage.is_none() {
        refresh_manifests(&root, &manifests, &mut manifest, &failpoints);
    }
    if writable {
        remove_unlisted_runs(&runs, &manifest).map_err(io)?;
    }
    let end = replayed.end;
    let active = prepare_active_segment(&segments, &reserve, replayed, writable).map_err(io)?;
    open_damaged_segments(&segments, &manifest, &ids).map_err(io)?;
    options.record_progress();
    state.update_live_bytes(&segments);
    let files = OpenedFiles {
        root,
        external,
        shards,
        segments,
        reserve,
        runs: opened_runs,
    };
    let shared = Arc::new(state.build_shared(expected, options, files, end));
    check_current(&shared)?;
    shared.discard_summaries_if_log_lost(&manifest);
    let is_damaged = damage.is_some();
    shared.tasks.with_state(|tasks| tasks.damaged = is_damaged);
    let committer_init = active.map(|active| state.into_committer_init(&shared, active, end));
    options.record_progress();
    super::usage::load(&shared, manifest.replay);
    LogGaps::load(&shared);
    let checkpointer = Checkpointer::new(Arc::clone(&shared), manifests, runs, cache, manifest);
    Ok(RecoveredDrive {
        shared,
        checkpointer,
        committer_init,
        damage,
    })
}

/// Continues the log after the position that the peers recorded. Returns the damage to report if it
/// ended earlier.
fn skip_to_expected_position(next_batch: &mut u64, options: &Options) -> Option<&'static str> {
    let is_behind = *next_batch <= options.expected_position;
    *next_batch = (*next_batch).max(options.expected_position + 1);
    is_behind.then_some("drive has lost acknowledged writes that its peers recorded")
}

fn is_writable(root: &DriveRoot, options: &Options) -> bool {
    root.access() == MountMode::Writable && options.on_damage != DamagePolicy::Inspect
}

/// Fails if opening would discard data that no other drive has, unless the caller allows that.
fn check_damage_policy(
    root: &DriveRoot,
    options: &Options,
    damage: Option<&str>,
) -> Result<(), Error> {
    let refuses = root.drive_format().standalone
        && options.on_damage == DamagePolicy::Refuse
        && !options.has_parity.load(Ordering::Relaxed);
    match damage.filter(|_| refuses) {
        None => Ok(()),
        Some(damage) => Err(Error::Offline(Arc::from(format!(
            "the drive is damaged beyond automatic repair ({damage}); `sarsen cluster-state \
             recover --accept-stale-drives` lists the affected objects and asks for confirmation \
             before it drops them"
        )))),
    }
}

/// Replaces the other retained manifest, which may be older or damaged, by a copy of this one.
fn refresh_manifests(
    root: &DriveRoot,
    manifests: &ManifestStore,
    manifest: &mut Manifest,
    failpoints: &Failpoints,
) {
    let was_damaged = manifests.has_damage();
    if manifests.duplicate(manifest, failpoints) && was_damaged {
        root.record_repair("index/MANIFEST");
    }
}

/// Creates the directories of the log and the runs, and opens the former.
fn open_log(
    root: &DriveRoot,
    index: &Path,
    runs: &Path,
    options: &Options,
) -> io::Result<Segments> {
    let log = index.join("log");
    let writable = is_writable(root, options);
    if writable {
        fs::create_dir_all(&log)?;
        fs::create_dir_all(runs)?;
        // A process that crashed may have left directory entries unsynced.
        let other_parent = runs.parent().filter(|parent| *parent != index);
        for directory in [index, &log, runs].into_iter().chain(other_parent) {
            sync_directory(directory)?;
        }
    }
    let mut segments = Segments::open(&log, root.drive_format().identity.drive, &options.limits)?;
    if root.drive_format().standalone {
        segments.enable_parity(writable);
    }
    Ok(segments)
}

/// Loads the manifest. If it is lost, returns an empty one and a description of the damage.
fn load_manifest(
    manifests: &ManifestStore,
    segments: &[u64],
    options: &Options,
) -> Result<(Manifest, Option<&'static str>), Error> {
    let fallback = |newest, damage| {
        let mut manifest = Manifest::empty(RebuildState::Rebuilding);
        manifest.generation = newest;
        // Only the log is left, so replay it from its first segment.
        manifest.replay.segment = segments.first().copied().unwrap_or(1);
        (manifest, Some(damage))
    };
    Ok(match manifests.load().map_err(|error| from_io(&error))? {
        LoadedManifest::Valid(manifest) => (*manifest, None),
        LoadedManifest::Damaged(newest) => fallback(newest, "all manifests are damaged"),
        LoadedManifest::Missing if segments.is_empty() => {
            (Manifest::empty(options.initial_state), None)
        }
        LoadedManifest::Missing => fallback(0, "the manifest is missing"),
    })
}

/// Fails if runs are missing from the metadata directory, unless its subdirectory was replaced.
///
/// An outdated copy may have been mounted by mistake, on all nodes at once.
fn check_external_runs(external: &ExternalMetadata, manifest: &mut Manifest) -> Result<(), Error> {
    let runs = &external.runs;
    let is_missing = |run: &&RunMeta| matches!(run_path(runs, run.id).try_exists(), Ok(false));
    let missing = manifest.runs.iter().filter(is_missing).count();
    if missing == 0 {
        return Ok(());
    }
    if !external.is_replacement() {
        return Err(missing_index_error(runs));
    }
    if missing == manifest.runs.len() {
        // No index entry refers to these segments now, so nothing else would make them garbage.
        manifest
            .segments
            .iter_mut()
            .for_each(|segment| segment.live = 0);
    }
    Ok(())
}

/// Opens the manifest's runs. Damaged or missing runs are removed from `manifest` and reported in
/// `damage`.
fn open_runs(
    directory: &Path,
    manifest: &mut Manifest,
    run_keys: &RunKeys,
    cache: &Arc<BlockCache>,
    damage: &mut Option<&'static str>,
    options: &Options,
) -> Result<Vec<Arc<Run>>, Error> {
    let mut runs = Vec::new();
    let mut lost = HashSet::new();
    for meta in &manifest.runs {
        options.record_progress();
        match Run::open(
            &run_path(directory, meta.id),
            meta,
            run_keys,
            Arc::clone(cache),
        ) {
            Ok(run) => runs.push(Arc::new(run)),
            Err(Error::Corrupt(reason)) => {
                *damage = damage.or(Some(reason));
                lost.insert(meta.id);
            }
            Err(Error::Io(io::ErrorKind::NotFound)) => {
                *damage = damage.or(Some("an index file is missing"));
                lost.insert(meta.id);
            }
            Err(error) => return Err(error),
        }
    }
    manifest.runs.retain(|run| !lost.contains(&run.id));
    Ok(runs)
}

/// Removes runs that an interrupted flush or merge left.
fn remove_unlisted_runs(directory: &Path, manifest: &Manifest) -> io::Result<()> {
    let listed: HashSet<_> = manifest
        .runs
        .iter()
        .map(|run| run_path(directory, run.id))
        .flat_map(|path| [copy_path(&path), path])
        .collect();
    for entry in fs::read_dir(directory)? {
        let path = entry?.path();
        if !listed.contains(&path) && !path.is_dir() {
            fs::remove_file(path)?;
        }
    }
    Ok(())
}

/// Opens the segments before the replay position, and returns the IDs of the rest.
///
/// A listed segment may be missing if it was garbage-collected after the manifest was written.
fn open_segments(
    segments: &Segments,
    manifest: &Manifest,
    ids: &[u64],
    writable: bool,
    options: &Options,
) -> io::Result<Vec<u64>> {
    let replay_start = manifest.replay.segment;
    let listed: BTreeMap<u64, _> = manifest
        .segments
        .iter()
        .map(|state| (state.id, state))
        .collect();
    for id in ids.iter().copied().filter(|id| *id < replay_start) {
        options.record_progress();
        match listed.get(&id) {
            Some(state) => segments.open_immutable(id, state.live, state.used, state.last_batch)?,
            // Garbage-collected, but not removed before the server stopped.
            None if writable => segments.remove(id)?,
            None => {}
        }
    }
    Ok(ids
        .iter()
        .copied()
        .filter(|id| *id >= replay_start)
        .collect())
}

/// Opens listed segments that replay skipped because of a damaged header, so that their records
/// stay readable.
fn open_damaged_segments(
    segments: &Segments,
    manifest: &Manifest,
    tail_ids: &[u64],
) -> io::Result<()> {
    let listed = manifest.segments.iter();
    for state in listed.filter(|state| tail_ids.contains(&state.id)) {
        if segments.get(state.id).is_none() {
            // `update_live_bytes` adds the live bytes later.
            segments.open_immutable(state.id, 0, state.used, state.last_batch)?;
            if let Some(segment) = segments.get(state.id) {
                segment.suspect.store(true, Ordering::Relaxed);
            }
        }
    }
    Ok(())
}

/// Prepares the active and spare segments. Returns the active segment and its append offset, or
/// `None` on a read-only mount.
fn prepare_active_segment(
    segments: &Segments,
    reserve: &SpaceReserve,
    replayed: ReplayOutcome,
    writable: bool,
) -> io::Result<Option<(OpenSegment, u32)>> {
    if let Some(active) = &replayed.active {
        segments.insert(Arc::clone(&active.segment));
    }
    if !writable {
        return Ok(None);
    }
    segments.adapt_to_load();
    replayed
        .spares
        .into_iter()
        .for_each(|spare| segments.adopt_spare(spare));
    let active = match replayed.active {
        Some(active) => Some((active, replayed.end.offset)),
        None => {
            segments.create_spares(1, 0)?;
            let first = segments.activate_spare(WritePurpose::Maintenance, 0, 0);
            first.map(|first| (first, FIRST_BATCH_OFFSET))
        }
    };
    let keep_free = segments
        .reserve_len()
        .saturating_sub(reserve.allocated_bytes());
    match segments.create_spares(TARGET_SPARES, keep_free) {
        // Open the drive anyway, so that deletions can free space.
        Err(error) if from_io(&error) == Error::Full => Ok(active),
        created => created.map(|()| active),
    }
}

impl RecoveryState {
    fn from_manifest(manifest: &Manifest, keys: &DriveKeys) -> Self {
        let mut live_deltas = BTreeMap::new();
        for segment in manifest
            .segments
            .iter()
            .filter(|segment| segment.id >= manifest.replay.segment)
        {
            live_deltas.insert(segment.id, i128::from(segment.live));
        }
        Self {
            log_keys: LogKeys::new(keys),
            run_keys: RunKeys::new(keys),
            table: Memtable::default(),
            fences: manifest.fences.iter().copied().collect(),
            max_seq: manifest.max_seq.iter().copied().collect(),
            watermarks: manifest.watermarks.clone(),
            rebuild_state: manifest.rebuild_state,
            live_deltas,
            records: Vec::new(),
            replay_bytes: 0,
        }
    }

    /// Applies a replayed batch. Returns `None` if an entry is malformed.
    fn apply(&mut self, batch: &Batch<'_>, segment: &Segment, offset: u32) -> Option<()> {
        self.replay_bytes += u64::from(batch.header.len);
        for (index, entry) in (0..).zip(&batch.header.peers) {
            self.watermarks.record_peer_entry(index, *entry);
        }
        let mut rest = batch.body;
        while !rest.is_empty() {
            let entry_offset =
                usize::try_from(offset).ok()? + HEADER_LEN + batch.body.len() - rest.len();
            let (entry, after) = entry::decode(rest)?;
            rest = after;
            match entry {
                Entry::Record(record) => {
                    self.apply_record(&record, segment.id, u32::try_from(entry_offset).ok()?)?
                }
                Entry::Fence(slot, epoch) => {
                    let fence = self.fences.entry(slot).or_default();
                    *fence = epoch.max(*fence);
                }
                Entry::Watermark(mark) => {
                    self.watermarks.advance(&mark);
                }
                Entry::Floor(slot, epoch) => {
                    self.watermarks.raise_floor(slot, epoch);
                }
                Entry::Drop { key, freed } => {
                    self.table
                        .insert(&self.log_keys.drops.decrypt_with_mac(key)?, None);
                    self.free(freed);
                }
                Entry::Meta { key, value } => {
                    let value = match value {
                        Some(encrypted) => Some(keys::meta_value(
                            &self.log_keys.values.decrypt_with_mac(encrypted)?,
                        )),
                        None => None,
                    };
                    self.table.insert(&keys::meta_key(key), value.as_deref());
                }
                Entry::Queue(encrypted) => {
                    let changes = self.log_keys.values.decrypt_with_mac(encrypted)?;
                    decode_changes(&changes, |key, value| self.table.insert(key, value))?;
                }
                Entry::RebuildState(rebuild_state) => self.rebuild_state = rebuild_state,
                Entry::File(data, generation) => {
                    let value = generation.map(keys::file_value);
                    self.table.insert(&keys::file_key(data), value.as_deref());
                }
            }
        }
        Some(())
    }

    fn apply_record(
        &mut self,
        encrypted: &EncryptedRecord<'_>,
        segment: u64,
        offset: u32,
    ) -> Option<()> {
        let record = encrypted.decrypt_unverified(&self.log_keys.records);
        let location = encrypted.location(segment, offset);
        let seq = record.seq();
        let (header, slot) =
            index_value::decode_header(record.header(), record.created_seq(), seq)?;
        let has_earlier = self.table.has_prefix(record.record_key());
        self.table.insert(
            &record.index_key(),
            Some(&index_value::encode_value(record.header(), location)),
        );
        *self.live_deltas.entry(segment).or_default() += i128::from(location.bytes());
        encrypted
            .replaces
            .into_iter()
            .for_each(|freed| self.free(freed));
        let max_seq = self.max_seq.entry(slot).or_default();
        *max_seq = seq.max(*max_seq);
        let record_key = Arc::new(RecordKey::from_bytes(record.record_key())?);
        self.records.push(ReplayedRecord {
            slot,
            seq,
            scope: RecordScope::of_record(&record_key, &header),
            has_earlier,
        });
        Some(())
    }

    fn free(&mut self, freed: FreedSpace) {
        *self.live_deltas.entry(freed.segment).or_default() -= i128::from(freed.bytes);
    }

    /// Applies the damage found at startup to the rebuild state, and returns the damage to report.
    fn apply_damage(
        &mut self,
        damage: Option<&'static str>,
        is_new: bool,
        options: &Options,
    ) -> Option<&'static str> {
        if options.on_damage == DamagePolicy::Inspect {
            // A read-only drive that is rebuilding would reject reads.
            let rebuild_state = std::mem::replace(&mut self.rebuild_state, RebuildState::InSync);
            let is_incomplete = rebuild_state == RebuildState::Rebuilding;
            return damage.or(is_incomplete.then_some("damaged metadata was discarded earlier"));
        }
        self.require_rebuild(damage?, is_new);
        // Force a flush even of an empty memtable, to move the replay position past the damage.
        self.replay_bytes = self.replay_bytes.max(1);
        damage
    }

    /// Excludes the drive from the read quorum until it is rebuilt, because it may have lost data.
    fn require_rebuild(&mut self, damage: &'static str, is_new: bool) {
        if is_new {
            tracing::info!("drive is new; it counts toward the read quorum after a rebuild");
        } else {
            tracing::error!(
                damage,
                "drive is damaged; excluded from the read quorum until it is rebuilt"
            );
        }
        self.rebuild_state = RebuildState::Rebuilding;
        // The watermarks refer to records that may be lost.
        self.watermarks.clear();
    }

    /// Builds the state that the drive's threads share.
    fn build_shared(
        &mut self,
        identity: &Identity,
        options: &Options,
        files: OpenedFiles,
        end: LogPosition,
    ) -> EngineState {
        let writable = is_writable(&files.root, options);
        let active = Arc::new(RwLock::new(std::mem::take(&mut self.table)));
        let tree = Tree {
            active,
            frozen: Vec::new(),
            runs: files.runs,
        };
        EngineState {
            drive: identity.drive,
            root: files.root,
            external: files.external,
            shards: files.shards,
            segments: Arc::new(files.segments),
            reserve: files.reserve,
            tree: RwLock::new(Arc::new(tree)),
            summaries: super::summaries::RunSummaries::default(),
            run_keys: self.run_keys.clone(),
            log_keys: self.log_keys.clone(),
            fences: RwLock::new(self.fences.clone()),
            watermarks: RwLock::new(self.watermarks.clone()),
            unsynced_watermarks: Mutex::default(),
            queue: super::queue::Queue::default(),
            scheduler: Arc::default(),
            prune_backlog: Mutex::default(),
            health: Health::new(self.rebuild_state, !writable, options.limits.max_timeouts),
            tasks: BackgroundTasks::default(),
            counters: super::stats::Counters::default(),
            usage: super::usage::UsageTracker::default(),
            failpoints: options.failpoints.for_drive(identity.number),
            has_parity: Arc::clone(&options.has_parity),
            position: AtomicU64::new(end.next_batch - 1),
            predecessor_position: AtomicU64::new(0),
            gaps: LogGaps::default(),
            peers: Mutex::new(*self.watermarks.peers()),
            obsolete_files: Mutex::default(),
            pending_discard: Default::default(),
            pins: FilePins::default(),
            log_loss_reported: Once::new(),
            file_loss_reported: Once::new(),
            batch_lock: Mutex::new(()),
        }
    }

    /// Adds the changes from replay to each segment's live byte count.
    fn update_live_bytes(&self, segments: &Segments) {
        for (id, change) in &self.live_deltas {
            if let Some(segment) = segments.get(*id) {
                let live = i128::from(segment.live.load(Ordering::Relaxed)) + change;
                segment
                    .live
                    .store(u64::try_from(live).unwrap_or(0), Ordering::Relaxed);
            }
        }
    }

    /// Builds the committer's initial state, and schedules the pruning of replayed keys.
    fn into_committer_init(
        self,
        shared: &Arc<EngineState>,
        active: (OpenSegment, u32),
        end: LogPosition,
    ) -> CommitterInit {
        let (active, offset) = active;
        let position = LogPosition {
            segment: active.id,
            offset,
            ..end
        };
        let mut prune_queue = PruneQueue::default();
        let mut to_prune = Vec::new();
        let tree = shared.tree();
        for ReplayedRecord {
            slot,
            seq,
            scope,
            has_earlier,
        } in self.records
        {
            let hash = shared.run_keys.filter_hash(scope.record_key.as_bytes());
            if !has_earlier && tree.is_absent_from_runs(hash) {
                continue;
            }
            if self.watermarks.covers(slot, seq) {
                to_prune.push(scope);
            } else {
                prune_queue.push(slot, seq, scope);
            }
        }
        let uncommitted = shared.shards.load_markers(end.next_batch);
        if !uncommitted.is_empty() {
            let (reply_tx, _) = tokio::sync::oneshot::channel();
            shared.queue.push(super::queue::Job::AddOrphanCandidates(
                uncommitted,
                reply_tx,
            ));
        }
        if !to_prune.is_empty() {
            shared.queue.push(super::queue::Job::Prune(to_prune));
        }
        let segments = Arc::clone(&shared.segments);
        CommitterInit {
            log: LogWriter::new(
                shared.drive,
                segments,
                active,
                position,
                shared.failpoints.clone(),
            ),
            fences: self.fences,
            max_seq: self.max_seq,
            watermarks: self.watermarks,
            prune_queue,
            replay_bytes: self.replay_bytes,
        }
    }
}
