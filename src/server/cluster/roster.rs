//! Keeps drives out that were replaced and are still alive: those of other nodes, and this node's own.

use std::collections::BTreeMap;
use std::sync::Arc;

use drive::Drive;
use ledger::{Ledger, State};
use peer::{Admission, Host, Peers};
use types::{DriveId, Epoch};

use crate::cluster::ties::Voice;
use crate::form::Formed;

/// Why a drive of this node is closed that was sound.
const REPLACED: &str = "another drive was admitted to its seat: two machines may run as this node";

/// Goes by what the ledger says now, and by the future from then on.
pub(crate) fn follow(
    voice: &Voice,
    host: &Arc<Host>,
    peers: &Arc<Peers>,
) -> impl Future<Output = ()> + use<> {
    let (formed, ledger) = (Arc::clone(&voice.formed), Arc::clone(&voice.ledger));
    let (host, peers) = (Arc::clone(host), Arc::clone(peers));
    let mut changes = ledger.changes();
    tell(&formed, &ledger, &host, &peers);
    async move {
        while changes.changed().await.is_ok() {
            tell(&formed, &ledger, &host, &peers);
        }
    }
}

/// The node's own drives go first: with the new index, others answer it again.
fn tell(formed: &Formed, ledger: &Ledger, host: &Host, peers: &Peers) {
    // Before the view is taken: a drive sits down after its admission.
    let open = formed.own().filter(|seat| seat.local().is_some());
    let open: Vec<_> = open.map(|seat| (seat, seat.identity())).collect();
    let seats = admissions(&ledger.view());
    for (seat, at) in open {
        let admitted = seats.get(&(at.pool, at.set, at.place));
        if admitted.is_some_and(|admitted| admitted.rules_out(at.drive)) {
            seat.refuse(REPLACED);
        }
    }
    host.roster().set(seats.clone());
    peers.roster().set(seats);
}

fn admissions(state: &State) -> BTreeMap<(u16, u16, u8), Admission> {
    // A ledger that was begun anew from a backup may have forgotten admissions, and is the newer one all the same.
    let begun = Epoch::new(state.generation, 0);
    let admission = |(at, seat): (&(u16, u16, u8), &ledger::Seat)| {
        let admission = Admission {
            drive: DriveId::parse(&seat.drive).ok(),
            membership: state.membership(at.0, at.1).max(begun),
        };
        (*at, admission)
    };
    state.seats.iter().map(admission).collect()
}
