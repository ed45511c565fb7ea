//! Crashes the server at every durability step of every operation.
//!
//! Each case arms a failpoint once the server is idle. Some drives finish the step, the others
//! block at the failpoint, and the process aborts, optionally with a power cut. The key must then
//! hold its old or its new value. It is read with one drive offline, rotating between cases, and
//! then with all drives. At the end, every key is read again with each drive offline in turn.
//!
//! This detects an acknowledgement before a write quorum has the change, an old version dropped too
//! early, a record without its shard file, and a late write that overtakes a newer one.

use std::collections::{BTreeMap, VecDeque};
use std::fs;
use std::path::{Path, PathBuf};
use std::sync::{Mutex, PoisonError};
use std::thread::{self, ScopedJoinHandle};
use std::time::Duration;

use anyhow::{Context, Result, bail};
use tokio::runtime::Builder;
use tokio::time::timeout;

use super::operation::{Case, Change, Operation};
use super::oracle::Oracle;
use super::process::{CrashMode, DRIVES, FAKE_SYNC_TRACER, ServerProcess};
use super::requests::{self, RequestError, send};
use super::uploads::UploadRef;
use super::verify::{close_uploads, verify};
use super::workload::{BUCKET, Violation, lock, write};
use crate::load::body::Bodies;
use crate::load::connection::{Body, Connection, Request};

/// How long the request under test may take.
const RESPONSE_TIMEOUT: Duration = Duration::from_secs(5);
/// How long to wait for the abort after the request ends. It covers the delayed commit watermark
/// and the failpoint's wait for drives that have nothing left to write.
const EXIT_TIMEOUT: Duration = Duration::from_secs(3);
/// Number of cases between progress messages.
const PROGRESS_INTERVAL: usize = 50;

/// The outcome of one case.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
enum Outcome {
    /// The process aborted at the failpoint.
    Crashed,
    /// The operation completed with fewer passes through the failpoint.
    NotReached,
}

/// The results of a run.
#[derive(Debug, Default)]
pub struct Report {
    /// Per operation, the number of crashes and of cases that did not reach their failpoint.
    pub operations: BTreeMap<&'static str, (usize, usize)>,
    /// The violations found.
    pub violations: Vec<Violation>,
}

/// Runs cases sequentially on its own server.
#[derive(Debug)]
pub struct Worker {
    server: ServerProcess,
    trigger: PathBuf,
    crash: CrashMode,
    fake_syncs: bool,
    bodies: Bodies,
    oracle: Oracle,
    rng: u64,
    /// For each key that was sent a tagging request, whether the new tag is known to be set.
    tagged: BTreeMap<String, bool>,
    crashes: usize,
    violations: Vec<Violation>,
}

/// The pending cases and the report, shared by all workers.
#[derive(Debug)]
struct CaseQueue {
    cases: Mutex<VecDeque<Case>>,
    report: Mutex<Report>,
    total: usize,
    log: fn(&str),
}

/// Runs all cases, distributed over the workers.
///
/// # Errors
///
/// Fails if a server does not start, misses a mandatory failpoint, or rejects a case's setup.
pub fn run(workers: Vec<Worker>, cases: Vec<Case>, log: fn(&str)) -> Result<Report> {
    let queue = CaseQueue {
        total: cases.len(),
        cases: Mutex::new(cases.into()),
        report: Mutex::default(),
        log,
    };
    // Each worker needs its own thread, because a power cut blocks on external commands.
    thread::scope(|scope| {
        let spawn = |worker: Worker| scope.spawn(|| worker.run(&queue));
        let running: Vec<_> = workers.into_iter().map(spawn).collect();
        let mut results = running.into_iter().map(ScopedJoinHandle::join);
        results.try_for_each(|result| result.unwrap_or_else(|_| bail!("a worker panicked")))
    })?;
    Ok(queue
        .report
        .into_inner()
        .unwrap_or_else(PoisonError::into_inner))
}

impl CaseQueue {
    fn next(&self) -> Option<Case> {
        let mut cases = lock(&self.cases);
        let done = self.total - cases.len();
        if done > 0 && done.is_multiple_of(PROGRESS_INTERVAL) {
            (self.log)(&format!("{done} of {} cases", self.total));
        }
        cases.pop_front()
    }

    fn record(&self, case: Case, outcome: Outcome, violations: Vec<Violation>) {
        let mut report = lock(&self.report);
        let (crashed, unreached) = report.operations.entry(case.operation.name).or_default();
        match outcome {
            Outcome::Crashed => *crashed += 1,
            Outcome::NotReached => *unreached += 1,
        }
        for violation in violations {
            (self.log)(&format!("{case}: {violation:?}"));
            report.violations.push(violation);
        }
    }
}

