//! The MD5 of a body: known in advance, or computed on worker threads.

use bytes::Bytes;
use erasure::Md5;

use crate::encoding::md5::{Md5Pool, Md5Stream};
use crate::error::{Cause, Error};

const HASH_FAILED: Error = Error::Unavailable(Cause::HashFailed);

/// Returns the MD5 of `bytes`.
pub fn md5_of(bytes: &[u8]) -> [u8; 16] {
    let mut md5 = Md5::new();
    md5.update(bytes);
    md5.finalize()
}

/// The running MD5 of one body.
pub(crate) enum BodyDigest {
    Known([u8; 16]),
    /// Computed by the caller, because a handoff would take longer.
    Small(Md5),
    /// With the data that the pool has not received yet.
    Pooled(Md5Stream, Vec<Bytes>),
}

impl BodyDigest {
    /// Starts the digest of a new body. Computes nothing if it is `known`.
    pub(crate) fn new(pool: &Md5Pool, known: Option<[u8; 16]>, is_small: bool) -> Self {
        match known {
            Some(md5) => Self::Known(md5),
            None if is_small => Self::Small(Md5::new()),
            None => Self::Pooled(pool.stream(), Vec::new()),
        }
    }

    /// Adds data, which may be kept until the next flush.
    pub(crate) fn push(&mut self, bytes: &Bytes) {
        match self {
            Self::Known(_) => {}
            Self::Small(md5) => md5.update(bytes),
            Self::Pooled(_, chunks) => chunks.push(bytes.clone()),
        }
    }

    /// Passes the added data to the pool, and waits if hashing has fallen behind.
    pub(crate) async fn flush(&mut self) -> Result<(), Error> {
        if let Self::Pooled(md5, chunks) = self
            && !chunks.is_empty()
            && !md5.update(std::mem::take(chunks)).await
        {
            return Err(HASH_FAILED);
        }
        Ok(())
    }

    /// Returns the final MD5.
    pub(crate) async fn finish(mut self) -> Result<[u8; 16], Error> {
        self.flush().await?;
        match self {
            Self::Known(md5) => Ok(md5),
            Self::Small(md5) => Ok(md5.finalize()),
            Self::Pooled(md5, _) => md5.finish().await.ok_or(HASH_FAILED),
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[tokio::test]
    async fn incremental_digest_matches_one_shot_digest() {
        let body: Vec<u8> = (0..253).cycle().take(300_000).collect();
        let pool = Md5Pool::new();
        for (known, is_small) in [(None, false), (None, true), (Some([7; 16]), false)] {
            let mut digest = BodyDigest::new(&pool, known, is_small);
            for block in body.chunks(100_001) {
                digest.flush().await.unwrap();
                let chunks = block.chunks(33_333).map(Bytes::copy_from_slice);
                chunks.for_each(|chunk| digest.push(&chunk));
            }
            assert_eq!(digest.finish().await, Ok(known.unwrap_or(md5_of(&body))));
        }
        assert_eq!(md5_of(&[])[..4], [0xd4, 0x1d, 0x8c, 0xd9]);
    }
}
