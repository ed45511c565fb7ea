//! The way through another node (decision 0019). A node whose link to the leader is cut, or that lacks the drives to keep
//! entries, is as good as paused to Raft. It serves on all the same: another node asks the leader for it, and lends it
//! the entries that are committed.

use std::future::pending;
use std::sync::atomic::{AtomicBool, AtomicUsize, Ordering};
use std::time::Duration;

use tokio::time::sleep;

use crate::ledger::{Ledger, RETRY_PAUSE};
use crate::wire::{Reply, Request};

/// How long the straight way has to itself, unless it failed last time.
const HEAD_START: Duration = Duration::from_millis(300);
/// How long the other node may take before the next one is asked.
const DETOUR_WAIT: Duration = Duration::from_secs(1);

/// What a node remembers of its detours.
#[derive(Default)]
pub(crate) struct Detour {
    /// Counts the nodes that failed: the same one is asked as long as it helps.
    failed: AtomicUsize,
    /// Whether the leader's last answer came this way.
    taken: AtomicBool,
}

impl Ledger {
    /// Asks the leader until there is an answer: by `straight`, and through another node if that takes long. Both may be
    /// heard.
    pub(crate) async fn either_way<T>(
        &self,
        straight: impl Future<Output = T>,
        around: &Request,
        understand: impl Fn(Reply) -> Option<T>,
    ) -> T {
        let detour = async {
            self.hold_back(self.detour.taken.load(Ordering::Relaxed))
                .await;
            loop {
                if let Some(answer) = self.ask_another(around).await.and_then(&understand) {
                    return answer;
                }
            }
        };
        let (answer, taken) = tokio::select! {
            biased;
            answer = straight => (answer, false),
            answer = detour => (answer, true),
        };
        self.detour.taken.store(taken, Ordering::Relaxed);
        answer
    }

    /// Waits until the view holds an entry that is committed.
    pub(crate) async fn reach(&self, index: u64) {
        let borrow = async {
            let taken = self.detour.taken.load(Ordering::Relaxed);
            self.hold_back(taken || self.machine.lacks_drives()).await;
            loop {
                let (generation, after) = (self.view().generation, *self.changes().borrow());
                if let Some(Reply::Lend(entries)) = self.ask_another(&Request::Lend(after)).await {
                    self.machine.borrow(generation, &entries);
                }
                // It may be there now.
                tokio::task::yield_now().await;
            }
        };
        tokio::select! {
            biased;
            () = self.machine.view.reach(index) => {}
            () = borrow => {}
        }
    }

    async fn hold_back(&self, needed_lately: bool) {
        // What lets a newcomer vote is that its own log has reached a barrier.
        if self.newcomer.load(Ordering::SeqCst) {
            pending::<()>().await;
        }
        if !needed_lately {
            sleep(HEAD_START).await;
        }
    }

    /// Asks some living node; pauses if that does not help.
    async fn ask_another(&self, request: &Request) -> Option<Reply> {
        let mut others = (self.live)();
        others.retain(|node| *node != self.node);
        let failed = self.detour.failed.load(Ordering::Relaxed);
        let turn = failed.checked_rem(others.len());
        if let Some(node) = turn.and_then(|turn| others.get(turn))
            && let Ok(reply) = self.link(*node).ask(request, DETOUR_WAIT).await
        {
            return Some(reply);
        }
        self.detour.failed.fetch_max(failed + 1, Ordering::Relaxed);
        sleep(RETRY_PAUSE).await;
        None
    }
}
