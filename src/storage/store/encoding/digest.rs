//! Computes the MD5 of a body on worker threads, and its CRC-64/NVME inline.

use bytes::Bytes;
use crc_fast::{CrcAlgorithm, Digest as Crc};
use erasure::Md5;

use crate::encoding::md5::{Md5Pool, Md5Stream};
use crate::error::{Cause, Error};

/// Returns the MD5 of `bytes`.
pub fn md5_of(bytes: &[u8]) -> [u8; 16] {
    let mut md5 = Md5::new();
    md5.update(bytes);
    md5.finalize()
}

/// The running digests of one body.
pub(crate) struct Digests {
    md5: Md5Source,
    crc: Crc,
}

enum Md5Source {
    Known([u8; 16]),
    Computed(Md5Stream),
}

impl Digests {
    /// Returns the MD5 and CRC of a small body. The MD5 covers `md5_input` instead, if given.
    pub(crate) fn compute(chunks: &[Bytes], md5_input: Option<&[Bytes]>) -> ([u8; 16], u64) {
        let mut md5 = Md5::new();
        let mut crc = Crc::new(CrcAlgorithm::Crc64Nvme);
        for chunk in md5_input.unwrap_or(chunks) {
            md5.update(chunk);
        }
        for chunk in chunks {
            crc.update(chunk);
        }
        (md5.finalize(), crc.finalize())
    }

    /// Starts the digests of a new body. Computes no MD5 if it is `known`.
    pub(crate) fn new(pool: &Md5Pool, known: Option<[u8; 16]>) -> Self {
        Self {
            md5: known.map_or_else(|| Md5Source::Computed(pool.stream()), Md5Source::Known),
            crc: Crc::new(CrcAlgorithm::Crc64Nvme),
        }
    }

    /// Adds data, and waits if MD5 hashing has fallen behind. The MD5 covers `md5_input` instead,
    /// if given.
    pub(crate) async fn update(
        &mut self,
        chunks: Vec<Bytes>,
        md5_input: Option<Vec<Bytes>>,
    ) -> Result<(), Error> {
        for chunk in &chunks {
            self.crc.update(chunk);
        }
        let Md5Source::Computed(md5) = &mut self.md5 else {
            return Ok(());
        };
        if md5.update(md5_input.unwrap_or(chunks)).await {
            Ok(())
        } else {
            Err(Error::Unavailable(Cause::HashFailed))
        }
    }

    /// Returns the final MD5 and CRC.
    pub(crate) async fn finish(self) -> Result<([u8; 16], u64), Error> {
        let md5 = match self.md5 {
            Md5Source::Known(md5) => Some(md5),
            Md5Source::Computed(md5) => md5.finish().await,
        };
        let md5 = md5.ok_or(Error::Unavailable(Cause::HashFailed))?;
        Ok((md5, self.crc.finalize()))
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[tokio::test]
    async fn incremental_digests_match_one_shot_digests() {
        let body: Vec<u8> = (0..300_000u32)
            .map(|at| u8::try_from(at % 253).unwrap())
            .collect();
        let expected = Digests::compute(&[Bytes::copy_from_slice(&body)], None);
        let pool = Md5Pool::new();
        let mut digests = Digests::new(&pool, None);
        for block in body.chunks(100_001) {
            let chunks = block.chunks(33_333).map(Bytes::copy_from_slice).collect();
            digests.update(chunks, None).await.unwrap();
        }
        assert_eq!(digests.finish().await.unwrap(), expected);
        assert_eq!(md5_of(&[])[..4], [0xd4, 0x1d, 0x8c, 0xd9]);
        let a = Bytes::from_static(b"a");
        let b = Bytes::from_static(b"b");
        let mut separate = Digests::new(&pool, None);
        separate
            .update(vec![a.clone()], Some(vec![b.clone()]))
            .await
            .unwrap();
        let (md5, crc) = separate.finish().await.unwrap();
        let a = [a];
        let b = [b];
        assert_eq!((md5, crc), Digests::compute(&a, Some(&b)));
        assert_eq!((md5, crc), (md5_of(b"b"), Digests::compute(&a, None).1));
        let mut known = Digests::new(&pool, Some([7; 16]));
        known.update(a.to_vec(), None).await.unwrap();
        assert_eq!(known.finish().await.unwrap(), ([7; 16], crc));
    }
}
