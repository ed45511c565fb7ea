//! The simulated network and process liveness.
//!
//! Messages are delayed. On a cut link, a message either waits for the link or is lost with its
//! connection. It can arrive after its sender has died. A dead process has no further effects,
//! because all I/O of its tasks blocks forever.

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
use types::{RecordHeader, SequenceNumber, Timestamp, VersionId};

use crate::handles::Handles;
use crate::node_loss::WriteEvent;
use crate::rng::Rng;
use crate::world::SimulationPlan;

/// A live process that takes longer than this to handle a request is considered hung.
const HANDLER_TIMEOUT: Duration = Duration::from_secs(240);

/// One incarnation of a node's process.
#[derive(Debug, Clone, Copy, PartialEq, Eq, PartialOrd, Ord)]
pub(crate) struct Process {
    pub(crate) node: usize,
    /// A start ID that is unique within the run, from 1.
    pub(crate) start: u64,
}

/// The reason why a call returned no response.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub(crate) enum CallError {
    /// The request was definitely not delivered.
    NotSent,
    /// The request may have been executed, or may still be.
    NoResponse,
}

pub(crate) type CallFuture<T> = Pin<Box<dyn Future<Output = T> + Send>>;

/// The traffic class of a message.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub(crate) enum Traffic {
    Data,
    /// Raft traffic, which does not queue behind data.
    Control,
}

/// The maximum delay of control traffic, apart from outliers.
const CONTROL_DELAY_MAX_MS: usize = 5;

/// The highest sequence number seen for each version in each namespace.
type LatestSeqs = HashMap<(RecordKey, VersionId), SequenceNumber>;

/// The ways in which a running node is slow or wrong.
#[derive(Debug, Clone, Copy)]
pub(crate) struct Impairment {
    /// Added to each commit and Raft write on its drives.
    pub(crate) sync_delay: Duration,
    /// Added to each message from or to it.
    pub(crate) link_delay: Duration,
    pub(crate) clock_offset_ms: i64,
}

impl Impairment {
    pub(crate) const NONE: Self = Self {
        sync_delay: Duration::ZERO,
        link_delay: Duration::ZERO,
        clock_offset_ms: 0,
    };
}

struct Links {
    rng: Rng,
    /// The start ID of each node's running process, or 0 if there is none.
    running: Vec<u64>,
    starts: u64,
    /// The directed links that are cut.
    cut: BTreeSet<(usize, usize)>,
    /// The first node of each pair cannot call the second, but can respond to it.
    refused: BTreeSet<(usize, usize)>,
    impairments: Vec<Impairment>,
    /// Processes whose messages in flight never arrive.
    muted: BTreeSet<Process>,
    /// Nodes whose process is paused.
    paused: BTreeSet<usize>,
    /// Per node, the time until which its Raft traffic is blocked.
    raft_blocked_until: Vec<Instant>,
    /// A hash of all events, for checking determinism.
    trace: DefaultHasher,
    messages: u64,
}

pub(crate) struct Net {
    links: Mutex<Links>,
    changes: Notify,
    started: Instant,
    /// The maximum message delay, apart from outliers.
    delay_max_ms: usize,
    /// Whether every data message is delayed like an outlier.
    slow_data: bool,
    /// Whether a request fails when its process dies, instead of running into its timeout.
    resets_connections: bool,
    /// The first invariant violation reported.
    violation: Mutex<Option<String>>,
    /// The newest records that reached any drive, and when the last new one did.
    latest_seqs: Mutex<(LatestSeqs, Duration)>,
    /// Every discard holds a clone until it reaches its drive.
    pub(crate) discards_in_flight: Arc<()>,
    /// Every encrypted Raft record written to a drive, by nonce.
    raft_records: Mutex<HashMap<Bytes, Bytes>>,
    /// The stages and readers of all processes.
    pub(crate) handles: Handles,
    write_subscriber: Mutex<Option<mpsc::UnboundedSender<WriteEvent>>>,
}

