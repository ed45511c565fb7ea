//! Tells when the clocks of nodes are far apart. Nothing that keeps data safe looks at a clock, but requests are
//! signed by one: those of a client that is right for one node are refused by another. And uploads grow old by one.

use std::collections::BTreeMap;
use std::time::Duration;

use members::{Member, Members};
use types::NodeId;

use crate::cluster::facts::clock_ms;

/// Clocks that are further apart cannot serve the same signed requests.
pub(crate) const APART_MAX: Duration = Duration::from_secs(15 * 60);

/// What the other nodes said of their clocks, and what the log said of those.
#[derive(Default)]
pub(crate) struct Clocks {
    heard: BTreeMap<NodeId, Clock>,
}

#[derive(Default)]
struct Clock {
    told_ms: u64,
    is_off: bool,
}

impl Clocks {
    /// Looks at what the living nodes say, and tells what has changed.
    pub(crate) fn compare(&mut self, me: NodeId, members: &Members) {
        // A node that starts has not said its time yet.
        let says = |member: &Member| member.node != me && member.facts.clock_ms > 0;
        for member in members.living().filter(says) {
            let news = self.hear(member.node, member.facts.clock_ms, clock_ms());
            if let Some(news) = news {
                tracing::error!("node {}'s clock is {news}", member.node);
            }
        }
    }

    /// Another node said its time; this one's is `own_ms`. Says how they go together if that is news. What was said
    /// before is too old to be compared.
    fn hear(&mut self, node: NodeId, told_ms: u64, own_ms: u64) -> Option<String> {
        let clock = self.heard.entry(node).or_default();
        if clock.told_ms == told_ms {
            return None;
        }
        clock.told_ms = told_ms;
        let apart = Duration::from_millis(told_ms.abs_diff(own_ms));
        let is_off = apart > APART_MAX;
        if std::mem::replace(&mut clock.is_off, is_off) == is_off {
            return None;
        }
        if !is_off {
            return Some("right again".to_owned());
        }
        let (seconds, way) = (apart.as_secs(), told_ms > own_ms);
        let way = if way { "ahead of" } else { "behind" };
        Some(format!(
            "{seconds} s {way} this node's: what is signed by one of them is refused by the other"
        ))
    }
}

/// Whether more than half of so many nodes have about this node's time, by what the others told.
pub(crate) fn most_agree(own_ms: u64, told_ms: impl Iterator<Item = u64>, nodes: usize) -> bool {
    let near = told_ms.filter(|told| Duration::from_millis(told.abs_diff(own_ms)) <= APART_MAX);
    let agreeing = 1 + near.count();
    agreeing > nodes / 2
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_clock_that_is_off_is_told_once_until_it_is_right() {
        const HOUR: u64 = 3_600_000;
        let (mut clocks, node) = (Clocks::default(), NodeId::new(2));
        let mut hear = |told, own| clocks.hear(node, told, own).unwrap_or_default();
        assert_eq!(hear(9 * HOUR, 9 * HOUR + 3000), "");
        assert!(hear(12 * HOUR, 9 * HOUR).starts_with("10800 s ahead of this node's"));
        assert_eq!(hear(12 * HOUR + 1000, 9 * HOUR + 1000), "", "known");
        assert_eq!(hear(12 * HOUR + 1000, 12 * HOUR), "", "said long ago");
        assert_eq!(hear(13 * HOUR, 13 * HOUR), "right again");
        assert!(hear(14 * HOUR, 16 * HOUR).starts_with("7200 s behind this node's"));
    }

    #[test]
    fn a_clock_counts_if_most_nodes_share_it() {
        const DAY: u64 = 86_400_000;
        let agree = |own, told: &[u64]| most_agree(own, told.iter().copied(), 4);
        assert!(agree(DAY, &[DAY - 900, DAY + 900, 2 * DAY]));
        assert!(!agree(2 * DAY, &[DAY, DAY, DAY]));
        assert!(!agree(2 * DAY, &[DAY, DAY, 2 * DAY]), "half of them");
        assert!(!agree(DAY, &[]), "nobody was heard yet");
    }
}
