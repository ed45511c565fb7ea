//! Drives that have forgotten what they acknowledged.

use drive::{Drive, Identity, Options};

use crate::form::{Formed, open_one, seat_among};

/// Finds drives that know less than their peers remember of their seats: restored from a copy,
/// rolled back by what lies below them, or new. They are opened again as empty ones: they do not
/// vote, and their log goes on behind what was remembered.
pub(crate) fn reopen_rolled_back(formed: &Formed) {
    for seat in formed.own() {
        let Some(drive) = seat.local() else { continue };
        let identity = drive.identity();
        let remembered = remembered(formed, &identity);
        if drive.positions().0 >= remembered {
            continue;
        }
        drop(drive);
        // Here nobody waits for anything but this.
        drop(seat.leave("being opened again"));
        let options = Options {
            position: remembered,
            ..formed.options.clone()
        };
        match open_one(seat.path(), &identity, &options) {
            Ok(drive) => seat.take(drive),
            Err(error) => seat.refuse(&error),
        }
    }
}

/// The highest position of a seat that its peers know of.
fn remembered(formed: &Formed, identity: &Identity) -> u64 {
    let set = seat_among(&formed.sets, identity).and_then(|(set, _)| formed.sets.get(set));
    let peers = set.into_iter().flat_map(|set| &set.seats);
    let peers = peers.filter(|peer| peer.identity().place != identity.place);
    let known = peers.flat_map(|peer| peer.positions().1);
    let known = known.filter(|(place, _)| *place == identity.place);
    known.map(|(_, position)| position).max().unwrap_or(0)
}
