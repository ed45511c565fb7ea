//! The way through another node (decision 0019). A node whose link to the leader is cut, or that lacks the drives to keep
//! entries, is as good as paused to Raft. It serves on all the same: another node asks the leader for it, and lends it
//! the entries that are committed.

use std::future::pending;
use std::sync::atomic::{AtomicBool, AtomicUsize, Ordering};
use std::time::Duration;

use tokio::time::sleep;

use crate::handle::{ClusterState, RETRY_DELAY};
use crate::transport::{RaftRequest, RaftResponse};

/// How long the straight way has to itself, unless it failed last time.
const PROXY_DELAY: Duration = Duration::from_millis(300);
/// How long the other node may take before the next one is asked.
const PROXY_TIMEOUT: Duration = Duration::from_secs(1);

/// What a node remembers of its detours.
#[derive(Default)]
pub(crate) struct ProxyState {
    /// Counts the nodes that failed: the same one is asked as long as it helps.
    failures: AtomicUsize,
    /// Whether the leader's last answer came this way.
    was_used: AtomicBool,
}

impl ClusterState {
    /// Asks the leader until there is an answer: by `straight`, and through another node if that takes long. Both may be
    /// heard.
    pub(crate) async fn call_direct_or_proxied<T>(
        &self,
        direct: impl Future<Output = T>,
        proxy_request: &RaftRequest,
        parse: impl Fn(RaftResponse) -> Option<T>,
    ) -> T {
        let proxied = async {
            self.delay_proxy(self.proxy.was_used.load(Ordering::Relaxed))
                .await;
            loop {
                if let Some(response) = self.call_proxy(proxy_request).await.and_then(&parse) {
                    return response;
                }
            }
        };
        let (response, was_used) = tokio::select! {
            biased;
            response = direct => (response, false),
            response = proxied => (response, true),
        };
        self.proxy.was_used.store(was_used, Ordering::Relaxed);
        response
    }

    /// Waits until the view holds an entry that is committed.
    pub(crate) async fn wait_applied(&self, index: u64) {
        let fetch = async {
            let was_used = self.proxy.was_used.load(Ordering::Relaxed);
            self.delay_proxy(was_used || self.machine.lacks_drives())
                .await;
            loop {
                let (generation, after) = (self.view().generation, *self.watch_applied().borrow());
                if let Some(RaftResponse::FetchCommitted(entries)) =
                    self.call_proxy(&RaftRequest::FetchCommitted(after)).await
                {
                    self.machine.apply_fetched(generation, &entries);
                }
                // It may be there now.
                tokio::task::yield_now().await;
            }
        };
        tokio::select! {
            biased;
            () = self.machine.view.wait_applied(index) => {}
            () = fetch => {}
        }
    }

    async fn delay_proxy(&self, skip_delay: bool) {
        // What lets a newcomer vote is that its own log has reached a barrier.
        if self.is_joining.load(Ordering::SeqCst) {
            pending::<()>().await;
        }
        if !skip_delay {
            sleep(PROXY_DELAY).await;
        }
    }

    /// Asks some living node; pauses if that does not help.
    async fn call_proxy(&self, request: &RaftRequest) -> Option<RaftResponse> {
        let mut peers = (self.live_nodes)();
        peers.retain(|node| *node != self.node);
        let failures = self.proxy.failures.load(Ordering::Relaxed);
        let index = failures.checked_rem(peers.len());
        if let Some(node) = index.and_then(|index| peers.get(index))
            && let Ok(reply) = self.client(*node).call(request, PROXY_TIMEOUT).await
        {
            return Some(reply);
        }
        self.proxy
            .failures
            .fetch_max(failures + 1, Ordering::Relaxed);
        sleep(RETRY_DELAY).await;
        None
    }
}
