//! The parameters and results of operations, and the messages that carry them to a leaseholder.

pub(crate) mod codec;
pub(crate) mod foreign;
pub(crate) mod heal;
pub(crate) mod messages;
pub(crate) mod parity;
pub(crate) mod partition;
pub(crate) mod preconditions;
pub(crate) mod queue;
pub(crate) mod transport;
pub(crate) mod write;

use crate::error::{Cause, Error};

/// A message could not be decoded, or a response does not match its request.
pub(crate) const UNEXPECTED_MESSAGE: Error = Error::Unavailable(Cause::InvalidResponse);
