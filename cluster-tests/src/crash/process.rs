//! Controls the server process and simulates power cuts on its drives.

use std::ffi::OsStr;
use std::fs::{self, File, OpenOptions};
use std::net::{Ipv4Addr, SocketAddr, TcpListener};
use std::path::{Path, PathBuf};
use std::process::{Child, Command, Stdio};
use std::time::{Duration, Instant};

use anyhow::{Context, Result, bail, ensure};

use crate::load::body::Bodies;
use crate::load::connection::{BodyHandling, Connection, Endpoint, Request};
use crate::load::payload::PayloadSigning;
use crate::load::sign::Signer;

/// Number of drives per server.
pub const DRIVES: usize = 4;
const USER: &str = "crashuser";
const PASSWORD: &str = "crashsecret";
/// How long the server may take to become ready.
const READY_TIMEOUT: Duration = Duration::from_secs(30);
/// Delay between checks for readiness or exit.
const POLL_INTERVAL: Duration = Duration::from_millis(3);
/// Time without log writes after which the server is idle. It covers the delay of the commit
/// watermark, which is the last thing that maintenance writes.
const IDLE_PERIOD: Duration = Duration::from_millis(1_300);
/// How long background maintenance may keep writing.
const IDLE_TIMEOUT: Duration = Duration::from_secs(60);
/// Delay between checks for log writes.
const METRICS_POLL_INTERVAL: Duration = Duration::from_millis(50);
/// An strace command that makes every sync succeed without executing it.
pub const FAKE_SYNC_TRACER: [&str; 10] = [
    "strace",
    "-D",
    "-f",
    "-qq",
    "--seccomp-bpf",
    "-e",
    "trace=fsync,fdatasync",
    "-e",
    "inject=fsync,fdatasync:retval=0",
    "-o/dev/null",
];

/// How a run crashes the server.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub enum CrashMode {
    /// `kill -9`. Unsynced writes survive in the page cache.
    Kill,
    /// A power cut on all drives, followed by `kill -9`. Unsynced writes are lost.
    Power,
}

/// A server's launch configuration and, while it runs, its process.
#[derive(Debug)]
pub struct ServerProcess {
    binary: PathBuf,
    dir: PathBuf,
    address: SocketAddr,
    tracer: Vec<String>,
    failpoint_file: Option<PathBuf>,
    offline_drive: Option<usize>,
    child: Option<Child>,
}

impl ServerProcess {
    /// Configures a server on `dir/d1` to `dir/d4` and a free loopback port, without starting it.
    ///
    /// # Errors
    ///
    /// Fails if the directories cannot be created, no port is free, or the binary is missing.
    pub fn new(binary: &Path, dir: &Path) -> Result<Self> {
        for drive in drive_dirs(dir) {
            fs::create_dir_all(drive)?;
        }
        // Use a distinct loopback address, so that no other process takes the port between
        // restarts.
        let [b, c, d, ..] = *blake3::hash(dir.as_os_str().as_encoded_bytes()).as_bytes();
        let address =
            TcpListener::bind((Ipv4Addr::new(127, b % 254 + 1, c, d), 0))?.local_addr()?;
        Ok(Self {
            binary: fs::canonicalize(binary).context("failed to locate the server binary")?,
            dir: dir.to_owned(),
            address,
            tracer: Vec::new(),
            failpoint_file: None,
            offline_drive: None,
            child: None,
        })
    }

    /// Sets a wrapper command for later starts. It must leave the server as the direct child
    /// process, as `strace -D` does.
    pub fn set_tracer(&mut self, tracer: Vec<String>) {
        self.tracer = tracer;
    }

    /// Sets the file whose creation arms a failpoint, for later starts.
    pub fn set_failpoint_file(&mut self, file: PathBuf) {
        self.failpoint_file = Some(file);
    }

    /// Sets the index of the drive to leave offline in later starts, if any.
    pub fn set_offline_drive(&mut self, offline: Option<usize>) {
        self.offline_drive = offline;
    }

    /// Returns the file that receives the server's output.
    pub fn log_path(&self) -> PathBuf {
        self.dir.join("log")
    }

    /// Creates a connection that opens on first use.
    pub fn connection(&self, bodies: &Bodies) -> Connection {
        let endpoint = Endpoint {
            tls: None,
            address: self.address,
            signer: Signer::new(USER, PASSWORD, "us-east-1"),
            payload: PayloadSigning::Unsigned,
        };
        Connection::new(endpoint, bodies.clone())
    }

