//! The course of a contest in which a drive is replaced: how far that is, and which commits wait
//! for it. Chance alone would seldom bring a message between a drive and its successor; so each
//! holder has a plan for each key.

use std::time::Duration;

use drive::RecordKey;
use tokio::sync::watch;
use tokio::time::{sleep, timeout};

use crate::drive_link::next_random;

/// How far it is.
#[derive(Debug, Clone, Copy, PartialEq, Eq, PartialOrd, Ord)]
pub(crate) enum Phase {
    /// Nobody competes yet.
    Setup,
    /// The drive is there, or just gone.
    Racing,
    /// Its successor has its seat.
    Attached,
    /// The successor votes, or its rebuild is left to the last holder.
    Finished,
}

/// Who sends a commit.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub(crate) enum Sender {
    Older,
    Newer,
    Last,
}

/// What a commit waits for.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub(crate) enum Delivery {
    Immediate,
    AfterAttach,
    /// A while longer, so that it comes after what waited for that.
    LateAfterAttach,
    AfterFinish,
    /// It never comes, which its sender is told when the successor is there.
    Lost,
}

/// When the newer holder takes over.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub(crate) enum TakeOver {
    /// While the drive is still there.
    Before,
    /// When its successor votes.
    After,
}

/// No commit waits longer: the rebuild may itself wait for one.
const MAX_DELAY: Duration = Duration::from_millis(500);
/// The while longer.
const EXTRA_DELAY: Duration = Duration::from_millis(6);

/// What one key's clients and messages do.
pub(crate) struct KeyPlan {
    /// Whether there is something at the beginning.
    pub(crate) stored: bool,
    /// Whether the first thing that every client does is to write if there is nothing.
    pub(crate) contended: bool,
    /// Whether a holder has one client, which does one thing: what is lost is not written over.
    pub(crate) single_op: bool,
    /// By place.
    older: Vec<Delivery>,
    newer: Vec<Delivery>,
}

/// The plan of one round.
pub(crate) struct Schedule {
    phase: watch::Sender<Phase>,
    /// The place of the drive that goes.
    pub(crate) replaced_drive: u8,
    pub(crate) take_over: TakeOver,
    /// By key: the first key's name is `0`.
    pub(crate) plans: Vec<KeyPlan>,
}

impl Schedule {
    pub(crate) fn new(rng: &mut u64, drives: u8, keys: u64) -> Self {
        // The places that a holder asks first are the ones whose loss tells most.
        let candidates = match next_random(rng) % 4 {
            0 => drives,
            _ => 2,
        };
        let replaced_drive = u8::try_from(next_random(rng) % u64::from(candidates)).unwrap();
        let take_over = match next_random(rng) % 2 {
            0 => TakeOver::Before,
            _ => TakeOver::After,
        };
        let mut plan = || random_plan(rng, take_over, replaced_drive, drives);
        Self {
            phase: watch::Sender::new(Phase::Setup),
            replaced_drive,
            take_over,
            plans: (0..keys).map(|_| plan()).collect(),
        }
    }

    pub(crate) fn advance_to(&self, phase: Phase) {
        self.phase.send_replace(phase);
    }

    /// What a commit that is sent now has to wait for.
    pub(crate) fn delivery(
        &self,
        sender: Sender,
        record_key: &RecordKey,
        drive_index: u8,
    ) -> Delivery {
        if [Phase::Setup, Phase::Finished].contains(&*self.phase.borrow()) {
            return Delivery::Immediate;
        }
        let key = std::str::from_utf8(record_key.key()).unwrap();
        let plan = &self.plans[key.parse::<usize>().unwrap()];
        match sender {
            Sender::Older => plan.older[usize::from(drive_index)],
            Sender::Newer => plan.newer[usize::from(drive_index)],
            Sender::Last => Delivery::Immediate,
        }
    }

    /// Waits; `false` if the commit is lost.
    pub(crate) async fn wait_for_delivery(&self, delivery: Delivery) -> bool {
        let until = match delivery {
            Delivery::Immediate => return true,
            Delivery::AfterAttach | Delivery::LateAfterAttach | Delivery::Lost => Phase::Attached,
            Delivery::AfterFinish => Phase::Finished,
        };
        let mut phase = self.phase.subscribe();
        let reached = timeout(MAX_DELAY, phase.wait_for(|phase| *phase >= until));
        // Held too long, it is let go.
        let _ = reached.await.is_ok();
        if delivery == Delivery::LateAfterAttach {
            sleep(EXTRA_DELAY).await;
        }
        delivery != Delivery::Lost
    }
}

fn random_plan(rng: &mut u64, take_over: TakeOver, replaced_drive: u8, drives: u8) -> KeyPlan {
    let stored = next_random(rng).is_multiple_of(4);
    let contended = !stored && next_random(rng).is_multiple_of(2);
    let single_op = next_random(rng).is_multiple_of(2);
    let any = [
        Delivery::Immediate,
        Delivery::AfterAttach,
        Delivery::LateAfterAttach,
    ];
    let mut draw = |usual: [Delivery; 2]| -> Vec<Delivery> {
        let kind = next_random(rng) % 4;
        // Not what goes to the drive that goes: one of those after it.
        let lost = match next_random(rng) % 4 {
            0 => replaced_drive,
            after => (replaced_drive + u8::try_from(after).unwrap()) % drives,
        };
        let mut delivery = |drive_index: u8| match kind {
            _ if drive_index == lost && drive_index != replaced_drive => Delivery::Lost,
            0 | 1 if drive_index == replaced_drive => usual[0],
            0 | 1 => usual[1],
            2 => Delivery::Immediate,
            _ => any[usize::try_from(next_random(rng) % 3).unwrap()],
        };
        (0..drives).map(&mut delivery).collect()
    };
    let (older, newer) = match take_over {
        // What the older holder sends comes between the drive and its successor, and what the newer
        // one decided before that comes after it.
        TakeOver::Before => (
            draw([Delivery::AfterAttach, Delivery::AfterAttach]),
            draw([Delivery::LateAfterAttach, Delivery::LateAfterAttach]),
        ),
        // Only the drive that goes has what the older holder sends, until its successor votes. What
        // was there before would keep the rebuild waiting for that.
        TakeOver::After if !stored => (
            draw([Delivery::Immediate, Delivery::AfterFinish]),
            draw([Delivery::Immediate, Delivery::Immediate]),
        ),
        TakeOver::After => (
            draw([Delivery::Immediate, Delivery::AfterAttach]),
            draw([Delivery::Immediate, Delivery::Immediate]),
        ),
    };
    KeyPlan {
        stored,
        contended,
        single_op,
        older,
        newer,
    }
}
