//! Restarts that keep the process ID and the listening sockets, and trials of new binaries.
//!
//! A restart executes the installed binary. For a trial, the process instead executes its *old*
//! binary as a supervisor, which runs the new one as its child.
//!
//! Different releases exchange [`Handover`] and [`Message`] as JSON. Only optional fields and new
//! messages may be added.

mod supervisor;
mod sys;

use std::collections::BTreeMap;
use std::env::{self, args_os};
use std::io;
use std::net::{SocketAddr, TcpListener};
use std::os::fd::{AsFd, AsRawFd, RawFd};
use std::os::unix::net::UnixDatagram;
use std::os::unix::process::CommandExt;
use std::path::{Path, PathBuf};
use std::process::{Command, ExitCode};

use futures_util::future::BoxFuture;
use parking_lot::Mutex;
use rustix::io::{FdFlags, fcntl_setfd};
use serde::{Deserialize, Serialize};
use server_config::Address;

/// The environment variable that holds the [`Handover`].
const HANDOVER_VARIABLE: &str = "_SARSEN_HANDOVER";
/// Set for a `server --check` that a node runs before it restarts or changes its binary.
pub const RESTART_CHECK_VARIABLE: &str = "_SARSEN_RESTART_CHECK";

/// Listening sockets by purpose, each with the configured address that they were bound for.
type Sockets<T> = BTreeMap<String, (String, Vec<T>)>;

/// What a process passes to its successor.
#[derive(Serialize, Deserialize)]
struct Handover {
    /// The path of the installed binary.
    program: PathBuf,
    sockets: Sockets<RawFd>,
    role: Role,
}

#[derive(Clone, Serialize, Deserialize)]
enum Role {
    Server {
        /// Why a trial failed, as a phrase that follows "version X".
        fallback_reason: Option<String>,
    },
    Supervisor(Trial),
    /// A server whose standard input is a datagram socket to its supervisor.
    Supervised,
}

/// A binary to run under supervision.
#[derive(Clone, Serialize, Deserialize)]
pub(crate) struct Trial {
    pub(crate) binary: PathBuf,
    /// The binary that supervises, and that the node returns to on failure.
    pub(crate) fallback: PathBuf,
    /// The socket of the installer that reinstalls `fallback`, if one is needed.
    pub(crate) installer: Option<PathBuf>,
    /// The time limit for [`Message::Passed`], in seconds.
    pub(crate) timeout_s: u64,
}

/// A message from a supervised server.
#[derive(Serialize, Deserialize)]
pub(crate) enum Message {
    /// The probe succeeded. A crash or a missing heartbeat still causes a fallback.
    Passed,
    /// The server responds to requests, and sends its next message within this many seconds.
    Heartbeat(u64),
    /// The rollout has ended. A crash no longer causes a fallback.
    TrialEnded,
    /// The server is shutting down and requests a fallback, for this reason.
    Failed(String),
    /// The server is about to exit, and requests a restart.
    Restart(Option<Trial>),
    /// The server is about to exit at an operator's request.
    Stop,
}

#[derive(Clone, Copy, PartialEq, Eq)]
pub(crate) enum TrialState {
    None,
    Unverified,
    Passed,
}

/// The state that this process inherits from its predecessor and passes to its successor.
pub struct Process {
    program: PathBuf,
    role: Role,
    is_restarted: bool,
    supervisor: Option<UnixDatagram>,
    inherited: Mutex<Sockets<TcpListener>>,
    sockets: Mutex<Sockets<TcpListener>>,
    /// The address on which the predecessor served S3, and where its clients are.
    pub(crate) inherited_address: Option<SocketAddr>,
    pub(crate) trial_state: Mutex<TrialState>,
    /// The binary to try at the next restart.
    pub(crate) next_trial: Mutex<Option<Trial>>,
}

impl Process {
    /// The purpose of the S3 port, for [`Self::listen`].
    pub const S3_SOCKETS: &str = "s3";

    /// Takes over from the predecessor, if there is one.
    ///
    /// # Errors
    ///
    /// Fails if the path of the binary is unknown, or the inherited state is invalid.
    pub fn inherit() -> io::Result<Self> {
        let inherited = env::var(HANDOVER_VARIABLE).ok();
        let Handover {
            program,
            sockets,
            role,
        } = match &inherited {
            Some(json) => serde_json::from_str(json)?,
            None => Handover {
                program: env::current_exe()?,
                sockets: Sockets::new(),
                role: Role::Server {
                    fallback_reason: None,
                },
            },
        };
        let mut listeners = Sockets::new();
        for (purpose, (address, descriptors)) in sockets {
            let taken: io::Result<_> = descriptors.into_iter().map(sys::take_listener).collect();
            listeners.insert(purpose, (address, taken?));
        }
        let (supervisor, trial_state) = match role {
            Role::Supervised => (
                Some(io::stdin().as_fd().try_clone_to_owned()?.into()),
                TrialState::Unverified,
            ),
            _ => (None, TrialState::None),
        };
        Ok(Self {
            program,
            role,
            is_restarted: inherited.is_some(),
            supervisor,
            inherited_address: listeners
                .get(Self::S3_SOCKETS)
                .and_then(|(_, sockets)| sockets.first()?.local_addr().ok()),
            inherited: Mutex::new(listeners),
            sockets: Mutex::default(),
            trial_state: Mutex::new(trial_state),
            next_trial: Mutex::default(),
        })
    }

