//! Drives that have forgotten what they acknowledged.

use drive::{Drive, Identity, LocalDrive, Options, Standing};

use crate::form::{Formed, open_one, seat_among};

/// More batches than a drive writes in weeks.
const LEAP: u64 = 1 << 32;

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

/// Where the logs of this node's drives end, seat by seat.
pub(crate) fn positions(formed: &Formed) -> Vec<u64> {
    formed.own().map(|seat| seat.positions().0).collect()
}

/// As [`reopen_rolled_back`], for peers that were heard only after the ledger had begun to write: that hides what a drive forgot, so it is
/// judged by its [`positions`] of before. None may have served since, or its peers would remember that.
pub(crate) async fn silence_rolled_back(formed: &Formed, before: &[u64]) {
    for (seat, before) in formed.own().zip(before) {
        let remembered = remembered(formed, &seat.identity());
        let drive = seat
            .local()
            .filter(|drive| drive.standing() == Standing::Voting);
        let Some(drive) = drive.filter(|_| *before < remembered) else {
            continue;
        };
        tracing::error!(path = %seat.path().display(), "a drive knows less than its peers remember of it: it does not vote until it is rebuilt");
        let joined = match drive.set_standing(Standing::Joining).await {
            Ok(()) => drive.go_on_behind(remembered).await,
            failed => failed,
        };
        drop(drive);
        if let Err(error) = joined {
            seat.refuse(&error.to_string());
        }
    }
}

/// Has a drive vote whatever it forgot. Its log goes on behind all that peers may remember, heard or not.
pub(crate) async fn take_as_it_is(drive: &LocalDrive) -> Result<(), drive::Error> {
    let behind = drive.positions().0.saturating_add(LEAP);
    drive.go_on_behind(behind).await?;
    drive.note_admission();
    drive.set_standing(Standing::Voting).await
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
