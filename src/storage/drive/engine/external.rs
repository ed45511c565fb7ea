//! Keeps a drive's index runs and its callers' metadata KV in the metadata directory.
//!
//! The manifests stay on the drive. They list the runs, so a lost or outdated directory shows as
//! missing runs. The KV is a second engine, whose log position the drive records in its own log.

use std::fs::{self, File};
use std::io::{self, Read};
use std::path::{Path, PathBuf};
use std::sync::Arc;
use std::sync::atomic::Ordering;

use bytes::Bytes;
use parking_lot::Mutex;
use tokio::sync::oneshot;
use types::{DriveId, DriveNumber};

use super::checkpoint::{runs_directory, sync_directory};
use super::compactor::run_job;
use super::entry::RebuildState;
use super::local::LocalDrive;
use super::options::{Limits, Options};
use super::queue::Job;
use super::shared::EngineState;
use crate::api::{Error, Identity, MetaWrite};
use crate::files::{
    DriveFormat, DriveRoot, MetadataDir, MetadataLink, MetadataState, MountMode, format,
    inspect_metadata,
};
use crate::os_error::from_io;

/// The offline reason of a drive whose KV engine has discarded damaged records.
pub(super) const DAMAGED: &str = "the metadata directory is damaged";
/// The prefix of the engine's own keys in the metadata KV, which stay in the drive's index.
const INTERNAL_PREFIX: &[u8] = b"drive/";
/// The key of the log position that the KV engine is known to have reached.
const POSITION_KEY: &[u8] = b"drive/kv-position";
/// Bytes of a run that are copied between two syncs and progress reports.
const COPY_CHUNK_BYTES: u64 = 32 << 20;
/// Number of moved keys that one batch deletes from the drive.
const DELETIONS_PER_BATCH: usize = 1024;

/// The part of an open drive that is in the metadata directory.
pub(super) struct ExternalMetadata {
    /// The engine that serves `meta_write` and `meta_scan`.
    pub(super) kv: LocalDrive,
    /// The directory of the drive's runs.
    pub(super) runs: PathBuf,
    /// `None` until [`verify`] has compared the KV engine with the drive.
    recorded: Mutex<Option<RecordedPosition>>,
}

/// The last position of the KV engine that was submitted to the drive's log.
struct RecordedPosition {
    position: u64,
    /// The committer skips a write whose reply has no receiver.
    _reply: Option<oneshot::Receiver<Result<(), Error>>>,
}

impl ExternalMetadata {
    /// Opens a drive's subdirectory, or replaces a lost one if `options` allow that. Returns `None`
    /// if the drive holds its own metadata.
    pub(super) fn open(root: &DriveRoot, options: &Options) -> Result<Option<Self>, Error> {
        let formatted = root.drive_format();
        let dir = options.metadata_dir.as_ref();
        let state = inspect_metadata(formatted, dir);
        if let MetadataState::Unavailable(reason) = state {
            return Err(Error::Offline(reason.into()));
        }
        let Some((dir, link)) = dir.zip(formatted.metadata.as_deref()) else {
            return Ok(None);
        };
        let mut current = link_to(dir, link.id)?;
        if state == MetadataState::Lost {
            if !dir.may_rebuild {
                return Err(missing_index_error(dir.path()));
            }
            tracing::error!(metadata_dir = current.path, "the drive's index is lost");
            current.id = random_id()?;
            root.store_metadata_link(&current)?;
            format_kv(dir, formatted, current.id, options)?;
        } else if current != *link && root.access() == MountMode::Writable {
            match root.store_metadata_link(&current) {
                // A full drive must open, so that objects can be deleted.
                Ok(()) | Err(Error::Full) => {}
                Err(error) => return Err(error),
            }
        }
        // Only a move creates an engine that is complete although it has no files yet.
        let kv = open_kv(
            dir,
            formatted,
            current.id,
            RebuildState::Rebuilding,
            options,
        )?;
        Ok(Some(Self {
            kv,
            runs: dir.runs_path(formatted.identity.drive),
            recorded: Mutex::new(None),
        }))
    }

