//! Downloads: responses whose duration depends on the client.
//!
//! A download holds no request slot. It is *buffered* while its client is fast and the node has
//! memory for read-ahead. Otherwise it holds one piece of [`DOWNLOAD_PIECE_LEN`] bytes at a time.

use std::sync::Arc;
use std::time::Duration;

use s3_types::S3Error;

use super::{Connection, State};
use crate::table::Class;
use crate::{Permit, Resource};

/// The data that an unbuffered download holds, in bytes: one encrypted chunk.
pub const DOWNLOAD_PIECE_LEN: usize = 64 << 10;
/// The memory of a connection and its request, in bytes.
const CONNECTION_MEMORY: usize = 32 << 10;
/// The part of [`CONNECTION_MEMORY`] that covers the metadata of an ordinary object.
const METADATA_MEMORY: usize = 8 << 10;
/// The memory of a buffered download, in bytes: two blocks.
const BUFFERS_LEN: usize = 2 << 20;
/// The bytes over which the speed of a client is measured.
const SAMPLE_LEN: usize = 1 << 20;
/// A download gives up its buffers if it waits this long for its client within one sample.
const SLOW_WAIT: Duration = Duration::from_secs(1);
/// It asks for them again after a sample with less waiting than this.
const FAST_WAIT: Duration = Duration::from_millis(250);

/// The state of a request that has become a download.
#[derive(Debug, Default, Clone, Copy)]
pub(super) struct Download {
    pub(super) is_buffered: bool,
}

/// Measures how fast the client of a connection receives its downloads.
#[derive(Debug, Default)]
pub(super) struct Pace {
    sample_len: usize,
    sample_wait: Duration,
    is_fast: bool,
}

/// How much of a download may wait for its client, in this process and in the kernel.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub enum Buffering {
    /// One piece.
    Piece,
    /// Read-ahead, but little in the kernel. A stalled client could otherwise leave megabytes there
    /// after its response has ended and released everything.
    Probing,
    /// Read-ahead, and whatever the kernel allows. The client has been fast.
    Full,
}

impl Connection {
    /// Turns the request into a download, and releases its request slot. `memory` is what it holds
    /// until its end besides one piece, in bytes.
    ///
    /// A response that consists of several objects calls this after each lookup. Only the first
    /// call charges anything, or can fail.
    ///
    /// # Errors
    ///
    /// `SlowDown` if the account has used its share of downloads or their memory.
    pub fn begin_download(&self, memory: usize) -> Result<(), S3Error> {
        let is_new = !self.is_download();
        if is_new {
            let memory =
                DOWNLOAD_PIECE_LEN + CONNECTION_MEMORY + memory.saturating_sub(METADATA_MEMORY);
            self.hold(self.try_acquire(Resource::Downloads, 1)?);
            self.hold(self.try_acquire(Resource::DownloadMemory, memory)?);
        }
        let state = &mut *self.state.lock();
        state.request.download.get_or_insert_default();
        state.request.has_slot = false;
        state.request.window = None;
        let released = [Resource::Requests, Resource::ActiveConnections];
        let pools = released.map(|resource| self.control.pool(resource));
        // The reservations of earlier requests stay until their responses are written.
        let own = state.unwritten.unwrap_or(0)..;
        let is_released =
            |permit: &mut Arc<Permit>| pools.iter().any(|pool| permit.belongs_to(pool));
        state
            .reservations
            .extract_if(own, is_released)
            .for_each(drop);
        if is_new {
            self.try_buffer(state);
            if state.request.account.class.is_public() {
                self.reclassify(state, Class::Anonymous);
            }
        }
        Ok(())
    }

    /// Charges the `memory` of a further object of a download until the result is dropped.
    ///
    /// A download that has begun cannot report an error. It therefore waits with its request slot,
    /// which limits how many do, and in the end continues without a charge.
    pub async fn charge_next_object(&self, memory: usize) -> Option<Permit> {
        let charge = memory.checked_sub(METADATA_MEMORY)?;
        let pool = self.control.pool(Resource::DownloadMemory);
        pool.acquire(&self.account(), charge).await
    }

    /// Returns whether the current request is a download.
    pub fn is_download(&self) -> bool {
        self.state.lock().request.download.is_some()
    }

    /// Returns whether the current request is a download that may hold only one piece.
    pub fn is_unbuffered(&self) -> bool {
        self.state.lock().request.is_unbuffered()
    }

    /// Returns how much the current request may buffer, if it is a download.
    pub fn buffering(&self) -> Option<Buffering> {
        let state = self.state.lock();
        Some(
            match (state.request.download?.is_buffered, state.pace.is_fast) {
                (false, _) => Buffering::Piece,
                (true, false) => Buffering::Probing,
                (true, true) => Buffering::Full,
            },
        )
    }

    /// Records a write of `len` bytes for which the server had to wait for `waited`.
    pub fn record_write(&self, len: usize, waited: Duration) {
        let state = &mut *self.state.lock();
        let Some(download) = &mut state.request.download else {
            return;
        };
        let pace = &mut state.pace;
        pace.sample_len += len;
        pace.sample_wait += waited;
        if pace.sample_len < SAMPLE_LEN && pace.sample_wait < SLOW_WAIT {
            return;
        }
        let waited = std::mem::take(pace).sample_wait;
        if waited >= SLOW_WAIT {
            download.is_buffered = false;
        } else if waited < FAST_WAIT {
            pace.is_fast = true;
            self.try_buffer(state);
        }
    }

    /// Makes the download buffered if there is memory. A lack of it only costs speed, so it does
    /// not count as a rejection, and displaces no client.
    fn try_buffer(&self, state: &mut State) {
        if state.download_buffers.is_none() {
            let pool = self.control.pool(Resource::DownloadBuffers);
            state.download_buffers = pool.try_acquire(&state.request.account, BUFFERS_LEN);
        }
        if let Some(download) = &mut state.request.download {
            download.is_buffered = state.download_buffers.is_some();
        }
    }
}
