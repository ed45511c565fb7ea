//! The state that a node exposes to readers.
//!
//! This is normally the state of the local Raft instance. It runs ahead of that when the node
//! fetches committed entries from a peer (see `proxy.rs`). Such entries are never passed to Raft.

use std::sync::Arc;

use drive::TooNew;
use openraft::EntryPayload;
use parking_lot::{Mutex, RwLock};
use serde::{Deserialize, Serialize};
use tokio::sync::watch;

use crate::command::Command;
use crate::dedup::{ApplyResult, DedupTable, Outcome};
use crate::error::Error;
use crate::format_level::check_entry;
use crate::raft::{Entry, LogId, Membership, StoredMembership};
use crate::record_cipher::StateCipher;
use crate::secret_history::SecretVersion;
use crate::state::State;

/// The contents of the state machine after a log entry, as stored in a snapshot.
#[derive(Clone, Serialize, Deserialize, Default)]
pub(crate) struct StateImage {
    pub(crate) state: State,
    pub(crate) last: Option<LogId>,
    pub(crate) membership: StoredMembership,
    pub(crate) dedup: DedupTable,
}

impl StateImage {
    /// Applies the next entry.
    pub(crate) fn apply(&mut self, entry: &Entry) -> ApplyResult {
        let index = entry.log_id.index;
        let outcome = Outcome::Applied;
        let mut result = ApplyResult { index, outcome };
        self.last = Some(entry.log_id);
        match &entry.payload {
            EntryPayload::Blank => {}
            EntryPayload::Normal(command) => result = self.apply_command(index, command),
            EntryPayload::Membership(membership) => {
                self.membership = StoredMembership::new(self.last, membership.clone());
            }
        }
        self.state
            .track_secret_holders(self.membership.membership());
        result
    }

    fn apply_command(&mut self, index: u64, command: &Command) -> ApplyResult {
        let Command::Deduplicated { id, since, command } = command else {
            let outcome = self.state.apply(index, command).into();
            return ApplyResult { index, outcome };
        };
        if let Some(applied) = self.dedup.find(*id, *since, index) {
            return applied;
        }
        let outcome = self.state.apply(index, command).into();
        let applied = ApplyResult { index, outcome };
        self.dedup.insert(*id, applied.clone());
        applied
    }

    pub(crate) fn index(&self) -> u64 {
        self.last.map_or(0, |last| last.index)
    }

    fn is_ahead_of(&self, other: &Self) -> bool {
        (self.state.generation, self.index()) > (other.state.generation, other.index())
    }
}

/// The most recent state known to this node.
pub(crate) struct View {
    state: RwLock<Arc<State>>,
    /// The index of the last entry that `state` includes.
    applied: watch::Sender<u64>,
    /// The image built from fetched entries, while it is ahead of the local one.
    fetched: Mutex<Option<StateImage>>,
    /// Set once a peer has sent something that this release cannot read.
    pub(crate) too_new: watch::Sender<Option<TooNew>>,
    pub(crate) cipher: StateCipher,
    /// The secret that the last refused entry or state needs.
    wanted_secret: Mutex<SecretVersion>,
}

impl View {
    pub(crate) fn new(local: &StateImage, cipher: StateCipher) -> Self {
        Self {
            state: RwLock::new(Arc::new(local.state.clone())),
            applied: watch::Sender::new(local.index()),
            fetched: Mutex::default(),
            too_new: watch::Sender::new(None),
            cipher,
            wanted_secret: Mutex::default(),
        }
    }

    /// Asks the node to stop if `error` is an [`Error::TooNew`].
    pub(crate) fn report_too_new(&self, error: &Error) {
        if let Error::TooNew(too_new) = error {
            self.too_new.send_replace(Some(*too_new));
        }
    }

    /// Fails, and asks the node to stop, if a received entry is too new.
    pub(crate) fn check_entries(&self, entries: &[Entry]) -> Result<(), Error> {
        let checked = entries.iter().try_for_each(check_entry);
        checked
            .map_err(Error::from)
            .inspect_err(|error| self.report_too_new(error))
    }

    /// Fails if this node lacks a secret. It would otherwise store the credentials that came with
    /// that secret under an older one.
    pub(crate) fn check_secret(&self, version: SecretVersion) -> Result<(), Error> {
        if version == SecretVersion::default() || self.cipher.history().has_version(version) {
            return Ok(());
        }
        *self.wanted_secret.lock() = version;
        Err(Error::Rejected("this node lacks the new cluster secret"))
    }

    /// Applies [`Self::check_secret`] to received entries.
    pub(crate) fn check_secret_for(&self, entries: &[Entry]) -> Result<(), Error> {
        entries.iter().try_for_each(|entry| match &entry.payload {
            EntryPayload::Normal(command) => self.check_secret(command.required_secret()),
            EntryPayload::Blank | EntryPayload::Membership(_) => Ok(()),
        })
    }

