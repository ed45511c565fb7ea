//! What upkeep is told of this node and of the others.

use std::sync::Arc;

use members::Member;
use types::Timestamp;
use upkeep::Surroundings;

use crate::cluster::{Ties, most_agree};
use crate::colleagues::Colleagues;
use crate::demand::Demand;

/// The surroundings of this node's upkeep.
pub(crate) struct Around {
    colleagues: Option<Colleagues>,
    /// How many nodes there are, living or not.
    nodes: usize,
    demand: Arc<Demand>,
}

impl Around {
    /// From now on the other nodes are told of this one's demand, too.
    pub(crate) fn new(ties: Option<&Ties>, demand: &Arc<Demand>) -> Arc<Self> {
        if let Some(ties) = ties {
            ties.voice.demand.get_or_init(|| Arc::clone(demand));
        }
        Arc::new(Self {
            colleagues: ties.map(Colleagues::of),
            nodes: ties.map_or(1, |ties| ties.voice.place.nodes.len()),
            demand: Arc::clone(demand),
        })
    }

    fn others(&self) -> impl Iterator<Item = Member> {
        self.colleagues.iter().flat_map(Colleagues::others)
    }
}

impl Surroundings for Around {
    fn agree_on(&self, now: Timestamp) -> bool {
        let told_ms = self.others().map(|member| member.facts.clock_ms);
        most_agree(now.as_millis(), told_ms, self.nodes)
    }

    fn have_clients(&self) -> bool {
        !self.demand.is_idle() || self.others().any(|member| !member.facts.idle)
    }
}
