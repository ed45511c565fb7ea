//! What ends or nudges the process: signals, and operators through the admin API.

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

/// By what operators hold this node up, or end it.
#[derive(Default)]
pub(crate) struct ServiceControl {
    stop: Notify,
    restart: AtomicBool,
    /// Whether a signal or an operator has requested a stop. It overrides `recovering`.
    stopping: AtomicBool,
    /// Whether the server itself has requested a restart.
    recovering: AtomicBool,
    frozen: watch::Sender<bool>,
    /// Held while this node restarts the others.
    pub(crate) rolling_restart: Arc<tokio::sync::Mutex<()>>,
}

impl ServiceControl {
    /// Does what an operator wants with this node.
    pub(crate) fn apply(&self, action: ServiceAction) {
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
    pub(crate) fn restart_unless_stopping(&self) {
        if !self.recovering.swap(true, Ordering::Relaxed) && !self.stopping.load(Ordering::Relaxed)
        {
            self.stop.notify_one();
        }
    }

    /// Whether requests of S3 have to wait.
    pub(crate) fn frozen(&self) -> watch::Receiver<bool> {
        self.frozen.subscribe()
    }

    /// Whether the process is to begin anew when it has ended.
    pub(crate) fn should_restart(&self) -> bool {
        self.restart.load(Ordering::Relaxed)
            || self.recovering.load(Ordering::Relaxed) && !self.stopping.load(Ordering::Relaxed)
    }
}

/// Begins anew with the program as it is on the disk now, and the arguments of this process. Returns only if that fails.
pub(crate) fn reexec(program: &Path) -> io::Error {
    Command::new(program).args(args_os().skip(1)).exec()
}

/// Listens for SIGTERM and SIGINT from the moment of its making, and for operators.
pub(crate) struct StopSignals {
    control: Arc<ServiceControl>,
    terminate: Signal,
    interrupt: Signal,
}

impl StopSignals {
    /// Takes the signals over.
    pub(crate) fn listen(control: &Arc<ServiceControl>) -> io::Result<Self> {
        Ok(Self {
            control: Arc::clone(control),
            terminate: signal(SignalKind::terminate())?,
            interrupt: signal(SignalKind::interrupt())?,
        })
    }

    /// Tells `draining` at the first signal, and `stop` once `leave` is done; returns at the second:
    /// whoever asks twice does not want to wait.
    pub(crate) async fn watch(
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
        tracing::warn!("stopping at once");
    }

    /// Waits for a signal.
    pub(crate) async fn next(&mut self) {
        tokio::select! {
            _ = self.terminate.recv() => {}
            _ = self.interrupt.recv() => {}
            () = self.control.stop.notified() => return,
        }
        self.control.stopping.store(true, Ordering::Relaxed);
    }
}

/// Listens for SIGHUP, which asks for certificates to be read again.
pub(crate) fn hangups() -> io::Result<Signal> {
    signal(SignalKind::hangup())
}
