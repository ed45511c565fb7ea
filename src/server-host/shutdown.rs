//! Stops, restarts and freezes the server on signals and admin requests.

use std::env::args_os;
use std::io;
use std::os::unix::process::CommandExt;
use std::path::Path;
use std::process::Command;
use std::sync::Arc;
use std::sync::atomic::{AtomicBool, Ordering};

use admin_api::ServiceAction;
use tokio::signal::unix::{Signal, SignalKind, signal};
use tokio::sync::{Notify, watch};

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
    /// Held while this node restarts the others.
    pub rolling_restart: Arc<tokio::sync::Mutex<()>>,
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

/// Replaces this process with the current binary at `program`, keeping the arguments. Returns only
/// on failure.
pub fn reexec(program: &Path) -> io::Error {
    Command::new(program).args(args_os().skip(1)).exec()
}

/// Receives SIGTERM, SIGINT and admin stop requests.
pub struct StopSignals {
    control: Arc<ServiceControl>,
    terminate: Signal,
    interrupt: Signal,
}

impl StopSignals {
    /// Installs the signal handlers.
    ///
    /// # Errors
    ///
    /// Fails if a handler cannot be registered.
    pub fn listen(control: &Arc<ServiceControl>) -> io::Result<Self> {
        Ok(Self {
            control: Arc::clone(control),
            terminate: signal(SignalKind::terminate())?,
            interrupt: signal(SignalKind::interrupt())?,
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
        tokio::select! {
            _ = self.terminate.recv() => {}
            _ = self.interrupt.recv() => {}
            () = self.control.stop.notified() => return,
        }
        self.control.stopping.store(true, Ordering::Relaxed);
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