impl Net {
    pub(crate) fn new(plan: &SimulationPlan) -> Arc<Self> {
        let nodes = plan.nodes;
        let links = Links {
            rng: Rng::new(plan.seed, 1),
            running: vec![0; nodes],
            starts: 0,
            cut: BTreeSet::new(),
            refused: BTreeSet::new(),
            impairments: vec![Impairment::NONE; nodes],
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
            resets_connections: plan.loss.is_some() || plan.partial.is_some(),
            violation: Mutex::default(),
            latest_seqs: Mutex::default(),
            discards_in_flight: Arc::default(),
            raft_records: Mutex::default(),
            handles: Handles::default(),
            write_subscriber: Mutex::default(),
        })
    }

    /// Reports an invariant violation, which fails the run.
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

    /// Records that a commit has reached a drive.
    pub(crate) fn observe_commit(&self, record_key: &RecordKey, header: &RecordHeader) {
        let (known, newest) = &mut *self.latest_seqs.lock();
        let known = known
            .entry((record_key.clone(), header.version))
            .or_insert(SequenceNumber::ZERO);
        if *known < header.seq {
            *known = header.seq;
            *newest = self.elapsed();
        }
    }

    /// Whether no drive has seen a later change of this version.
    pub(crate) fn is_newest(&self, record_key: RecordKey, header: &RecordHeader) -> bool {
        self.latest_seqs.lock().0.get(&(record_key, header.version)) == Some(&header.seq)
    }

    /// Checks a Raft record for nonce reuse. All such records are encrypted with the same key.
    pub(crate) fn check_raft_nonce(&self, record: &Bytes) {
        let before = self
            .raft_records
            .lock()
            .insert(record.slice(9..21), record.clone());
        if before.is_some_and(|before| before != record) {
            self.report_violation("a nonce was used twice".to_owned());
        }
    }

    /// Returns when a previously unseen record last reached a drive.
    pub(crate) fn last_change_time(&self) -> Duration {
        self.latest_seqs.lock().1
    }

    pub(crate) fn nodes(&self) -> usize {
        self.links.lock().running.len()
    }

    /// Adds an event to the trace hash.
    pub(crate) fn trace_event(&self, event: &[u64]) {
        let now = u64::try_from(self.started.elapsed().as_micros()).unwrap();
        let mut links = self.links.lock();
        (now, links.messages, event).hash(&mut links.trace);
    }

    /// Returns a summary of the run: message count, simulated time and trace hash.
    pub(crate) fn trace(&self) -> String {
        let links = self.links.lock();
        format!(
            "{} messages in {:?}: {:x}",
            links.messages,
            self.elapsed(),
            links.trace.finish()
        )
    }

    /// Returns whether any node has been restarted.
    pub(crate) fn has_restarts(&self) -> bool {
        let links = self.links.lock();
        links.starts > links.running.len() as u64
    }

    /// Returns the simulated time since the run started.
    pub(crate) fn elapsed(&self) -> Duration {
        self.started.elapsed()
    }

    /// Registers a new process for a node, which takes over the node's drives.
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

    /// Returns a node's running process.
    pub(crate) fn process(&self, node: usize) -> Option<Process> {
        let start = self.links.lock().running[node];
        (start > 0).then_some(Process { node, start })
    }

    /// Cuts or restores one direction of a link.
    pub(crate) fn cut(&self, from: usize, to: usize, cut: bool) {
        {
            let cuts = &mut self.links.lock().cut;
            if cut {
                cuts.insert((from, to));
            } else {
                cuts.remove(&(from, to));
            };
        }
        self.changes.notify_waiters();
    }

    /// Refuses the connections of one node to another.
    pub(crate) fn refuse(&self, from: usize, to: usize) {
        self.links.lock().refused.insert((from, to));
    }

    pub(crate) fn impair(&self, node: usize, impairment: Impairment) {
        self.links.lock().impairments[node] = impairment;
    }

    /// Undoes [`Self::refuse`] and [`Self::impair`].
    pub(crate) fn clear_impairments(&self) {
        let mut links = self.links.lock();
        links.refused.clear();
        links.impairments.fill(Impairment::NONE);
    }

    fn impairment(&self, node: usize) -> Impairment {
        self.links.lock().impairments[node]
    }

    /// Waits for the additional time that a sync takes on a node.
    pub(crate) async fn wait_for_sync(&self, node: usize) {
        let delay = self.impairment(node).sync_delay;
        if !delay.is_zero() {
            sleep(delay).await;
        }
    }

    pub(crate) fn true_time(&self) -> Timestamp {
        let elapsed = u64::try_from(self.elapsed().as_millis()).unwrap();
        Timestamp::from_millis(crate::clients::now().as_millis() + elapsed)
    }

    pub(crate) fn wall_clock(&self, node: usize) -> Timestamp {
        let offset = self.impairment(node).clock_offset_ms;
        Timestamp::from_millis(self.true_time().as_millis().saturating_add_signed(offset))
    }

    /// Blocks a node's Raft traffic, but not its data traffic.
    pub(crate) fn block_raft(&self, node: usize, duration: Duration) {
        self.links.lock().raft_blocked_until[node] = Instant::now() + duration;
    }

    /// Pauses or resumes a node's process.
    pub(crate) fn pause(&self, node: usize, pause: bool) {
        {
            let paused = &mut self.links.lock().paused;
            if pause {
                paused.insert(node);
            } else {
                paused.remove(&node);
            };
        }
        self.changes.notify_waiters();
    }

    /// Returns whether one node can currently call another.
    pub(crate) fn is_reachable(&self, from: usize, to: usize) -> bool {
        let links = self.links.lock();
        let open = !links.cut.contains(&(from, to))
            && !links.cut.contains(&(to, from))
            && !links.refused.contains(&(from, to));
        let runnable = |node: usize| links.running[node] > 0 && !links.paused.contains(&node);
        from == to && runnable(to) || open && runnable(from) && runnable(to)
    }

    /// Waits while the process is paused. Never returns if it is dead.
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

    /// Returns the latency of a local drive request. It must sometimes be non-zero, or retry loops
    /// would never advance the paused clock.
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
        // Most messages are fast, but outliers are slow enough to be overtaken by other events.
        let all_are_late = self.slow_data && traffic == Traffic::Data;
        let max_ms = match links.rng.below(if all_are_late { 4 } else { 64 }) {
            0 => usual * 100,
            1..=3 => usual * 10,
            _ => usual,
        };
        links.rng.millis(0, max_ms)
    }

    /// Waits until a message reaches `to`. Returns `false` if it is lost.
    async fn deliver(&self, from: Process, to: Process, traffic: Traffic) -> bool {
        let distance = |process: Process| self.impairment(process.node).link_delay;
        let delay = self.delay(traffic) + distance(from).max(distance(to));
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

    /// Runs `handler` on another process, with network delays in both directions. A delivered
    /// request is executed even if the caller has stopped waiting.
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
                            "handler {} timed out",
                            std::any::type_name::<F>()
                        ));
                    }
                    return;
                };
                if task_net.deliver(to, from, traffic).await {
                    // The caller may have timed out.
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

    /// Like [`Self::call`], addressed to the node's current process.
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
        let is_refused = self.links.lock().refused.contains(&(from.node, node));
        match self.process(node).filter(|_| !is_broken && !is_refused) {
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
