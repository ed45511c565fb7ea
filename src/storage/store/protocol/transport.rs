//! The transport through which the store forwards requests to leaseholders on other nodes.

use std::future::{Future, ready};
use std::pin::Pin;

use proto::forward::{ForwardRequest, ForwardResponse};
use types::Slot;

/// The future that the methods of [`ForwardTransport`] return.
pub type ForwardFuture<T> = Pin<Box<dyn Future<Output = T> + Send>>;

/// The reason why a forwarded request has no response.
#[derive(Debug, Clone, PartialEq, Eq)]
pub enum ForwardError {
    /// The request was not delivered, or was rejected. It is safe to resend.
    NotExecuted(String),
    /// The request may have been executed, or still be running. It must not be resent (commit rule
    /// 9).
    OutcomeUnknown(String),
}

/// Carries requests to other nodes, where
/// [`Store::handle_forwarded`](crate::Store::handle_forwarded) executes them.
pub trait ForwardTransport: Send + Sync + 'static {
    /// Sends a request once to the slot's current leaseholder. The response can take as long as a
    /// write, about 45 seconds.
    fn send(
        &self,
        slot: Slot,
        request: ForwardRequest,
    ) -> ForwardFuture<Result<ForwardResponse, ForwardError>>;

    /// Sends a request to every other live node.
    fn broadcast(
        &self,
        request: ForwardRequest,
    ) -> ForwardFuture<Vec<Result<ForwardResponse, ForwardError>>>;

    /// Returns whether this process has no peers and will never have any.
    fn is_standalone(&self) -> bool {
        false
    }

    /// Waits until the store has received all lease grants and drive admissions that Raft had
    /// committed at the time of the call. Returns `false` on timeout.
    ///
    /// A drive can learn of an admission before this process does and then reject its fence.
    /// Without catching up, the process would release a valid lease.
    fn catch_up(&self) -> ForwardFuture<bool> {
        Box::pin(ready(true))
    }
}

/// The transport of a single-node deployment.
///
/// A slot has no leaseholder only while its lease is renewed, for example during a width change, so
/// the store retries instead of failing the request.
#[derive(Debug, Clone, Copy, Default)]
pub struct NoPeers;

impl ForwardTransport for NoPeers {
    fn is_standalone(&self) -> bool {
        true
    }

    fn send(
        &self,
        _: Slot,
        _: ForwardRequest,
    ) -> ForwardFuture<Result<ForwardResponse, ForwardError>> {
        Box::pin(ready(Err(ForwardError::NotExecuted(
            "the lease is being renewed".into(),
        ))))
    }

    fn broadcast(
        &self,
        _: ForwardRequest,
    ) -> ForwardFuture<Vec<Result<ForwardResponse, ForwardError>>> {
        Box::pin(ready(Vec::new()))
    }
}
