//! A commit in flight: sent to every drive of the set, acknowledged when W have it, and never
//! abandoned before (commit rule 4).

use std::pin::Pin;
use std::sync::Arc;
use std::task::{Context, Poll};
use std::time::Duration;

use bytes::Bytes;
use drive::{Commit, Committed, Register, Row};
use futures_util::Stream;
use futures_util::stream::FuturesUnordered;
use quorum::{Places, Rule, Tally, Verdict, is_write_quorum, left_out};
use tokio::sync::mpsc::UnboundedSender;
use tokio::time::{Instant, timeout};
use types::{Head, Kind, Order, Placed, StorageClass, VersionId, WriteSet};

use crate::answers::{Answer, Answers};
use crate::binding::bind;
use crate::error::{Cause, Error};
use crate::gates::Pass;
use crate::heal::Depth;
use crate::holder::Lease;
use crate::inline::Whose;
use crate::reshape::{is_due, reencode};
use crate::rewrite::{extent_of, rewrite_file};
use crate::set::ErasureSet;
use crate::write_set::STALL_TIMEOUT;

/// How long a client waits for W before it hears 503. The commit goes on.
const CLIENT_WAIT: Duration = Duration::from_secs(20);
/// How long it is tried again within that, where too few drives took it: drives that just went are known
/// to be gone a second later.
const SHORT_WAIT: Duration = Duration::from_secs(4);
/// How long news of other nodes' drives may take.
const NEWS_WAIT: Duration = Duration::from_secs(1);
const NEWS_STEP: Duration = Duration::from_millis(20);
/// Between two attempts on the drives that refused.
const RETRY_AFTER: Duration = Duration::from_millis(500);

/// What a write ends with that was ordered, and may be on some drives, when another holder took the
/// slot: that one's first touch decides.
const CUT_OFF: Error = Error::Unavailable(Cause::FencedDuringCommit);

/// What a commit carries for the drives.
#[derive(Clone)]
pub(crate) struct Parcel {
    pub(crate) register: Arc<Register>,
    pub(crate) row: Arc<Row>,
    /// The frame of each place, for inline rows.
    pub(crate) inline: Vec<Option<Bytes>>,
    /// The places that have the shard files that the row names, if it takes any to commit it. The
    /// others get theirs when the commit does not come to its end without them, or by heal.
    pub(crate) ready: Places,
}

impl ErasureSet {
    /// Orders a change and commits it, by the lease under which it was decided: the end of
    /// everything that becomes visible. The row's order is the next of the lease, unless that
    /// issued it already; a birth of zero means that its version is born by it.
    pub(crate) async fn commit(
        self: &Arc<Self>,
        pass: Pass,
        lease: Lease,
        mut parcel: Parcel,
    ) -> Result<Head, Error> {
        let mut head = parcel.row.head;
        let write_set = self.wait_to_begin(&head, parcel.ready).await?;
        let finished = left_out(Rule::FinishUnderNewOrder) && head.order != Order::ZERO;
        if head.order.epoch != lease.epoch && !finished {
            head.order = self.holder.issue(lease)?;
            head.write_set = write_set;
        }
        let is_birth = head.born == Order::ZERO;
        if is_birth {
            head.born = head.order;
            if head.version != VersionId::Null {
                head.version = VersionId::Born(head.order);
            }
        }
        let row = Arc::make_mut(&mut parcel.row);
        row.head = head;
        if let Some(binder) = self.binder.get().filter(|_| is_birth) {
            bind(binder, row);
        }
        let was_unrepaired = self.unhealed.is_unrepaired(&parcel.register);
        InFlight(Some(Flight::send(self, Some(pass), lease, parcel)))
            .acknowledged()
            .await?;
        if was_unrepaired {
            self.counters.count_damage_change();
        }
        if head.kind == Kind::Tombstone {
            self.counters.tombstone();
        }
        Ok(head)
    }

    /// Gives drives a moment that may just have come and are not known here yet, while too few take a new
    /// object.
    pub(crate) async fn hear_of_drives(&self, class: StorageClass) {
        self.hear_until(class, || self.takes_objects(class)).await;
    }

    /// Waits a moment until it is so, unless no news of drives can help.
    async fn hear_until(&self, class: StorageClass, is_so: impl Fn() -> bool) {
        let deadline = Instant::now() + NEWS_WAIT;
        let hopeful = || self.takes_objects(class) || self.may_change();
        while !is_so() && hopeful() && Instant::now() < deadline {
            tokio::time::sleep(NEWS_STEP).await;
        }
    }

