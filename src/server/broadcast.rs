//! Listening to what happens on this node. What nobody hears costs nothing, and nobody waits for a slow listener.

use std::sync::Arc;
use std::sync::atomic::{AtomicUsize, Ordering};

use tokio::sync::broadcast::error::RecvError;
use tokio::sync::broadcast::{Receiver, Sender};

/// How many events a listener may be behind.
const LAG_MAX: usize = 4096;

/// Whoever listens to events of one kind.
pub(crate) struct Broadcaster<T> {
    events: Sender<T>,
    /// To ask the channel takes a lock.
    subscribers: AtomicUsize,
}

/// One of them.
pub(crate) struct Subscription<T> {
    broadcaster: Arc<Broadcaster<T>>,
    events: Receiver<T>,
}

/// What a listener hears next.
#[derive(Debug, PartialEq, Eq)]
pub(crate) enum Received<T> {
    Event(T),
    /// So many came while it was too slow.
    Missed(u64),
}

impl<T: Clone> Broadcaster<T> {
    pub(crate) fn new() -> Arc<Self> {
        Arc::new(Self {
            events: Sender::new(LAG_MAX),
            subscribers: AtomicUsize::new(0),
        })
    }

    /// Whether anybody listens.
    pub(crate) fn has_subscribers(&self) -> bool {
        self.subscribers.load(Ordering::Relaxed) > 0
    }

    /// Lets all hear it.
    pub(crate) fn publish(&self, event: T) {
        // The last listener may have left a moment ago.
        let _ = self.events.send(event);
    }

    /// Hears everything from now on.
    pub(crate) fn subscribe(self: &Arc<Self>) -> Subscription<T> {
        self.subscribers.fetch_add(1, Ordering::Relaxed);
        Subscription {
            broadcaster: Arc::clone(self),
            events: self.events.subscribe(),
        }
    }
}

impl<T: Clone> Subscription<T> {
    pub(crate) async fn next(&mut self) -> Received<T> {
        match self.events.recv().await {
            Ok(event) => Received::Event(event),
            Err(RecvError::Lagged(count)) => Received::Missed(count),
            // Whoever tells lives as long as this does.
            Err(RecvError::Closed) => std::future::pending().await,
        }
    }
}

impl<T> Drop for Subscription<T> {
    fn drop(&mut self) {
        self.broadcaster.subscribers.fetch_sub(1, Ordering::Relaxed);
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[tokio::test]
    async fn slow_subscriber_receives_count_of_missed_events() {
        let broadcaster = Broadcaster::new();
        assert!(!broadcaster.has_subscribers());
        let (mut slow, mut quick) = (broadcaster.subscribe(), broadcaster.subscribe());
        for event in 0..LAG_MAX + 3 {
            broadcaster.publish(event);
            assert_eq!(quick.next().await, Received::Event(event));
        }
        assert_eq!(slow.next().await, Received::Missed(3));
        assert_eq!(slow.next().await, Received::Event(3));
        drop((slow, quick));
        assert!(!broadcaster.has_subscribers());
    }
}
