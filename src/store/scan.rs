//! Ordered scans of a read quorum of a set, merged register by register.

use std::sync::Arc;

use drive::{Register, Scan, ScanPage, Status};
use futures_util::StreamExt;
use futures_util::stream::FuturesUnordered;
use quorum::{Listing, Rule, left_out};
use tokio::time::timeout;

use crate::error::{Cause, Error};
use crate::list::View;
use crate::set::{ErasureSet, HEDGE_AFTER};

/// One drive's scan.
pub(crate) struct Cursor {
    pub(crate) place: usize,
    pub(crate) page: ScanPage,
    /// The next row of the page.
    pub(crate) at: usize,
}

impl Cursor {
    /// The register at hand.
    pub(crate) fn register(&self) -> Option<&[u8]> {
        let row = self.page.rows.get(self.at)?;
        let from = usize::try_from(row.register.start).ok()?;
        self.page
            .names
            .get(from..usize::try_from(row.register.end).ok()?)
    }

    /// Whether the page is used up.
    pub(crate) fn exhausted(&self) -> bool {
        self.at >= self.page.rows.len()
    }

    /// The rows of the register at hand, and past them.
    pub(crate) fn group_end(&self) -> usize {
        let Some(first) = self.page.rows.get(self.at) else {
            return self.at;
        };
        let same = self
            .page
            .rows
            .iter()
            .skip(self.at)
            .take_while(|row| row.register == first.register);
        self.at + same.count()
    }
}

/// A cursor, and the place of a drive that is asked for its next page.
type Ask = (usize, usize);

/// A list that needs more pages than it thought asks for longer ones, up to so many rows.
const GROWN_ROWS_MAX: usize = 1_000;

const TOO_FEW: Error = Error::Unavailable(Cause::ReadQuorum);

/// The merged scan of one set.
pub(crate) struct SetScan {
    pub(crate) set: Arc<ErasureSet>,
    cursors: Vec<Cursor>,
    /// The cursors whose drive may have skipped names behind the register that was shown last.
    skippers: Vec<usize>,
    spare: Vec<usize>,
    scan: Scan,
}

/// A register with the rows of each drive, decided.
pub(crate) struct Entry<T> {
    pub(crate) register: Vec<u8>,
    pub(crate) key: String,
    pub(crate) listing: Listing<T>,
}

impl SetScan {
    pub(crate) async fn begin(set: &Arc<ErasureSet>, scan: Scan) -> Result<Self, Error> {
        let votes = |place: &usize| {
            let status = set.drives.get(*place).map(|drive| drive.status());
            matches!(
                status,
                Some(Status::Online | Status::ReadOnly | Status::Full)
            )
        };
        let mut voters: Vec<usize> = (0..set.len()).filter(votes).collect();
        let need = match left_out(Rule::ListByQuorum) {
            true => 1,
            false => set.standard.read_quorum(),
        };
        if voters.len() < need {
            return Err(TOO_FEW);
        }
        set.laggards.put_last(&mut voters);
        let mut spare = voters.split_off(need);
        // The last one is asked first.
        spare.reverse();
        let mut this = Self {
            set: Arc::clone(set),
            cursors: Vec::new(),
            skippers: Vec::new(),
            spare,
            scan,
        };
        let start = this.scan.start.clone();
        for place in voters {
            let page = ScanPage {
                next: Some(start.clone()),
                ..ScanPage::default()
            };
            this.cursors.push(Cursor { place, page, at: 0 });
        }
        this.refill().await?;
        Ok(this)
    }

    /// Fetches the next page of every cursor that is used up and not at its end.
    async fn refill(&mut self) -> Result<(), Error> {
        loop {
            let due =
                |(_, cursor): &(usize, &Cursor)| cursor.exhausted() && cursor.page.next.is_some();
            let due = self.cursors.iter().enumerate().filter(due);
            let due: Vec<usize> = due.map(|(number, _)| number).collect();
            if due.is_empty() {
                return Ok(());
            }
            self.fetch(due).await?;
            let rows = self.scan.rows_max;
            self.scan.rows_max = rows.saturating_mul(2).min(GROWN_ROWS_MAX).max(rows);
        }
    }

    /// Fetches a page for each of these cursors. Where a drive fails, or has the rest wait for it, another one goes on
    /// from the same place.
    async fn fetch(&mut self, mut due: Vec<usize>) -> Result<(), Error> {
        let place = |number: &usize| Some((*number, self.cursors.get(*number)?.place));
        // Who was asked for which cursor, and has not answered.
        let mut asked: Vec<Ask> = due.iter().filter_map(place).collect();
        let mut running: FuturesUnordered<_> = asked.iter().map(|ask| self.page(*ask)).collect();
        while let Some(first) = due.first().copied() {
            let answer = match self.spare.is_empty() {
                true => Ok(running.next().await),
                false => timeout(HEDGE_AFTER, running.next()).await,
            };
            let lacking = match answer {
                Ok(None) => return Err(TOO_FEW),
                // Another one was faster.
                Ok(Some((ask, _))) if !asked.contains(&ask) => continue,
                Ok(Some((ask, Ok(page)))) => {
                    self.turn(&mut asked, ask, page);
                    due.retain(|number| *number != ask.0);
                    continue;
                }
                Ok(Some(((number, place), Err(error)))) => {
                    tracing::warn!(place, %error, "a drive dropped out of a list");
                    asked.retain(|ask| *ask != (number, place));
                    if left_out(Rule::ListAll) {
                        self.turn(&mut asked, (number, place), ScanPage::default());
                        due.retain(|other| *other != number);
                        continue;
                    }
                    if asked.iter().any(|ask| ask.0 == number) {
                        continue;
                    }
                    number
                }
                Err(_) => {
                    due.rotate_left(1);
                    first
                }
            };
            let ask = (lacking, self.spare.pop().ok_or(TOO_FEW)?);
            asked.push(ask);
            running.push(self.page(ask));
        }
        Ok(())
    }

