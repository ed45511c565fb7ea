//! Which drives a new deployment begins with, and how those take their seats that come later.

use std::collections::{BTreeMap, BTreeSet};
use std::sync::Arc;
use std::time::Duration;

use drive::{Drive, Standing};
use ledger::{Command, DriveSeat, Ledger, ProposeError, Refusal};
use members::{DriveFact, Members};
use store::Store;
use tokio::time::{Instant, sleep};
use types::NodeId;

use crate::cluster::facts::votes;
use crate::cluster::{Patience, addresses};
use crate::form::Formed;
use crate::homes::first_homes;
use crate::intent::{IntentError, joining};
use crate::seat::Seat;

/// How long a new deployment waits for the last of its drives. They take their seats later, then.
const LATE_WAIT: Duration = Duration::from_secs(8);
const LOOK_EVERY: Duration = Duration::from_millis(50);

/// Sees to it that the ledger knows the deployment: its leader tells which drives there are. Nothing
/// was ever stored before, so all drives that are there may vote.
pub(crate) async fn form(
    ledger: &Ledger,
    members: &Members,
    formed: &Formed,
    nodes: &BTreeMap<NodeId, String>,
    publish: impl Fn(),
) -> Result<(), IntentError> {
    if !ledger.view().deployment.is_empty() {
        return Ok(());
    }
    for drive in joining(formed) {
        drive.set_standing(Standing::Voting).await?;
    }
    publish();
    let (since, mut patience) = (Instant::now(), Patience::new());
    while ledger.view().deployment.is_empty() {
        let facts: Vec<DriveFact> = members
            .living()
            .flat_map(|member| member.facts.drives)
            .collect();
        let drives = voting(facts.iter());
        let due = drives.len() == formed.seats().count()
            || since.elapsed() > LATE_WAIT && is_enough(formed, &drives);
        if ledger.leads() && due {
            let form = Command::Form {
                deployment: formed.deployment.to_string(),
                drives: drives.clone(),
                homes: first_homes(formed, &facts),
            };
            match ledger.propose(form).await {
                Ok(_) | Err(ProposeError::Refused(Refusal::AlreadyFormed)) => {}
                Err(error) => tracing::warn!(%error, "the deployment is not formed yet"),
            }
        }
        if patience.is_over() {
            let silent = addresses(nodes, |node| has_more(formed, &drives, *node));
            tracing::info!(silent, "waiting for the drives of more nodes");
        }
        sleep(LOOK_EVERY).await;
    }
    Ok(())
}

/// Whether a node has seats from which no drive was heard of.
fn has_more(formed: &Formed, drives: &[DriveSeat], node: NodeId) -> bool {
    let of_node = formed.seats().filter(|seat| seat.node() == node);
    let mut places = of_node.map(|seat| seat.identity());
    places.any(|at| {
        let is_there =
            |drive: &DriveSeat| (drive.pool, drive.set, drive.place) == (at.pool, at.set, at.place);
        !drives.iter().any(is_there)
    })
}

/// The drives that vote, as all living nodes say.
pub(crate) fn voting<'a>(facts: impl Iterator<Item = &'a DriveFact>) -> Vec<DriveSeat> {
    let drives: BTreeSet<DriveSeat> = facts
        .filter(|fact| votes(fact))
        .map(|fact| DriveSeat {
            pool: fact.pool,
            set: fact.set,
            place: fact.place,
            drive: fact.drive.clone(),
        })
        .collect();
    drives.into_iter().collect()
}

/// Whether more than half of each set is there.
fn is_enough(formed: &Formed, drives: &[DriveSeat]) -> bool {
    formed.sets.iter().all(|set| {
        let there = drives.iter().filter(|seat| (seat.pool, seat.set) == set.at);
        2 * there.count() > set.seats.len()
    })
}

/// Has drives that were admitted refuse what is older: a message from before may still be on its way. One that
/// cannot leaves its seat.
pub(crate) async fn shut_out_older(store: &Store, ledger: &Ledger, admitted: &[Arc<Seat>]) {
    for seat in admitted {
        let identity = seat.identity();
        let membership = ledger.view().membership(identity.pool, identity.set);
        if let Err(error) = store.shut_out_older(&**seat, membership).await {
            seat.refuse(&error.to_string());
        }
    }
}
