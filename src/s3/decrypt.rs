//! Reading an encrypted object. The tags of its packages prove more than the hashes of frames do, so these are looked at only
//! from the first piece on that does not open: they tell which drive lies (decision 0017).

use std::sync::Arc;

use bytes::Bytes;
use futures_util::{StreamExt, TryStreamExt, stream};
use seal::{DataKey, Opening, Run, SealError, sealed_range};
use store::{Error, Extent, Found, Proof};
use types::ByteRange;

use crate::object::ObjectBytes;

/// A range on its way.
struct Reading {
    runs: Vec<Run>,
    /// What is still to come.
    rest: ByteRange,
    sealed: ObjectBytes,
    opening: Opening,
    /// For a second try, as long as frames are not looked at.
    again: Option<(Arc<Found>, DataKey)>,
}

/// The bytes of a range, decrypted.
pub(crate) fn decrypted(found: Found, range: ByteRange, key: &DataKey) -> ObjectBytes {
    let runs: Vec<Run> = found.properties.extents.iter().map(Extent::run).collect();
    if let Some(pieces) = at_once(&found, &runs, range, key) {
        return stream::iter(pieces).map(Ok).boxed();
    }
    let found = Arc::new(found);
    let sealed = Arc::clone(&found)
        .stream_by(sealed_range(&runs, range), Proof::Caller)
        .boxed();
    let reading = Reading {
        opening: Opening::new(key, &runs, range),
        runs,
        rest: range,
        sealed,
        again: Some((found, key.clone())),
    };
    stream::try_unfold(Box::new(reading), Reading::next).boxed()
}

/// The range of a small object whose shards came with its rows, if all of it opens.
fn at_once(found: &Found, runs: &[Run], range: ByteRange, key: &DataKey) -> Option<Vec<Bytes>> {
    let pieces = found.at_hand(sealed_range(runs, range))?;
    let mut opening = Opening::new(key, runs, range);
    let opened = pieces.into_iter().map(|piece| opening.next(piece));
    let mut opened: Vec<Bytes> = opened.collect::<Result<_, _>>().ok()?;
    opened.retain(|piece| !piece.is_empty());
    let len: u64 = opened.iter().map(|piece| piece.len() as u64).sum();
    (len == range.len()).then_some(opened)
}

impl Reading {
    async fn next(mut self: Box<Self>) -> Result<Option<(Bytes, Box<Self>)>, Error> {
        while !self.rest.is_empty() {
            let piece = self.sealed.try_next().await?.ok_or(Error::Damaged)?;
            match self.opening.next(piece) {
                Ok(opened) if opened.is_empty() => {}
                Ok(opened) => {
                    self.rest.start += opened.len() as u64;
                    return Ok(Some((opened, self)));
                }
                Err(SealError) => self.go_on_by_frames()?,
            }
        }
        Ok(None)
    }

    fn go_on_by_frames(&mut self) -> Result<(), Error> {
        let (found, key) = self.again.take().ok_or(Error::Damaged)?;
        self.sealed = found
            .stream_by(sealed_range(&self.runs, self.rest), Proof::Frames)
            .boxed();
        self.opening = Opening::new(&key, &self.runs, self.rest);
        Ok(())
    }
}
