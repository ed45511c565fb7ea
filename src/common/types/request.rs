//! Client request IDs.

use std::fmt;

/// A random ID that correlates a response with the request's log lines on all nodes.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub struct RequestId(u64);

impl RequestId {
    /// Creates an ID from its numeric value.
    pub const fn new(number: u64) -> Self {
        Self(number)
    }

    /// Returns the numeric value.
    pub const fn as_u64(self) -> u64 {
        self.0
    }
}

/// Formats the ID as 16 hexadecimal digits, like S3's `x-amz-request-id`.
impl fmt::Display for RequestId {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        write!(f, "{:016X}", self.0)
    }
}
