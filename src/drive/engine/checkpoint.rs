//! The manifest, and what both background threads of a drive need.

use std::fs;
use std::io;
use std::path::{Path, PathBuf};
use std::sync::Arc;
use std::sync::atomic::Ordering;

use parking_lot::Mutex;
use types::{Epoch, Slot};

use super::log::LogPosition;
use super::manifest::{Manifest, ManifestStore};
use super::reserve::SpaceReserve;
use super::shared::Shared;
use super::tree::Tree;
use crate::api::Error;
use crate::index::{BlockCache, Run, RunId, RunMeta, RunWriter, copy_path};
use crate::os_error::from_io;

/// What the flusher and the tidier share.
pub(super) struct Checkpointer {
    pub(super) shared: Arc<Shared>,
    manifests: ManifestStore,
    runs_dir: PathBuf,
    cache: Arc<BlockCache>,
    /// What a full disk writes runs and manifests with.
    pub(super) reserve: SpaceReserve,
    checkpoint: Mutex<Checkpoint>,
}

/// What is durable in the manifests.
struct Checkpoint {
    current: Manifest,
    /// Where a start replays from if the newest manifest turns out damaged.
    previous_replay: LogPosition,
    /// Runs that the newest manifest does not list, and the first that did not.
    obsolete: Vec<(RunId, u64)>,
}

/// A change of what the manifest lists.
pub(super) struct ManifestUpdate<'u> {
    manifest: &'u mut Manifest,
    tree: &'u mut Tree,
}

impl ManifestUpdate<'_> {
    /// The manifest to be.
    pub(super) fn manifest(&mut self) -> &mut Manifest {
        self.manifest
    }

    /// The tree to be. Its tables belong to the committer; the oldest frozen one may be taken out.
    pub(super) fn tree(&mut self) -> &mut Tree {
        self.tree
    }
}

/// The directory of runs in an index directory.
pub(super) fn runs_directory(index: &Path) -> PathBuf {
    index.join("runs")
}

/// The path of a run.
pub(super) fn run_path(runs_dir: &Path, id: RunId) -> PathBuf {
    runs_dir.join(format!("{:016x}.run", id.0))
}

impl Checkpointer {
    pub(super) fn new(
        shared: Arc<Shared>,
        (manifests, runs_dir, reserve): (ManifestStore, PathBuf, SpaceReserve),
        cache: Arc<BlockCache>,
        current: Manifest,
    ) -> Self {
        let previous_replay = current.replay;
        let checkpoint = Checkpoint {
            current,
            // Of the manifest before it nothing is known: nothing is given up before the next.
            previous_replay: LogPosition {
                next_batch: 0,
                ..previous_replay
            },
            obsolete: Vec::new(),
        };
        Self {
            shared,
            manifests,
            runs_dir,
            cache,
            reserve,
            checkpoint: Mutex::new(checkpoint),
        }
    }

    /// The runs, newest first.
    pub(super) fn runs(&self) -> Vec<RunMeta> {
        self.checkpoint.lock().current.runs.clone()
    }

    /// The log before this place is needed by no start.
    pub(super) fn oldest_replay_position(&self) -> LogPosition {
        let checkpoint = self.checkpoint.lock();
        let (previous, current) = (checkpoint.previous_replay, checkpoint.current.replay);
        std::cmp::min_by_key(previous, current, |position| position.next_batch)
    }

    /// A number and path for a new run.
    pub(super) fn allocate_run(&self) -> (RunId, PathBuf) {
        let mut checkpoint = self.checkpoint.lock();
        let id = RunId(checkpoint.current.next_run);
        checkpoint.current.next_run += 1;
        (id, run_path(&self.runs_dir, id))
    }

    /// Creates the file of a new run, and its copy on a standalone drive.
    pub(super) fn create_run(&self, id: RunId, max_entries: u64) -> Result<RunWriter, Error> {
        let path = run_path(&self.runs_dir, id);
        let writer = RunWriter::create(&path, id, &self.shared.run_keys, max_entries)?;
        match self.shared.is_standalone() {
            true => writer.with_copy(&copy_path(&path)),
            false => Ok(writer),
        }
    }

    /// Removes the files of a run, ignoring errors.
    pub(super) fn remove_run(&self, id: RunId) {
        let path = run_path(&self.runs_dir, id);
        let _ = (fs::remove_file(copy_path(&path)), fs::remove_file(path));
    }

    /// Replaces the manifests if one of them is damaged.
    pub(super) fn repair_manifests(&self) -> Result<(), Error> {
        let checkpoint = self.checkpoint.lock();
        let is_damaged = self.manifests.has_damage();
        drop(checkpoint);
        if is_damaged {
            self.update(|_| {})?;
            self.shared.root.record_repair("index/MANIFEST");
        }
        Ok(())
    }

