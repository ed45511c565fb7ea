//! The messages of the bootstrap and join protocol (`proto/bootstrap.proto`).
//!
//! Decisions and ballots are also stored, as JSON, in the acceptor state.

use std::collections::BTreeSet;
use std::time::Duration;

use bytes::Bytes;
use cluster_state::{CaVersion, NodeCa};
use node_drives::minio_drive::DATA_DIR;
use proto::{
    Convert, Empty, Message, bootstrap as pb, convert_enum, convert_oneof, convert_struct,
};
use quorum::bootstrap;
use serde::{Deserialize, Serialize};
use types::{DeploymentId, DriveNumber, NodeId};

use crate::join_log::Denial;

/// The value that the nodes of a new deployment agree on. Not `Debug`, because it holds the secret.
#[derive(Clone, PartialEq, Eq, Serialize, Deserialize)]
pub(crate) struct BootstrapDecision {
    deployment: [u8; 16],
    /// The cluster secret.
    pub(crate) secret: [u8; 32],
    /// The serialized registry, once the drives are formatted.
    pub(crate) registry: String,
    /// The responder's node CA, so that a joining node never trusts a retired one.
    pub(crate) node_ca: NodeCa,
    /// The earlier secrets, encrypted with `secret`, in hexadecimal. Empty before the first rotation.
    #[serde(default, skip_serializing_if = "String::is_empty")]
    pub(crate) history: String,
}

impl BootstrapDecision {
    pub(crate) fn new(deployment: DeploymentId, secret: [u8; 32]) -> Self {
        Self {
            deployment: deployment.to_bytes(),
            secret,
            registry: String::new(),
            node_ca: NodeCa::default(),
            history: String::new(),
        }
    }

    pub(crate) fn deployment(&self) -> DeploymentId {
        DeploymentId::from_bytes(self.deployment)
    }
}

/// A decision reported by any peer is final.
impl From<BootstrapDecision> for bootstrap::ProposerAction<BootstrapDecision> {
    fn from(decision: BootstrapDecision) -> Self {
        Self::Chosen(decision)
    }
}

/// The sender's configuration and clock, which the recipient checks against its own.
#[derive(Clone, PartialEq, Eq)]
pub(crate) struct Hello {
    /// The sender's node ID.
    pub(crate) from: NodeId,
    /// The configured drives of all nodes, one string per argument.
    pub(crate) drives: Vec<String>,
    /// The sender's clock, in milliseconds since the Unix epoch.
    pub(crate) clock_ms: u64,
    /// The deployment of its drives, if they have one.
    pub(crate) deployment: Option<[u8; 16]>,
}

impl Hello {
    fn urls(&self) -> BTreeSet<&str> {
        self.drives
            .iter()
            .flat_map(|argument| argument.split(' '))
            .filter(|word| *word != "|")
            .collect()
    }

    /// Returns whether one drive list contains the other, as it does while drives are added or
    /// removed.
    pub(crate) fn is_nested_with(&self, other: &Self) -> bool {
        let (own, other) = (self.urls(), other.urls());
        own.is_subset(&other) || other.is_subset(&own)
    }

    /// Returns whether both lists have a drive in common.
    pub(crate) fn shares_drives(&self, other: &Self) -> bool {
        !self.urls().is_disjoint(&other.urls())
    }

    /// Returns whether `other` names the data directory inside one of these drives.
    pub(crate) fn lacks_data_dirs_of(&self, other: &Self) -> bool {
        let urls = other.urls();
        let is_nested = |url: &&str| urls.contains(format!("{url}/{DATA_DIR}").as_str());
        self.urls().iter().any(is_nested)
    }

    /// Describes how `other` is incompatible, as a phrase that follows its node's name.
    pub(crate) fn difference(&self, other: &Self) -> Option<String> {
        if self.drives != other.drives {
            let drives = other.drives.join(" | ");
            let local = self.drives.join(" | ");
            return Some(format!(
                "was started with the drives {drives:?} instead of {local:?}"
            ));
        }
        let skew = Duration::from_millis(self.clock_ms.abs_diff(other.clock_ms));
        (skew > cluster_state::CLOCK_SKEW_MAX).then(|| {
            let seconds = skew.as_secs();
            format!("has a clock skew of {seconds} s")
        })
    }
}

/// The request of a join connection.
pub(crate) enum BootstrapRequest {
    Join(Box<JoinMessage>),
    /// Requests the node CA, if it is newer than this version.
    GetNodeCa(CaVersion),
    /// Requests the registry, as JSON.
    GetRegistry,
}

impl BootstrapRequest {
    pub(crate) fn encode(&self) -> Vec<u8> {
        pb::BootstrapRequest::encode_to_vec(&self.to_proto())
    }

    pub(crate) fn decode(bytes: &[u8]) -> Option<Self> {
        Self::from_proto(pb::BootstrapRequest::decode(bytes).ok()?)
    }
}

