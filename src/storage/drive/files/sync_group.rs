//! Syncs the shard files of repairs in groups.
//!
//! On a hard disk, the journal commit and cache flushes of one sync take as long as writing several
//! megabytes. Concurrent syncs share them. The files of a group also become staged together, so
//! their records share a log batch.

use std::sync::Arc;
use std::thread;

use parking_lot::Mutex;

use super::workers::Submitter;

/// The number of files at which a group is synced although more are being written.
pub(super) const GROUP_LEN: usize = 16;

/// Syncs and stages one complete file. Dropping it removes the file and fails its caller.
type FileSync = Box<dyn FnOnce() + Send>;

/// The files of one drive that are being written for a shared sync, or are waiting for it.
#[derive(Default)]
pub(super) struct SyncGroup(Mutex<State>);

#[derive(Default)]
struct State {
    writing: usize,
    waiting: Vec<FileSync>,
}

impl SyncGroup {
    /// Announces a file, for which the complete ones wait.
    pub(super) fn join(self: &Arc<Self>, submitter: Submitter) -> GroupMember {
        self.0.lock().writing += 1;
        GroupMember {
            group: Arc::clone(self),
            submitter,
        }
    }

    /// Starts the waiting syncs as one job.
    pub(super) fn release(&self, submitter: &Submitter) {
        let waiting = std::mem::take(&mut self.0.lock().waiting);
        if !waiting.is_empty() {
            let _ = submitter.submit(Box::new(|_| run_concurrently(waiting)));
        }
    }

    #[cfg(test)]
    pub(super) fn waiting(&self) -> usize {
        self.0.lock().waiting.len()
    }
}

/// Runs each sync on a thread of its own, because consecutive ones would each flush the disk.
fn run_concurrently(mut syncs: Vec<FileSync>) {
    let own = syncs.pop();
    thread::scope(|scope| {
        for sync in syncs {
            let _ = thread::Builder::new().spawn_scoped(scope, sync);
        }
        own.into_iter().for_each(|sync| sync());
    });
}

/// A file that is being written. If this is dropped, the group no longer waits for it.
pub(super) struct GroupMember {
    group: Arc<SyncGroup>,
    submitter: Submitter,
}

impl GroupMember {
    /// Runs `sync` once the group is full, or no other file is being written.
    pub(super) fn sync_later(self, sync: FileSync) {
        self.group.0.lock().waiting.push(sync);
    }
}

impl Drop for GroupMember {
    fn drop(&mut self) {
        let mut state = self.group.0.lock();
        state.writing -= 1;
        let is_due = state.writing == 0 || state.waiting.len() >= GROUP_LEN;
        drop(state);
        if is_due {
            self.group.release(&self.submitter);
        }
    }
}
