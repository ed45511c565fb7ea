//! Sends object data at the pace of its client.
//!
//! While admission control grants the download buffers, the data comes from one stream that reads
//! ahead. Otherwise each piece is read when the client is ready for it.

use std::sync::Arc;

use admission::{Connection, DOWNLOAD_PIECE_LEN, Resource};
use bytes::Bytes;
use crypto::DataKey;
use futures_util::{StreamExt, TryStreamExt, stream};
use s3_types::S3Error;
use store::{Error, PieceReader, StoredVersion};
use types::ByteRange;

use crate::response::ObjectBytes;
use crate::sse::{SseMode, plaintext_stream};

const PIECE_LEN: u64 = DOWNLOAD_PIECE_LEN as u64;

/// Streams the plaintext of a range to a client. Unless the range fits one piece, the request
/// becomes a download, and gives up its request slot.
///
/// # Errors
///
/// `SlowDown` if the node has no room for another download of the caller.
pub(crate) async fn start(
    connection: &Arc<Connection>,
    found: StoredVersion,
    range: ByteRange,
    sse_mode: Option<&SseMode>,
) -> Result<ObjectBytes, S3Error> {
    let key = sse_mode.map(SseMode::data_key);
    let found = Arc::new(found);
    // Opening the whole range keeps its files, even if the version is deleted meanwhile.
    let buffered = plaintext_stream(Arc::clone(&found), range, key);
    if range.len() <= PIECE_LEN {
        return Ok(buffered);
    }
    let mut charge = None;
    if connection.is_download() {
        charge = Box::pin(connection.charge_next_object(memory_len(&found))).await;
    }
    connection.begin_download(memory_len(&found))?;
    // Inline data is in memory, and may be gone from the drives.
    let bytes = if found.is_inline() {
        buffered
    } else {
        paced(connection, found, range, key, buffered)
    };
    Ok(match charge {
        None => bytes,
        Some(charge) => bytes
            .inspect(move |_| {
                let _charge = &charge;
            })
            .boxed(),
    })
}

/// Returns the bytes that a download holds besides one piece: its list of parts, and inline data.
pub(crate) fn memory_len(found: &StoredVersion) -> usize {
    let inline = if found.is_inline() {
        found.header.size
    } else {
        0
    };
    let inline = usize::try_from(inline.saturating_sub(PIECE_LEN)).unwrap_or(0);
    size_of_val(&found.metadata.extents[..]) + inline
}

/// Returns the data of `buffered`, but holds that stream only while the download is buffered.
fn paced(
    connection: &Arc<Connection>,
    found: Arc<StoredVersion>,
    range: ByteRange,
    key: Option<&DataKey>,
    buffered: ObjectBytes,
) -> ObjectBytes {
    let download = Download {
        connection: Arc::clone(connection),
        pieces: PieceReader::new(Arc::clone(&found), DOWNLOAD_PIECE_LEN),
        found,
        key: key.cloned(),
        remaining: range,
        buffered: Some(buffered),
    };
    stream::try_unfold(Box::new(download), Download::next).boxed()
}

struct Download {
    connection: Arc<Connection>,
    found: Arc<StoredVersion>,
    key: Option<DataKey>,
    /// The plaintext range not yet returned.
    remaining: ByteRange,
    /// The stream of `remaining`, while the download is buffered.
    buffered: Option<ObjectBytes>,
    /// Reads an unencrypted version otherwise.
    pieces: PieceReader,
}

impl Download {
    async fn next(mut self: Box<Self>) -> Result<Option<(Bytes, Box<Self>)>, Error> {
        if self.remaining.is_empty() {
            return Ok(None);
        }
        let bytes = if self.connection.is_unbuffered() {
            self.buffered = None;
            Box::pin(self.read_piece()).await?
        } else {
            let (found, range, key) = (&self.found, self.remaining, self.key.as_ref());
            let open = || plaintext_stream(Arc::clone(found), range, key);
            let buffered = self.buffered.get_or_insert_with(open);
            buffered.try_next().await?.ok_or(Error::Damaged)?
        };
        self.remaining.start += bytes.len() as u64;
        Ok(Some((bytes, self)))
    }

    /// Reads the next piece into an allocation of its own.
    async fn read_piece(&mut self) -> Result<Bytes, Error> {
        // A read may need a whole stripe for a moment. The wait has no deadline.
        let _read = self.connection.acquire(Resource::DownloadReads, 1).await;
        let Some(key) = &self.key else {
            return self.pieces.read_first(self.remaining).await;
        };
        // An aligned piece is one chunk, which its tag authenticates.
        let start = self.remaining.start;
        let end = (start + 1).next_multiple_of(PIECE_LEN);
        let end = end.min(self.remaining.end);
        let chunks = plaintext_stream(Arc::clone(&self.found), ByteRange { start, end }, Some(key));
        let piece = chunks.try_collect::<Vec<_>>().await?.concat();
        if piece.is_empty() {
            return Err(Error::Damaged);
        }
        Ok(piece.into())
    }
}
