//! Runs a new binary as a child process, and returns to the old one if it fails.
//!
//! The supervisor keeps the process ID that the service manager tracks. It remains until the next
//! restart, because removing it would interrupt the node a second time.

use std::io;
use std::os::fd::OwnedFd;
use std::os::unix::net::UnixDatagram;
use std::os::unix::process::ExitStatusExt;
use std::process::{ExitCode, ExitStatus};
use std::time::Duration;

use rustix::process::{Pid, Signal, kill_process};
use tokio::runtime::Builder;
use tokio::signal::unix::{SignalKind, signal};
use tokio::time::{Instant, sleep};

use super::{Message, Process, Role, Trial, sys};
use crate::update::binaries::Installation;

/// How often messages and the deadline are checked. Signals and the child's exit act at once.
const POLL_INTERVAL: Duration = Duration::from_secs(1);
/// How long a server that failed its probe may take to shut down.
const SHUTDOWN_TIMEOUT: Duration = Duration::from_secs(20);
const MESSAGE_LEN_MAX: usize = 64 << 10;

/// The combined effect of the child's messages and of signals.
#[derive(Default)]
struct ChildState {
    /// When the child is killed.
    deadline: Option<Instant>,
    has_passed: bool,
    has_trial_ended: bool,
    is_stopping: bool,
    failure: Option<String>,
    restart: Option<Option<Trial>>,
}

/// Supervises the trial. Returns only if the node stops.
pub(super) fn run(process: &Process, trial: &Trial) -> io::Result<ExitCode> {
    let mut state = ChildState {
        deadline: deadline_after(trial.timeout_s),
        ..ChildState::default()
    };
    let runtime = Builder::new_current_thread().enable_all().build();
    let exit = runtime.and_then(|runtime| runtime.block_on(run_child(process, trial, &mut state)));
    let reason = match (state.failure, state.restart, exit) {
        (_, _, exit) if state.is_stopping => return exit.map(exit_code),
        (Some(reason), ..) => reason,
        (_, Some(next), _) => return Err(process.exec_next(next)),
        (_, _, exit) if state.has_trial_ended => return exit.map(exit_code),
        (_, _, Ok(status)) => format!("crashed ({status})"),
        (_, _, Err(error)) => format!("could not be started: {error}"),
    };
    let installation = Installation {
        program: process.program().to_owned(),
        installer: trial.installer.clone(),
    };
    let fallback_reason = Some(match installation.install(&trial.fallback) {
        Ok(()) => reason,
        Err(error) => format!("{reason}, and reinstalling the previous binary failed: {error}"),
    });
    let role = Role::Server { fallback_reason };
    // If the file has been deleted, this process still has the same binary open.
    drop(process.exec(&trial.fallback, role.clone()));
    Err(process.exec(release::RUNNING_BINARY.as_ref(), role))
}

async fn run_child(
    process: &Process,
    trial: &Trial,
    state: &mut ChildState,
) -> io::Result<ExitStatus> {
    let mut terminate = signal(SignalKind::terminate())?;
    let mut interrupt = signal(SignalKind::interrupt())?;
    let mut hangup = signal(SignalKind::hangup())?;
    let mut child_exit = signal(SignalKind::child())?;
    let (messages, child_socket) = UnixDatagram::pair()?;
    messages.set_nonblocking(true)?;
    let mut command = process.successor(&trial.binary, Role::Supervised)?;
    // systemd accepts notifications only from the main process.
    command
        .stdin(OwnedFd::from(child_socket))
        .env_remove("NOTIFY_SOCKET");
    sys::kill_with_parent(&mut command);
    let mut child = command.spawn()?;
    let mut buffer = vec![0; MESSAGE_LEN_MAX];
    loop {
        let mut to_send = tokio::select! {
            biased;
            _ = terminate.recv() => Some(Signal::TERM),
            _ = interrupt.recv() => Some(Signal::TERM),
            _ = hangup.recv() => Some(Signal::HUP),
            _ = child_exit.recv() => None,
            () = sleep(POLL_INTERVAL) => None,
        };
        state.is_stopping |= to_send == Some(Signal::TERM);
        // Read the messages after this, so that none that preceded the exit is missed.
        let exit = child.try_wait()?;
        while let Ok(len) = messages.recv(&mut buffer) {
            if let Ok(message) = serde_json::from_slice(&buffer[..len]) {
                state.apply(message, trial.timeout_s);
            }
        }
        if let Some(status) = exit {
            return Ok(status);
        }
        if state.is_stopping {
            process.sockets.lock().clear();
        }
        if state
            .deadline
            .is_some_and(|deadline| deadline <= Instant::now())
        {
            let reason = if state.has_passed {
                "stopped responding".to_owned()
            } else {
                format!("did not become ready within {} s", trial.timeout_s)
            };
            state.failure.get_or_insert(reason);
            to_send = Some(Signal::KILL);
        }
        if let Some(signal) = to_send {
            // Cannot fail, because the child has not been reaped.
            let _ = kill_process(Pid::from_child(&child), signal);
        }
    }
}

impl ChildState {
    fn apply(&mut self, message: Message, timeout_s: u64) {
        match message {
            Message::Passed => {
                self.has_passed = true;
                self.deadline = deadline_after(timeout_s);
            }
            Message::Heartbeat(seconds) if self.has_passed && !self.has_trial_ended => {
                self.deadline = deadline_after(seconds);
            }
            Message::Heartbeat(_) => {}
            // The update can now be finalized, after which the old binary must not run.
            Message::TrialEnded => {
                self.has_trial_ended = true;
                self.deadline = None;
                self.failure = None;
            }
            Message::Failed(reason) => {
                self.failure = Some(reason);
                self.deadline = Some(Instant::now() + SHUTDOWN_TIMEOUT);
            }
            Message::Restart(trial) => self.restart = Some(trial),
            Message::Stop => self.is_stopping = true,
        }
    }
}

fn deadline_after(seconds: u64) -> Option<Instant> {
    Instant::now().checked_add(Duration::from_secs(seconds))
}

/// Returns the child's exit code, or 128 plus the signal that killed it, as a shell does.
fn exit_code(status: ExitStatus) -> ExitCode {
    let code = status.code().or(status.signal().map(|signal| 128 + signal));
    code.and_then(|code| u8::try_from(code).ok())
        .map_or(ExitCode::FAILURE, ExitCode::from)
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn heartbeats_count_only_between_the_probe_and_the_end_of_the_trial() {
        let mut state = ChildState {
            deadline: deadline_after(60),
            ..ChildState::default()
        };
        let mut apply = |message| {
            state.apply(message, 60);
            state
                .deadline
                .map(|deadline| Some(deadline) > deadline_after(600))
        };
        assert_eq!(apply(Message::Heartbeat(6000)), Some(false));
        assert_eq!(apply(Message::Passed), Some(false));
        assert_eq!(apply(Message::Heartbeat(6000)), Some(true));
        assert_eq!(apply(Message::TrialEnded), None);
        assert_eq!(apply(Message::Heartbeat(1)), None);
    }
}