impl Worker {
    /// Creates a worker with four drives under `dir`. With `fake_syncs`, the server's sync calls
    /// succeed without being executed.
    ///
    /// # Errors
    ///
    /// Fails if the directories cannot be created or no port is free.
    pub fn new(
        binary: &Path,
        dir: &Path,
        crash: CrashMode,
        fake_syncs: bool,
        seed: u64,
    ) -> Result<Self> {
        let mut server = ServerProcess::new(binary, dir)?;
        let trigger = dir.join("armed");
        server.set_failpoint_file(trigger.clone());
        let bodies = Bodies::new();
        Ok(Self {
            server,
            trigger,
            crash,
            fake_syncs,
            oracle: Oracle::new(seed, bodies.clone()),
            bodies,
            rng: seed,
            tagged: BTreeMap::new(),
            crashes: 0,
            violations: Vec::new(),
        })
    }

    fn run(mut self, queue: &CaseQueue) -> Result<()> {
        let runtime = Builder::new_current_thread().enable_all().build()?;
        let result = runtime.block_on(async {
            self.set_up().await?;
            self.run_cases(queue).await?;
            self.server.check_log()
        });
        if result.is_err() {
            // Stop the other workers.
            lock(&queue.cases).clear();
        }
        result
    }

    /// Creates the bucket with real syncs, then switches to fake syncs if requested.
    async fn set_up(&mut self) -> Result<()> {
        self.start().await?;
        let path = format!("/{BUCKET}");
        let request = Request {
            body: Body::Text(""),
            ..Request::new("PUT", &path)
        };
        let result = send(&mut self.connection(), &request).await;
        result.map_err(|error| anyhow::anyhow!("failed to create the bucket: {error}"))?;
        if self.fake_syncs {
            self.server.wait_until_idle(&self.bodies).await?;
            self.server.kill()?;
            self.server
                .set_tracer(FAKE_SYNC_TRACER.map(str::to_owned).into());
            self.start().await?;
        }
        Ok(())
    }

    async fn run_cases(&mut self, queue: &CaseQueue) -> Result<()> {
        while let Some(case) = queue.next() {
            let outcome = self.run_case(case).await;
            let outcome = outcome.with_context(|| case.to_string())?;
            if outcome == Outcome::NotReached && case.hit == 1 {
                bail!("{case}: the failpoint was not reached");
            }
            queue.record(case, outcome, std::mem::take(&mut self.violations));
        }
        let keys = self.oracle.keys();
        for offline in (0..DRIVES).map(Some).chain([None]) {
            self.restart_and_verify(offline, &keys).await?;
        }
        lock(&queue.report).violations.append(&mut self.violations);
        Ok(())
    }

    /// Prepares the key, crashes the operation and verifies the result. The server is running on
    /// entry and on return.
    async fn run_case(&mut self, case: Case) -> Result<Outcome> {
        let key = case.key();
        let upload = self.prepare(case.operation, &key).await?;
        self.server.wait_until_idle(&self.bodies).await?;
        self.arm(case)?;
        let changed = self.apply_change(case.operation, &key, upload.as_ref());
        let changed = timeout(RESPONSE_TIMEOUT, changed).await;
        let changed = changed.with_context(|| {
            format!("the server neither responded nor exited within {RESPONSE_TIMEOUT:?}")
        })?;
        let crashed = self.server.wait_for_exit(EXIT_TIMEOUT).await?;
        // Ignore the error, since the process has normally aborted already.
        let _result = self.server.crash(self.crash);
        fs::remove_file(&self.trigger)?;
        if !crashed {
            changed.context("the request failed, but the server did not crash")?;
        }
        self.crashes += usize::from(crashed);
        let keys = [key];
        let offline = self.crashes % (DRIVES + 1);
        if offline < DRIVES {
            self.restart_and_verify(Some(offline), &keys).await?;
        }
        self.restart_and_verify(None, &keys).await?;
        let mut connection = self.connection();
        let result = close_uploads(&mut self.oracle, &mut connection, &mut self.rng);
        self.violations.extend(result.await);
        Ok(if crashed {
            Outcome::Crashed
        } else {
            Outcome::NotReached
        })
    }

    /// Arms the failpoint by creating the trigger file atomically.
    fn arm(&self, case: Case) -> Result<()> {
        let Case {
            failpoint,
            hit,
            drives,
            ..
        } = case;
        let temp_path = self.trigger.with_extension("draft");
        fs::write(&temp_path, format!("{failpoint}:{hit}:{drives}"))?;
        Ok(fs::rename(temp_path, &self.trigger)?)
    }

    /// Restarts the server, optionally with one drive offline, and verifies `keys`.
    async fn restart_and_verify(&mut self, offline: Option<usize>, keys: &[String]) -> Result<()> {
        // The process may have exited already.
        let _result = self.server.kill();
        self.server.set_offline_drive(offline);
        self.start().await?;
        let mut connection = self.connection();
        let violations = verify(&mut self.oracle, &mut connection, keys).await;
        self.violations.extend(violations);
        for key in keys {
            self.verify_tags(key).await;
        }
        if offline.is_some() {
            self.server.kill()?;
        }
        Ok(())
    }

