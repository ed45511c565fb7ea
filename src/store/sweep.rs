//! Taking away what is left of the parts of an upload that is over.
//!
//! A sweep goes by one fence. Under a later one, a mover may have put the same parts there again, for an object.

use std::collections::BTreeSet;
use std::sync::Arc;
use std::time::Duration;

use drive::{Discard, Fence, Register, RowAnswer, Rows, RowsRequest, Scan, Want};
use futures_util::future::join_all;
use futures_util::stream::{self, StreamExt};
use tokio::time::sleep;
use types::{DataId, Order, Placed, Slot};

use crate::error::{Cause, Error};
use crate::gates::Pass;
use crate::heal::Depth;
use crate::list::Current;
use crate::place::UploadSpot;
use crate::scan::SetScan;
use crate::set::ErasureSet;

/// Rows of a page of a scan.
const SCAN_ROWS: usize = 1_000;
/// Parts that are swept side by side: their discards share the drives' batches.
const SWEPT_AT_ONCE: usize = 16;

/// So often, and after such pauses, drives are asked again that have not got the object yet.
const LOOKS_MAX: usize = 20;
const LOOK_AFTER: Duration = Duration::from_millis(100);

/// The error of a sweep that must wait for an offline drive.
pub(crate) const NOT_ALL_RESPOND: Error = Error::Unavailable(Cause::NotAllDrivesResponded);

/// The files of parts that the object lists, which must stay.
#[derive(Debug, Clone, Copy)]
pub(crate) enum Listed {
    /// None: no object was made.
    Nothing,
    /// Those of the version that was born then.
    Of(Order),
    /// Only the object's rows tell. A row that never counted may still be on its way from an
    /// older holder to some drive, and be finished: so all drives must tell, under the fence.
    Ask,
}

/// The files that must stay, and which of them each drive lists by a row of the object.
#[derive(Default)]
struct Listing {
    files: BTreeSet<DataId>,
    by_place: Vec<BTreeSet<DataId>>,
}

impl Listing {
    /// Whether a drive may do without the row of a part. A file that no row of its own drive lists is an orphan there, and the
    /// object is acknowledged by fewer drives than it takes to read it: those that are full take no object, but any discard.
    fn spares(&self, place: usize, part: &RowAnswer) -> bool {
        let data = &part.head.data;
        let own = self.by_place.get(place);
        let is_needed = part.head.placed == Placed::File && self.files.contains(data);
        !is_needed || own.is_some_and(|own| own.contains(data))
    }
}

/// What is known of a part's register after its rows were discarded.
pub(crate) struct Swept {
    /// Whether all drives answered, and discarded what they were told to.
    pub(crate) done: bool,
    /// Whether some drive keeps its row until it has the object's.
    pub(crate) kept: bool,
    /// Whether all drives had the part.
    whole: bool,
}

/// Sweeps all parts of an upload that is over. What is left to do after a failure or a crash is
/// found by a recount. `_pass` keeps everybody else off the parts meanwhile.
pub(crate) async fn sweep(set: Arc<ErasureSet>, at: UploadSpot, _pass: Pass, listed: Listed) {
    if let Err(error) = try_sweep(&set, &at, listed).await {
        tracing::info!(%error, "parts of an upload are left to the recount");
        set.hints.give_up();
    }
}

async fn try_sweep(set: &Arc<ErasureSet>, at: &UploadSpot, listed: Listed) -> Result<(), Error> {
    let slot = at.upload.slot;
    let fence = set.holder.lease(slot)?.fence;
    let listing = listed_soon(set, &at.object.register, fence, listed).await?;
    let scan = Scan {
        start: at.parts(),
        prefix: at.parts(),
        delimiter: None,
        want: Want::Latest,
        rows_max: SCAN_ROWS,
    };
    let mut scan = SetScan::begin(set, scan).await?;
    let mut registers = Vec::new();
    while let Some(entry) = scan.next::<Current>().await? {
        let register = Register::from_bytes(&entry.register).ok_or(Error::Damaged)?;
        registers.push(Arc::new(register));
    }
    let listing = &listing;
    let swept = stream::iter(registers).map(|register| async move {
        let swept = sweep_part(set, &register, fence, listing).await;
        (register, swept)
    });
    let swept: Vec<_> = swept.buffer_unordered(SWEPT_AT_ONCE).collect().await;
    if swept.iter().any(|(_, swept)| !swept.whole || swept.kept) {
        // The object has gaps where its parts had, or lacks its row.
        set.hints.note(&at.object.register, slot, Depth::Rows);
    }
    for (register, _) in swept.iter().filter(|(_, swept)| swept.kept) {
        set.hints.note(register, slot, Depth::Rows);
    }
    Ok(())
}

