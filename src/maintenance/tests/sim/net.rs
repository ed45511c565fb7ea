//! The network between the nodes, and which of their processes live.
//!
//! A message takes some time. Where a link is cut it waits for the link, or is lost with its connection;
//! what a process had sent may arrive after its death. A process that is dead does nothing any more:
//! whatever its tasks ask for never comes.

use std::collections::{BTreeSet, HashMap};
use std::future::{Future, pending};
use std::hash::{DefaultHasher, Hash, Hasher};
use std::pin::Pin;
use std::sync::Arc;
use std::time::Duration;

use bytes::Bytes;
use drive::RecordKey;
use parking_lot::Mutex;
use tokio::sync::{Notify, mpsc, oneshot};
use tokio::time::{Instant, sleep, timeout};
use types::{RecordHeader, SequenceNumber, VersionId};

use crate::handles::Handles;
use crate::node_loss::WriteEvent;
use crate::rng::Rng;
use crate::world::Plan;

/// Whatever is asked of a process is answered sooner.
const HANDLER_TIMEOUT: Duration = Duration::from_secs(240);

/// One start of a node's process.
#[derive(Debug, Clone, Copy, PartialEq, Eq, PartialOrd, Ord)]
pub(crate) struct Process {
    pub(crate) node: usize,
    /// Counts all starts of a world, from 1.
    pub(crate) start: u64,
}

/// Why a request has no answer.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub(crate) enum CallError {
    /// It surely reached nobody.
    NotSent,
    /// It may have been done, or still be.
    NoResponse,
}

pub(crate) type CallFuture<T> = Pin<Box<dyn Future<Output = T> + Send>>;

/// What a message is.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub(crate) enum Traffic {
    Data,
    /// The ledger's, which waits behind no data.
    Control,
}

/// How long that takes at most, in milliseconds, but for one in some.
const CONTROL_DELAY_MAX_MS: usize = 5;

/// The last change of each version in each pool.
type LatestSeqs = HashMap<(u16, RecordKey, VersionId), SequenceNumber>;

struct Links {
    rng: Rng,
    /// The start of each node's process; 0 for none.
    running: Vec<u64>,
    starts: u64,
    /// Ways on which nothing travels.
    cut: BTreeSet<(usize, usize)>,
    /// Processes whose messages in flight never arrive.
    muted: BTreeSet<Process>,
    /// Nodes whose process stands still.
    paused: BTreeSet<usize>,
    /// Until when nothing of the ledger travels to or from each node.
    raft_blocked_until: Vec<Instant>,
    /// What happened so far.
    trace: DefaultHasher,
    messages: u64,
}

pub(crate) struct Net {
    links: Mutex<Links>,
    changes: Notify,
    started: Instant,
    /// How long a message takes at most, in milliseconds, but for one in some.
    delay_max_ms: usize,
    /// Whether all data is as slow as those few.
    slow_data: bool,
    /// Whether a request fails when its process dies, instead of running into its timeout.
    resets_connections: bool,
    /// What must never be said.
    violation: Mutex<Option<String>>,
    /// What came to drives, and when something new last did.
    latest_seqs: Mutex<(LatestSeqs, Duration)>,
    /// Every record of the ledger that came to a drive, by its nonce.
    raft_records: Mutex<HashMap<Bytes, Bytes>>,
    /// The stages and readers of all processes.
    pub(crate) handles: Handles,
    write_subscriber: Mutex<Option<mpsc::UnboundedSender<WriteEvent>>>,
}

impl Net {
    pub(crate) fn new(plan: &Plan) -> Arc<Self> {
        let nodes = plan.nodes;
        let links = Links {
            rng: Rng::new(plan.seed, 1),
            running: vec![0; nodes],
            starts: 0,
            cut: BTreeSet::new(),
            muted: BTreeSet::new(),
            paused: BTreeSet::new(),
            raft_blocked_until: vec![Instant::now(); nodes],
            trace: DefaultHasher::new(),
            messages: 0,
        };
        Arc::new(Self {
            links: Mutex::new(links),
            changes: Notify::new(),
            started: Instant::now(),
            delay_max_ms: plan.delay_max_ms,
            slow_data: plan.lease_churn,
            resets_connections: plan.loss.is_some(),
            violation: Mutex::default(),
            latest_seqs: Mutex::default(),
            raft_records: Mutex::default(),
            handles: Handles::default(),
            write_subscriber: Mutex::default(),
        })
    }

    /// Something was said that must never be.
    pub(crate) fn report_violation(&self, message: String) {
        self.violation.lock().get_or_insert(message);
    }

    pub(crate) fn check_violations(&self) -> Result<(), String> {
        self.violation.lock().clone().map_or(Ok(()), Err)
    }

    /// Returns the stream of all later write events. There is at most one subscriber.
    pub(crate) fn subscribe_to_writes(&self) -> mpsc::UnboundedReceiver<WriteEvent> {
        let (sender, receiver) = mpsc::unbounded_channel();
        *self.write_subscriber.lock() = Some(sender);
        receiver
    }