    /// Returns whether the KV engine is new or damaged, so that the drive is rebuilt in any case.
    /// Valid until [`verify`] has run.
    pub(super) fn is_replacement(&self) -> bool {
        self.kv.rebuild_state() == RebuildState::Rebuilding
    }

    /// Returns why the drive must be reopened, if it must. Performs no I/O.
    fn failure(&self) -> Option<String> {
        let health = &self.kv.shared.health;
        if health.is_failed() || health.is_read_only() {
            return health.check_write().err().as_ref().map(describe_error);
        }
        let is_damaged = health.rebuild_state() == RebuildState::Rebuilding;
        (is_damaged && self.recorded.lock().is_some()).then(|| DAMAGED.to_owned())
    }
}

impl EngineState {
    /// Takes the drive offline if its KV engine has failed or lost records. Reopening the drive
    /// then decides whether it needs a rebuild. Performs no I/O.
    pub(super) fn check_external(&self) -> Result<(), Error> {
        match self.external.as_ref().and_then(ExternalMetadata::failure) {
            None => Ok(()),
            Some(reason) => {
                self.health.mark_failed(&reason);
                Err(Error::Offline(reason.into()))
            }
        }
    }

    /// Checks that the paths of the drive and of its metadata still lead to the open directories.
    pub(super) fn check_attached(&self) -> Result<(), Error> {
        self.root.check_attached()?;
        self.kv_engine()
            .map_or(Ok(()), |kv| kv.shared.root.check_attached())
    }

    /// Returns the engine in the metadata directory, if the drive has one.
    pub(super) fn kv_engine(&self) -> Option<&LocalDrive> {
        self.external.as_ref().map(|external| &external.kv)
    }

    /// Returns whether the metadata directory is too full for the index to grow.
    pub(super) fn is_metadata_dir_full(&self) -> bool {
        self.kv_engine()
            .is_some_and(|kv| kv.shared.health.is_full())
    }

    /// Queues a write of the KV engine's position if it has advanced. Does not wait, so that no
    /// Raft write depends on the drive's disk.
    pub(super) fn record_kv_position(&self) {
        let Some(external) = &self.external else {
            return;
        };
        let position = external.kv.shared.position.load(Ordering::Acquire);
        if let Some(recorded) = &mut *external.recorded.lock()
            && recorded.position != position
        {
            let write = position_write(position);
            let (reply_tx, reply_rx) = oneshot::channel();
            self.queue.push(Job::Meta(vec![write], reply_tx));
            *recorded = RecordedPosition {
                position,
                _reply: Some(reply_rx),
            };
        }
    }
}

fn position_write(position: u64) -> MetaWrite {
    MetaWrite {
        key: Bytes::from_static(POSITION_KEY),
        value: Some(Bytes::copy_from_slice(&position.to_le_bytes())),
    }
}

/// Returns the error that keeps a drive offline if its index in `path` is missing or outdated.
pub(super) fn missing_index_error(path: &Path) -> Error {
    Error::Offline(Arc::from(format!(
        "the drive's index in {} is missing or outdated; mount the current one, or see \
         docs/deploy/sizing.md to rebuild the drive",
        path.display()
    )))
}

/// Returns the position of the KV engine that the drive has recorded, or `None` if it is unreadable.
fn recorded_position(shared: &EngineState) -> Result<Option<u64>, Error> {
    let decode = |value: &Bytes| Some(u64::from_le_bytes(*value.first_chunk()?));
    match shared.read_meta(POSITION_KEY) {
        Ok(found) => Ok(found.first().map_or(Some(0), |(_, value)| decode(value))),
        Err(Error::Corrupt(_)) => Ok(None),
        Err(error) => Err(error),
    }
}

