//! Polls a stream on a dedicated thread.

use std::pin::pin;

use futures_util::StreamExt;
use futures_util::stream::{self, Stream};
use tokio::runtime::Handle;
use tokio::sync::mpsc;
use tracing::Instrument;

/// How many items are buffered. A larger buffer lets producer and consumer run longer between
/// sleeps.
const CHANNEL_CAPACITY: usize = 8;

/// Polls `items` on its own thread, so that producing and consuming run in parallel.
///
/// A task would not achieve this: tokio keeps a woken task on the waker's thread and runs it when
/// that thread is idle. The thread ends when the stream ends or is dropped.
pub(crate) fn poll_on_thread<T: Send + 'static>(
    items: impl Stream<Item = T> + Send + 'static,
) -> impl Stream<Item = T> + Send {
    let (sender, receiver) = mpsc::channel(CHANNEL_CAPACITY);
    let runtime = Handle::current();
    let producer = async move {
        let mut items = pin!(items);
        loop {
            let next = tokio::select! {
                biased;
                () = sender.closed() => break,
                next = items.next() => next,
            };
            let Some(next) = next else { break };
            if sender.send(next).await.is_err() {
                break;
            }
        }
    };
    let producer = producer.in_current_span();
    let thread = tokio::task::spawn_blocking(move || runtime.block_on(producer));
    stream::unfold(
        (receiver, thread),
        |(mut receiver, mut thread)| async move {
            if let Some(item) = receiver.recv().await {
                return Some((item, (receiver, thread)));
            }
            // Propagate a panic, so that a truncated stream does not look complete.
            if let Err(error) = (&mut thread).await
                && let Ok(panic) = error.try_into_panic()
            {
                std::panic::resume_unwind(panic);
            }
            None
        },
    )
}

#[cfg(test)]
mod tests {
    use std::sync::Arc;

    use super::*;

    #[tokio::test]
    async fn yields_items_in_order_from_another_thread() {
        let test_thread = std::thread::current().id();
        let source = stream::iter(0..100).map(move |item| {
            assert_ne!(std::thread::current().id(), test_thread);
            item
        });
        let received: Vec<i32> = poll_on_thread(source).collect().await;
        assert_eq!(received, (0..100).collect::<Vec<_>>());
    }

    #[tokio::test]
    async fn buffering_is_bounded() {
        let (count, counted) = mpsc::unbounded_channel();
        let source = stream::iter(0..100).inspect(move |_| count.send(()).unwrap());
        let mut items = pin!(poll_on_thread(source));
        assert_eq!(items.next().await, Some(0));
        tokio::time::sleep(std::time::Duration::from_millis(50)).await;
        // One item consumed, a full channel, and one item that the producer is sending.
        assert!(counted.len() <= 1 + CHANNEL_CAPACITY + 1);
    }

    #[tokio::test]
    async fn dropping_stream_stops_pending_producer() {
        let alive = Arc::new(());
        let held = Arc::clone(&alive);
        let source = stream::pending::<()>().map(move |()| drop(Arc::clone(&held)));
        drop(poll_on_thread(source));
        while Arc::strong_count(&alive) > 1 {
            tokio::task::yield_now().await;
        }
    }

    #[tokio::test]
    #[should_panic(expected = "the third")]
    async fn producer_panic_is_propagated() {
        let source = stream::iter(0..9).inspect(|item| assert!(*item != 3, "the third"));
        let _: Vec<i32> = poll_on_thread(source).collect().await;
    }
}