    /// Opens a run that was just written, its name made durable.
    pub(super) fn open_run(&self, path: &Path, meta: &RunMeta) -> Result<Arc<Run>, Error> {
        sync_directory(&self.runs_dir).map_err(|error| from_io(&error))?;
        Run::open(path, meta, &self.shared.run_keys, Arc::clone(&self.cache)).map(Arc::new)
    }

    /// Makes a change durable in a new manifest, and only then effective.
    pub(super) fn update(&self, change: impl FnOnce(&mut ManifestUpdate<'_>)) -> Result<(), Error> {
        let mut checkpoint = self.checkpoint.lock();
        let mut next = checkpoint.current.clone();
        let tree = self.shared.tree();
        let mut tree_next = Tree::clone(&tree);
        change(&mut ManifestUpdate {
            manifest: &mut next,
            tree: &mut tree_next,
        });
        next.generation += 1;
        next.rebuild_state = self.shared.health.rebuild_state();
        next.fences = self.fences();
        next.watermarks = self.shared.watermarks.read().clone();
        if let Err(error) = self.manifests.write(&next, &self.shared.failpoints) {
            self.discard_new_runs(&mut checkpoint, &next);
            return Err(from_io(&error));
        }
        if self.shared.is_standalone() {
            self.manifests.duplicate(&mut next, &self.shared.failpoints);
        }
        let removed = runs_only_in(&checkpoint.current, &next);
        let removed = removed.into_iter().map(|id| (id, next.generation));
        checkpoint.obsolete.extend(removed);
        checkpoint.previous_replay = checkpoint.current.replay;
        checkpoint.current = next;
        self.install(&tree, tree_next);
        self.remove_obsolete_runs(&mut checkpoint);
        Ok(())
    }

    /// Gives back the space of the new runs of a manifest that could not be written: the next try makes others. If it got as
    /// far as its name, a start may go by it until it is written again.
    fn discard_new_runs(&self, checkpoint: &mut Checkpoint, failed: &Manifest) {
        for id in runs_only_in(failed, &checkpoint.current) {
            if self.manifests.may_exist(failed.generation) {
                checkpoint.obsolete.push((id, failed.generation));
            } else {
                // One that cannot be removed now is removed at the next start.
                self.remove_run(id);
            }
        }
    }

    /// Puts the changed tree in place, with whatever the committer froze meanwhile.
    fn install(&self, before: &Tree, changed: Tree) {
        let flushed = before.frozen.len() - changed.frozen.len();
        self.shared.tasks.update(|tasks| {
            let mut tree = self.shared.tree.write();
            let mut next = Tree::clone(&tree);
            next.frozen.truncate(next.frozen.len() - flushed);
            next.runs = changed.runs;
            *tree = Arc::new(next);
            tasks.frozen.drain(..flushed);
        });
    }

    fn fences(&self) -> Vec<(Slot, Epoch)> {
        let fences = self
            .shared
            .fences
            .iter()
            .map(|fence| fence.load(Ordering::Acquire));
        (0..Slot::COUNT)
            .zip(fences)
            .filter(|(_, fence)| *fence > 0)
            .map(|(slot, fence)| (Slot::new(slot), Epoch::from_u64(fence)))
            .collect()
    }

    /// Removes runs that neither of the two newest manifests lists.
    fn remove_obsolete_runs(&self, checkpoint: &mut Checkpoint) {
        let generation = checkpoint.current.generation;
        checkpoint.obsolete.retain(|(id, since)| {
            if *since >= generation {
                return true;
            }
            // One that cannot be removed now is removed at the next start.
            self.remove_run(*id);
            false
        });
    }

    /// Ends the drive's service after an I/O error in the background, where it must.
    pub(super) fn handle_error(&self, operation: &str, error: &Error) {
        match error {
            Error::Full => {
                self.shared.health.set_full(true);
                // Whoever looks after a full drive may sleep.
                self.shared
                    .tasks
                    .update(|tasks| tasks.segments_changed = true);
            }
            Error::ReadOnly => self.shared.health.set_read_only(),
            Error::Io(_) | Error::Offline(_) => {
                self.shared
                    .health
                    .mark_failed(&format!("{operation}: {error}"));
            }
            other => tracing::error!(operation, error = %other, "drive upkeep failed"),
        }
    }
}

/// The runs that one manifest lists and another does not.
fn runs_only_in(manifest: &Manifest, other: &Manifest) -> Vec<RunId> {
    let ids = manifest.runs.iter().map(|run| run.id);
    ids.filter(|id| other.runs.iter().all(|run| run.id != *id))
        .collect()
}

/// Makes the names in a directory durable.
pub(super) fn sync_directory(path: &Path) -> io::Result<()> {
    fs::File::open(path)?.sync_all()
}
