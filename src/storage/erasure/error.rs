//! Erasure coding errors.

/// An error from encoding, reconstruction or the self test.
#[derive(Debug, Clone, Copy, PartialEq, Eq, thiserror::Error)]
pub enum Error {
    /// The caller passed the wrong number of shards.
    #[error("{got} shards given, {need} expected")]
    ShardCount {
        /// The number passed.
        got: usize,
        /// The number expected.
        need: usize,
    },
    /// Two shards of one stripe differ in length.
    #[error("shards of {first} and {other} bytes in one stripe")]
    UnequalLengths {
        /// The length of the first shard seen.
        first: usize,
        /// The length of the one that differs.
        other: usize,
    },
    /// Fewer than `k` shards are present: the stripe cannot be read now.
    #[error("{got} shards present, {need} needed")]
    TooFewShards {
        /// The number of available shards.
        got: usize,
        /// The number of data shards, `k`.
        need: usize,
    },
    /// A shard index is out of range.
    #[error("shard index {shard} is out of range for {drives} drives")]
    NoSuchShard {
        /// The requested index.
        shard: usize,
        /// The total number of shards, `N`.
        drives: usize,
    },
    /// A known-answer test failed. This machine would corrupt data and must not write any.
    #[error("self test of {what} failed on this machine ({kernel} kernel)")]
    SelfTest {
        /// The check that failed.
        what: &'static str,
        /// The kernel under test.
        kernel: &'static str,
    },
}