    /// Whether drives are away of which the next news may be good.
    fn may_change(&self) -> bool {
        self.away() > 0 && self.refusal(Kind::Object) != Error::Full
    }

    /// Like [`Self::may_begin`], but waits briefly for drives that the encoding node already saw.
    async fn wait_to_begin(&self, head: &Head, ready: Places) -> Result<WriteSet, Error> {
        if let Ok(write_set) = self.may_begin(head, ready) {
            return Ok(write_set);
        }
        let may_begin = || self.may_begin(head, ready).is_ok();
        self.hear_until(head.class, may_begin).await;
        self.may_begin(head, ready)
    }

    /// Rule 4: returns the record's write set, or fails if the commit could not finish.
    ///
    /// A commit with too few shards may begin if it can create the others or re-encode the object.
    pub(crate) fn may_begin(&self, head: &Head, ready: Places) -> Result<WriteSet, Error> {
        let (head, healthy) = self.assign_write_set(head, ready);
        let can_repair = || {
            let is_readable = match head.placed {
                Placed::Inline => true,
                Placed::File => self.takers(head.kind).and(ready).len() >= head.geometry.data(),
                Placed::Nowhere | Placed::Parts => false,
            };
            is_readable && (healthy.len() >= head.write_quorum() || is_due(self, &head))
        };
        match quorum::may_begin(healthy.and(ready).len(), &head) || can_repair() {
            true => Ok(head.write_set),
            false => Err(self.refusal(head.kind)),
        }
    }
}

/// A commit that somebody waits for. Dropping it hands it to the set's collector.
struct InFlight(Option<Flight>);

/// A commit on its way.
pub(crate) struct Flight {
    set: Arc<ErasureSet>,
    lease: Lease,
    parcel: Parcel,
    tally: Tally,
    answers: Answers<Committed>,
    failed: Vec<usize>,
    /// The drives that failed the previous attempt; `None` during the first.
    failed_before: Option<Places>,
    /// Orders under which it was sent before it was coded anew.
    replaced: Vec<Order>,
    /// Whether a drive refused the lease, and nobody looked yet what that means.
    fenced: bool,
    decided: bool,
    /// Held until the commit is decided.
    pass: Option<Pass>,
}

/// Where commits go that nobody waits for any more.
pub(crate) type Collector = UnboundedSender<Flight>;

/// How a commit stands.
enum Standing {
    Agreed,
    Short,
    Deposed,
}

/// Sends a row that is committed already, and waits for all answers, whatever they say. Says how many drives took it.
pub(crate) async fn commit_again(set: &Arc<ErasureSet>, lease: Lease, parcel: Parcel) -> u64 {
    let mut flight = Flight::send(set, None, lease, parcel);
    flight.hear_all().await;
    u64::try_from(flight.tally.acknowledged().len()).unwrap_or(0)
}

impl InFlight {
    /// Waits until W drives have it. Whatever comes of the caller, the commit goes on.
    async fn acknowledged(mut self) -> Result<(), Error> {
        let Some(flight) = self.0.as_mut() else {
            return Ok(());
        };
        match timeout(CLIENT_WAIT, flight.agreed()).await {
            Ok(Standing::Agreed) => Ok(()),
            Ok(Standing::Deposed) => Err(CUT_OFF),
            Ok(Standing::Short) if flight.full() => Err(Error::Full),
            Ok(Standing::Short) => Err(Error::Unavailable(Cause::CommitQuorum)),
            Err(_) => Err(Error::Unavailable(Cause::CommitTimeout)),
        }
    }
}

impl Drop for InFlight {
    fn drop(&mut self) {
        let Some(flight) = self.0.take() else { return };
        if left_out(Rule::NeverGiveUp) {
            return;
        }
        if flight.decided && flight.answers.is_empty() {
            flight.close();
        } else {
            let collector = flight.set.collector.clone();
            // A collector that is gone means that the process stops: the next one decides.
            let _ = collector.send(flight);
        }
    }
}

