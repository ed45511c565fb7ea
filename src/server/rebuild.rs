//! Drives that join: how far their rebuild is, and when they begin to vote (commit rule 10).

use std::collections::BTreeMap;
use std::sync::Arc;
use std::time::Duration;

use drive::{Drive, LocalDrive, Standing};
use futures_util::future::join_all;
use ledger::{Command, Ledger};
use members::DriveFact;
use store::{Seat, Store};
use tokio::sync::watch;
use tokio::time::interval;
use upkeep::UpkeepStats;

use crate::colleagues::Colleagues;
use crate::form::{Formed, seat_among};
use crate::intent::{joining, seat_of};
use crate::this_node::all_drives;

/// How often drives are looked at, and the log says how far a rebuild is.
const LOOK_EVERY: Duration = Duration::from_secs(10);

/// Lets drives vote once a recount found everything on them, and says meanwhile how far it is.
/// Looks now and then whether drives are still there. Ends with the recounts.
pub(crate) async fn watch(
    formed: Arc<Formed>,
    ledger: Arc<Ledger>,
    store: Arc<Store>,
    stats: Arc<UpkeepStats>,
    colleagues: Option<Colleagues>,
    mut sound: watch::Receiver<Vec<Seat>>,
) {
    let mut ticks = interval(LOOK_EVERY);
    loop {
        tokio::select! {
            changed = sound.changed() => {
                if changed.is_err() {
                    return;
                }
                sound.mark_unchanged();
                let_vote(&formed, &ledger, &store).await;
            }
            _ = ticks.tick() => {
                join_all(formed.local().iter().map(|drive| drive.look())).await;
                // What other nodes found does not show here.
                let_vote(&formed, &ledger, &store).await;
                say(&formed, &store, &stats, colleagues.as_ref());
            }
        }
    }
}

/// Lets the drives vote that hold everything, as the recounts of all nodes say.
async fn let_vote(formed: &Formed, ledger: &Ledger, store: &Store) {
    let seats = match joining(formed).is_empty() {
        true => Vec::new(),
        false => store.sound().await,
    };
    admit(formed, ledger, store).await;
    let found = |drive: &&Arc<LocalDrive>| {
        let seat = store_seat(formed, drive, ledger);
        seat.is_some_and(|seat| seats.contains(&seat))
    };
    for drive in joining(formed).iter().filter(found) {
        activate(ledger, drive).await;
    }
}

/// A drive's seat in the store's words, and the index under which it must have been rebuilt.
pub(crate) fn store_seat(formed: &Formed, drive: &LocalDrive, ledger: &Ledger) -> Option<Seat> {
    let identity = drive.identity();
    let (set, place) = seat_among(&formed.sets, &identity)?;
    Some(Seat {
        set,
        place,
        membership: ledger.view().membership(identity.pool, identity.set),
    })
}

/// Admits the drives that began to join while the ledger had them vote: what they acknowledged
/// before counts no more. A rebuild that began before is none.
pub(crate) async fn admit(formed: &Formed, ledger: &Ledger, store: &Store) {
    for drive in joining(formed) {
        let identity = drive.identity();
        let (pool, set) = (identity.pool, identity.set);
        let view = ledger.view();
        let kept = view.seats.get(&(pool, set, identity.place));
        if !kept.is_some_and(|kept| kept.votes) {
            continue;
        }
        let seat = seat_of(&identity);
        tracing::warn!(
            drive = seat.drive,
            "a drive lost something: it is rebuilt before it votes"
        );
        match ledger.propose(Command::Admit { seat }).await {
            Ok(_) => tell_store(formed, ledger, store, (pool, set)).await,
            Err(error) => {
                tracing::error!(drive = %identity.drive, %error, "a drive is not admitted again yet");
            }
        }
    }
}

/// Has the store know the newest admission to a set. Among several nodes it hears of it in the ledger's
/// order: an admission that overtakes a grant would give a lease that is over a new fence.
pub(crate) async fn tell_store(
    formed: &Formed,
    ledger: &Ledger,
    store: &Store,
    (pool, set): (u16, u16),
) {
    if formed.is_alone() {
        store.admit(pool, set, ledger.view().membership(pool, set));
    } else {
        store.catch_up().await;
    }
}

