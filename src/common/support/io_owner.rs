//! Tracks whom a task works for, so that drives can divide their time
//! (`docs/internals/drive-engine.md`).

use std::cell::Cell;

use crc_fast::{CrcAlgorithm, Digest};

tokio::task_local! {
    static CURRENT: Cell<IoOwner>;
}

/// The party that drive time is charged to. It affects only the order in which work is served.
///
/// A spawned task does not inherit it. Spawn `IoOwner::current().scope(work)` for that.
#[derive(Debug, Clone, Copy, PartialEq, Eq, PartialOrd, Ord, Hash)]
pub struct IoOwner(u64);

impl IoOwner {
    /// The owner outside any scope, such as of Raft and event delivery. It counts as one user.
    pub const NODE: Self = Self(0);
    /// The owner of all background jobs.
    pub const BACKGROUND: Self = Self(1);

    /// Returns the owner for a user's account. It is the same on all nodes.
    pub fn of_account(class: u8, user: &str) -> Self {
        let mut digest = Digest::new(CrcAlgorithm::Crc64Nvme);
        digest.update(&[class]);
        digest.update(user.as_bytes());
        Self(digest.finalize().max(Self::BACKGROUND.0 + 1))
    }

    /// Decodes the value that a peer has sent. Every value is valid.
    pub const fn from_u64(value: u64) -> Self {
        Self(value)
    }

    /// Returns the value to send to a peer.
    pub const fn as_u64(self) -> u64 {
        self.0
    }

    /// Returns the owner of the innermost scope.
    pub fn current() -> Self {
        CURRENT.try_with(Cell::get).unwrap_or(Self::NODE)
    }

    /// Returns whether this is [`Self::BACKGROUND`].
    pub fn is_background(self) -> bool {
        self == Self::BACKGROUND
    }

    /// Runs `work` for this owner.
    pub fn scope<F: Future>(self, work: F) -> impl Future<Output = F::Output> {
        CURRENT.scope(Cell::new(self), work)
    }

    /// Like [`Self::scope`], for synchronous work.
    pub fn sync_scope<T>(self, work: impl FnOnce() -> T) -> T {
        CURRENT.sync_scope(Cell::new(self), work)
    }

    /// Replaces the owner for the rest of the innermost scope. Has no effect outside a scope.
    pub fn make_current(self) {
        let _ = CURRENT.try_with(|current| current.set(self));
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[tokio::test]
    async fn owner_lasts_until_the_end_of_its_scope() {
        let user = IoOwner::of_account(0, "alice");
        let work = async {
            assert!(IoOwner::current().is_background());
            user.make_current();
            tokio::task::yield_now().await;
            IoOwner::current()
        };
        assert_eq!(IoOwner::BACKGROUND.scope(work).await, user);
        user.make_current();
        assert_eq!(IoOwner::current(), IoOwner::NODE);
    }

    #[test]
    fn accounts_differ_by_class_and_user() {
        let accounts = [(0, ""), (1, ""), (0, "alice"), (0, "bob")];
        let owners = accounts.map(|(class, user)| IoOwner::of_account(class, user));
        let mut owners = std::collections::BTreeSet::from(owners);
        owners.extend([IoOwner::NODE, IoOwner::BACKGROUND]);
        assert_eq!(owners.len(), 6);
    }
}
