//! Stops, restarts and freezes the server on signals and admin requests.

use std::io;
use std::sync::Arc;
use std::sync::atomic::{AtomicBool, Ordering};
use std::time::{Duration, Instant};

use proto::node_control::ServiceAction;
use tokio::signal::unix::{Signal, SignalKind, signal};
use tokio::sync::{Notify, watch};

/// A supervised server ignores a second signal for this long. systemd and terminals signal both the
/// server and its supervisor, which forwards the signal.
const DUPLICATE_SIGNAL_WINDOW: Duration = Duration::from_secs(2);

/// Handle for admin freeze, restart and stop requests.
#[derive(Default)]
pub struct ServiceControl {
    stop: Notify,
    restart: AtomicBool,
    /// Whether a signal or an operator has requested a stop. It overrides `recovering`.
    stopping: AtomicBool,
    /// Whether the server itself has requested a restart.
    recovering: AtomicBool,
    frozen: watch::Sender<bool>,
    abort_reason: watch::Sender<Option<String>>,
}

impl ServiceControl {
    /// Applies an admin action to this node.
    pub fn apply(&self, action: ServiceAction) {
        match action {
            ServiceAction::Freeze => drop(self.frozen.send_replace(true)),
            ServiceAction::Unfreeze => drop(self.frozen.send_replace(false)),
            ServiceAction::Restart | ServiceAction::Stop => {
                self.restart
                    .store(action == ServiceAction::Restart, Ordering::Relaxed);
                self.stopping.store(true, Ordering::Relaxed);
                self.stop.notify_one();
            }
        }
    }

    /// Requests a graceful restart, unless a stop or restart is already under way.
    pub fn restart_unless_stopping(&self) {
        if !self.recovering.swap(true, Ordering::Relaxed) && !self.stopping.load(Ordering::Relaxed)
        {
            self.stop.notify_one();
        }
    }

    /// Makes the process exit with an error, without draining requests or flushing the drives.
    pub fn abort(&self, reason: String) {
        self.abort_reason.send_replace(Some(reason));
    }

    /// Waits for a call of [`Self::abort`], and returns its reason.
    pub async fn wait_aborted(&self) -> String {
        // Cannot fail, because `self` owns the sender.
        let _ = self
            .abort_reason
            .subscribe()
            .wait_for(Option::is_some)
            .await;
        self.abort_reason.borrow().clone().unwrap_or_default()
    }

    /// Subscribes to whether S3 requests are frozen.
    pub fn frozen(&self) -> watch::Receiver<bool> {
        self.frozen.subscribe()
    }

    /// Returns whether the process should restart after shutting down.
    pub fn should_restart(&self) -> bool {
        self.restart.load(Ordering::Relaxed)
            || self.recovering.load(Ordering::Relaxed) && !self.stopping.load(Ordering::Relaxed)
    }
}

/// Receives SIGTERM, SIGINT and admin stop requests.
pub struct StopSignals {
    control: Arc<ServiceControl>,
    terminate: Signal,
    interrupt: Signal,
    is_supervised: bool,
    /// When the first signal arrived.
    signalled_at: Option<Instant>,
}

impl StopSignals {
    /// Installs the signal handlers.
    ///
    /// # Errors
    ///
    /// Fails if a handler cannot be registered.
    pub fn listen(control: &Arc<ServiceControl>, is_supervised: bool) -> io::Result<Self> {
        Ok(Self {
            control: Arc::clone(control),
            terminate: signal(SignalKind::terminate())?,
            interrupt: signal(SignalKind::interrupt())?,
            is_supervised,
            signalled_at: None,
        })
    }

    /// Drives a graceful shutdown: sets `draining` at the first signal, and `stop` once `leave`
    /// completes. Returns at a second signal, which forces the shutdown.
    pub async fn watch(
        mut self,
        draining: watch::Sender<bool>,
        leave: impl Future<Output = ()>,
        stop: watch::Sender<bool>,
    ) {
        self.next().await;
        tracing::info!("stopping: finishing the requests in flight");
        draining.send_replace(true);
        let forced = tokio::select! {
            () = leave => false,
            () = self.next() => true,
        };
        stop.send_replace(true);
        if !forced {
            self.next().await;
        }
        tracing::warn!("stopping immediately");
    }

    /// Waits for a signal.
    pub async fn next(&mut self) {
        loop {
            tokio::select! {
                _ = self.terminate.recv() => {}
                _ = self.interrupt.recv() => {}
                () = self.control.stop.notified() => return,
            }
            // A signal during a restart turns it into a stop.
            self.control.restart.store(false, Ordering::Relaxed);
            self.control.stopping.store(true, Ordering::Relaxed);
            let is_recent = self
                .signalled_at
                .is_some_and(|at| at.elapsed() < DUPLICATE_SIGNAL_WINDOW);
            self.signalled_at.get_or_insert_with(Instant::now);
            if !(self.is_supervised && is_recent) {
                return;
            }
        }
    }
}

/// Listens for SIGHUP, which triggers a reload of the certificates.
///
/// # Errors
///
/// Fails if the handler cannot be registered.
pub fn hangups() -> io::Result<Signal> {
    signal(SignalKind::hangup())
}