impl Flight {
    /// Sends a row to all drives.
    fn send(set: &Arc<ErasureSet>, pass: Option<Pass>, lease: Lease, parcel: Parcel) -> Self {
        let mut flight = Self {
            tally: Tally::new(&parcel.row.head, set.len()),
            set: Arc::clone(set),
            lease,
            parcel,
            answers: Answers::new(),
            failed: Vec::new(),
            failed_before: None,
            replaced: Vec::new(),
            fenced: false,
            decided: false,
            pass,
        };
        for place in 0..set.len() {
            flight.send_to(place);
        }
        flight
    }

    fn send_to(&mut self, place: usize) {
        let drive = self.set.drives.get(place);
        let Some(drive) = drive.filter(|_| self.parcel.ready.contains(place)) else {
            self.tally.failed(place);
            return self.failed.push(place);
        };
        let reply = drive.commit(Commit {
            fence: self.lease.fence,
            register: Arc::clone(&self.parcel.register),
            row: Arc::clone(&self.parcel.row),
            inline: self.parcel.inline.get(place).cloned().flatten(),
        });
        self.answers.push(place, reply);
    }

    fn full(&self) -> bool {
        let full = |drive: &Arc<dyn drive::Drive>| drive.status() == drive::Status::Full;
        self.set.drives.iter().any(full)
    }

    async fn decide(&mut self) -> Standing {
        loop {
            if self.tally.verdict() == Verdict::Agreed {
                self.agree();
                return Standing::Agreed;
            }
            if self.fenced {
                // Who waits for this may go meanwhile: then the next one begins here.
                let Some(grown) = self.set.refused(self.lease).await else {
                    self.depose();
                    return Standing::Deposed;
                };
                self.begin_anew(grown);
            }
            if self.answers.is_empty() {
                return Standing::Short;
            }
            let Some(answers) = self.next_responses().await else {
                return Standing::Short;
            };
            for (place, answer) in answers {
                match answer {
                    Ok(done) => self.note(place, done),
                    Err(drive::Error::Fenced { .. }) => {
                        self.tally.failed(place);
                        self.failed.push(place);
                        self.fenced = true;
                    }
                    Err(error) => self.refuse(place, &error),
                }
            }
        }
    }

    /// Waits for responses. Returns `None` if required drives stall and the others can commit the
    /// version with another write set.
    async fn next_responses(&mut self) -> Option<Vec<Answer<Committed>>> {
        let (head, missing) = (&self.parcel.row.head, self.tally.missing());
        if head.write_quorum() == head.geometry.write_quorum_min() {
            return Some(self.answers.next(missing).await);
        }
        loop {
            // The first period ends with the responses of the other drives, the second with none.
            if let Ok(responses) = timeout(STALL_TIMEOUT / 2, self.answers.next(missing)).await {
                return Some(responses);
            }
            self.set.exclude(self.answers.pending(), head.class);
            if !self.can_reach_quorum() && self.set.takes_objects(head.class) {
                return None;
            }
        }
    }

    /// Returns whether the healthy drives can still commit the record as it was sent.
    fn can_reach_quorum(&self) -> bool {
        let head = &self.parcel.row.head;
        let healthy = self.set.healthy_for(head).and(self.parcel.ready);
        is_write_quorum(head, healthy.or(self.tally.acknowledged()))
    }

    /// Sends it to all drives under a higher fence. What was acknowledged under the older one counts
    /// no more: the drive may have been replaced since (way 7).
    fn begin_anew(&mut self, lease: Lease) {
        self.lease = lease;
        self.fenced = false;
        self.tally = Tally::new(&self.parcel.row.head, self.set.len());
        self.answers = Answers::new();
        self.failed.clear();
        for place in 0..self.set.len() {
            self.send_to(place);
        }
    }

    fn note(&mut self, place: usize, done: Committed) {
        self.tally.ok(place);
        self.set.acknowledged(place, done.position);
    }

    fn refuse(&mut self, place: usize, error: &drive::Error) {
        if matches!(error, drive::Error::OrderTaken(_)) {
            tracing::error!(place, %error, "two holders share an epoch");
        } else if matches!(error, drive::Error::Offline(_)) {
            // Told once, by whoever found it so.
            tracing::debug!(place, %error, "a drive did not take a commit");
        } else {
            tracing::warn!(place, %error, "a drive did not take a commit");
        }
        if matches!(error, drive::Error::NotStaged(_)) {
            self.parcel.ready.remove(place);
        }
        match left_out(Rule::CountWhoSucceeded) {
            true => self.tally.ok(place),
            false => self.tally.failed(place),
        }
        self.failed.push(place);
    }

