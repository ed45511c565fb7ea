//! Compares the content of two files or objects of the same size, reading as little as possible.

use sha2::{Digest, Sha256};

use crate::checksum::{ChecksumVerifier, compare_checksums};
use crate::chunk_stream::ChunkStream;
use crate::error::Error;
use crate::match_cache::{ContentId, MatchCache};
use crate::session::Resource;

/// Limit on concurrent comparisons, each of which may buffer several chunks in memory.
pub(crate) const COMPARE_CONCURRENCY: usize = 4;

/// Two files or objects of the same size.
pub(crate) struct ContentPair<'a> {
    sides: [&'a Resource; 2],
    /// Taken before any data is read, so that a concurrent change invalidates the result.
    ids: Option<(ContentId, ContentId)>,
    cache: &'a MatchCache,
}

impl<'a> ContentPair<'a> {
    pub(crate) fn new(first: &'a Resource, second: &'a Resource, cache: &'a MatchCache) -> Self {
        Self {
            sides: [first, second],
            ids: ContentId::of(first).zip(ContentId::of(second)),
            cache,
        }
    }

    /// Returns whether the ETags, or an earlier copy or comparison, prove equality.
    pub(crate) fn is_known_equal(&self) -> bool {
        let ids = self.ids.as_ref();
        ids.is_some_and(|(first, second)| self.cache.confirm(first, second))
    }

    /// Returns whether the contents are equal, or `None` if only the data can show that and
    /// `may_read` is not set.
    pub(crate) async fn compare(&self, may_read: bool) -> Result<Option<bool>, Error> {
        let is_equal = match self.sides {
            [Resource::Object(first), Resource::Object(second)] => {
                let first = first.headers().await?;
                let second = second.headers().await?;
                compare_checksums(&first, &second)
            }
            _ => None,
        };
        let is_equal = match is_equal {
            None if may_read => Some(compare_data(self.sides).await?),
            known => known,
        };
        if let (Some(true), Some((first, second))) = (is_equal, &self.ids) {
            self.cache.insert(first, second);
        }
        Ok(is_equal)
    }
}

/// Reads one side if the other has a checksum of its whole content, and otherwise both.
async fn compare_data([first, second]: [&Resource; 2]) -> Result<bool, Error> {
    for (described, other) in [(first, second), (second, first)] {
        if let Resource::Object(object) = described
            && let Some(mut verifier) = ChecksumVerifier::from_headers(&object.headers().await?)
            && verifier.part_count() == 0
        {
            read(other, |bytes| verifier.update(bytes)).await?;
            return Ok(verifier.verify());
        }
    }
    let mut first_hash = Sha256::new();
    let mut second_hash = Sha256::new();
    read(first, |bytes| first_hash.update(bytes)).await?;
    read(second, |bytes| second_hash.update(bytes)).await?;
    Ok(first_hash.finalize() == second_hash.finalize())
}

async fn read(resource: &Resource, mut consume: impl FnMut(&[u8])) -> Result<(), Error> {
    let mut stream = match resource {
        Resource::File(path, entry) => ChunkStream::from_file(path, 0..entry.size)?,
        Resource::Object(object) => object.clone().download(None).await?,
        Resource::Folder => return Ok(()),
    };
    while let Some(bytes) = stream.next().await? {
        consume(&bytes);
    }
    Ok(())
}
