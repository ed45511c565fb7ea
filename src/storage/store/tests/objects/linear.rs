//! A linearizability checker for the history of one key. The simulation in `maintenance` uses it
//! too.

use std::collections::HashSet;

/// A client operation and its result. Each write has a unique value.
#[derive(Debug, Clone, Copy, PartialEq, Eq, Hash)]
pub(crate) enum ClientOp {
    /// A successful put.
    Put(u64),
    /// A successful put with `If-None-Match: *`.
    PutIfAbsent(u64),
    /// A put with `If-None-Match: *` that found an object.
    PutIfAbsentFailed,
    /// A successful compare-and-swap from the first value to the second.
    Swap(u64, u64),
    /// A compare-and-swap that expected this value and found another.
    SwapFailed(u64),
    /// A deletion.
    Delete,
    /// A read and its result. A compare-and-swap that found no object counts as `Get(None)`.
    Get(Option<u64>),
}

/// An operation with its logical start and end times.
#[derive(Debug, Clone, Copy)]
pub(crate) struct Event {
    pub(crate) op: ClientOp,
    pub(crate) started: u64,
    /// `None` if the outcome is unknown: the operation takes effect at any time after its start, or
    /// never.
    pub(crate) ended: Option<u64>,
}

impl ClientOp {
    /// Returns the key's next value, or `None` if the operation is impossible on `value`.
    fn apply(self, value: Option<u64>) -> Option<Option<u64>> {
        match self {
            Self::Put(new) => Some(Some(new)),
            Self::PutIfAbsent(new) => value.is_none().then_some(Some(new)),
            Self::PutIfAbsentFailed => value.is_some().then_some(value),
            Self::Swap(old, new) => (value == Some(old)).then_some(Some(new)),
            Self::SwapFailed(old) => value.is_some_and(|value| value != old).then_some(value),
            Self::Delete => Some(None),
            Self::Get(seen) => (seen == value).then_some(value),
        }
    }
}

/// The longest history that can be checked.
pub(crate) const MAX_EVENTS: usize = 128;
/// The search panics after visiting this many states.
const MAX_STATES: usize = 4_000_000;

/// Prunes the search: an operation with an unknown outcome is applied only where a client could
/// have observed it. Otherwise a few of them would make the search intractable.
struct Observations {
    /// Values that a client observed.
    seen: HashSet<u64>,
    /// Values that a client found to be replaced.
    replaced: HashSet<u64>,
}

impl Observations {
    fn from_events(events: &[Event]) -> Self {
        let mut observations = Self {
            seen: HashSet::new(),
            replaced: HashSet::new(),
        };
        // Iterate backwards: a swap with an unknown outcome observed its old value only if its new
        // value was seen later.
        for event in events.iter().rev() {
            match event.op {
                ClientOp::Get(Some(value)) => drop(observations.seen.insert(value)),
                ClientOp::Swap(old, new)
                    if event.ended.is_some() || observations.seen.contains(&new) =>
                {
                    observations.seen.insert(old);
                }
                ClientOp::SwapFailed(old) => drop(observations.replaced.insert(old)),
                _ => {}
            }
        }
        observations
    }

    /// Returns whether applying `op` to `value` could be observed, and its equivalence class.
    /// Trying the first operation of a class is enough.
    fn relevance(&self, op: ClientOp, value: Option<u64>) -> (bool, Option<ClientOp>) {
        let replaced = value.is_none_or(|value| self.replaced.contains(&value));
        match op {
            ClientOp::Delete => (value.is_some(), Some(ClientOp::Delete)),
            ClientOp::Put(new) | ClientOp::PutIfAbsent(new) | ClientOp::Swap(_, new)
                if self.seen.contains(&new) =>
            {
                (true, None)
            }
            ClientOp::Put(_) | ClientOp::PutIfAbsent(_) => (replaced, Some(ClientOp::Put(0))),
            _ => (replaced, None),
        }
    }
}

/// Searches depth-first for a linearization of `events`.
pub(crate) fn is_linearizable(events: &[Event]) -> bool {
    assert!(events.len() <= MAX_EVENTS, "{} events", events.len());
    let mut events = events.to_vec();
    events.sort_by_key(|event| event.started);
    let observations = Observations::from_events(&events);
    let mut seen = HashSet::new();
    let mut stack = vec![(0u128, None)];
    while let Some((done, value)) = stack.pop() {
        let left = |index: &usize| done >> index & 1 == 0;
        let end_times = (0..events.len())
            .filter(left)
            .filter_map(|index| events[index].ended);
        let Some(first_end) = end_times.min() else {
            return true;
        };
        let started = (0..events.len()).take_while(|index| events[*index].started <= first_end);
        let mut next: Vec<(u64, u128, Option<u64>)> = Vec::new();
        let mut tried_classes = Vec::new();
        for index in started.filter(left) {
            let Event { op, ended, .. } = events[index];
            let Some(after) = op.apply(value) else {
                continue;
            };
            if ended.is_none() {
                let (is_relevant, class) = observations.relevance(op, value);
                if !is_relevant || class.is_some_and(|class| tried_classes.contains(&class)) {
                    continue;
                }
                tried_classes.extend(class);
            }
            next.push((ended.unwrap_or(u64::MAX), done | 1 << index, after));
        }
        // Push the operation that completed earliest last, so that it is tried first.
        next.sort_unstable_by(|left, right| right.cmp(left));
        for (_, done, value) in next {
            if seen.insert((done, value)) {
                stack.push((done, value));
            }
        }
        assert!(seen.len() < MAX_STATES, "history is too complex to check");
    }
    false
}

#[test]
fn rejects_lost_updates_two_winners_and_stale_reads() {
    let event = |op, started, ended| Event { op, started, ended };
    let put = event(ClientOp::Put(1), 0, Some(1));
    let read = |value, time| event(ClientOp::Get(value), time, Some(time));
    assert!(is_linearizable(&[put, read(Some(1), 2)]));
    assert!(!is_linearizable(&[put, read(None, 2)]), "lost");
    let winners = [
        event(ClientOp::PutIfAbsent(1), 0, Some(5)),
        event(ClientOp::PutIfAbsent(2), 1, Some(4)),
    ];
    assert!(!is_linearizable(&winners));
    assert!(is_linearizable(&[
        winners[0],
        event(ClientOp::PutIfAbsentFailed, 1, Some(4))
    ]));
    let late = event(ClientOp::Put(2), 2, None);
    assert!(is_linearizable(&[
        put,
        late,
        read(Some(1), 3),
        read(Some(2), 4)
    ]));
    assert!(
        !is_linearizable(&[put, late, read(Some(2), 3), read(Some(1), 4)]),
        "stale read"
    );
    let indeterminate = event(ClientOp::PutIfAbsent(3), 1, None);
    let replaced = event(ClientOp::SwapFailed(1), 3, Some(4));
    assert!(
        is_linearizable(&[put, indeterminate, late, replaced]),
        "explained by a write with unknown outcome"
    );
    let swap = |old, new, time| event(ClientOp::Swap(old, new), time, Some(time));
    assert!(is_linearizable(&[
        put,
        swap(1, 2, 3),
        event(ClientOp::SwapFailed(1), 4, Some(4))
    ]));
    assert!(
        !is_linearizable(&[put, swap(1, 2, 3), swap(1, 3, 4)]),
        "two swaps from the same value"
    );
}
