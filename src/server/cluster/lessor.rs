//! Which processes may hold slots.

use std::collections::BTreeSet;
use std::sync::Arc;

use ledger::State;
use members::{Facts, Members};
use placement::Holder;
use types::NodeId;

use crate::cluster::ties::Voice;
use crate::form::Formed;

/// A node that has not reached the ledger for longer, and lacks more entries, knows neither new buckets nor its own leases.
const UNHEARD_S_MAX: u64 = 10;
const LAG_MAX: u64 = 50;

/// Grants slots as long as this node leads the ledger. Never ends.
pub(crate) async fn run(voice: Arc<Voice>) {
    let (ledger, changes) = (Arc::clone(&voice.ledger), voice.members.changes());
    let holders = move || {
        let nodes = in_use(&voice.formed, &voice.ledger.view());
        serving(&voice.members, &nodes, *voice.ledger.changes().borrow())
    };
    upkeep::grant_slots(ledger, holders, changes).await;
}

/// The nodes with drives that are used. The others may leave at any time.
fn in_use(formed: &Formed, state: &State) -> BTreeSet<NodeId> {
    let is_used = |pool| state.has_pool(pool) && !state.pools.is_out(pool);
    let sets = formed.sets.iter().filter(|set| is_used(set.at.0));
    let seats = sets.flat_map(|set| &set.seats);
    seats.map(|seat| seat.node()).collect()
}

/// The processes that may hold slots.
fn serving(members: &Members, nodes: &BTreeSet<NodeId>, applied: u64) -> Vec<Holder> {
    let follows = |facts: &Facts| {
        facts.unheard_s <= UNHEARD_S_MAX || facts.applied >= applied.saturating_sub(LAG_MAX)
    };
    let mut serving: Vec<Holder> = members
        .living()
        .filter(|member| member.facts.serves && nodes.contains(&member.node))
        .filter(|member| follows(&member.facts))
        .map(|member| (member.node, member.start))
        .collect();
    serving.sort_unstable();
    serving
}
