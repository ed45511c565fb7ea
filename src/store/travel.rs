//! The way of errands: to the holder of a slot and back, and what it does there.

use std::pin::Pin;
use std::sync::Arc;
use std::time::Duration;

use bytes::Bytes;
use drive::{Register, Space};
use futures_util::future::BoxFuture;
use tokio::time::{Instant, sleep};
use types::{BucketId, Order, Slot};

use crate::errand::{Errand, Outcome, Work};
use crate::error::{Cause, Error};
use crate::heal::{Aim, heal, heal_and_report};
use crate::holder::{NOT_MINE, is_unordered};
use crate::holders::Sent;
use crate::place::{Spot, UploadSpot, home};
use crate::put::Written;
use crate::set::ErasureSet;
use crate::store::Store;
use crate::wire::{Malformed, pack, unpack};
use crate::writers::BucketPass;

/// How long an errand looks for its holder: a take-over takes up to three seconds.
const HOLDER_WAIT: Duration = Duration::from_secs(5);
/// Between two attempts.
const AGAIN_AFTER: Duration = Duration::from_millis(50);

/// An answer to another question.
pub(crate) const ODD: Error = Error::Unavailable(Cause::InvalidResponse);
/// What a write ends with whose bytes are on drives of a pool in which its key is not, or no more.
const ELSEWHERE: Error = Error::Unavailable(Cause::KeyMigrated);
/// What was asked may have been done.
const UNHEARD: Error = Error::Unavailable(Cause::LeaseholderUnreachable);

/// What an errand comes back with.
type Answer = Result<Outcome, Error>;

impl Outcome {
    /// The version that was written.
    pub(crate) fn written(self) -> Result<Written, Error> {
        match self {
            Self::Written(written) => Ok(written),
            _ => Err(ODD),
        }
    }
}

impl ErasureSet {
    /// Whether an attempt made here counts. It does not if the slot turned out to be another's before
    /// anything was ordered: then that one is asked (rule 9).
    pub(crate) fn stands<T>(&self, slot: Slot, done: &Result<T, Error>) -> bool {
        let unordered = done.as_ref().err().is_some_and(is_unordered);
        !unordered || self.holder.holds(slot)
    }

    /// Has the holder of the register's slot say or mend what this set has of it, wherever that holder is
    /// by now.
    pub(crate) fn send<'a>(
        self: &'a Arc<Self>,
        spot: &'a Spot,
        work: Work,
    ) -> Pin<Box<dyn Future<Output = Answer> + Send + 'a>> {
        // In a box: what is done there may need another errand.
        Box::pin(async move {
            let (errand, patience) = (self.errand(spot, &work), Patience::new());
            loop {
                let answer = match self.holder.holds(spot.slot) {
                    true => self.perform(&spot.register, &work).await,
                    false => self.deliver(spot.slot, errand.clone()).await,
                };
                if !patience.allows(&answer).await {
                    return answer;
                }
            }
        })
    }

    /// Something to be done to a register, in this set, by the holder of its slot.
    fn errand(&self, spot: &Spot, work: &Work) -> Bytes {
        pack(&Errand::Work {
            set: self.abroad,
            register: Arc::clone(&spot.register),
            work: work.clone(),
        })
    }

    async fn deliver(&self, slot: Slot, errand: Bytes) -> Answer {
        match self.holders.send(slot, errand).await {
            Ok(answer) => unpack(answer).unwrap_or(Err(ODD)),
            Err(Sent::NotOrdered(why)) => {
                tracing::debug!(slot = slot.number(), why, "an errand was not taken");
                Err(NOT_MINE)
            }
            Err(Sent::Unknown(why)) => {
                tracing::warn!(slot = slot.number(), why, "an errand has no answer");
                Err(UNHEARD)
            }
        }
    }

    /// Does what only the holder may, by the lease that this process has.
    async fn perform(self: &Arc<Self>, register: &Arc<Register>, work: &Work) -> Answer {
        let home = home(self.deployment, register);
        let (bucket, key, location) = home.ok_or(Error::Damaged)?;
        let spot = Spot::new(Register::clone(register), &location, 0);
        let upload = || {
            let upload = register.space() == Space::Uploads;
            let upload = upload.then(|| UploadSpot::of(self.deployment, register));
            upload.flatten().ok_or(Error::Damaged)
        };
        Ok(match work {
            Work::Order(draft) => {
                let (change, content) = (draft.change(), draft.content()?);
                Outcome::Written(self.order(&spot, &change, &content).await?)
            }
            Work::Delete(delete) => Outcome::Deleted(self.delete(&spot, delete).await?),
            Work::Amend(version, amendment) => {
                Outcome::Version(self.amend(&spot, *version, amendment).await?)
            }
            Work::Begin(new) => {
                let nowhere = UploadSpot::new(bucket, &key, location, Order::ZERO);
                Outcome::Upload(self.begin_upload(&nowhere, new).await?)
            }
            Work::Part(draft) => {
                let (change, content) = (draft.change(), draft.content()?);
                let (at, number) = (upload()?, draft.number()?);
                Outcome::Written(self.order_part(&at, number, &change, &content).await?)
            }
            Work::Complete(complete) => {
                Outcome::Written(self.complete(&upload()?, complete).await?)
            }
            Work::Completed(etag, now) => {
                Outcome::Written(self.what_became(&upload()?, *etag, *now).await?)
            }
            Work::GiveUp(now) => {
                self.give_up(&upload()?, *now).await?;
                Outcome::Done
            }
            Work::Look(want) => {
                let decided = self.decide_current(&spot, *want).await?;
                Outcome::Current(decided.map(|(head, _)| head))
            }
            Work::History => Outcome::History(self.decide_history(&spot).await?),
            Work::Examine(depth) => {
                Outcome::Healed(heal(self, register, spot.slot, *depth, Aim::Count).await?)
            }
            Work::FindDamage(depth) => {
                let report = heal_and_report(self, register, spot.slot, *depth, Aim::Count);
                Outcome::Damage(report.await?.1)
            }
            Work::Resolve(resolution) => {
                self.resolve_damage(&spot, resolution).await?;
                Outcome::Done
            }
            Work::Heal(depth) => {
                let healed = heal(self, register, spot.slot, *depth, Aim::Mend).await?;
                if !healed.clean {
                    self.hints.give_up();
                }
                Outcome::Healed(healed)
            }
        })
    }
}