    pub(crate) fn publish(&self, event: WriteEvent) {
        if let Some(subscriber) = &*self.write_subscriber.lock() {
            // The subscriber stops listening once it has injected its fault.
            let _ = subscriber.send(event);
        }
    }

    /// Drops the undelivered messages of a node's process, as if they were still in its buffers.
    pub(crate) fn drop_messages_from(&self, node: usize) {
        let process = self.process(node);
        self.links.lock().muted.extend(process);
    }

    /// A change comes to a drive.
    pub(crate) fn observe_commit(&self, pool: u16, record_key: &RecordKey, header: &RecordHeader) {
        let (known, newest) = &mut *self.latest_seqs.lock();
        let known = known
            .entry((pool, record_key.clone(), header.version))
            .or_insert(SequenceNumber::ZERO);
        if *known < header.seq {
            (*known, *newest) = (header.seq, self.elapsed());
        }
    }

    /// Whether no drive of a pool has seen a later change of this version.
    pub(crate) fn is_newest(
        &self,
        pool: u16,
        record_key: RecordKey,
        header: &RecordHeader,
    ) -> bool {
        self.latest_seqs
            .lock()
            .0
            .get(&(pool, record_key, header.version))
            == Some(&header.seq)
    }

    /// A record of the ledger comes to a drive. All are sealed by one key.
    pub(crate) fn check_raft_nonce(&self, record: &Bytes) {
        let before = self
            .raft_records
            .lock()
            .insert(record.slice(9..21), record.clone());
        if before.is_some_and(|before| before != record) {
            self.report_violation("a nonce was used twice".to_owned());
        }
    }

    /// When a change last came to a drive that none had seen before.
    pub(crate) fn last_change_time(&self) -> Duration {
        self.latest_seqs.lock().1
    }

    pub(crate) fn nodes(&self) -> usize {
        self.links.lock().running.len()
    }

    /// Adds to what happened.
    pub(crate) fn trace_event(&self, event: &[u64]) {
        let now = u64::try_from(self.started.elapsed().as_micros()).unwrap();
        let mut links = self.links.lock();
        (now, links.messages, event).hash(&mut links.trace);
    }

    /// What happened so far, in short.
    pub(crate) fn trace(&self) -> String {
        let links = self.links.lock();
        format!(
            "{} messages in {:?}: {:x}",
            links.messages,
            self.elapsed(),
            links.trace.finish()
        )
    }

    /// Whether any process has died.
    pub(crate) fn has_restarts(&self) -> bool {
        let links = self.links.lock();
        links.starts > links.running.len() as u64
    }

    /// Since when the world exists.
    pub(crate) fn elapsed(&self) -> Duration {
        self.started.elapsed()
    }

    /// Starts a node's process, whose drives are its own from now on.
    pub(crate) fn start(&self, node: usize) -> Process {
        let start = {
            let mut links = self.links.lock();
            links.starts += 1;
            links.running[node] = links.starts;
            links.starts
        };
        self.changes.notify_waiters();
        Process { node, start }
    }

    /// Ends a node's process, if there is one.
    pub(crate) fn kill(&self, node: usize) {
        {
            let mut links = self.links.lock();
            links.running[node] = 0;
            links.paused.remove(&node);
        }
        self.changes.notify_waiters();
    }

    pub(crate) fn is_alive(&self, process: Process) -> bool {
        self.links.lock().running[process.node] == process.start
    }

    /// The process that a node has now.
    pub(crate) fn process(&self, node: usize) -> Option<Process> {
        let start = self.links.lock().running[node];
        (start > 0).then_some(Process { node, start })
    }

    /// Cuts one way, or mends it.
    pub(crate) fn cut(&self, from: usize, to: usize, cut: bool) {
        {
            let cuts = &mut self.links.lock().cut;
            match cut {
                true => cuts.insert((from, to)),
                false => cuts.remove(&(from, to)),
            };
        }
        self.changes.notify_waiters();
    }

    /// Breaks the connections that a node has for the ledger, and no others.
    pub(crate) fn block_raft(&self, node: usize, duration: Duration) {
        self.links.lock().raft_blocked_until[node] = Instant::now() + duration;
    }

    /// Has a node's process stand still, or go on.
    pub(crate) fn pause(&self, node: usize, pause: bool) {
        {
            let paused = &mut self.links.lock().paused;
            match pause {
                true => paused.insert(node),
                false => paused.remove(&node),
            };
        }
        self.changes.notify_waiters();
    }

    /// Whether a node answers another one now.
    pub(crate) fn is_reachable(&self, from: usize, to: usize) -> bool {
        let links = self.links.lock();
        let open = !links.cut.contains(&(from, to)) && !links.cut.contains(&(to, from));
        let runnable = |node: usize| links.running[node] > 0 && !links.paused.contains(&node);
        from == to && runnable(to) || open && runnable(from) && runnable(to)
    }

