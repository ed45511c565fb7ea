//! The state machine of rolling updates, rollbacks, rolling restarts and node drains.
//!
//! Raft replicates one [`RolloutState`]. The leader collects an [`Observation`] of all nodes and
//! calls [`RolloutState::advance`]; any node handles an operator's request with
//! [`RolloutState::start`] or [`RolloutState::control`]. Each returns the next state, which Raft
//! accepts only as the direct successor of the current one. The logic therefore runs only in the
//! proposer, and may differ between releases.
//!
//! A node performs the task that its [`Phase`] names, and returns the result in its [`NodeReport`].
//!
//! # Invariants
//!
//! - No node restarts before all nodes have staged the release.
//! - At most one node has its *turn*: it is restarting, being verified or being drained.
//! - A turn that interrupts a node begins only while all gates are open.
//! - After a failure, no further turn begins until an operator resumes. The failed node is then
//!   first, so a bad release reaches no second node.
//!
//! # Examples
//!
//! ```
//! use rollout::{Control, Error, Observation, RolloutState};
//!
//! let (state, observation) = (RolloutState::default(), Observation::default());
//! assert_eq!(state.advance(&observation), None);
//! assert_eq!(state.control(Control::Pause, &observation), Err(Error::NoRollout));
//! ```

mod advance;
mod gates;
mod observation;
mod requests;
mod state;
#[cfg(test)]
mod tests;

pub use gates::Blocker;
pub use observation::{NodeReport, Observation, ObservedNode, TaskResult};
pub use requests::{Control, Error, Plan};
pub use state::{
    Gates, Goal, Participant, Phase, Rollout, RolloutState, SignedManifest, Status, Target,
};
