//! Checkpoints: installs runs and writes manifests for the background threads.

use std::fs;
use std::io;
use std::path::{Path, PathBuf};
use std::sync::Arc;

use parking_lot::Mutex;

use super::log::LogPosition;
use super::manifest::{Manifest, ManifestStore};
use super::shared::EngineState;
use super::tree::Tree;
use crate::api::Error;
use crate::index::{BlockCache, Run, RunId, RunMeta, RunWriter, copy_path};
use crate::os_error::from_io;

/// Owns the manifest and the run files. Shared by the flusher, the compactor and the verifier.
pub(super) struct Checkpointer {
    pub(super) shared: Arc<EngineState>,
    manifests: ManifestStore,
    runs_dir: PathBuf,
    cache: Arc<BlockCache>,
    checkpoint: Mutex<Checkpoint>,
}

/// The state recorded in the retained manifests.
struct Checkpoint {
    current: Manifest,
    /// The replay position that applies if the newest manifest is damaged.
    previous_replay: LogPosition,
    /// Runs that await removal, each with the first manifest generation that no longer lists it.
    obsolete: Vec<(RunId, u64)>,
}

/// A pending change to the manifest and the index tree.
pub(super) struct ManifestUpdate<'u> {
    manifest: &'u mut Manifest,
    tree: &'u mut Tree,
}

impl ManifestUpdate<'_> {
    /// Returns the next manifest.
    pub(super) fn manifest(&mut self) -> &mut Manifest {
        self.manifest
    }

    /// Returns the next tree. The committer owns its memtables, so the caller may only remove the
    /// oldest frozen one.
    pub(super) fn tree(&mut self) -> &mut Tree {
        self.tree
    }
}

/// Returns the path of the runs directory within an index directory.
pub(super) fn runs_directory(index: &Path) -> PathBuf {
    index.join("runs")
}

/// Returns the path of a run file.
pub(super) fn run_path(runs_dir: &Path, id: RunId) -> PathBuf {
    runs_dir.join(format!("{:016x}.run", id.0))
}

impl Checkpointer {
    pub(super) fn new(
        shared: Arc<EngineState>,
        manifests: ManifestStore,
        runs_dir: PathBuf,
        cache: Arc<BlockCache>,
        current: Manifest,
    ) -> Self {
        let previous_replay = current.replay;
        let checkpoint = Checkpoint {
            current,
            // The previous manifest is unknown, so keep the whole log until the next one is
            // written.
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
            checkpoint: Mutex::new(checkpoint),
        }
    }

    /// Returns the live runs, newest first.
    pub(super) fn runs(&self) -> Vec<RunMeta> {
        self.checkpoint.lock().current.runs.clone()
    }

    /// Returns the earliest log position from which a retained manifest would replay.
    pub(super) fn oldest_replay_position(&self) -> LogPosition {
        let checkpoint = self.checkpoint.lock();
        let previous = checkpoint.previous_replay;
        let current = checkpoint.current.replay;
        std::cmp::min_by_key(previous, current, |position| position.next_batch)
    }

    /// Returns whether another manifest would release the files of merged runs.
    pub(super) fn has_obsolete_runs(&self) -> bool {
        !self.checkpoint.lock().obsolete.is_empty()
    }

    /// Allocates the ID and path of a new run.
    pub(super) fn allocate_run(&self) -> (RunId, PathBuf) {
        let mut checkpoint = self.checkpoint.lock();
        let id = RunId(checkpoint.current.next_run);
        checkpoint.current.next_run += 1;
        (id, run_path(&self.runs_dir, id))
    }

    /// Creates the file of a new run, and its copy on a standalone drive.
    pub(super) fn create_run(&self, id: RunId, max_entries: u64) -> Result<RunWriter, Error> {
        let path = run_path(&self.runs_dir, id);
        let writer = RunWriter::create(&path, id, &self.shared.run_keys, max_entries)?
            .with_tags(super::search::tags_of);
        if self.shared.is_standalone() {
            writer.with_copy(&copy_path(&path))
        } else {
            Ok(writer)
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

    /// Syncs the runs directory and opens a newly written run.
    pub(super) fn open_run(&self, path: &Path, meta: &RunMeta) -> Result<Arc<Run>, Error> {
        sync_directory(&self.runs_dir).map_err(|error| from_io(&error))?;
        Run::open(path, meta, &self.shared.run_keys, Arc::clone(&self.cache)).map(Arc::new)
    }

    /// Writes a new manifest with `change` applied, and then installs the changed tree.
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
        next.fences = Vec::from_iter(self.shared.fences.read().clone());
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

    /// Frees the new runs of a manifest that could not be written, because a retry creates new
    /// ones.
    ///
    /// If the manifest was already renamed into place, a restart could still use it. Its runs are
    /// then kept until it has been replaced.
    fn discard_new_runs(&self, checkpoint: &mut Checkpoint, failed: &Manifest) {
        for id in runs_only_in(failed, &checkpoint.current) {
            if self.manifests.may_exist(failed.generation) {
                checkpoint.obsolete.push((id, failed.generation));
            } else {
                // If this fails, the next startup removes the file.
                self.remove_run(id);
            }
        }
    }

    /// Installs the changed tree, keeping the memtables that the committer has frozen meanwhile.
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

    /// Removes runs that neither of the two newest manifests lists.
    fn remove_obsolete_runs(&self, checkpoint: &mut Checkpoint) {
        let generation = checkpoint.current.generation;
        checkpoint.obsolete.retain(|(id, since)| {
            if *since >= generation {
                return true;
            }
            // If this fails, the next startup removes the file.
            self.remove_run(*id);
            false
        });
    }

    /// Updates the drive's health after a background error. `operation` completes the phrase
    /// "failed to".
    pub(super) fn handle_error(&self, operation: &str, error: &Error) {
        match error {
            Error::Full => {
                self.shared.health.set_full(true);
                // Wake the flusher, which monitors a full drive.
                self.shared
                    .tasks
                    .update(|tasks| tasks.segments_changed = true);
            }
            Error::ReadOnly => self.shared.health.set_read_only(),
            Error::Io(_) | Error::Offline(_) => {
                self.shared
                    .health
                    .mark_failed(&format!("failed to {operation}: {error}"));
            }
            other => tracing::error!(operation, error = %other, "drive maintenance failed"),
        }
    }
}

/// Returns the runs that `manifest` lists and `other` does not.
fn runs_only_in(manifest: &Manifest, other: &Manifest) -> Vec<RunId> {
    let ids = manifest.runs.iter().map(|run| run.id);
    ids.filter(|id| other.runs.iter().all(|run| run.id != *id))
        .collect()
}

/// Makes a directory's entries durable.
pub(super) fn sync_directory(path: &Path) -> io::Result<()> {
    fs::File::open(path)?.sync_all()
}
