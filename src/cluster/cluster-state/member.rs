//! [`MemberId`], the identity under which a node takes part in Raft.

use std::collections::BTreeSet;
use std::fmt;

use serde::{Deserialize, Serialize};
use types::NodeId;

use crate::error::Error;

/// The low bits of a member ID, which hold the node number.
const NODE_MASK: u64 = 0xffff;

/// Identifies one installation of a node: a node number and 48 random bits.
///
/// The ID is stored with the Raft log and vote, and is lost with them. A replacement therefore
/// cannot contradict what its predecessor promised, and a predecessor that resumes cannot vote in
/// its place.
#[derive(Debug, Clone, Copy, PartialEq, Eq, PartialOrd, Ord, Hash, Serialize, Deserialize)]
#[serde(transparent)]
pub(crate) struct MemberId(pub(crate) u64);

impl MemberId {
    /// Returns the ID of a new installation.
    pub(crate) fn generate(node: NodeId) -> Result<Self, Error> {
        let random = getrandom::u64().map_err(|_| Error::Randomness)?;
        Ok(Self(random & !NODE_MASK | node.as_u64()))
    }

    /// Returns the ID that reserves the vote of a node that is absent during bootstrap.
    pub(crate) fn placeholder(node: NodeId) -> Self {
        Self(!NODE_MASK | node.as_u64())
    }

    pub(crate) fn node(self) -> NodeId {
        NodeId::new(self.0 & NODE_MASK)
    }
}

impl From<u64> for MemberId {
    fn from(id: u64) -> Self {
        Self(id)
    }
}

impl fmt::Display for MemberId {
    fn fmt(&self, out: &mut fmt::Formatter<'_>) -> fmt::Result {
        write!(out, "{}/{:012x}", self.node(), self.0 >> 16)
    }
}

/// The voters of a Raft group: two sets during joint consensus, and none before a node has joined.
pub(crate) type VoterSets = Vec<BTreeSet<MemberId>>;

/// Whether more than half of each set of voters satisfies `counts`.
pub(crate) fn is_quorum(voters: &VoterSets, counts: impl Fn(MemberId) -> bool) -> bool {
    let is_majority = |set: &BTreeSet<MemberId>| {
        2 * set.iter().filter(|voter| counts(**voter)).count() > set.len()
    };
    !voters.is_empty() && voters.iter().all(is_majority)
}