/// Fails if the KV engine is intact but behind, as in an old copy of the metadata directory. Must
/// precede the first flush, whose run the current directory would lack.
pub(super) fn check_current(shared: &EngineState) -> Result<(), Error> {
    let Some(external) = shared.external.as_ref() else {
        return Ok(());
    };
    let position = external.kv.shared.position.load(Ordering::Acquire);
    if !external.is_replacement() && Some(position) < recorded_position(shared)? {
        return Err(missing_index_error(&external.runs));
    }
    Ok(())
}

/// Marks a newly opened drive as rebuilding if its KV engine is new or damaged, so that its Raft
/// records are not trusted. Must precede any use of the metadata KV.
pub(super) fn verify(shared: &EngineState) -> Result<(), Error> {
    let Some(external) = &shared.external else {
        return Ok(());
    };
    let kv = &external.kv;
    let mut position = recorded_position(shared)?;
    if position.is_none() || external.is_replacement() {
        tracing::error!(
            "the metadata directory has lost writes; the drive is excluded from the read quorum \
             until it is rebuilt"
        );
        // A read-only engine has no committer.
        shared.health.check_write()?;
        kv.shared.health.check_write()?;
        // The drive's state covers both engines, and is durable before the evidence is cleared.
        run_job(shared, |reply_tx| {
            Job::SetRebuildState(RebuildState::Rebuilding, reply_tx)
        })?;
        kv.record_admission(kv.losses());
        // The engine starts again at a lower position, which must not look like an old copy.
        position = Some(0);
        run_job(shared, |reply_tx| {
            Job::Meta(vec![position_write(0)], reply_tx)
        })?;
        run_job(&kv.shared, |reply_tx| {
            Job::SetRebuildState(RebuildState::InSync, reply_tx)
        })?;
    }
    *external.recorded.lock() = Some(RecordedPosition {
        position: position.unwrap_or(0),
        _reply: None,
    });
    if shared.health.check_write().is_ok()
        && let Err(error) = remove_originals(shared)
    {
        tracing::warn!(%error, "failed to remove the moved index from the drive");
    }
    Ok(())
}

/// Closes a drive and moves its runs and metadata KV to `dir`. The drive must then be reopened.
///
/// The change of `sarsen.json` commits the move. The originals apply until then, and the next
/// opening removes them afterwards.
pub(super) fn move_to(
    drive: &LocalDrive,
    dir: &MetadataDir,
    options: &Options,
) -> Result<(), Error> {
    drive.close();
    let shared = &drive.shared;
    shared.health.check_write()?;
    let link = link_to(dir, random_id()?)?;
    // An interrupted move may have left a partial copy.
    dir.remove(shared.drive).map_err(|error| from_io(&error))?;
    let copied = copy_kv(shared, dir, link.id, options).and_then(|()| {
        let target = dir.runs_path(shared.drive);
        copy_runs(&original_runs(shared), &target, options).map_err(|error| from_io(&error))
    });
    if copied.is_err() {
        // If this fails too, the next attempt removes the copy.
        let _ = dir.remove(shared.drive);
    }
    copied?;
    shared.root.store_metadata_link(&link)?;
    tracing::info!(metadata_dir = link.path, "moved the drive's index");
    Ok(())
}

fn copy_kv(
    shared: &EngineState,
    dir: &MetadataDir,
    id: DriveId,
    options: &Options,
) -> Result<(), Error> {
    let formatted = shared.root.drive_format();
    format_kv(dir, formatted, id, options)?;
    let kv = open_kv(dir, formatted, id, RebuildState::InSync, options)?;
    for (key, value) in read_caller_keys(shared)? {
        options.record_progress();
        let value = Some(value);
        run_job(&kv.shared, |reply_tx| {
            Job::Meta(vec![MetaWrite { key, value }], reply_tx)
        })?;
    }
    kv.abandon();
    Ok(())
}