    /// Starts the process without waiting for it to be ready.
    ///
    /// # Errors
    ///
    /// Fails if the log cannot be opened or the process cannot be spawned.
    pub fn spawn(&mut self) -> Result<()> {
        let log = OpenOptions::new()
            .create(true)
            .append(true)
            .open(self.log_path())?;
        if self.tracer == FAKE_SYNC_TRACER {
            // The server would detect the lost writes and exit, but the oracle has to find them.
            // A process that was killed during startup may not have created it again.
            let records = self.dir.join(".sarsen");
            if records.exists() {
                fs::remove_dir_all(records)?;
            }
        }
        let mut tracer_args = self.tracer.iter().map(OsStr::new);
        let mut command = match tracer_args.next() {
            Some(tracer) => {
                let mut command = Command::new(tracer);
                command.args(tracer_args).arg(&self.binary);
                command
            }
            None => Command::new(&self.binary),
        };
        for (name, _) in std::env::vars_os() {
            let text = name.to_string_lossy();
            if text.starts_with("SARSEN_") || text.starts_with("MINIO_") {
                command.env_remove(&name);
            }
        }
        command
            .args(["server", "--address", &self.address.to_string()])
            .args(self.drive_args())
            .env("HOME", &self.dir)
            .envs([
                ("SARSEN_ROOT_USER", USER),
                ("SARSEN_ROOT_PASSWORD", PASSWORD),
                ("SARSEN_PROMETHEUS_AUTH_TYPE", "public"),
                // Their background writes would add syncs, and reach failpoints.
                ("SARSEN_AUDIT_HISTORY", "off"),
                ("SARSEN_USAGE_HISTORY", "off"),
            ])
            .envs(
                self.failpoint_file
                    .iter()
                    .map(|file| ("DRIVE_FAILPOINT", file)),
            )
            .stdin(Stdio::null())
            .stdout(log.try_clone()?)
            .stderr(log);
        self.child = Some(command.spawn()?);
        Ok(())
    }

    /// Returns the drive paths, with a nonexistent path in place of the offline drive.
    fn drive_args(&self) -> Vec<PathBuf> {
        let mut paths = drive_dirs(&self.dir);
        let offline = self.offline_drive.and_then(|index| paths.get_mut(index));
        if let Some(path) = offline {
            path.set_extension("away");
        }
        paths
    }

    /// Waits for the readiness check to pass and returns the elapsed time.
    ///
    /// # Errors
    ///
    /// Fails if the process exits or the wait times out.
    pub async fn wait_until_ready(&mut self, bodies: &Bodies) -> Result<Duration> {
        let started = Instant::now();
        let request = Request::new("GET", "/minio/health/ready");
        loop {
            let result = self
                .connection(bodies)
                .round_trip(&request, BodyHandling::Collect)
                .await;
            if result.is_ok_and(|response| response.status == 200) {
                return Ok(started.elapsed());
            }
            if let Some(status) = self.child.as_mut().map(Child::try_wait).transpose()? {
                ensure!(status.is_none(), "the server exited: {status:?}");
            }
            ensure!(
                started.elapsed() < READY_TIMEOUT,
                "not ready after {READY_TIMEOUT:?}"
            );
            tokio::time::sleep(POLL_INTERVAL).await;
        }
    }

    /// Waits until a heal scan finds everything healthy and the drive logs stop growing.
    ///
    /// Until then, background writes could trigger a failpoint meant for a client request.
    ///
    /// # Errors
    ///
    /// Fails if the metrics cannot be read or the wait times out.
    pub async fn wait_until_idle(&self, bodies: &Bodies) -> Result<()> {
        let started = Instant::now();
        let mut previous = None;
        let mut since = started;
        loop {
            let healed = self
                .metric(bodies, "cluster", "sarsen_heal_complete")
                .await?;
            let batches = "sarsen_node_drive_log_batches_total";
            let now = (healed, self.metric(bodies, "node", batches).await?);
            if previous != Some(now) {
                previous = Some(now);
                since = Instant::now();
            }
            if now.0 > 0.0 && since.elapsed() >= IDLE_PERIOD {
                return Ok(());
            }
            let (healed, batches) = now;
            ensure!(
                started.elapsed() < IDLE_TIMEOUT,
                "after {IDLE_TIMEOUT:?} sarsen_heal_complete is {healed}, and drives have written {batches} batches, \
                 the last {:?} ago",
                since.elapsed()
            );
            tokio::time::sleep(METRICS_POLL_INTERVAL).await;
        }
    }