    fn agree(&mut self) {
        if !self.decided {
            self.decided = true;
            let slot = self.lease.fence.slot;
            self.set.holder.settled(slot, self.parcel.row.head.order);
            for order in self.replaced.drain(..) {
                // Nothing of it counts any more, wherever it is.
                self.set.holder.settled(slot, order);
                self.set.holder.complete(slot, order);
            }
            self.note_spread();
            self.pass = None;
        }
    }

    /// Some drives may have failed, or got no shard file. One that has not answered yet has its shard as soon as it can be read.
    fn note_spread(&self) {
        if !self.failed.is_empty() {
            let on = Places::all(self.set.len()).without(self.failed.iter().copied().collect());
            let Parcel { register, row, .. } = &self.parcel;
            let slot = self.lease.fence.slot;
            self.set.note_spread(register, slot, &row.head, on);
        }
    }

    /// The slot is another's: its first touch finishes or voids what this commit left behind.
    fn depose(&mut self) {
        self.decided = true;
        self.failed.clear();
        self.answers = Answers::new();
        self.pass = None;
    }

    /// Decides, with another attempt where drives just went: the rest may do.
    async fn agreed(&mut self) -> Standing {
        let mut deadline = None;
        loop {
            let standing = self.decide().await;
            if !matches!(standing, Standing::Short) {
                return standing;
            }
            let deadline = *deadline.get_or_insert_with(|| Instant::now() + SHORT_WAIT);
            let is_full = self.full() && !self.set.takes_objects(self.parcel.row.head.class);
            if is_full || Instant::now() >= deadline {
                return standing;
            }
            // Boxed to keep the future of a commit without faults small.
            Box::pin(self.try_again()).await;
        }
    }

    /// Resends the record to the drives that failed, or replaces it if they are required and down.
    async fn try_again(&mut self) {
        let (head, ready) = (self.parcel.row.head, self.parcel.ready);
        let failed: Places = self.failed.iter().copied().collect();
        let failed_before = self.failed_before.replace(failed);
        if failed_before.is_some() || self.can_reach_quorum() {
            tokio::time::sleep(RETRY_AFTER).await;
        }
        // The drives that are asked again may be those that cannot tell.
        if self.set.holder.lease(self.lease.fence.slot) != Ok(self.lease) {
            self.fenced = true;
            return;
        }
        if head.adds_shards() {
            // A drive without a shard file has already failed once, during the upload.
            let suspects = failed_before.unwrap_or(failed.without(ready));
            self.set.exclude(failed.and(suspects), head.class);
        }
        if !self.can_reach_quorum() && self.reencode().await {
            return;
        }
        match self.bring_files().await {
            Ok(()) => {}
            // It can never reach W, and would keep the key for ever. The lease goes before the turn does (way 11):
            // the first touch under the next one decides.
            Err(Error::Damaged) => {
                tracing::warn!("a commit has lost its shard files: its lease is given up");
                self.set.holder.give_up(self.lease);
                self.fenced = true;
                return;
            }
            Err(error) => tracing::warn!(%error, "a commit lacks shard files"),
        }
        if !self.can_reach_quorum() && self.change_write_set() {
            return;
        }
        let again = std::mem::take(&mut self.failed);
        self.tally = Tally::resume(&self.tally);
        for place in again {
            self.send_to(place);
        }
    }

    /// Replaces the record with one that has more parity, if only that can commit.
    async fn reencode(&mut self) -> bool {
        let (set, parcel) = (&self.set, &self.parcel);
        if !is_due(set, &parcel.row.head) {
            return false;
        }
        let whose = Whose {
            register: Arc::clone(&parcel.register),
            slot: self.lease.fence.slot,
        };
        match reencode(set, set, &whose, &parcel.row, &parcel.inline).await {
            Ok(parcel) => self.replace(parcel),
            Err(error) => {
                tracing::warn!(%error, "failed to re-encode a write for the remaining drives");
                false
            }
        }
    }

    /// Replaces the record with one that waits for other drives, if those can commit it.
    fn change_write_set(&mut self) -> bool {
        let Parcel { row, ready, .. } = &self.parcel;
        let (head, healthy) = self.set.assign_write_set(&row.head, *ready);
        is_write_quorum(&head, healthy.and(*ready)) && self.replace(self.parcel.clone())
    }

