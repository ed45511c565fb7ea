//! The revisions that reads return. A change can be conditional on one: see
//! [`AdminContext::propose`](crate::AdminContext::propose).

use cluster_state::{State, Subject};

use super::cluster_op::ClusterOp;
use super::op::Op;
use crate::config::ConfigOp;
use crate::node_op::NodeOp;
use crate::node_op::layout::LayoutOp;

/// Returns the revision of the record that `op` reads, if it has one.
pub(super) fn read_by(op: &Op, state: &State) -> Option<String> {
    Some(state.revision(match op {
        Op::UserInfo(name) => Subject::User(name),
        Op::GroupInfo(name) => Subject::Group(name),
        Op::PolicyInfo(name, _) => Subject::Policy(name),
        Op::ServiceAccountInfo(name) => Subject::ServiceAccount(name),
        Op::Replication(op) if op.lists_targets() => Subject::Bucket(op.bucket.as_str()),
        Op::Node(NodeOp::GetQuota { name, .. }) => Subject::Bucket(name),
        Op::Node(NodeOp::Layout(LayoutOp::Status | LayoutOp::Plan)) => Subject::Layout,
        Op::Cluster(ClusterOp::Settings(ConfigOp::Get(_) | ConfigOp::History(_))) => {
            Subject::Settings
        }
        _ => return None,
    }))
}
