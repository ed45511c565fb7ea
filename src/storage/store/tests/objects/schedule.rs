//! Schedules the delivery of commits around a drive replacement.
//!
//! Random delays would rarely keep a message in flight across the replacement, so each leaseholder
//! has a delivery plan for each key.

use std::time::Duration;

use drive::RecordKey;
use tokio::sync::watch;
use tokio::time::{sleep, timeout};

use crate::drive_link::next_random;

/// The progress of a drive replacement.
#[derive(Debug, Clone, Copy, PartialEq, Eq, PartialOrd, Ord)]
pub(crate) enum Phase {
    /// No client has started.
    Setup,
    /// The old drive is attached, or was just removed.
    Replacing,
    /// The replacement is attached.
    Attached,
    /// The replacement is rebuilt, or its rebuild is left to the last leaseholder.
    Finished,
}

/// The leaseholder that sends a commit.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub(crate) enum Sender {
    /// Holds the leases first.
    Older,
    /// Takes over from `Older` around the replacement.
    Newer,
    /// Takes over at the end of the round. Its commits are never delayed.
    Last,
}

/// When a commit is delivered.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub(crate) enum Delivery {
    Immediate,
    AfterAttach,
    /// Later than `AfterAttach`.
    LateAfterAttach,
    AfterFinish,
    /// Never. The sender gets an error once the replacement is attached.
    Lost,
}

/// When the newer leaseholder takes over.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub(crate) enum TakeOver {
    /// While the old drive is still attached.
    Before,
    /// After the replacement is rebuilt.
    After,
}

/// Limits every delay, because the rebuild may itself be waiting for the commit.
const MAX_DELAY: Duration = Duration::from_millis(500);
/// The additional delay of [`Delivery::LateAfterAttach`].
const EXTRA_DELAY: Duration = Duration::from_millis(6);

/// The workload and delivery plan of one key.
pub(crate) struct KeyPlan {
    /// Whether the key exists initially.
    pub(crate) exists_initially: bool,
    /// Whether every client starts with an `If-None-Match: *` write.
    pub(crate) contended: bool,
    /// Whether each leaseholder runs only one operation, so that no overwrite hides a lost write.
    pub(crate) single_op: bool,
    /// Indexed by drive.
    older: Vec<Delivery>,
    newer: Vec<Delivery>,
}

/// The plan of one round.
pub(crate) struct Schedule {
    phase: watch::Sender<Phase>,
    /// The index of the drive that is replaced.
    pub(crate) replaced_drive: u8,
    pub(crate) take_over: TakeOver,
    /// By key: the first key's name is `0`.
    pub(crate) plans: Vec<KeyPlan>,
}

impl Schedule {
    pub(crate) fn new(rng: &mut u64, drives: u8, keys: u64) -> Self {
        // Prefer the drives that a leaseholder queries first, whose loss is most likely to expose a
        // bug.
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

    /// Returns the delivery of a commit that is sent now.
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

    /// Waits until the commit is due. Returns `false` if it is lost.
    pub(crate) async fn wait_for_delivery(&self, delivery: Delivery) -> bool {
        let until = match delivery {
            Delivery::Immediate => return true,
            Delivery::AfterAttach | Delivery::LateAfterAttach | Delivery::Lost => Phase::Attached,
            Delivery::AfterFinish => Phase::Finished,
        };
        let mut phase = self.phase.subscribe();
        let reached = timeout(MAX_DELAY, phase.wait_for(|phase| *phase >= until));
        // On timeout, continue anyway.
        let _ = reached.await.is_ok();
        if delivery == Delivery::LateAfterAttach {
            sleep(EXTRA_DELAY).await;
        }
        delivery != Delivery::Lost
    }
}

fn random_plan(rng: &mut u64, take_over: TakeOver, replaced_drive: u8, drives: u8) -> KeyPlan {
    let exists_initially = next_random(rng).is_multiple_of(4);
    let contended = !exists_initially && next_random(rng).is_multiple_of(2);
    let single_op = next_random(rng).is_multiple_of(2);
    let any = [
        Delivery::Immediate,
        Delivery::AfterAttach,
        Delivery::LateAfterAttach,
    ];
    let mut draw = |[to_replaced, to_others]: [Delivery; 2]| -> Vec<Delivery> {
        let kind = next_random(rng) % 4;
        // Lose the messages to one of the other drives. Drawing the replaced drive loses none.
        let lost = match next_random(rng) % 4 {
            0 => replaced_drive,
            offset => (replaced_drive + u8::try_from(offset).unwrap()) % drives,
        };
        let mut delivery = |drive_index: u8| match kind {
            _ if drive_index == lost && drive_index != replaced_drive => Delivery::Lost,
            0 | 1 if drive_index == replaced_drive => to_replaced,
            0 | 1 => to_others,
            2 => Delivery::Immediate,
            _ => any[usize::try_from(next_random(rng) % 3).unwrap()],
        };
        (0..drives).map(&mut delivery).collect()
    };
    let (older, newer) = match take_over {
        // The older leaseholder's commits arrive just after the replacement. Those of the newer one
        // were decided before that, but arrive later.
        TakeOver::Before => (
            draw([Delivery::AfterAttach, Delivery::AfterAttach]),
            draw([Delivery::LateAfterAttach, Delivery::LateAfterAttach]),
        ),
        // Until the rebuild ends, only the replaced drive receives the older leaseholder's commits.
        // For an existing key, the rebuild would have to wait for them.
        TakeOver::After if !exists_initially => (
            draw([Delivery::Immediate, Delivery::AfterFinish]),
            draw([Delivery::Immediate, Delivery::Immediate]),
        ),
        TakeOver::After => (
            draw([Delivery::Immediate, Delivery::AfterAttach]),
            draw([Delivery::Immediate, Delivery::Immediate]),
        ),
    };
    KeyPlan {
        exists_initially,
        contended,
        single_op,
        older,
        newer,
    }
}