    /// Returns the sum of a metric's samples.
    async fn metric(&self, bodies: &Bodies, section: &str, name: &str) -> Result<f64> {
        let path = format!("/minio/v2/metrics/{section}");
        let mut connection = self.connection(bodies);
        let request = Request::new("GET", &path);
        let page = connection
            .round_trip(&request, BodyHandling::Collect)
            .await?;
        let page = String::from_utf8(page.body)?;
        let samples = page.lines().filter_map(|line| {
            let value = line.strip_prefix(name)?.strip_prefix('{')?;
            value.rsplit_once(' ')?.1.parse::<f64>().ok()
        });
        let samples: Vec<f64> = samples.collect();
        ensure!(!samples.is_empty(), "no {name} in {path}");
        Ok(samples.iter().sum())
    }

    /// Waits for the process to exit. Returns `false` if it is still running after `timeout`.
    ///
    /// # Errors
    ///
    /// Fails if the process status cannot be read.
    pub async fn wait_for_exit(&mut self, timeout: Duration) -> Result<bool> {
        let started = Instant::now();
        let Some(child) = &mut self.child else {
            return Ok(true);
        };
        while child.try_wait()?.is_none() {
            if started.elapsed() > timeout {
                return Ok(false);
            }
            tokio::time::sleep(POLL_INTERVAL).await;
        }
        Ok(true)
    }

    /// Sends SIGKILL and waits for the process to exit.
    ///
    /// # Errors
    ///
    /// Fails if the process had already exited on its own.
    pub fn kill(&mut self) -> Result<()> {
        let Some(mut child) = self.child.take() else {
            return Ok(());
        };
        let exit_status = child.try_wait()?;
        child.kill()?;
        child.wait()?;
        match exit_status {
            None => Ok(()),
            Some(status) => bail!("the server exited unexpectedly: {status}"),
        }
    }

    /// Checks the output of this process and of all earlier ones.
    ///
    /// # Errors
    ///
    /// Fails if the log contains a panic or cannot be read.
    pub fn check_log(&self) -> Result<()> {
        let path = self.log_path();
        let log = std::fs::read(&path)?;
        ensure!(
            !String::from_utf8_lossy(&log).contains("panicked at"),
            "the server panicked; see {}",
            path.display()
        );
        Ok(())
    }

    /// Crashes the server and, after a power cut, remounts its drives.
    ///
    /// # Errors
    ///
    /// Fails if the server exited before a plain kill, or if the power cut or remount fails.
    pub fn crash(&mut self, mode: CrashMode) -> Result<()> {
        match mode {
            CrashMode::Kill => self.kill(),
            CrashMode::Power => {
                cut_power(&self.dir)?;
                // The server is allowed to exit when it loses its drives.
                let _result = self.kill();
                remount(&self.dir)
            }
        }
    }
}

impl Drop for ServerProcess {
    fn drop(&mut self) {
        // The run's result is already decided, so ignore errors.
        let _result = self.kill();
    }
}

/// Returns the drive directories.
fn drive_dirs(dir: &Path) -> Vec<PathBuf> {
    (1..=DRIVES).map(|n| dir.join(format!("d{n}"))).collect()
}

/// Shuts down the file systems `dir/d1` to `dir/d4` concurrently without flushing their journals,
/// which discards unsynced writes.
///
/// # Errors
///
/// Fails if `xfs_io` is missing or a drive is not an XFS mount.
fn cut_power(dir: &Path) -> Result<()> {
    let shutdown = |drive: PathBuf| {
        let mut command = Command::new("xfs_io");
        command.args(["-x", "-c", "shutdown"]).arg(drive);
        command.spawn().context("xfs_io")
    };
    let running: Vec<_> = drive_dirs(dir).into_iter().map(shutdown).collect();
    for child in running {
        let status = child?.wait()?;
        ensure!(status.success(), "xfs_io: {status}");
    }
    Ok(())
}

/// Remounts the drives from `dir/d1.img` to `dir/d4.img`. The server must have exited.
///
/// # Errors
///
/// Fails if a file system is busy or cannot be mounted.
fn remount(dir: &Path) -> Result<()> {
    for drive in drive_dirs(dir) {
        run(Command::new("umount").arg(&drive))?;
    }
    for drive in drive_dirs(dir) {
        let image = drive.with_extension("img");
        File::open(&image).with_context(|| image.display().to_string())?;
        run(Command::new("mount")
            .args(["-o", "loop"])
            .arg(image)
            .arg(&drive))?;
    }
    Ok(())
}

fn run(command: &mut Command) -> Result<()> {
    let status = command.status()?;
    ensure!(status.success(), "{command:?}: {status}");
    Ok(())
}