/// A request with the sender's identification.
pub(crate) struct JoinMessage {
    pub(crate) hello: Hello,
    pub(crate) request: JoinRequest,
    /// The sender's address in the drive arguments.
    pub(crate) address: String,
    /// A random value that identifies the sender's process when the recipient connects back.
    pub(crate) token: [u8; 32],
}

#[derive(Clone)]
pub(crate) enum JoinRequest {
    /// Requests the deployment ID and secret.
    GetDecision,
    /// Paxos: `Prepare`.
    Prepare(WireBallot),
    /// Paxos: `Accept`.
    Accept(WireBallot, BootstrapDecision),
    /// Asks whether the recipient sent a request with this token, and still awaits the response.
    ConfirmJoin([u8; 32]),
    /// Requests the recipient's drives that count toward the read quorum.
    ListIntactDrives,
}

/// The response to a [`JoinMessage`].
pub(crate) enum JoinResponse {
    /// The deployment ID and secret.
    Decided(BootstrapDecision),
    /// The responder has no decision or vote to report.
    Unknown,
    /// The responder belongs to this deployment but cannot release its secret.
    MemberOf([u8; 16]),
    /// The configurations are incompatible. Contains the responder's.
    Mismatch(Hello),
    Promised(WireBallot, Option<(WireBallot, BootstrapDecision)>),
    Accepted(WireBallot),
    Rejected(WireBallot, Option<WireBallot>),
    /// The caller was not verified as a joining node. Names the responder's deployment, if any.
    Denied(Denial, Option<[u8; 16]>),
    /// To [`JoinRequest::ConfirmJoin`]: the token is this node's, and it is joining.
    Joining,
    /// To [`JoinRequest::ConfirmJoin`]: the token is this node's, but another peer responded first.
    Joined,
    /// To [`JoinRequest::ListIntactDrives`], with the current layout as JSON if it is known.
    IntactDrives(Vec<DriveNumber>, String),
    /// The responder belongs to the caller's deployment and lacks the secret too. Contains its
    /// shares.
    Shares(Bytes),
}

/// The serialized form of a Paxos ballot, with the same ordering.
#[derive(Debug, Clone, Copy, PartialEq, Eq, PartialOrd, Ord, Serialize, Deserialize)]
pub(crate) struct WireBallot {
    round: u64,
    node: NodeId,
}

impl From<bootstrap::ProposalId> for WireBallot {
    fn from(ballot: bootstrap::ProposalId) -> Self {
        Self {
            round: ballot.round,
            node: ballot.node,
        }
    }
}

impl From<WireBallot> for bootstrap::ProposalId {
    fn from(ballot: WireBallot) -> Self {
        Self {
            round: ballot.round,
            node: ballot.node,
        }
    }
}

impl From<bootstrap::PaxosRequest<BootstrapDecision>> for JoinRequest {
    fn from(request: bootstrap::PaxosRequest<BootstrapDecision>) -> Self {
        match request {
            bootstrap::PaxosRequest::Prepare(ballot) => Self::Prepare(ballot.into()),
            bootstrap::PaxosRequest::Accept(ballot, value) => Self::Accept(ballot.into(), value),
        }
    }
}

impl JoinRequest {
    /// Converts to a Paxos request, if it is one.
    pub(crate) fn into_paxos(self) -> Option<bootstrap::PaxosRequest<BootstrapDecision>> {
        match self {
            Self::GetDecision | Self::ConfirmJoin(_) | Self::ListIntactDrives => None,
            Self::Prepare(ballot) => Some(bootstrap::PaxosRequest::Prepare(ballot.into())),
            Self::Accept(ballot, value) => {
                Some(bootstrap::PaxosRequest::Accept(ballot.into(), value))
            }
        }
    }
}

impl From<bootstrap::PaxosResponse<BootstrapDecision>> for JoinResponse {
    fn from(response: bootstrap::PaxosResponse<BootstrapDecision>) -> Self {
        let convert = |(ballot, value): (bootstrap::ProposalId, _)| (ballot.into(), value);
        match response {
            bootstrap::PaxosResponse::Promised(ballot, accepted) => {
                Self::Promised(ballot.into(), accepted.map(convert))
            }
            bootstrap::PaxosResponse::Accepted(ballot) => Self::Accepted(ballot.into()),
            bootstrap::PaxosResponse::Rejected(ballot, promised) => {
                Self::Rejected(ballot.into(), promised.map(WireBallot::from))
            }
        }
    }
}

impl JoinResponse {
    pub(crate) fn encode(&self) -> Vec<u8> {
        pb::JoinResponse::encode_to_vec(&self.to_proto())
    }

    /// Decodes a response. Returns `None` if it is malformed or of an unknown kind.
    pub(crate) fn decode(bytes: &[u8]) -> Option<Self> {
        Self::from_proto(pb::JoinResponse::decode(bytes).ok())
    }