/// The ledger learns it first: a drive that was told and no more is rebuilt once more. Its own records
/// are part of what a drive must hold by then: they count what a majority of those that vote hold.
pub(crate) async fn activate(ledger: &Ledger, drive: &LocalDrive) {
    let seat = seat_of(&drive.identity());
    let id = drive.identity().drive;
    match ledger.make_copies_good().await {
        Ok(whole) if whole.contains(&id) => {}
        Ok(_) => {
            return tracing::error!(drive = %id, "a rebuilt drive lacks records of the ledger");
        }
        Err(error) => {
            return tracing::error!(drive = %id, %error, "a rebuilt drive does not vote yet");
        }
    }
    if let Err(error) = ledger.propose(Command::Activate { seat }).await {
        tracing::error!(drive = %id, %error, "a rebuilt drive does not vote yet");
        return;
    }
    match drive.set_standing(Standing::Voting).await {
        Ok(()) => tracing::warn!(drive = %id, "rebuilt: the drive votes"),
        Err(error) => tracing::error!(drive = %id, %error, "a rebuilt drive does not vote yet"),
    }
}

/// How many registers this node's recount came by, and of about how many. It passes those of all slots,
/// and heals those of its own.
pub(crate) fn progress(
    formed: &Formed,
    store: &Store,
    stats: &UpkeepStats,
    colleagues: Option<&Colleagues>,
) -> (u64, u64) {
    let seen = stats.recounting();
    // Its part is done, though it counts again and again as long as a drive joins.
    if store.is_counted() {
        let all = stats.recount_len().max(seen);
        return (all, all);
    }
    let drives = all_drives(formed, colleagues);
    (seen, expected(drives.into_iter()).max(seen))
}

/// About how many registers there are, as the fullest index of each set tells. Rather fewer: one may
/// have several entries.
fn expected(drives: impl Iterator<Item = DriveFact>) -> u64 {
    let mut sets: BTreeMap<(u16, u16), u64> = BTreeMap::new();
    for drive in drives {
        let most = sets.entry((drive.pool, drive.set)).or_default();
        *most = drive.entries.max(*most);
    }
    sets.into_values().fold(0, u64::saturating_add)
}

/// How long the rest of a recount takes, if it goes on as it did.
fn rest(elapsed: Duration, done: u64, expected: u64) -> Option<Duration> {
    let left = u32::try_from(expected.saturating_sub(done)).ok()?;
    Some(elapsed.checked_mul(left)? / u32::try_from(done).ok().filter(|done| *done > 0)?)
}

fn say(formed: &Formed, store: &Store, stats: &UpkeepStats, colleagues: Option<&Colleagues>) {
    let drives: Vec<String> = joining(formed)
        .iter()
        .map(|drive| drive.identity().drive.to_string())
        .collect();
    if drives.is_empty() || stats.recounting() == 0 {
        return;
    }
    let (seen, expected) = progress(formed, store, stats, colleagues);
    let rest = rest(stats.recounting_for(), seen, expected);
    // When this node is through, it does not know how long the others take.
    let rest = rest.filter(|_| seen < expected).map(|rest| rest.as_secs());
    tracing::info!(
        ?drives,
        seen,
        about = expected,
        seconds_left = rest,
        written = stats.repaired(),
        "drives are being rebuilt: this node's part"
    );
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn the_rest_is_told_from_what_was_done() {
        let second = Duration::from_secs(1);
        assert_eq!(rest(10 * second, 100, 400), Some(30 * second));
        assert_eq!(
            rest(second, 400, 300),
            Some(Duration::ZERO),
            "more than thought"
        );
        assert_eq!(rest(second, 0, 300), None);
    }

    #[test]
    fn all_sets_are_expected_and_an_empty_drive_hides_nothing() {
        let drive = |(set, entries)| DriveFact {
            set,
            entries,
            ..DriveFact::default()
        };
        let drives = [(0, 0), (0, 70), (0, 69), (1, 30), (1, 0)];
        assert_eq!(expected(drives.into_iter().map(drive)), 100);
    }
}