    /// Continues with another record of the same version, under the next sequence number.
    fn replace(&mut self, mut parcel: Parcel) -> bool {
        let Ok(order) = self.set.holder.issue(self.lease) else {
            return false;
        };
        let (head, _) = self.set.assign_write_set(&parcel.row.head, parcel.ready);
        Arc::make_mut(&mut parcel.row).head = Head { order, ..head };
        self.replaced.push(self.parcel.row.head.order);
        self.parcel = parcel;
        self.begin_anew(self.lease);
        true
    }

    /// Follows the commit to its end: W, then every drive that can still have it.
    async fn finish(mut self) {
        loop {
            match self.decide().await {
                Standing::Deposed => return,
                Standing::Agreed => break,
                Standing::Short => Box::pin(self.try_again()).await,
            }
        }
        // Excluded drives still receive every record, which shows whether they have recovered.
        let excluded = self.set.exclusions.current();
        if !excluded.is_empty() && timeout(STALL_TIMEOUT, self.hear_all()).await.is_err() {
            let stalled = excluded.and(self.answers.pending());
            self.set.exclusions.extend(stalled);
        }
        self.hear_all().await;
        self.close();
    }

    /// Waits for the answers that are still to come.
    async fn hear_all(&mut self) {
        while !self.answers.is_empty() {
            for (place, answer) in self.answers.next(usize::MAX).await {
                match answer {
                    Ok(done) => self.note(place, done),
                    Err(error) => self.refuse(place, &error),
                }
            }
        }
    }

    /// Writes shard files on the places that lack theirs. A drive that had its own may be gone for
    /// good, and a commit that has begun must be able to end. [`Error::Damaged`] if too few are left for that.
    async fn bring_files(&mut self) -> Result<(), Error> {
        let Parcel {
            register,
            row,
            ready,
            ..
        } = &self.parcel;
        let lacking = Places::all(self.set.len()).without(*ready);
        let sources = self.tally.acknowledged();
        let needed = row.head.geometry.data();
        if row.head.placed != Placed::File || lacking.is_empty() {
            return Ok(());
        }
        let readable = sources.iter().filter(|place| !self.set.is_away(*place));
        if readable.count() < needed && (row.head.adds_shards() || ready.len() < needed) {
            // Those that did not answer may still have theirs.
            // A record that can never commit must not block its key until they return.
            let is_void = !is_write_quorum(&row.head, Places::all(self.set.len()))
                && self.set.takes_objects(row.head.class);
            let may_finish = ready.len() >= needed && !is_void;
            return may_finish.then_some(()).ok_or(Error::Damaged);
        }
        let whose = Whose {
            register: Arc::clone(register),
            slot: self.lease.fence.slot,
        };
        let extent = extent_of(row)?;
        let done = rewrite_file(&self.set, &whose, &extent, (sources, lacking), None).await?;
        self.parcel.ready = self.parcel.ready.or(done);
        Ok(())
    }

    /// Every drive has answered: all have it, or heal is told who does not.
    fn close(&self) {
        let (slot, order) = (self.lease.fence.slot, self.parcel.row.head.order);
        if self.failed.is_empty() {
            self.set.holder.complete(slot, order);
        } else {
            self.note_spread();
            self.set
                .hints
                .note(&self.parcel.register, slot, Depth::Rows);
        }
    }
}

/// Takes over the commits that nobody waits for. Ends when the set is gone.
pub(crate) struct Finisher {
    incoming: tokio::sync::mpsc::UnboundedReceiver<Flight>,
    running: FuturesUnordered<Pin<Box<dyn Future<Output = ()> + Send>>>,
}

impl Finisher {
    pub(crate) fn new(incoming: tokio::sync::mpsc::UnboundedReceiver<Flight>) -> Self {
        Self {
            incoming,
            running: FuturesUnordered::new(),
        }
    }
}

impl Future for Finisher {
    type Output = ();

    fn poll(mut self: Pin<&mut Self>, context: &mut Context<'_>) -> Poll<()> {
        let mut closed = false;
        loop {
            match self.incoming.poll_recv(context) {
                Poll::Ready(Some(flight)) => self.running.push(Box::pin(flight.finish())),
                Poll::Ready(None) => {
                    closed = true;
                    break;
                }
                Poll::Pending => break,
            }
        }
        while let Poll::Ready(Some(())) = Pin::new(&mut self.running).poll_next(context) {}
        if closed && self.running.is_empty() {
            Poll::Ready(())
        } else {
            Poll::Pending
        }
    }
}
