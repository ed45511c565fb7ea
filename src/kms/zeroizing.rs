//! Work that leaves no key behind, on the stack or in memory that it gives back (decision 0022).

use std::cell::Cell;
use std::hint::black_box;
use std::pin::Pin;
use std::task::{Context, Poll};

use hyper::rt::Executor;
use zeroize::zeroize_stack;

/// More than a call uses of a stack.
const STACK_WIPE_LEN: usize = 64 << 10;

thread_local! {
    static HANDLES_KEYS: Cell<bool> = const { Cell::new(false) };
}

/// Whether this thread talks to a key server right now. An allocator that wipes asks it: nothing else reaches the buffers
/// of libraries.
pub fn is_handling_keys() -> bool {
    HANDLES_KEYS.get()
}

/// A future that is polled and dropped while [`handles_keys`] holds. As `dyn`, lest its work be done in the caller's own
/// part of the stack.
pub(crate) struct ZeroizingFuture<'a, T>(Option<Pin<Box<dyn Future<Output = T> + Send + 'a>>>);

impl<'a, T> ZeroizingFuture<'a, T> {
    pub(crate) fn new(work: impl Future<Output = T> + Send + 'a) -> Self {
        Self(Some(Box::pin(work)))
    }
}

impl<T> Future for ZeroizingFuture<'_, T> {
    type Output = T;

    fn poll(mut self: Pin<&mut Self>, context: &mut Context<'_>) -> Poll<T> {
        let work = black_box(self.0.as_mut());
        with_zeroizing(|| work.map_or(Poll::Pending, |work| work.as_mut().poll(context)))
    }
}

impl<T> Drop for ZeroizingFuture<'_, T> {
    fn drop(&mut self) {
        with_zeroizing(|| self.0 = None);
    }
}

fn with_zeroizing<T>(work: impl FnOnce() -> T) -> T {
    /// After a panic, too: the thread goes on with other work.
    struct Restore(bool);

    impl Drop for Restore {
        fn drop(&mut self) {
            HANDLES_KEYS.set(self.0);
            zeroize_stack::<STACK_WIPE_LEN>();
        }
    }

    let _restore = Restore(HANDLES_KEYS.replace(true));
    work()
}

/// Runs the connections of hyper so, which are tasks of their own.
#[derive(Clone)]
pub(crate) struct ZeroizingExecutor;

impl<F: Future<Output = ()> + Send + 'static> Executor<F> for ZeroizingExecutor {
    fn execute(&self, connection: F) {
        tokio::spawn(ZeroizingFuture::new(connection));
    }
}

#[cfg(test)]
mod tests {
    use std::sync::mpsc::{Sender, channel};

    use super::*;

    struct DropProbe(Sender<bool>);

    impl Drop for DropProbe {
        fn drop(&mut self) {
            self.0.send(is_handling_keys()).unwrap();
        }
    }

    #[tokio::test]
    async fn flag_is_set_during_poll_and_drop() {
        assert!(ZeroizingFuture::new(async { is_handling_keys() }).await);
        let (sender, receiver) = channel();
        let probe = DropProbe(sender);
        drop(ZeroizingFuture::new(async { drop(probe) }));
        assert_eq!((receiver.try_recv(), is_handling_keys()), (Ok(true), false));
        assert!(std::panic::catch_unwind(|| with_zeroizing(|| panic!("on purpose"))).is_err());
        assert!(!is_handling_keys());
    }
}