/// Sweeps one part of an upload that is over.
pub(crate) async fn sweep_stray(
    set: &Arc<ErasureSet>,
    register: &Arc<Register>,
    slot: Slot,
) -> Result<Swept, Error> {
    let object = register.object_of_upload().ok_or(Error::Damaged)?;
    let object = Arc::new(object);
    let fence = set.holder.lease(slot)?.fence;
    let listing = listed_by(set, &object, fence).await?;
    let swept = sweep_part(set, register, fence, &listing).await;
    if (!swept.whole || swept.kept) && !listing.files.is_empty() {
        set.hints.note(&object, slot, Depth::Rows);
    }
    Ok(swept)
}

/// Every file that some row of the object lists on some drive. All drives must tell: one that
/// told will take nothing more from an older holder.
async fn listed_by(
    set: &Arc<ErasureSet>,
    object: &Arc<Register>,
    fence: Fence,
) -> Result<Listing, Error> {
    let mut listing = Listing::default();
    for rows in raise_all(set, object, fence, Want::All).await {
        let rows = rows.ok_or(NOT_ALL_RESPOND)?;
        // A damaged row could list any of them. A recount looks at heads alone, and would not see it.
        if rows.iter().any(|answer| answer.row.is_none()) {
            set.hints.note(object, fence.slot, Depth::Rows);
            return Err(Error::Damaged);
        }
        let own = files_of(&rows);
        listing.files.extend(&own);
        listing.by_place.push(own);
    }
    Ok(listing)
}

/// What each drive lists of an object that was just committed. The last ones may be a moment behind.
async fn listed_soon(
    set: &Arc<ErasureSet>,
    object: &Arc<Register>,
    fence: Fence,
    listed: Listed,
) -> Result<Listing, Error> {
    let mut looks = 0;
    loop {
        let answers = match listed {
            Listed::Nothing => return Ok(Listing::default()),
            Listed::Of(born) => raise_all(set, object, fence, Want::Born(born)).await,
            Listed::Ask => Vec::new(),
        };
        let known = || answers.iter().flatten().map(files_of);
        // A version that none has was replaced, or is damaged.
        let (listing, is_even) = match known().find(|files| !files.is_empty()) {
            Some(files) => {
                let own = |rows: &Option<Rows>| rows.as_ref().map(files_of).unwrap_or_default();
                let is_even = known().all(|own| own == files);
                let by_place = answers.iter().map(own).collect();
                (Listing { files, by_place }, is_even)
            }
            None => {
                let listing = listed_by(set, object, fence).await?;
                let is_even = listing.by_place.iter().all(|own| *own == listing.files);
                (listing, is_even)
            }
        };
        looks += 1;
        if is_even || looks == LOOKS_MAX {
            return Ok(listing);
        }
        sleep(LOOK_AFTER).await;
    }
}

fn files_of(rows: &Rows) -> BTreeSet<DataId> {
    let rows = rows.iter().filter_map(|answer| answer.row.as_ref());
    rows.flat_map(|row| row.files.iter().copied()).collect()
}

/// The rows of a register on each drive, raised to a fence; `None` for drives that
/// do not answer.
async fn raise_all(
    set: &Arc<ErasureSet>,
    register: &Arc<Register>,
    fence: Fence,
    want: Want,
) -> Vec<Option<Rows>> {
    let request = RowsRequest {
        raise: Some(fence),
        slot: fence.slot,
        register: Arc::clone(register),
        want,
    };
    let answers = set.drives.iter().map(|drive| drive.rows(request.clone()));
    let answers = join_all(answers).await;
    answers.into_iter().map(Result::ok).collect()
}

async fn sweep_part(
    set: &Arc<ErasureSet>,
    register: &Arc<Register>,
    fence: Fence,
    listing: &Listing,
) -> Swept {
    let answers = raise_all(set, register, fence, Want::All).await;
    let has = |rows: &Option<Rows>| rows.as_ref().is_some_and(|rows| !rows.is_empty());
    let (mut discards, mut kept) = (Vec::new(), false);
    for (place, (drive, rows)) in set.drives.iter().zip(&answers).enumerate() {
        let rows = rows.as_deref().unwrap_or_default();
        if !rows.iter().all(|row| listing.spares(place, row)) {
            kept = true;
        } else if !rows.is_empty() {
            let heads = || rows.iter().map(|row| row.head);
            let files = heads().map(|head| head.data);
            discards.push(drive.discard(Discard {
                fence,
                register: Arc::clone(register),
                rows: heads().map(|head| (head.born, head.order)).collect(),
                keep: files.filter(|data| listing.files.contains(data)).collect(),
            }));
        }
    }
    let discarded = join_all(discards).await;
    Swept {
        done: answers.iter().all(Option::is_some) && discarded.iter().all(Result::is_ok),
        kept,
        whole: answers.iter().all(has),
    }
}