fn copy_runs(source: &Path, target: &Path, options: &Options) -> io::Result<()> {
    fs::create_dir(target)?;
    for entry in fs::read_dir(source)? {
        let entry = entry?;
        if entry.path().is_dir() {
            continue;
        }
        let original = File::open(entry.path())?;
        let mut copy = File::create_new(target.join(entry.file_name()))?;
        copy.set_permissions(original.metadata()?.permissions())?;
        while io::copy(&mut (&original).take(COPY_CHUNK_BYTES), &mut copy)? > 0 {
            copy.sync_all()?;
            options.record_progress();
        }
    }
    sync_directory(target)?;
    target.parent().map_or(Ok(()), sync_directory)
}

/// Removes what a move has copied. The directory of the runs goes last, because it shows that this
/// work remains.
fn remove_originals(shared: &EngineState) -> Result<(), Error> {
    let runs = original_runs(shared);
    if !runs.exists() {
        return Ok(());
    }
    for entries in read_caller_keys(shared)?.chunks(DELETIONS_PER_BATCH) {
        let deletions = entries.iter().map(|(key, _)| MetaWrite {
            key: key.clone(),
            value: None,
        });
        run_job(shared, |reply_tx| Job::Meta(deletions.collect(), reply_tx))?;
    }
    fs::remove_dir_all(runs).map_err(|error| from_io(&error))
}

fn original_runs(shared: &EngineState) -> PathBuf {
    runs_directory(&shared.root.path().join("index"))
}

/// Returns the entries of the drive's own metadata KV that callers have written.
fn read_caller_keys(shared: &EngineState) -> Result<Vec<(Bytes, Bytes)>, Error> {
    let mut entries = shared.read_meta(&[])?;
    entries.retain(|(key, _)| !key.starts_with(INTERNAL_PREFIX));
    Ok(entries)
}

/// Returns the identity of a KV engine. Its number is in no layout, so that a node never takes it
/// for a drive.
fn kv_identity(drive: &DriveFormat, id: DriveId) -> Identity {
    Identity {
        deployment: drive.identity.deployment,
        drive: id,
        number: DriveNumber::new(u16::MAX),
    }
}

fn format_kv(
    dir: &MetadataDir,
    drive: &DriveFormat,
    id: DriveId,
    options: &Options,
) -> Result<(), Error> {
    let path = dir.kv_path(drive.identity.drive);
    let identity = kv_identity(drive, id);
    let formatted = format(&path, &identity, drive.standalone, &options.secret, None);
    formatted
        .map(drop)
        .map_err(|error| Error::Offline(error.to_string().into()))
}

fn open_kv(
    dir: &MetadataDir,
    drive: &DriveFormat,
    id: DriveId,
    initial_state: RebuildState,
    options: &Options,
) -> Result<LocalDrive, Error> {
    let options = Options {
        limits: Limits {
            cache_bytes: Limits::default().cache_bytes,
            read_threads: 1,
            ..options.limits.clone()
        },
        initial_state,
        progress: Arc::clone(&options.progress),
        ..Options::new(options.secret.clone())
    };
    let path = dir.kv_path(drive.identity.drive);
    LocalDrive::open(&path, &kv_identity(drive, id), &options)
        .map_err(|error| Error::Offline(describe_error(&error).into()))
}

/// Describes an error of the KV engine as the drive's offline reason.
fn describe_error(error: &Error) -> String {
    format!("metadata directory: {error}")
}

fn link_to(dir: &MetadataDir, id: DriveId) -> Result<MetadataLink, Error> {
    dir.link_to(id).map_err(|error| {
        let path = dir.path().display();
        Error::Offline(format!("the metadata directory {path} is unusable: {error}").into())
    })
}

fn random_id() -> Result<DriveId, Error> {
    let mut bytes = [0; 16];
    getrandom::fill(&mut bytes).map_err(|_| Error::Io(io::ErrorKind::Other))?;
    Ok(DriveId::from_bytes(bytes))
}
