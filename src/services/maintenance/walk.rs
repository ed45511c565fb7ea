//! The resumable walk of a job over a listing (`docs/internals/healing.md`).
//!
//! A step of the job reads a page with [`Walk::read_page`], removes the items that it finishes from
//! [`Walk::pending`], and calls [`Walk::advance`]. It then returns to the runner, which throttles
//! it, and repeats it after an error.
//!
//! # Invariants
//!
//! - The walk holds one page at most.
//! - Its position never passes an unfinished item, so neither an error nor a crash skips one.

#[cfg(test)]
pub(crate) mod tests;
pub(crate) mod versions;

use std::collections::VecDeque;

use crate::runner::Progress;

/// A page of a listing whose positions are `P`.
pub struct Page<P, I> {
    /// The items that need work, in order. A page that has none need not be the last.
    pub items: Vec<I>,
    /// The number of entries that the page adds to the progress, with or without an item.
    pub visited: u64,
    /// Where the next page starts, or `None` after the last.
    pub next: Option<P>,
}

impl<P, I> Page<P, I> {
    /// Converts the items, for example to attach the state of their attempts.
    pub fn map_items<T>(self, convert: impl FnMut(I) -> T) -> Page<P, T> {
        Page {
            items: self.items.into_iter().map(convert).collect(),
            visited: self.visited,
            next: self.next,
        }
    }
}

/// A job's place in a listing.
pub struct Walk<P, I> {
    /// The unfinished items of the current page.
    pub pending: VecDeque<I>,
    position: Option<P>,
    visited: u64,
    page: Option<OpenPage<P>>,
}

/// A page that was read, and is not finished.
struct OpenPage<P> {
    visited: u64,
    /// The part of `visited` that the job's progress does not include yet.
    uncounted: u64,
    next: Option<P>,
}

impl<P: Clone, I> Walk<P, I> {
    /// Creates a walk that starts at `position`.
    pub fn new(position: P) -> Self {
        Self::resume(position, 0)
    }

    /// Continues a walk from its [position](Self::position) and its count of
    /// [visited](Self::visited) entries.
    pub fn resume(position: P, visited: u64) -> Self {
        Self {
            pending: VecDeque::new(),
            position: Some(position),
            visited,
            page: None,
        }
    }

    /// Returns the start of the first unfinished page, or `None` after the last.
    pub fn position(&self) -> Option<&P> {
        self.position.as_ref()
    }

    /// Returns the number of entries before the position.
    pub fn visited(&self) -> u64 {
        self.visited
    }

    /// Returns whether all items of the last page are finished.
    pub fn is_finished(&self) -> bool {
        self.position.is_none()
    }

    /// Reads the page at the position with `list`, unless it was read or the walk is finished.
    ///
    /// # Errors
    ///
    /// The error of `list`. The next call then requests the same page.
    pub async fn read_page<E, F>(&mut self, list: impl FnOnce(P) -> F) -> Result<(), E>
    where
        F: Future<Output = Result<Page<P, I>, E>>,
    {
        let Some(position) = self.position.clone().filter(|_| self.page.is_none()) else {
            return Ok(());
        };
        let page = list(position).await?;
        self.pending = page.items.into();
        self.page = Some(OpenPage {
            visited: page.visited,
            uncounted: page.visited,
            next: page.next,
        });
        Ok(())
    }

    /// Counts the entries that are no longer pending, and returns by how many the progress grew.
    /// Moves past the page if no item is left.
    pub fn advance(&mut self, progress: &Progress) -> u64 {
        let Some(page) = &mut self.page else {
            return 0;
        };
        let finished = page.uncounted.saturating_sub(self.pending.len() as u64);
        page.uncounted -= finished;
        progress.advance(finished);
        self.leave_finished_page();
        finished
    }

    /// Like [`Self::advance`], for a job that counts its items itself.
    pub fn leave_finished_page(&mut self) {
        if let Some(page) = self.page.take_if(|_| self.pending.is_empty()) {
            self.visited += page.visited;
            self.position = page.next;
        }
    }
}
