//! A crash at every durable step of every operation, with every number of drives done.
//!
//! For each case a fail point is armed once nothing else is written: some drives come to the end
//! of the step, the others wait at its place, and then the process aborts; if asked, the power
//! goes with it. After that the key must be old or new: it is read first with one drive away, a
//! different one from case to case, then with all; and at the end of the run every key is read
//! once more with each drive away.
//!
//! What it would catch: an acknowledgement before W drives have the change, an older version that
//! is dropped at the commit of a newer one, a name that is not there when its row is, a late
//! write that overtakes.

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
use super::uploads::UploadName;
use super::verify::{close_uploads, verify};
use super::workload::{BUCKET, Violation, lock, write};
use crate::load::body::Bodies;
use crate::load::connection::{Body, Connection, Request};

/// An answer that takes longer is none.
const RESPONSE_TIMEOUT: Duration = Duration::from_secs(5);
/// How long a process may take to end after its answer: until what it settled is written, and
/// drives that have nothing more to do are not waited for.
const EXIT_TIMEOUT: Duration = Duration::from_secs(3);
/// How often a run says how far it is.
const PROGRESS_INTERVAL: usize = 50;

/// What came of one case.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
enum Outcome {
    /// The process died at the place.
    Crashed,
    /// The operation was done, and does not pass the place so often.
    NotReached,
}

/// What came of a run.
#[derive(Debug, Default)]
pub struct Report {
    /// Crashes and cases whose place was not passed, by operation.
    pub operations: BTreeMap<&'static str, (usize, usize)>,
    /// What was broken.
    pub violations: Vec<Violation>,
}

/// One server of a run, which takes one case after the other.
#[derive(Debug)]
pub struct Worker {
    server: ServerProcess,
    trigger: PathBuf,
    crash: CrashMode,
    fake_syncs: bool,
    bodies: Bodies,
    oracle: Oracle,
    rng: u64,
    /// Keys whose tags were to be changed: whether they are known to have been.
    tagged: BTreeMap<String, bool>,
    crashes: usize,
    violations: Vec<Violation>,
}

/// What the lanes of a run share.
#[derive(Debug)]
struct CaseQueue {
    cases: Mutex<VecDeque<Case>>,
    report: Mutex<Report>,
    total: usize,
    log: fn(&str),
}

