//! Runs the task of a connection in its account's turns, and ends it after a revocation.

use std::future::poll_fn;
use std::pin::Pin;
use std::sync::Arc;
use std::sync::atomic::Ordering;
use std::task::{Context, Poll, Waker};
use std::time::Duration;

use s3_types::S3Error;
use support::IoOwner;
use tokio::time::{Instant, Interval, MissedTickBehavior, interval_at};

use super::Connection;
use crate::meter::Traffic;

/// How often a running request is checked. It is also the least time for which a request stays in
/// its window without a response; after that, it probably waits for its client.
const CHECK_INTERVAL: Duration = Duration::from_millis(250);
/// How long a revoked request that has no response yet may take to finish or fail by itself.
const REVOCATION_GRACE_PERIOD: Duration = Duration::from_secs(3);

/// Fails once the credential of a request is no longer valid.
pub(super) struct CredentialCheck(Box<dyn Fn() -> Result<(), S3Error> + Send>);

impl std::fmt::Debug for CredentialCheck {
    fn fmt(&self, f: &mut std::fmt::Formatter<'_>) -> std::fmt::Result {
        f.write_str("CredentialCheck")
    }
}

impl Connection {
    /// Ends the current request once `check` fails. It must not use this connection.
    pub fn watch_credential(&self, check: impl Fn() -> Result<(), S3Error> + Send + 'static) {
        self.state.lock().request.credential = Some(CredentialCheck(Box::new(check)));
    }

    /// Fails if the credential of the current request was found to be revoked.
    ///
    /// # Errors
    ///
    /// The error that a new request with that credential would get.
    pub fn check_not_revoked(&self) -> Result<(), S3Error> {
        let request = &self.state.lock().request;
        request
            .revoked
            .as_ref()
            .map_or(Ok(()), |(error, _)| Err(error.clone()))
    }

    /// Runs the future that serves this connection. Returns `None` if the connection must close
    /// because the credential of its request was revoked.
    ///
    /// Drives charge the future's work to the account of the current request.
    pub async fn run<F: Future>(&self, serve: Pin<&mut F>) -> Option<F::Output> {
        IoOwner::NODE.scope(self.run_in_turns(serve)).await
    }

    async fn run_in_turns<F: Future>(&self, mut serve: Pin<&mut F>) -> Option<F::Output> {
        let mut checks = interval_at(Instant::now() + CHECK_INTERVAL, CHECK_INTERVAL);
        checks.set_missed_tick_behavior(MissedTickBehavior::Delay);
        loop {
            let contender = self.contender();
            let turn = match &contender {
                Some((traffic, cost)) => traffic.user.turns.acquire(*cost).await,
                None => None,
            };
            let step = poll_fn(|context| {
                Poll::Ready(match serve.as_mut().poll(context) {
                    Poll::Ready(output) => Poll::Ready(Some(output)),
                    Poll::Pending => self.poll_checks(&mut checks, context).map(|()| None),
                })
            });
            if let Poll::Ready(output) = step.await {
                return output;
            }
            drop(turn);
            drop(contender);
            suspend(false).await;
        }
    }

    /// Returns to [`Self::run`] if the request may continue only in a turn.
    pub(super) async fn yield_for_turn(&self) {
        if self.contender().is_some() {
            self.wait_without_eviction(suspend(true)).await;
        }
    }

    /// Takes a place in the account's window if other accounts are active. Returns whether it
    /// had to wait.
    pub(super) async fn enter_window(&self) -> bool {
        let is_contended = || {
            self.control.contention.observe(None) || self.control.meters().has_remote_contention()
        };
        let Some(traffic) = is_contended().then(|| self.traffic()).flatten() else {
            return false;
        };
        let window = || Arc::clone(&traffic.user.turns.window);
        let mut place = window().try_acquire_owned().ok();
        let has_waited = place.is_none();
        if has_waited {
            place = window().acquire_owned().await.ok();
        }
        // Once the contention has ended, each waiter passes its place on at once.
        let place = place.filter(|_| is_contended());
        self.state.lock().request.window = place.map(|place| (place, Instant::now()));
        has_waited
    }

    /// Returns the meters of the current request and the cost of its turn, if it needs one.
    pub(crate) fn contender(&self) -> Option<(Arc<Traffic>, u32)> {
        let state = self.state.lock();
        let traffic = state.request.traffic.as_ref()?;
        let turns = &traffic.user.turns;
        // A trickle of denied anonymous requests must not restrict the only user of a node.
        let is_competing = state.request.is_authenticated
            || traffic.bucket.get().is_some()
            || traffic.active_requests() > turns.capacity;
        let is_running = is_competing && traffic.has_progressed.swap(false, Ordering::Relaxed);
        let contention = &self.control.contention;
        let requests = traffic.active_requests();
        let competing = contention
            .observe(is_running.then_some(turns))
            .then(|| contention.active_requests().saturating_sub(requests));
        let cost = turns.cost(requests, competing)?;
        Some((Arc::clone(traffic), cost))
    }

    /// Runs the periodic checks. Returns `Ready` if a revocation requires closing the connection.
    ///
    /// It polls the timer only during a request, so that an idle connection does not wake up.
    /// Nor do thousands of slow downloads: each wakes for its next piece, or to check for a stall.
    fn poll_checks(&self, checks: &mut Interval, context: &Context<'_>) -> Poll<()> {
        let request = &mut self.state.lock().request;
        let waker = if request.is_unbuffered() {
            Waker::noop()
        } else {
            context.waker()
        };
        let mut context = Context::from_waker(waker);
        while (request.credential.is_some() || request.window.is_some())
            && checks.poll_tick(&mut context).is_ready()
        {
            request
                .window
                .take_if(|(_, since)| since.elapsed() >= CHECK_INTERVAL);
            if let (Some(CredentialCheck(check)), None) = (&request.credential, &request.revoked) {
                request.revoked = check().err().map(|error| (error, Instant::now()));
            }
            if let Some((_, since)) = &request.revoked
                && (request.has_response || since.elapsed() >= REVOCATION_GRACE_PERIOD)
            {
                return Poll::Ready(());
            }
        }
        Poll::Pending
    }
}

/// Suspends the task until it is woken, which with `wake` happens at once.
async fn suspend(wake: bool) {
    let mut is_resumed = false;
    poll_fn(|context| {
        if std::mem::replace(&mut is_resumed, true) {
            return Poll::Ready(());
        }
        if wake {
            context.waker().wake_by_ref();
        }
        Poll::Pending
    })
    .await;
}