    /// Supervises a new binary until it stops, if this process was started for that. Blocks.
    pub fn supervise(&self) -> Option<io::Result<ExitCode>> {
        let Role::Supervisor(trial) = &self.role else {
            return None;
        };
        self.sockets.lock().append(&mut self.inherited.lock());
        Some(supervisor::run(self, trial))
    }

    /// Returns whether this process has a predecessor, whose clients may be waiting.
    pub fn is_restarted(&self) -> bool {
        self.is_restarted
    }

    /// Returns whether this process is the child of a supervisor.
    pub fn is_supervised(&self) -> bool {
        self.supervisor.is_some()
    }

    pub(crate) fn program(&self) -> &Path {
        &self.program
    }

    pub(crate) fn fallback_reason(&self) -> Option<&str> {
        match &self.role {
            Role::Server { fallback_reason } => fallback_reason.as_deref(),
            _ => None,
        }
    }

    /// Returns the inherited sockets for `purpose`, or binds new ones. They stay open during a
    /// restart, so that the kernel queues new connections instead of refusing them.
    ///
    /// # Errors
    ///
    /// Fails if the address cannot be bound.
    pub fn listen<'a>(
        &'a self,
        purpose: &'a str,
        address: &'a Address,
    ) -> BoxFuture<'a, io::Result<Vec<tokio::net::TcpListener>>> {
        Box::pin(async move {
            let configured = socket_key(address);
            let inherited = self.inherited.lock().remove(purpose);
            let sockets = match inherited.filter(|(address, _)| *address == configured) {
                Some((_, sockets)) => sockets,
                None => {
                    let bound = server_http::listen::bind(address)
                        .await
                        .map_err(io::Error::other)?;
                    bound
                        .into_iter()
                        .map(|listener| listener.into_std())
                        .collect::<io::Result<_>>()?
                }
            };
            let listeners = sockets
                .iter()
                .map(|socket| socket.try_clone()?.try_into())
                .collect();
            self.sockets
                .lock()
                .insert(purpose.to_owned(), (configured, sockets));
            listeners
        })
    }

    /// Returns whether [`Self::listen`] would return inherited sockets.
    pub fn has_inherited(&self, purpose: &str, address: &Address) -> bool {
        let inherited = self.inherited.lock();
        inherited
            .get(purpose)
            .is_some_and(|(bound, _)| *bound == socket_key(address))
    }

    /// Closes the inherited sockets that [`Self::listen`] has not claimed.
    pub fn close_unused_sockets(&self) {
        self.inherited.lock().clear();
    }

    /// Prepares for an exit at an operator's request, after which connections are refused.
    pub fn announce_stop(&self) {
        self.sockets.lock().clear();
        self.notify(&Message::Stop);
    }

    /// Restarts after a shutdown. Returns `Ok` only if the supervisor takes over, in which case the
    /// caller must exit.
    ///
    /// # Errors
    ///
    /// Fails if no binary can be executed.
    pub fn restart(&self) -> io::Result<()> {
        let trial = self.next_trial.lock().take();
        if !self.is_supervised() {
            return Err(self.exec_next(trial));
        }
        self.notify(&Message::Restart(trial));
        Ok(())
    }

    pub(crate) fn notify(&self, message: &Message) {
        let send = |socket: &UnixDatagram| socket.send(&serde_json::to_vec(message)?);
        if let Some(Err(error)) = self.supervisor.as_ref().map(send) {
            tracing::error!(%error, "failed to send a message to the supervisor process");
        }
    }

    /// Executes the supervisor of `trial`, or else the installed binary. Returns only on failure.
    fn exec_next(&self, trial: Option<Trial>) -> io::Error {
        let error = trial.map(|trial| self.exec(&trial.fallback, Role::Supervisor(trial.clone())));
        let fallback_reason = error.map(|error| format!("could not be started: {error}"));
        self.exec(&self.program, Role::Server { fallback_reason })
    }

    fn exec(&self, binary: &Path, role: Role) -> io::Error {
        self.successor(binary, role)
            .map_or_else(|error| error, |mut command| command.exec())
    }

    /// Returns a command that runs `binary` with the arguments and sockets of this process.
    fn successor(&self, binary: &Path, role: Role) -> io::Result<Command> {
        let mut sockets = Sockets::new();
        for (purpose, (address, listeners)) in &*self.sockets.lock() {
            listeners
                .iter()
                .try_for_each(|listener| fcntl_setfd(listener, FdFlags::empty()))?;
            let descriptors = listeners.iter().map(AsRawFd::as_raw_fd).collect();
            sockets.insert(purpose.clone(), (address.clone(), descriptors));
        }
        let handover = Handover {
            program: self.program.clone(),
            sockets,
            role,
        };
        let mut command = Command::new(binary);
        command.arg0(&self.program).args(args_os().skip(1));
        command.env(HANDOVER_VARIABLE, serde_json::to_string(&handover)?);
        Ok(command)
    }
}

/// Formats a configured address as [`Sockets`] stores it.
fn socket_key(address: &Address) -> String {
    format!("{}:{}", address.host, address.port)
}

/// Returns a command that runs `binary` with the arguments of this process and `--check`.
pub(crate) fn check_command(binary: &Path) -> Command {
    let mut arguments: Vec<_> = args_os().skip(1).collect();
    let options_end = arguments.iter().position(|argument| argument == "--");
    arguments.insert(options_end.unwrap_or(arguments.len()), "--check".into());
    let mut command = Command::new(binary);
    command
        .args(arguments)
        .env_remove(HANDOVER_VARIABLE)
        .env(RESTART_CHECK_VARIABLE, "1");
    command
}