    /// Returns when the process may go on; never if it is dead.
    pub(crate) async fn wait_runnable(&self, process: Process) {
        while !self.is_runnable(process) {
            if !self.is_alive(process) {
                return pending().await;
            }
            self.changed().await;
        }
    }

    /// Returns when a link or a process has changed.
    async fn changed(&self) {
        self.changes.notified().await;
    }

    fn is_runnable(&self, process: Process) -> bool {
        let links = self.links.lock();
        let alive = links.running[process.node] == process.start;
        alive && !links.paused.contains(&process.node)
    }

    /// Returns when the process is dead.
    pub(crate) async fn wait_killed(&self, process: Process) {
        while self.is_alive(process) {
            self.changed().await;
        }
    }

    /// How long a disk at hand takes. Without any time whatever is tried again and again would never end.
    pub(crate) fn disk_delay(&self) -> Duration {
        let mut links = self.links.lock();
        let slow = links.rng.one_in(4);
        Duration::from_millis(u64::from(slow))
    }

    fn delay(&self, traffic: Traffic) -> Duration {
        let usual = match traffic {
            Traffic::Data => self.delay_max_ms,
            Traffic::Control => self.delay_max_ms.min(CONTROL_DELAY_MAX_MS),
        };
        let mut links = self.links.lock();
        links.messages += 1;
        // Most are as fast as that, and a few may be overtaken by whatever happens meanwhile.
        let all_are_late = self.slow_data && traffic == Traffic::Data;
        let max_ms = match links.rng.below(if all_are_late { 4 } else { 64 }) {
            0 => usual * 100,
            1..=3 => usual * 10,
            _ => usual,
        };
        links.rng.millis(0, max_ms)
    }

    /// Takes a message to a process. `false` if it is lost.
    async fn deliver(&self, from: Process, to: Process, traffic: Traffic) -> bool {
        let delay = self.delay(traffic);
        if !delay.is_zero() {
            sleep(delay).await;
        }
        loop {
            {
                let mut links = self.links.lock();
                if links.running[to.node] != to.start || links.muted.contains(&from) {
                    return false;
                }
                let cut = links.cut.contains(&(from.node, to.node));
                if !cut && !links.paused.contains(&to.node) {
                    return true;
                }
                if cut && links.rng.one_in(3) {
                    return false;
                }
            }
            self.changed().await;
        }
    }

    /// Has another process do something. The request travels, and so does the answer; what arrived is done
    /// whoever waits for it.
    pub(crate) fn call<T, F>(
        self: &Arc<Self>,
        from: Process,
        to: Process,
        traffic: Traffic,
        handler: impl FnOnce() -> F + Send + 'static,
    ) -> CallFuture<Result<T, CallError>>
    where
        T: Send + 'static,
        F: Future<Output = T> + Send,
    {
        let net = Arc::clone(self);
        Box::pin(async move {
            net.wait_runnable(from).await;
            let (tx, rx) = oneshot::channel();
            let task_net = Arc::clone(&net);
            tokio::spawn(async move {
                if !task_net.deliver(from, to, traffic).await {
                    return;
                }
                let handler = timeout(HANDLER_TIMEOUT, handler());
                let outcome = if task_net.resets_connections {
                    tokio::select! {
                        biased;
                        outcome = handler => outcome,
                        () = task_net.wait_killed(to) => return,
                    }
                } else {
                    handler.await
                };
                let Ok(response) = outcome else {
                    if task_net.is_alive(to) {
                        task_net.report_violation(format!(
                            "{} is never answered",
                            std::any::type_name::<F>()
                        ));
                    }
                    return;
                };
                if task_net.deliver(to, from, traffic).await {
                    // Who asked may have given up.
                    let _ = tx.send(response);
                }
            });
            let response = rx.await;
            if response.is_err() {
                let detection_delay = net.links.lock().rng.millis(0, 3_000);
                sleep(detection_delay).await;
            }
            net.wait_runnable(from).await;
            response.map_err(|_| CallError::NoResponse)
        })
    }

    /// The same for whatever process the node has when it is asked.
    pub(crate) fn call_node<T, F>(
        self: &Arc<Self>,
        from: Process,
        node: usize,
        traffic: Traffic,
        handler: impl FnOnce() -> F + Send + 'static,
    ) -> CallFuture<Result<T, CallError>>
    where
        T: Send + 'static,
        F: Future<Output = T> + Send,
    {
        let is_blocked = |node: usize| Instant::now() < self.links.lock().raft_blocked_until[node];
        let is_broken =
            matches!(traffic, Traffic::Control) && (is_blocked(from.node) || is_blocked(node));
        match self.process(node).filter(|_| !is_broken) {
            Some(to) => self.call(from, to, traffic, handler),
            None => {
                let net = Arc::clone(self);
                Box::pin(async move {
                    net.wait_runnable(from).await;
                    Err(CallError::NotSent)
                })
            }
        }
    }
}
