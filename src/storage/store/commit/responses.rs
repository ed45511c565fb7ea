//! Waits for responses from several drives with a single task wakeup.
//!
//! Waking a task costs about as much as writing a page. A task that needs three of four responses
//! has nothing to do when the first one arrives.

use std::pin::Pin;
use std::sync::Arc;
use std::sync::atomic::{AtomicUsize, Ordering};
use std::task::{Context, Poll, Wake, Waker};

use drive::{DriveFuture, Error};
use futures_util::task::AtomicWaker;
use tokio::task::coop::unconstrained;

/// The outstanding drive requests of one operation.
pub(crate) struct PendingResponses<T> {
    pending: Vec<(usize, DriveFuture<T>)>,
    waker: Arc<BatchWaker>,
}

/// A drive index and that drive's response.
pub(crate) type IndexedResponse<T> = (usize, Result<T, Error>);

/// A waker that wakes the task only after `threshold` wakeups.
#[derive(Default)]
struct BatchWaker {
    wakeups: AtomicUsize,
    threshold: AtomicUsize,
    task: AtomicWaker,
}

impl Wake for BatchWaker {
    fn wake(self: Arc<Self>) {
        self.wake_by_ref();
    }

    fn wake_by_ref(self: &Arc<Self>) {
        // `SeqCst` orders this with the stores in `poll`, so at least one side sees the other's
        // write.
        let wakeups = self.wakeups.fetch_add(1, Ordering::SeqCst) + 1;
        if wakeups >= self.threshold.load(Ordering::SeqCst) {
            self.task.wake();
        }
    }
}

impl<T> PendingResponses<T> {
    pub(crate) fn new() -> Self {
        Self {
            pending: Vec::new(),
            waker: Arc::default(),
        }
    }

    pub(crate) fn push(&mut self, drive_index: usize, reply: DriveFuture<T>) {
        self.pending.push((drive_index, reply));
    }

    /// Returns the drives that have not responded.
    pub(crate) fn pending(&self) -> quorum::DriveMask {
        self.pending
            .iter()
            .map(|(drive_index, _)| *drive_index)
            .collect()
    }

    /// Returns whether no request is outstanding.
    pub(crate) fn is_empty(&self) -> bool {
        self.pending.is_empty()
    }

    /// Returns the responses that are ready. If none is, sleeps until there have been `threshold`
    /// wakeups, capped at the number of outstanding requests.
    ///
    /// The result is empty only if no request is outstanding. It may be shorter than `threshold`,
    /// so callers must loop.
    ///
    /// A future that needs several polls may be delayed until others wake. That cannot cause a
    /// deadlock: without `threshold` wakeups, there would not be that many responses either.
    pub(crate) async fn next(&mut self, threshold: usize) -> Vec<IndexedResponse<T>> {
        let waker = Waker::from(Arc::clone(&self.waker));
        std::future::poll_fn(|context| self.poll(threshold, &waker, context)).await
    }

    fn poll(
        &mut self,
        threshold: usize,
        waker: &Waker,
        context: &Context<'_>,
    ) -> Poll<Vec<IndexedResponse<T>>> {
        self.waker.task.register(context.waker());
        loop {
            self.waker.threshold.store(usize::MAX, Ordering::SeqCst);
            self.waker.wakeups.store(0, Ordering::SeqCst);
            let mut batch_context = Context::from_waker(waker);
            let mut responses = Vec::new();
            self.pending.retain_mut(|(drive_index, reply)| {
                // Opt out of tokio's cooperative budget. When it is exhausted, ready futures return
                // `Pending` and their wakeups are merged into one, which would stay below the
                // threshold.
                let mut reply = unconstrained(reply.as_mut());
                match Pin::new(&mut reply).poll(&mut batch_context) {
                    Poll::Ready(response) => {
                        responses.push((*drive_index, response));
                        false
                    }
                    Poll::Pending => true,
                }
            });
            if !responses.is_empty() || self.pending.is_empty() {
                return Poll::Ready(responses);
            }
            let threshold = threshold.clamp(1, self.pending.len());
            self.waker.threshold.store(threshold, Ordering::SeqCst);
            if self.waker.wakeups.load(Ordering::SeqCst) < threshold {
                return Poll::Pending;
            }
        }
    }
}