    /// Whether [`Self::check_secret`] has failed for a secret that this node still lacks.
    pub(crate) fn lacks_secret(&self) -> bool {
        let wanted = *self.wanted_secret.lock();
        !self.cipher.history().has_version(wanted)
    }

    pub(crate) fn state(&self) -> Arc<State> {
        Arc::clone(&self.state.read())
    }

    /// Returns the generation of the published state, and the index of its last entry.
    pub(crate) fn position(&self) -> (u16, u64) {
        (self.state().generation, *self.applied.borrow())
    }

    /// Subscribes to the index of the last entry that the view includes.
    pub(crate) fn watch_applied(&self) -> watch::Receiver<u64> {
        self.applied.subscribe()
    }

    /// Waits until the view includes the entry at `index`.
    pub(crate) async fn wait_applied(&self, index: u64) {
        // Cannot fail, because `self` owns the sender.
        let _ = self
            .watch_applied()
            .wait_for(|applied| *applied >= index)
            .await;
    }

    /// Publishes the image of the local Raft instance, unless the fetched one is still ahead.
    pub(crate) fn update_from_local(&self, local: &StateImage) {
        let mut fetched = self.fetched.lock();
        fetched.take_if(|fetched| !fetched.is_ahead_of(local));
        if fetched.is_none() {
            self.publish(local);
        }
    }

    /// Applies committed entries from a peer, if they belong to the view's generation and continue
    /// it without a gap.
    pub(crate) fn apply_fetched(&self, local: &StateImage, generation: u16, entries: &[Entry]) {
        let mut fetched = self.fetched.lock();
        let visible = fetched.as_ref().unwrap_or(local);
        let next = |entry: &Entry| entry.log_id.index == visible.index() + 1;
        let first = entries.iter().position(next);
        let Some(first) = first.filter(|_| visible.state.generation == generation) else {
            return;
        };
        if self.check_entries(entries).is_err() || self.check_secret_for(entries).is_err() {
            return;
        }
        let image = fetched.get_or_insert_with(|| local.clone());
        for entry in entries.iter().skip(first) {
            if entry.log_id.index != image.index() + 1 {
                break;
            }
            image.apply(entry);
        }
        self.publish(image);
    }

    /// Publishes an image from outside this node's Raft, if it is ahead of the current one.
    pub(crate) fn adopt(&self, local: &StateImage, image: StateImage) {
        let mut fetched = self.fetched.lock();
        if image.is_ahead_of(fetched.as_ref().unwrap_or(local))
            && self.check_secret(image.state.secret.version).is_ok()
        {
            self.publish(fetched.insert(image));
        }
    }

    /// Returns the published state, with the index of its last entry.
    pub(crate) fn indexed_state(&self, local: &StateImage) -> (u64, State) {
        let fetched = self.fetched.lock();
        let visible = fetched.as_ref().unwrap_or(local);
        (visible.index(), visible.state.clone())
    }

    /// Returns the Raft membership that belongs to the published state.
    pub(crate) fn membership(&self, local: &StateImage) -> Membership {
        let fetched = self.fetched.lock();
        fetched
            .as_ref()
            .unwrap_or(local)
            .membership
            .membership()
            .clone()
    }

    fn publish(&self, image: &StateImage) {
        *self.state.write() = Arc::new(image.state.clone());
        self.applied.send_replace(image.index());
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::raft::log_id;
    use crate::secret::ClusterSecret;

    fn entry(index: u64) -> Entry {
        Entry {
            log_id: log_id(1, 1, index),
            payload: EntryPayload::Normal(Command::CreateBucket {
                name: format!("bucket-{index}"),
                id: index,
                created_ms: 1,
                object_lock: false,
            }),
        }
    }

    #[test]
    fn view_never_skips_repeats_or_reverts_entries() {
        let mut local = StateImage::default();
        let view = View::new(
            &local,
            StateCipher::new(&ClusterSecret::generate().unwrap()),
        );
        let visible = || (*view.watch_applied().borrow(), view.state().buckets.len());
        view.apply_fetched(&local, 0, &[entry(2)]);
        view.apply_fetched(&local, 1, &[entry(1)]);
        assert_eq!(
            visible(),
            (0, 0),
            "gaps and other generations must be ignored"
        );
        view.apply_fetched(&local, 0, &[entry(1), entry(2)]);
        view.apply_fetched(&local, 0, &[entry(2), entry(3), entry(5)]);
        for index in 1..=4 {
            local.apply(&entry(index));
            view.update_from_local(&local);
            assert_eq!(visible(), if index < 4 { (3, 3) } else { (4, 4) });
        }
    }
}
