//! A semaphore that is fair between accounts.

use std::sync::Arc;
use std::time::Duration;

use admin_types::tenants::CallerClass;
use bytes::Bytes;
use parking_lot::Mutex;
use tokio::runtime::Handle;
use tokio::sync::oneshot;
use tokio::time::{Instant, sleep, timeout};

use crate::allocator::{Account, Allocator, Budget};

/// How long a rejected request counts as waiting, so that its retry can find room.
const REJECTION_TTL: Duration = Duration::from_secs(10);

/// One shared resource.
#[derive(Debug)]
pub(crate) struct Pool(Mutex<State>);

#[derive(Debug)]
struct State {
    allocator: Allocator<oneshot::Sender<()>>,
    wait_max: Duration,
    last_rejected: Option<(Account, Instant)>,
}

impl State {
    fn wake_waiters(&mut self) {
        while let Some(waiter) = self.allocator.grant_next() {
            // If the waiter has just been cancelled, its permit releases what it was granted.
            let _ = waiter.send(());
        }
    }

    /// Caps an amount, so that an oversized request succeeds when it is the only one.
    fn cap(&self, account: &Account, amount: usize) -> usize {
        amount
            .min(self.allocator.budget.capacity_from(account.class))
            .max(1)
    }
}

impl Pool {
    pub(crate) fn new(budget: Budget, wait_max: Duration) -> Arc<Self> {
        Arc::new(Self(Mutex::new(State {
            allocator: Allocator::new(budget),
            wait_max,
            last_rejected: None,
        })))
    }

    /// Changes the size and the deadline. Existing permits stay valid.
    pub(crate) fn configure(&self, budget: Budget, wait_max: Duration) {
        let mut state = self.0.lock();
        state.allocator.budget = budget;
        state.wait_max = wait_max;
        state.wake_waiters();
    }

    pub(crate) fn try_acquire(
        self: &Arc<Self>,
        account: &Account,
        amount: usize,
    ) -> Option<Permit> {
        let mut state = self.0.lock();
        let amount = state.cap(account, amount);
        if state.allocator.try_take(account, amount) {
            return Some(self.permit(account, amount, None));
        }
        state.last_rejected = Some((account.clone(), Instant::now()));
        None
    }

    /// Waits for a permit. Returns `None` after the deadline.
    pub(crate) async fn acquire(
        self: &Arc<Self>,
        account: &Account,
        amount: usize,
    ) -> Option<Permit> {
        let (permit, granted, wait_max) = {
            let mut state = self.0.lock();
            let amount = state.cap(account, amount);
            if state.allocator.try_take(account, amount) {
                return Some(self.permit(account, amount, None));
            }
            let (grant, granted) = oneshot::channel();
            let ticket = state.allocator.enqueue(account, amount, grant);
            (
                self.permit(account, amount, Some(ticket)),
                granted,
                state.wait_max,
            )
        };
        timeout(wait_max, granted).await.ok()?.ok()?;
        Some(permit)
    }

    pub(crate) fn waiting(&self) -> usize {
        self.0.lock().allocator.waiting()
    }

    /// Returns the use and the capacity of this class and all later ones.
    pub(crate) fn occupancy(&self, class: CallerClass) -> (usize, usize) {
        let allocator = &self.0.lock().allocator;
        (
            allocator.used_from(class),
            allocator.budget.capacity_from(class),
        )
    }

    fn permit(self: &Arc<Self>, account: &Account, amount: usize, ticket: Option<u64>) -> Permit {
        Permit {
            pool: Arc::clone(self),
            account: account.clone(),
            amount,
            ticket,
            linger: None,
        }
    }
}

/// An amount of a resource that is charged to an account until this value is dropped.
#[derive(Debug)]
#[must_use]
pub struct Permit {
    pool: Arc<Pool>,
    account: Account,
    amount: usize,
    /// The place in the queue, if the request has had to wait.
    ticket: Option<u64>,
    linger: Option<Duration>,
}

impl Permit {
    /// Delays the release, for work that continues elsewhere after the permit is dropped.
    pub fn with_linger(mut self, linger: Duration) -> Self {
        self.linger = Some(linger);
        self
    }

    /// Releases the permit without that delay.
    pub(crate) fn release(mut self) {
        self.linger = None;
    }

    /// Returns the same bytes, which keep this permit until their last reference is dropped.
    pub fn attach_to(self, bytes: Bytes) -> Bytes {
        struct ChargedBytes {
            bytes: Bytes,
            _permit: Permit,
        }
        impl AsRef<[u8]> for ChargedBytes {
            fn as_ref(&self) -> &[u8] {
                &self.bytes
            }
        }
        Bytes::from_owner(ChargedBytes {
            bytes,
            _permit: self,
        })
    }

    pub(crate) fn belongs_to(&self, pool: &Arc<Pool>) -> bool {
        Arc::ptr_eq(&self.pool, pool)
    }

    pub(crate) fn has_waited(&self) -> bool {
        self.ticket.is_some()
    }

    /// Returns whether a request with a better claim needs the resource.
    pub(crate) fn is_contended(&self) -> bool {
        let state = self.pool.0.lock();
        let rejected = state.last_rejected.as_ref();
        let rejected = rejected.filter(|(_, at)| at.elapsed() < REJECTION_TTL);
        let mut waiters = state
            .allocator
            .waiting_accounts()
            .chain(rejected.map(|(account, _)| account));
        waiters.any(|waiter| state.allocator.may_displace(waiter, &self.account))
    }
}

impl Drop for Permit {
    fn drop(&mut self) {
        if let Some(linger) = self.linger
            && let Ok(runtime) = Handle::try_current()
        {
            let successor = self.pool.permit(&self.account, self.amount, None);
            runtime.spawn(async move {
                sleep(linger).await;
                drop(successor);
            });
            return;
        }
        let mut state = self.pool.0.lock();
        let waiter = self
            .ticket
            .and_then(|ticket| state.allocator.dequeue(&self.account, ticket));
        if waiter.is_none() {
            state.allocator.release(&self.account, self.amount);
        }
        state.wake_waiters();
    }
}
