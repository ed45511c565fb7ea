//! The data of one PutObject or UploadPart request.
//!
//! The headers of a request contain the digests of its body. A range of a file is therefore read
//! once for the digests, and again for each attempt, normally from the page cache. This needs no
//! `aws-chunked` encoding, which not every server supports.

use std::io;
use std::ops::Range;
use std::sync::Arc;

use aws_lc_rs::digest::{Context, SHA256};
use bytes::Bytes;
use futures_util::{StreamExt, stream};
use indicatif::ProgressBar;
use s3_client::{ByteStream, DigestedBody};
use s3_types::{Checksum, ChecksumAlgorithm, Checksummer};
use tokio::task::spawn_blocking;

use crate::buffers::BLOCK_LEN;
use crate::source_file::SourceFile;

/// Data that can be read more than once.
pub(crate) enum Part {
    File(Arc<SourceFile>, Range<u64>),
    /// Data from a pipe or from another object.
    Memory(Vec<Bytes>),
}

impl Part {
    pub(crate) fn len(&self) -> u64 {
        match self {
            Self::File(_, range) => range.end - range.start,
            Self::Memory(chunks) => chunks.iter().map(|chunk| chunk.len() as u64).sum(),
        }
    }

    /// Computes the checksum, and the SHA-256 if `is_signed` is set. Blocks.
    pub(crate) fn into_body(
        mut self,
        algorithm: ChecksumAlgorithm,
        is_signed: bool,
        progress: Option<ProgressBar>,
    ) -> io::Result<DigestedBody> {
        let mut small_file = None;
        if let Self::File(file, _) = &self
            && file.len <= BLOCK_LEN as u64
            && file.len == self.len()
        {
            small_file = Some(Arc::clone(file));
            self = Self::Memory(vec![file.read_block(0..file.len)?]);
        }
        let mut hasher = Checksummer::new(algorithm);
        // Without SHA instructions in the CPU, this is twice as fast as the `sha2` crate.
        let mut sha256 = is_signed.then(|| Context::new(&SHA256));
        let mut update = |block: &[u8]| {
            hasher.update(block);
            if let Some(sha256) = &mut sha256 {
                sha256.update(block);
            }
        };
        match &self {
            Self::File(file, range) => file.scan(range.clone(), update)?,
            Self::Memory(chunks) => chunks.iter().for_each(|chunk| update(chunk)),
        }
        let checksum = hasher.finish();
        let len = self.len();
        if let Some(file) = small_file {
            file.check_unchanged(&[(checksum, len)])?;
        }
        Ok(DigestedBody {
            open: Box::new(move || self.stream(checksum)),
            len,
            checksum,
            sha256: sha256.and_then(|sha256| sha256.finish().as_ref().try_into().ok()),
            progress,
        })
    }

    fn stream(&self, checksum: Checksum) -> ByteStream {
        match self {
            Self::Memory(chunks) => stream::iter(chunks.clone()).map(Ok).boxed(),
            Self::File(file, range) if self.len() < file.len => file.stream(range.clone()),
            // The last byte commits the object, and not every server verifies the checksum.
            Self::File(file, _) => {
                let last = file.len.saturating_sub(1);
                let head = file.stream(0..last);
                let file = Arc::clone(file);
                let read_last = move || {
                    let byte = file.read_block(last..file.len)?;
                    file.check_unchanged(&[(checksum, file.len)]).map(|()| byte)
                };
                let tail = stream::once(async { spawn_blocking(read_last).await? });
                head.chain(tail).boxed()
            }
        }
    }
}

#[cfg(test)]
mod tests {
    use std::fs;

    use super::*;

    #[tokio::test]
    async fn body_of_a_rewritten_file_is_never_complete() {
        let dir = tempfile::tempdir().unwrap();
        let path = dir.path().join("f");
        let len = 2 * BLOCK_LEN + 1;
        let old = vec![1; len];
        // Each has another size, because file times can be too coarse for a test.
        let grown = [&old[..], &[2]].concat();
        for (new, is_sent) in [
            (grown, true),
            (vec![2; len + 1], false),
            (vec![1; 9], false),
        ] {
            fs::write(&path, &old).unwrap();
            let part = Part::File(SourceFile::open(&path).unwrap(), 0..len as u64);
            let body = part
                .into_body(ChecksumAlgorithm::Crc32c, true, None)
                .unwrap();
            fs::write(&path, new).unwrap();
            let mut chunks = (body.open)();
            let mut sent = Vec::new();
            while let Some(Ok(chunk)) = chunks.next().await {
                sent.extend_from_slice(&chunk);
            }
            assert_eq!((sent.len() == len, sent == old), (is_sent, is_sent));
        }
    }
}
