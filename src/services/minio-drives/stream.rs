//! Helpers for the streams of bytes that the stages of a read pass on.

use std::ops::Range;

use bytes::{Bytes, BytesMut};
use futures_util::stream::{self, BoxStream};
use futures_util::{StreamExt, TryStreamExt};

use crate::error::{Error, Obstacle};

pub(crate) type ByteStream = BoxStream<'static, Result<Bytes, Error>>;

pub(crate) fn damaged(cause: &str) -> Error {
    Obstacle::Damaged(cause.to_owned()).into()
}

/// Reads a stream in pieces of a chosen size.
pub(crate) struct Reader {
    stream: ByteStream,
    head: Bytes,
}

impl Reader {
    pub(crate) fn new(stream: ByteStream) -> Self {
        let head = Bytes::new();
        Self { stream, head }
    }

    /// Returns between 1 and `len` bytes, without copying. The stream must not end before.
    async fn take_some(&mut self, len: usize) -> Result<Bytes, Error> {
        while self.head.is_empty() {
            let next = self.stream.try_next().await?;
            self.head = next.ok_or_else(|| damaged("its data is shorter than its size"))?;
        }
        Ok(self.head.split_to(len.min(self.head.len())))
    }

    /// Appends the next `len` bytes to `buffer`. The stream must not end before.
    pub(crate) async fn append(&mut self, len: usize, buffer: &mut BytesMut) -> Result<(), Error> {
        let end = buffer.len() + len;
        buffer.reserve(len);
        while buffer.len() < end {
            buffer.extend_from_slice(&self.take_some(end - buffer.len()).await?);
        }
        Ok(())
    }
}

/// Yields exactly `range` of a stream, or fails. It reads no further than the range.
pub(crate) fn slice(stream: ByteStream, range: Range<u64>) -> ByteStream {
    let next = move |(mut reader, mut position): (Reader, u64)| async move {
        while position < range.end {
            let is_wanted = position >= range.start;
            let len = if is_wanted { range.end } else { range.start } - position;
            let piece = reader
                .take_some(len.try_into().unwrap_or(usize::MAX))
                .await?;
            position += piece.len() as u64;
            if is_wanted {
                return Ok(Some((piece, (reader, position))));
            }
        }
        Ok(None)
    };
    stream::try_unfold((Reader::new(stream), 0), next).boxed()
}