/// Until when an errand is sent again that was not ordered (rule 9): there may be another holder soon.
struct Patience(Instant);

impl Patience {
    fn new() -> Self {
        Self(Instant::now() + HOLDER_WAIT)
    }

    /// Whether to try again after that answer; waits a little before.
    async fn allows(&self, answer: &Answer) -> bool {
        let unordered = answer.as_ref().err().is_some_and(is_unordered);
        let again = unordered && Instant::now() < self.0;
        if again {
            sleep(AGAIN_AFTER).await;
        }
        again
    }
}

impl Store {
    /// Has the holder of a key's slot change the key, wherever both are by now. `set` is where the sender
    /// takes the key to be.
    pub(crate) fn send<'a>(
        &'a self,
        set: &'a Arc<ErasureSet>,
        spot: &'a Spot,
        work: Work,
    ) -> BoxFuture<'a, Answer> {
        Box::pin(async move {
            let (errand, patience) = (set.errand(spot, &work), Patience::new());
            // Who deletes the bucket waits for it.
            let _pass = adds_to(&spot.register, &work).map(|bucket| self.enter(bucket));
            loop {
                let answer = match set.holder.holds(spot.slot) {
                    true => Box::pin(self.work(set.number, &spot.register, &work)).await,
                    false => set.deliver(spot.slot, errand.clone()).await,
                };
                if !patience.allows(&answer).await {
                    return answer;
                }
            }
        })
    }

    /// Takes in an errand that another process's store sent by its [`Holders`](crate::Holders).
    pub fn receive(&self, errand: Bytes) -> Arrival {
        let errand = unpack(errand);
        let bucket = match &errand {
            Ok(Errand::Work { register, work, .. }) => adds_to(register, work),
            _ => None,
        };
        let pass = bucket.map(|bucket| self.enter(bucket));
        Arrival { errand, pass }
    }

    /// Does an errand.
    pub fn answer(&self, arrival: Arrival) -> BoxFuture<'_, Bytes> {
        // Boxed, to be compiled here and not by whoever calls.
        Box::pin(self.do_errand(arrival))
    }

    async fn do_errand(&self, arrival: Arrival) -> Bytes {
        let Arrival {
            errand,
            pass: _pass,
        } = arrival;
        let answer: Answer = match errand {
            Ok(Errand::Work {
                set,
                register,
                work,
            }) => match self.number_here(set) {
                Some(set) => self.work(set, &register, &work).await,
                None => Err(ODD),
            },
            Ok(Errand::Drain(bucket)) => self.drain_here(bucket).await.map(Outcome::Drained),
            Ok(Errand::Suspects(start)) => Ok(Outcome::Suspects(self.local_suspects(&start))),
            Ok(Errand::Tell) => Ok(Outcome::Told(self.shares_abroad())),
            Err(_) => {
                tracing::warn!("an errand that makes no sense here");
                Err(ODD)
            }
        };
        let error = answer.as_ref().err().map(tracing::field::display);
        tracing::debug!(error, "an errand is answered");
        pack(&answer)
    }

    async fn work(&self, number: usize, register: &Arc<Register>, work: &Work) -> Answer {
        let home = home(self.deployment, register);
        let (bucket, key, location) = home.ok_or(Error::Damaged)?;
        let set = self.sets.get(number).ok_or(ODD)?;
        if work.is_of_set() {
            return match set.holder.holds(location.slot) {
                true => set.perform(register, work).await,
                false => Err(NOT_MINE),
            };
        }
        let turn = self.turn(bucket, &key, location).await?;
        if turn.set.number != number && work.is_staged() {
            return Err(ELSEWHERE);
        }
        turn.set.perform(register, work).await
    }
}

/// An errand that arrived. A bucket into which it puts something was entered for it
/// ([`Store::enter`]).
pub struct Arrival {
    errand: Result<Errand, Malformed>,
    pass: Option<BucketPass>,
}

impl Arrival {
    /// Whether it drains a bucket. Whoever has it answered sees to it first that no new write begins there.
    pub fn drains(&self) -> bool {
        matches!(self.errand, Ok(Errand::Drain(_)))
    }

    /// The bucket into which it would put something. Whoever has it answered looks first whether that still
    /// lives: its sender may have looked long ago.
    pub fn bucket(&self) -> Option<BucketId> {
        self.pass.as_ref().map(BucketPass::bucket)
    }
}

fn adds_to(register: &Register, work: &Work) -> Option<BucketId> {
    work.adds().then(|| register.bucket())
}
