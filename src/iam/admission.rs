//! The interface through which API handlers use admission control (decision 0041).

use std::pin::Pin;
use std::sync::Arc;

use auth::Identity;
use http::request::Parts;
use s3_types::{ErrorCode, S3Error};
use tokio::sync::{OwnedSemaphorePermit, oneshot};

/// Resolves to whether the request had to wait for its request slot.
pub type RequestSlotFuture<'a> = Pin<Box<dyn Future<Output = Result<bool, S3Error>> + Send + 'a>>;

/// Resource accounting for the current request of a connection.
///
/// Every request starts as unauthenticated. What it acquires stays reserved until its response
/// has been written to the socket, or the connection closes.
pub trait Admission: Send + Sync {
    /// Exempts the request from the limits for unauthenticated callers.
    ///
    /// Call this only after a credential has been verified.
    fn mark_authenticated(&self);

    /// Waits for an S3 request slot, unless the request already has one.
    ///
    /// After a wait, the caller must authenticate the request again: its credential may have
    /// been revoked meanwhile.
    ///
    /// # Errors
    ///
    /// `SlowDown` if no request slot becomes free before the deadline.
    fn acquire_request_slot(&self) -> RequestSlotFuture<'_>;

    /// Charges buffered bytes to the memory that unauthenticated requests share.
    ///
    /// Does nothing for an authenticated request, whose request slot covers its buffers.
    ///
    /// # Errors
    ///
    /// `SlowDown` if that memory is exhausted.
    fn reserve_memory(&self, bytes: usize) -> Result<(), S3Error>;

    /// Keeps a permit of the handler's own until the response has been written.
    fn hold(&self, permit: OwnedSemaphorePermit);

    /// Returns whether other requests need a resource that this one holds.
    ///
    /// A slow client is disconnected in that case.
    fn is_contended(&self) -> bool;

    /// Returns whether another request has a request slot. Call it while this one has its own.
    fn has_other_requests(&self) -> bool;

    /// Returns a signal that the connection is about to be evicted.
    ///
    /// A request that is waiting for it gets a moment to authenticate, which saves the connection.
    fn eviction_warning(&self) -> oneshot::Receiver<()>;

    /// Marks the request as authenticated, unless its verified identity is the anonymous one.
    fn record_identity(&self, identity: &Identity) {
        if *identity != Identity::Anonymous {
            self.mark_authenticated();
        }
    }
}

/// Returns the handle that the listener attaches to every request.
///
/// # Errors
///
/// `InternalError` if the request did not come through the listener.
pub fn admission_of(head: &Parts) -> Result<&Arc<dyn Admission>, S3Error> {
    let admission = head.extensions.get();
    admission.ok_or_else(|| ErrorCode::InternalError.into())
}