    /// Converts to a Paxos response, if it is one.
    pub(crate) fn into_vote(self) -> Option<bootstrap::PaxosResponse<BootstrapDecision>> {
        let convert = |(ballot, value): (WireBallot, _)| (ballot.into(), value);
        Some(match self {
            Self::Promised(ballot, accepted) => {
                bootstrap::PaxosResponse::Promised(ballot.into(), accepted.map(convert))
            }
            Self::Accepted(ballot) => bootstrap::PaxosResponse::Accepted(ballot.into()),
            Self::Rejected(ballot, promised) => bootstrap::PaxosResponse::Rejected(
                ballot.into(),
                promised.map(bootstrap::ProposalId::from),
            ),
            Self::Decided(_)
            | Self::Unknown
            | Self::MemberOf(_)
            | Self::Mismatch(_)
            | Self::Denied(..)
            | Self::Joining
            | Self::Joined
            | Self::IntactDrives(..)
            | Self::Shares(_) => return None,
        })
    }
}

convert_oneof!(BootstrapRequest => pb::BootstrapRequest, pb::bootstrap_request::Kind {
    Join(message) => Join(message),
    GetNodeCa(known_version) => GetNodeCa(pb::NodeCaRequest { known_version }),
    GetRegistry => GetRegistry(Empty {}),
});
convert_oneof!(JoinRequest => pb::JoinRequest, pb::join_request::Kind {
    GetDecision => GetDecision(Empty {}),
    Prepare(ballot) => Prepare(ballot),
    Accept(ballot, decision) => Accept(pb::Proposal { ballot, decision }),
    ConfirmJoin(token) => ConfirmJoin(token),
    ListIntactDrives => ListIntactDrives(Empty {}),
});
convert_oneof!(JoinResponse => pb::JoinResponse, pb::join_response::Kind {
    Decided(decision) => Decided(decision),
    Unknown => Unknown(Empty {}),
    MemberOf(deployment) => MemberOf(deployment),
    Mismatch(hello) => Mismatch(hello),
    Promised(ballot, accepted) => Promised(pb::Promise { ballot, accepted }),
    Accepted(ballot) => Accepted(ballot),
    Rejected(ballot, promised) => Rejected(pb::Rejection { ballot, promised }),
    Denied(reason, deployment) => Denied(pb::Denial { reason, deployment }),
    Joining => Joining(Empty {}),
    Joined => Joined(Empty {}),
    IntactDrives(drives, layout) => IntactDrives(pb::IntactDrives { drives, layout }),
    Shares(shares) => Shares(pb::SecretShares { shares }),
});
convert_struct!(JoinMessage => pb::JoinMessage { hello, request, address, token });
convert_struct!(Hello => pb::Hello { from, drives, clock_ms, deployment });
convert_struct!(BootstrapDecision => pb::Decision { deployment, secret, registry, node_ca, history });
convert_struct!(WireBallot => pb::Ballot { round, node });
convert_enum!(Denial => pb::DenialReason {
    NotConfigured, ConfigurationDiffers, Unreachable, NotJoining,
});

#[cfg(test)]
mod tests {
    use super::*;

    /// Otherwise empty nodes would create a second deployment beside a node of another release.
    #[test]
    fn undecodable_response_does_not_count_as_no_deployment() {
        for bytes in [&b""[..], br#""Unknown""#] {
            assert!(JoinResponse::decode(bytes).is_none());
        }
        assert!(JoinResponse::decode(&JoinResponse::Unknown.encode()).is_some());
    }

    fn hello(drives: &str, minutes: u64) -> Hello {
        Hello {
            deployment: None,
            from: NodeId::new(1),
            drives: drives.split(' ').map(str::to_owned).collect(),
            clock_ms: minutes * 60_000,
        }
    }

    #[test]
    fn describes_drive_and_clock_differences() {
        let local = hello("http://a{1...4}/d", 100);
        let table = [
            (hello("http://a{1...4}/d", 100), None),
            (hello("http://a{1...4}/d", 114), None),
            (
                hello("http://a{1...4}/e", 100),
                Some(
                    "was started with the drives \"http://a{1...4}/e\" instead of \
                     \"http://a{1...4}/d\"",
                ),
            ),
            (
                hello("http://a{1...4}/d", 40),
                Some("has a clock skew of 3600 s"),
            ),
        ];
        for (other, expected) in table {
            assert_eq!(local.difference(&other).as_deref(), expected);
        }
    }

    #[test]
    fn drive_lists_are_compatible_if_one_contains_the_other() {
        let table = [
            ("a b", "a b", true),
            ("a", "a b", true),
            ("a b", "b", true),
            ("a b", "a c", false),
            ("a", "b", false),
        ];
        for (local, other, expected) in table {
            let shares = hello(local, 0).is_nested_with(&hello(other, 0));
            assert_eq!(shares, expected, "{local}, {other}");
        }
    }
}