/// Every case, on several servers at once.
///
/// # Errors
/// If a server does not start, does not die where it should, or refuses to prepare a case.
pub fn run(workers: Vec<Worker>, cases: Vec<Case>, log: fn(&str)) -> Result<Report> {
    let queue = CaseQueue {
        total: cases.len(),
        cases: Mutex::new(cases.into()),
        report: Mutex::default(),
        log,
    };
    // Each in a thread of its own: a power cut waits for the system.
    thread::scope(|scope| {
        let spawn = |worker: Worker| scope.spawn(|| worker.run(&queue));
        let running: Vec<_> = workers.into_iter().map(spawn).collect();
        let mut results = running.into_iter().map(ScopedJoinHandle::join);
        results.try_for_each(|result| result.unwrap_or_else(|_| bail!("a lane panicked")))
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
    /// A lane on four drives below `home`. If `lied`, every sync of its server says that it was
    /// done and is not.
    ///
    /// # Errors
    /// If the directories cannot be made or no port is free.
    pub fn new(
        binary: &Path,
        dir: &Path,
        (crash, fake_syncs): (CrashMode, bool),
        seed: u64,
    ) -> Result<Self> {
        let (mut server, trigger) = (ServerProcess::new(binary, dir)?, dir.join("armed"));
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
            self.run_cases(queue).await
        });
        if result.is_err() {
            // The others need not go on.
            lock(&queue.cases).clear();
        }
        result
    }

    /// Makes the bucket, which is there for good. If syncs are lied about, what follows is not.
    async fn set_up(&mut self) -> Result<()> {
        self.start().await?;
        let path = format!("/{BUCKET}");
        let request = Request {
            body: Body::Text(""),
            ..Request::new("PUT", &path)
        };
        let result = send(&mut self.connection(), &request).await;
        result.map_err(|error| anyhow::anyhow!("no bucket: {error}"))?;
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
                bail!("{case}: the place was not reached");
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

    /// Prepares the key, crashes the operation, and reads what is left. The server runs before
    /// and after.
    async fn run_case(&mut self, case: Case) -> Result<Outcome> {
        let key = case.key();
        let upload = self.prepare(case.operation, &key).await?;
        self.server.wait_until_idle(&self.bodies).await?;
        self.arm(case)?;
        let changed = self.apply_change(case.operation, &key, upload.as_ref());
        let changed = timeout(RESPONSE_TIMEOUT, changed).await;
        let changed = changed.with_context(|| {
            format!("neither an answer nor an end {RESPONSE_TIMEOUT:?} after the change was sent")
        })?;
        let crashed = self.server.wait_for_exit(EXIT_TIMEOUT).await?;
        // It may have ended by itself: that is what the case is about.
        let _result = self.server.crash(self.crash);
        fs::remove_file(&self.trigger)?;
        if !crashed {
            changed.context("no end")?;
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
        Ok(match crashed {
            true => Outcome::Crashed,
            false => Outcome::NotReached,
        })
    }

    /// Arms the fail point, in one step.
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

    /// Starts the server again, with one drive away if asked, and reads.
    async fn restart_and_verify(&mut self, offline: Option<usize>, keys: &[String]) -> Result<()> {
        // It may be dead already.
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

    /// Writes what the key holds before, the source of a copy, and the parts of an upload, whose
    /// name it returns.
    async fn prepare(&mut self, operation: Operation, key: &str) -> Result<Option<UploadName>> {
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

    async fn upload(&mut self, key: &str, parts: &[u64]) -> Result<UploadName, RequestError> {
        let mut connection = self.connection();
        self.oracle.begin_upload(key);
        let name = requests::create_upload(&mut connection, key).await?;
        let body = self.oracle.upload_created(&name);
        let (seed, mut from) = (self.oracle.body_seed(body), 0);
        for (number, size) in (1..).zip(parts) {
            let size = *size;
            let body = Body::Generated { seed, from, size };
            requests::upload_part(&mut connection, &name, number, body).await?;
            self.oracle.part_acknowledged(&name, size);
            from += size;
        }
        Ok(name)
    }

    /// The change that a case is about.
    async fn apply_change(
        &mut self,
        operation: Operation,
        key: &str,
        upload: Option<&UploadName>,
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
                result.map(|()| self.oracle.completed(name, op_id))
            }
            Change::Abort(_) => {
                let name = upload.context("no upload")?;
                self.oracle.begin_abort(name);
                let result = requests::abort(&mut connection, name).await;
                result.map(|()| self.oracle.aborted(name))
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

    /// Writes an object, or deletes it.
    async fn put(&mut self, key: &str, size: Option<u64>) -> Result<()> {
        let id = self.oracle.begin(key, size);
        let seed = self.oracle.body_seed(id);
        let body = size.map(|size| Body::generated(seed, size));
        let result = write(&mut self.connection(), key, body).await;
        result.map_err(|error| anyhow::anyhow!("{key}: {error}"))?;
        self.oracle.acknowledge(key, id);
        Ok(())
    }

    /// A key whose tags were to be changed has the old ones or the new ones, and once it was seen
    /// to have the new ones it keeps them.
    async fn verify_tags(&mut self, key: &str) {
        let Some(was_tagged) = self.tagged.get(key).copied() else {
            return;
        };
        match requests::has_tag(&mut self.connection(), key).await {
            Ok(is_tagged) => {
                if was_tagged && !is_tagged {
                    let violation = format!("{key}: its tag is gone");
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

/// Where a copy is made from.
fn source_of(key: &str) -> String {
    format!("{key}/source")
}
