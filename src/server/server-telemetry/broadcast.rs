//! Broadcasts node events. Publishing never blocks; a subscriber that lags loses the oldest events.

use std::sync::Arc;
use std::sync::atomic::{AtomicUsize, Ordering};

use tokio::sync::broadcast::error::RecvError;
use tokio::sync::broadcast::{Receiver, Sender};

/// How many events a subscriber may lag behind.
const LAG_MAX: usize = 4096;

/// A broadcast channel with a cheap check for subscribers.
pub struct Broadcaster<T> {
    events: Sender<T>,
    /// Counted separately, because the channel's own count takes a lock.
    subscribers: AtomicUsize,
}

/// The receiving end of a [`Broadcaster`].
pub struct Subscription<T> {
    broadcaster: Arc<Broadcaster<T>>,
    events: Receiver<T>,
}

/// An item received by a subscriber.
#[derive(Debug, PartialEq, Eq)]
pub enum BroadcastItem<T> {
    /// The next event.
    Event(T),
    /// The number of events dropped because the subscriber lagged.
    Missed(u64),
}

impl<T: Clone> Broadcaster<T> {
    /// Creates a broadcaster without subscribers.
    pub fn new() -> Arc<Self> {
        Arc::new(Self {
            events: Sender::new(LAG_MAX),
            subscribers: AtomicUsize::new(0),
        })
    }

    /// Returns whether there are subscribers, so that publishers can skip building events.
    pub fn has_subscribers(&self) -> bool {
        self.subscribers.load(Ordering::Relaxed) > 0
    }

    /// Sends an event to all subscribers.
    pub fn publish(&self, event: T) {
        // This fails only if there are no subscribers.
        let _ = self.events.send(event);
    }

    /// Subscribes to future events.
    pub fn subscribe(self: &Arc<Self>) -> Subscription<T> {
        self.subscribers.fetch_add(1, Ordering::Relaxed);
        Subscription {
            broadcaster: Arc::clone(self),
            events: self.events.subscribe(),
        }
    }
}

impl<T: Clone> Subscription<T> {
    /// Waits for the next event, or reports how many were missed.
    pub async fn next(&mut self) -> BroadcastItem<T> {
        match self.events.recv().await {
            Ok(event) => BroadcastItem::Event(event),
            Err(RecvError::Lagged(count)) => BroadcastItem::Missed(count),
            // Cannot happen: the subscription keeps the sender alive.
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
        let mut slow = broadcaster.subscribe();
        let mut quick = broadcaster.subscribe();
        for event in 0..LAG_MAX + 3 {
            broadcaster.publish(event);
            assert_eq!(quick.next().await, BroadcastItem::Event(event));
        }
        assert_eq!(slow.next().await, BroadcastItem::Missed(3));
        assert_eq!(slow.next().await, BroadcastItem::Event(3));
        drop((slow, quick));
        assert!(!broadcaster.has_subscribers());
    }
}