    async fn start(&mut self) -> Result<()> {
        self.server.spawn()?;
        self.server.wait_until_ready(&self.bodies).await?;
        Ok(())
    }

    fn connection(&self) -> Connection {
        self.server.connection(&self.bodies)
    }

    /// Writes the initial object, copy source or parts that the operation needs. Returns the
    /// multipart upload, if there is one.
    async fn prepare(&mut self, operation: Operation, key: &str) -> Result<Option<UploadRef>> {
        if let Some(size) = operation.initial_size {
            self.put(key, Some(size)).await?;
        }
        match operation.change {
            Change::Copy(size) => {
                self.put(&source_of(key), Some(size)).await?;
                Ok(None)
            }
            Change::Complete(parts) | Change::Abort(parts) => {
                let name = self.upload(key, parts).await;
                name.map(Some)
                    .map_err(|error| anyhow::anyhow!("{key}: {error}"))
            }
            Change::Put(_) | Change::Delete | Change::Tag => Ok(None),
        }
    }

    async fn upload(&mut self, key: &str, parts: &[u64]) -> Result<UploadRef, RequestError> {
        let mut connection = self.connection();
        self.oracle.begin_upload(key);
        let name = requests::create_upload(&mut connection, key).await?;
        let body = self.oracle.upload_created(&name);
        let seed = self.oracle.body_seed(body);
        let mut from = 0;
        for (number, size) in (1..).zip(parts) {
            let size = *size;
            let body = Body::Generated { seed, from, size };
            requests::upload_part(&mut connection, &name, number, body).await?;
            self.oracle.part_acknowledged(&name, size);
            from += size;
        }
        Ok(name)
    }

    /// Sends the request under test and records it in the oracle.
    async fn apply_change(
        &mut self,
        operation: Operation,
        key: &str,
        upload: Option<&UploadRef>,
    ) -> Result<()> {
        let mut connection = self.connection();
        let result = match operation.change {
            Change::Put(size) => return self.put(key, Some(size)).await,
            Change::Delete => return self.put(key, None).await,
            Change::Copy(_) => {
                let source = source_of(key);
                let value = self.oracle.known_value(&source);
                let id = self.oracle.begin_with_value(key, value);
                let copied = requests::copy(&mut connection, &source, key).await;
                copied.map(|()| self.oracle.acknowledge(key, id))
            }
            Change::Complete(_) => {
                let name = upload.context("no upload")?;
                let md5s = self.oracle.part_md5s(name);
                let op_id = self.oracle.begin_complete(name).context("no upload")?;
                let result = requests::complete(&mut connection, name, &md5s).await;
                result.map(|()| self.oracle.record_completion(name, op_id))
            }
            Change::Abort(_) => {
                let name = upload.context("no upload")?;
                self.oracle.begin_abort(name);
                let result = requests::abort(&mut connection, name).await;
                result.map(|()| self.oracle.record_abort(name))
            }
            Change::Tag => {
                self.tagged.insert(key.to_owned(), false);
                let result = requests::set_tag(&mut connection, key).await;
                result.map(|()| {
                    self.tagged.insert(key.to_owned(), true);
                })
            }
        };
        result.map_err(|error| anyhow::anyhow!("{key}: {error}"))
    }

    /// Writes an object, or deletes it if `size` is `None`.
    async fn put(&mut self, key: &str, size: Option<u64>) -> Result<()> {
        let id = self.oracle.begin(key, size);
        let seed = self.oracle.body_seed(id);
        let body = size.map(|size| Body::generated(seed, size));
        let result = write(&mut self.connection(), key, body).await;
        result.map_err(|error| anyhow::anyhow!("{key}: {error}"))?;
        self.oracle.acknowledge(key, id);
        Ok(())
    }

    /// Checks that a new tag does not disappear after it was acknowledged or observed.
    async fn verify_tags(&mut self, key: &str) {
        let Some(was_tagged) = self.tagged.get(key).copied() else {
            return;
        };
        match requests::has_tag(&mut self.connection(), key).await {
            Ok(is_tagged) => {
                if was_tagged && !is_tagged {
                    let violation = format!("{key}: tag was lost");
                    self.violations.push(Violation::Inconsistent(violation));
                }
                self.tagged.insert(key.to_owned(), is_tagged);
            }
            Err(error) => self
                .violations
                .push(Violation::Unavailable(format!("{key}: {error}"))),
        }
    }
}

/// Returns the source key for a copy to `key`.
fn source_of(key: &str) -> String {
    format!("{key}/source")
}