#[cfg(test)]
mod tests {
    use std::sync::atomic::AtomicBool;

    use tokio::sync::oneshot;

    use super::*;

    /// Records whether the task was woken since its last poll.
    #[derive(Default)]
    struct WakeFlag(AtomicBool);

    impl Wake for WakeFlag {
        fn wake(self: Arc<Self>) {
            self.0.store(true, Ordering::SeqCst);
        }
    }

    impl WakeFlag {
        fn poll(
            self: &Arc<Self>,
            responses: &mut PendingResponses<u8>,
            threshold: usize,
        ) -> Option<Vec<usize>> {
            self.0.store(false, Ordering::SeqCst);
            let task = Waker::from(Arc::clone(self));
            let next = std::pin::pin!(responses.next(threshold));
            match next.poll(&mut Context::from_waker(&task)) {
                Poll::Ready(received) => Some(
                    received
                        .iter()
                        .map(|(drive_index, _)| *drive_index)
                        .collect(),
                ),
                Poll::Pending => None,
            }
        }

        fn is_woken(&self) -> bool {
            self.0.load(Ordering::SeqCst)
        }
    }

    fn pending_responses(count: usize) -> (PendingResponses<u8>, Vec<Option<oneshot::Sender<u8>>>) {
        let mut responses = PendingResponses::new();
        let mut drives = Vec::new();
        for drive_index in 0..count {
            let (sender, receiver) = oneshot::channel();
            let reply = async move { receiver.await.map_err(|_| Error::Timeout) };
            responses.push(drive_index, Box::pin(reply));
            drives.push(Some(sender));
        }
        (responses, drives)
    }

    #[test]
    fn wakes_once_when_threshold_is_reached() {
        let (mut responses, mut drives) = pending_responses(4);
        let task = Arc::new(WakeFlag::default());
        assert_eq!(task.poll(&mut responses, 3), None);
        for drive_index in [2, 0] {
            drives[drive_index].take().unwrap().send(1).unwrap();
            assert!(!task.is_woken(), "woken too early by drive {drive_index}");
        }
        // An error also counts as a response.
        drives[3] = None;
        assert!(task.is_woken());
        assert_eq!(task.poll(&mut responses, 3), Some(vec![0, 2, 3]));
        assert_eq!(task.poll(&mut responses, usize::MAX), None);
        drives[1].take().unwrap().send(1).unwrap();
        assert!(task.is_woken());
        assert_eq!(task.poll(&mut responses, 1), Some(vec![1]));
        assert!(responses.is_empty());
        assert_eq!(task.poll(&mut responses, 1), Some(vec![]));
    }

    #[test]
    fn returns_ready_responses_without_waiting() {
        let (mut responses, mut drives) = pending_responses(3);
        drives[1].take().unwrap().send(1).unwrap();
        let task = Arc::new(WakeFlag::default());
        assert_eq!(task.poll(&mut responses, 2), Some(vec![1]));
    }

    #[tokio::test]
    async fn receives_responses_with_exhausted_coop_budget() {
        let (mut responses, drives) = pending_responses(4);
        for drive in drives.into_iter().flatten() {
            drive.send(1).unwrap();
        }
        let received = std::future::poll_fn(|context| {
            while tokio::task::coop::has_budget_remaining() {
                let (sent, mut done) = oneshot::channel();
                sent.send(()).unwrap();
                assert!(Pin::new(&mut done).poll(context).is_ready());
            }
            std::pin::pin!(responses.next(3)).poll(context)
        });
        let received = tokio::time::timeout(std::time::Duration::from_secs(5), received).await;
        assert_eq!(received.map(|received| received.len()), Ok(4));
    }

    /// Detects a lost wakeup between polling a future and storing the threshold.
    #[tokio::test(flavor = "multi_thread", worker_threads = 2)]
    async fn no_wakeup_is_lost_under_concurrency() {
        for round in 0..2_000 {
            let (mut responses, drives) = pending_responses(4);
            let drives = tokio::spawn(async move {
                for drive in drives {
                    if round % 3 == 0 {
                        tokio::task::yield_now().await;
                    }
                    let _ = drive.map(|drive| drive.send(1));
                }
            });
            let mut received = 0;
            while received < 3 {
                received += responses.next(3 - received).await.len();
            }
            drives.await.unwrap();
        }
    }
}