    /// Asks a drive for the next page of a cursor.
    fn page(
        &self,
        ask: Ask,
    ) -> impl Future<Output = (Ask, Result<ScanPage, drive::Error>)> + use<> {
        let next = self
            .cursors
            .get(ask.0)
            .and_then(|cursor| cursor.page.next.clone());
        let scan = Scan {
            start: next.unwrap_or_default(),
            ..self.scan.clone()
        };
        let set = Arc::clone(&self.set);
        async move { (ask, vote(&set, ask.1, scan).await) }
    }

    /// A cursor has its next page, from that drive. The others that were asked for it may serve elsewhere.
    fn turn(&mut self, asked: &mut Vec<Ask>, (number, place): Ask, page: ScanPage) {
        if let Some(cursor) = self.cursors.get_mut(number) {
            *cursor = Cursor { place, page, at: 0 };
        }
        let same = asked.extract_if(.., |ask| ask.0 == number);
        let same: Vec<usize> = same.map(|(_, place)| place).collect();
        let before = same.iter().copied().take_while(|other| *other != place);
        self.set.laggards.note(before.collect());
        let others = same.into_iter().filter(|other| *other != place);
        self.spare.splice(0..0, others);
    }

    /// Goes on from an index key, for every drive.
    pub(crate) async fn seek(&mut self, start: &[u8]) -> Result<(), Error> {
        for cursor in &mut self.cursors {
            while cursor.register().is_some_and(|register| register < start) {
                cursor.at = cursor.group_end();
            }
            if cursor.exhausted() {
                let next = cursor.page.next.as_deref();
                if next.is_some_and(|next| next < start) {
                    cursor.page.next = Some(start.to_vec());
                }
            }
        }
        self.refill().await
    }

    /// Reads again from an index key, right behind the last register, the drives that took that for one to be shown: what they
    /// skipped matters after all.
    pub(crate) async fn rewind(&mut self, start: &[u8]) -> Result<(), Error> {
        let cursors = self.cursors.iter_mut().enumerate();
        for (_, cursor) in cursors.filter(|(number, _)| self.skippers.contains(number)) {
            cursor.page = ScanPage {
                next: Some(start.to_vec()),
                ..ScanPage::default()
            };
            cursor.at = 0;
        }
        self.refill().await
    }

    /// The next register, decided by rule 7. `None` at the end.
    pub(crate) async fn next<V: View>(&mut self) -> Result<Option<Entry<V::Shown>>, Error> {
        self.refill().await?;
        let Some(first) = self
            .cursors
            .iter()
            .filter_map(Cursor::register)
            .min()
            .map(<[u8]>::to_vec)
        else {
            return Ok(None);
        };
        let key = key_of(&first).ok_or(Error::Damaged)?;
        let mut answers = Vec::with_capacity(self.set.len());
        answers.resize_with(self.set.len(), || None);
        for cursor in &self.cursors {
            let here = cursor.register() == Some(first.as_slice());
            let end = if here { cursor.group_end() } else { cursor.at };
            let rows = cursor.page.rows.get(cursor.at..end).unwrap_or_default();
            if let Some(answer) = answers.get_mut(cursor.place) {
                *answer = Some(rows.iter().map(|row| (&row.head, row.settled)));
            }
        }
        let listing = V::decide(self.set.len(), &answers);
        drop(answers);
        self.skippers.clear();
        for (number, cursor) in self.cursors.iter_mut().enumerate() {
            if cursor.register() == Some(first.as_slice()) {
                // Settled or not: it may have become so while the drive looked.
                let newest = cursor.page.rows.get(cursor.at);
                let is_shown = newest.is_some_and(|row| self.scan.want.shows(&row.head));
                self.skippers.extend(is_shown.then_some(number));
                cursor.at = cursor.group_end();
            }
        }
        let key = key.to_owned();
        Ok(Some(Entry {
            register: first,
            key,
            listing,
        }))
    }
}

/// A page that counts as a vote: a list may outlast the drive with which it began (way 5).
async fn vote(set: &ErasureSet, place: usize, scan: Scan) -> Result<ScanPage, drive::Error> {
    let drive = set.drives.get(place).ok_or(drive::Error::Missing)?;
    let voice = set.voice(place);
    let page = drive.scan(scan).await?;
    match set.is_vote(place, voice) {
        true => Ok(page),
        false => Err(drive::Error::Offline("it joins".into())),
    }
}

fn key_of(register: &[u8]) -> Option<&str> {
    let name = register.get(Register::HEAD_LEN..)?;
    let end = name.iter().position(|byte| *byte == 0)?;
    std::str::from_utf8(name.get(..end)?).ok()
}
