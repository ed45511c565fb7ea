//! What every key may hold, from what was asked and what was answered.

use std::collections::BTreeMap;

use md5::{Digest, Md5};

use super::uploads::Uploads;
use crate::load::body::{Bodies, VerifyMode, splitmix};

/// How many bodies that a key can no longer hold are remembered, to name them in a report.
const MAX_SUPERSEDED: usize = 64;

/// A body that was sent: its bytes follow from the run's seed and `id`.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub struct BodySpec {
    /// Number of the operation that made it, unique in a run. A copy keeps it.
    pub id: u64,
    /// Bytes.
    pub size: u64,
    /// Bytes of each part but the last; 0 if it was not sent in parts.
    pub part_size: u64,
}

impl BodySpec {
    /// What a PUT with this number sends.
    pub fn single_part(id: u64, size: u64) -> Self {
        Self {
            id,
            size,
            part_size: 0,
        }
    }
}

/// An operation that may have decided what its key holds.
#[derive(Debug)]
struct Candidate {
    /// Its number, and when it began.
    id: u64,
    /// When it was acknowledged, or known to be cut off by a crash; `None`: not yet.
    ended: Option<u64>,
    /// Cut off by a crash and not seen since: it may still take effect, once.
    in_doubt: bool,
    /// What the key holds after it; `None`: nothing.
    value: Option<BodySpec>,
}

/// One key: the steps that may have been the last, and older bodies.
#[derive(Debug)]
struct KeyState {
    candidates: Vec<Candidate>,
    superseded: Vec<BodySpec>,
    dirty: bool,
}

impl KeyState {
    fn retain(&mut self, keep: impl Fn(&Candidate) -> bool) {
        let (kept, dropped): (Vec<_>, Vec<_>) = self.candidates.drain(..).partition(keep);
        self.candidates = kept;
        self.superseded
            .extend(dropped.iter().filter_map(|candidate| candidate.value));
        let surplus = self.superseded.len().saturating_sub(MAX_SUPERSEDED);
        self.superseded.drain(..surplus);
    }
}

/// All keys of a run, with a logical clock that orders beginnings and acknowledgements.
#[derive(Debug)]
pub struct Oracle {
    seed: u64,
    bodies: Bodies,
    clock: u64,
    keys: BTreeMap<String, KeyState>,
    pub(super) uploads: Uploads,
}

impl Oracle {
    /// Knows no keys.
    pub fn new(seed: u64, bodies: Bodies) -> Self {
        Self {
            seed,
            bodies,
            clock: 0,
            keys: BTreeMap::new(),
            uploads: Uploads::default(),
        }
    }

    /// A number for a body that is sent in parts.
    pub fn next_body_id(&mut self) -> u64 {
        self.clock += 1;
        self.clock
    }

    /// The MD5 of a piece of a body that was sent.
    pub fn md5(&self, id: u64, from: u64, size: u64) -> [u8; 16] {
        let (seed, mut md5, mut offset) = (self.body_seed(id), Md5::new(), 0);
        while offset < size {
            let chunk = self.bodies.chunk(seed, from + offset, size - offset);
            md5.update(&chunk);
            offset += chunk.len() as u64;
        }
        md5.finalize().into()
    }

    /// The seed in [`Bodies`] of the body that operation `id` sends.
    pub fn body_seed(&self, id: u64) -> u64 {
        let mut state = self.seed ^ id.rotate_left(32);
        splitmix(&mut state) >> 32
    }

    /// Notes that an operation is about to be sent: a PUT of `size` bytes, or a DELETE.
    /// Returns its number.
    pub fn begin(&mut self, key: &str, size: Option<u64>) -> u64 {
        let id = self.clock + 1;
        self.begin_with_value(key, size.map(|size| BodySpec::single_part(id, size)))
    }

    /// The same for an operation that leaves a body which was sent before, or nothing.
    pub fn begin_with_value(&mut self, key: &str, value: Option<BodySpec>) -> u64 {
        self.clock += 1;
        let id = self.clock;
        let empty = || KeyState {
            candidates: vec![Candidate {
                id: 0,
                ended: Some(0),
                in_doubt: false,
                value: None,
            }],
            superseded: Vec::new(),
            dirty: true,
        };
        let state = self.keys.entry(key.to_owned()).or_insert_with(empty);
        state.dirty = true;
        state.candidates.push(Candidate {
            id,
            ended: None,
            in_doubt: false,
            value,
        });
        id
    }

    /// Notes that the operation was acknowledged: every step that ended before it began is
    /// superseded.
    pub fn acknowledge(&mut self, key: &str, id: u64) {
        self.clock += 1;
        let now = self.clock;
        let Some(state) = self.keys.get_mut(key) else {
            return;
        };
        for candidate in state
            .candidates
            .iter_mut()
            .filter(|candidate| candidate.id == id)
        {
            candidate.ended = Some(now);
        }
        state.retain(|candidate| candidate.ended.is_none_or(|ended| ended >= id));
    }

    /// Notes that the operation was not done and never will be.
    pub fn discard(&mut self, key: &str, id: u64) {
        if let Some(state) = self.keys.get_mut(key) {
            state.dirty = true;
            state.retain(|candidate| candidate.id != id);
        }
    }

    /// Whether nothing was begun on the key after this operation, which may have been done.
    pub fn is_newest(&self, key: &str, id: u64) -> bool {
        let candidates = self
            .keys
            .get(key)
            .map_or(&[][..], |state| &state.candidates);
        candidates.iter().map(|candidate| candidate.id).max() == Some(id)
    }

    /// What the key holds, if that is something and there is no doubt.
    pub fn known_value(&self, key: &str) -> Option<BodySpec> {
        match self.possible_values(key).as_slice() {
            [only] => *only,
            _ => None,
        }
    }

    /// Everything that the key may hold now.
    pub fn possible_values(&self, key: &str) -> Vec<Option<BodySpec>> {
        match self.keys.get(key) {
            Some(state) => state
                .candidates
                .iter()
                .map(|candidate| candidate.value)
                .collect(),
            None => vec![None],
        }
    }

    /// Decides whether what was read may be what the key holds, and which body it is.
    ///
    /// # Errors
    /// What was read, what was possible instead, and where it came from if that is known.
    pub fn check_read(&self, key: &str, read: Option<&[u8]>) -> Result<Option<BodySpec>, String> {
        let possible = self.possible_values(key);
        let matches = |value: &Option<BodySpec>| match (value, read) {
            (None, None) => true,
            (Some(spec), Some(bytes)) => self.body_matches(*spec, bytes),
            _ => false,
        };
        if let Some(found) = possible.iter().copied().find(matches) {
            return Ok(found);
        }
        let Some(bytes) = read else {
            return Err(format!("{key}: not there; possible: {possible:?}"));
        };
        let superseded = self
            .keys
            .get(key)
            .map_or(&[][..], |state| &state.superseded);
        let origin = match superseded
            .iter()
            .find(|spec| self.body_matches(**spec, bytes))
        {
            Some(spec) => format!("superseded operation {}", spec.id),
            None => "no operation on this key".to_owned(),
        };
        let length = bytes.len();
        Err(format!(
            "{key}: {length} bytes of {origin}; possible: {possible:?}"
        ))
    }

    fn body_matches(&self, spec: BodySpec, bytes: &[u8]) -> bool {
        spec.size == bytes.len() as u64
            && self
                .bodies
                .matches(self.body_seed(spec.id), 0, bytes, VerifyMode::Full)
    }

    /// Notes what a restarted server was seen to hold. Of what was acknowledged nothing else may
    /// come back. What the crash cut off may yet take effect, since a reader need not meet the
    /// drives that have it; so old may become new, but once seen it stays, and whatever is
    /// acknowledged from now on ends it.
    pub fn observe(&mut self, key: &str, seen: Option<BodySpec>) {
        self.clock += 1;
        let now = self.clock;
        let Some(state) = self.keys.get_mut(key) else {
            return;
        };
        state.dirty = false;
        // The newest step that leaves what was seen.
        let found = state
            .candidates
            .iter()
            .rposition(|candidate| candidate.value == seen);
        let found = found
            .and_then(|index| state.candidates.get(index))
            .map(|candidate| candidate.id);
        for candidate in &mut state.candidates {
            candidate.in_doubt =
                (candidate.in_doubt || candidate.ended.is_none()) && Some(candidate.id) != found;
            candidate.ended = Some(now);
        }
        state.retain(|candidate| candidate.in_doubt || Some(candidate.id) == found);
    }

    /// After a violation, so that it is reported once: until the next acknowledged operation
    /// the key may hold whatever was ever sent to it, or nothing.
    pub fn reset_after_violation(&mut self, key: &str) {
        self.clock += 1;
        let now = self.clock;
        if let Some(state) = self.keys.get_mut(key) {
            let spec = state.superseded.drain(..).map(Some).chain([None]);
            state.candidates.extend(spec.map(|value| Candidate {
                id: value.map_or(0, |spec| spec.id),
                ended: Some(now),
                in_doubt: true,
                value,
            }));
        }
    }

    /// The keys that were operated on since they were last settled.
    pub fn dirty_keys(&self) -> Vec<String> {
        let keys = self.keys.iter().filter(|(_, state)| state.dirty);
        keys.map(|(key, _)| key.clone()).collect()
    }

    /// All keys ever written, in order.
    pub fn keys(&self) -> Vec<String> {
        self.keys.keys().cloned().collect()
    }
}

#[cfg(test)]
mod tests {
    use super::{BodySpec, Oracle};
    use crate::load::body::Bodies;

    fn body(oracle: &Oracle, spec: BodySpec) -> Vec<u8> {
        let mut out = Vec::new();
        while (out.len() as u64) < spec.size {
            let offset = out.len() as u64;
            let chunk = oracle
                .bodies
                .chunk(oracle.body_seed(spec.id), offset, spec.size - offset);
            out.extend_from_slice(&chunk);
        }
        out
    }

    #[test]
    fn detects_lost_acknowledged_write() {
        let mut oracle = Oracle::new(1, Bodies::new());
        let old = oracle.begin("k", Some(1000));
        oracle.acknowledge("k", old);
        let new = oracle.begin("k", Some(1000));
        oracle.acknowledge("k", new);
        let stale = body(&oracle, BodySpec::single_part(old, 1000));
        assert!(oracle.check_read("k", None).is_err());
        let message = oracle.check_read("k", Some(&stale)).unwrap_err();
        assert!(message.contains("superseded operation"), "{message}");
        let spec = BodySpec::single_part(new, 1000);
        let mut correct = body(&oracle, spec);
        assert_eq!(oracle.check_read("k", Some(&correct)), Ok(Some(spec)));
        correct[999] ^= 1;
        assert!(oracle.check_read("k", Some(&correct)).is_err());
    }

    #[test]
    fn detects_resurrected_object() {
        let mut oracle = Oracle::new(1, Bodies::new());
        let id = oracle.begin("k", Some(10));
        oracle.acknowledge("k", id);
        let delete = oracle.begin("k", None);
        oracle.acknowledge("k", delete);
        let bytes = body(&oracle, BodySpec::single_part(id, 10));
        assert!(oracle.check_read("k", Some(&bytes)).is_err());
        assert_eq!(oracle.check_read("k", None), Ok(None));
    }

    #[test]
    fn unacknowledged_write_is_optional_until_observed() {
        let mut oracle = Oracle::new(1, Bodies::new());
        let id = oracle.begin("k", Some(10));
        let bytes = body(&oracle, BodySpec::single_part(id, 10));
        assert!(oracle.check_read("k", None).is_ok());
        assert!(oracle.check_read("k", Some(&bytes)).is_ok());
        oracle.observe("k", None);
        assert!(oracle.dirty_keys().is_empty());
        // Not every reader met it; now one does, and it stays.
        assert!(oracle.check_read("k", Some(&bytes)).is_ok());
        oracle.observe("k", Some(BodySpec::single_part(id, 10)));
        assert!(oracle.check_read("k", None).is_err());
        assert!(oracle.check_read("k", Some(&bytes)).is_ok());
    }

    #[test]
    fn acknowledged_write_supersedes_interrupted_write() {
        let mut oracle = Oracle::new(1, Bodies::new());
        let late = oracle.begin("k", Some(10));
        oracle.observe("k", None);
        let next = oracle.begin("k", Some(20));
        oracle.acknowledge("k", next);
        assert_eq!(
            oracle.possible_values("k"),
            [Some(BodySpec::single_part(next, 20))]
        );
        let bytes = body(&oracle, BodySpec::single_part(late, 10));
        let message = oracle.check_read("k", Some(&bytes)).unwrap_err();
        assert!(message.contains("superseded operation"), "{message}");
    }

    #[test]
    fn observing_one_concurrent_write_rules_out_the_other() {
        let mut oracle = Oracle::new(1, Bodies::new());
        let (one, two) = (oracle.begin("k", Some(10)), oracle.begin("k", Some(20)));
        oracle.acknowledge("k", one);
        oracle.acknowledge("k", two);
        oracle.observe("k", Some(BodySpec::single_part(one, 10)));
        assert_eq!(
            oracle.possible_values("k"),
            [Some(BodySpec::single_part(one, 10))]
        );
    }

    #[test]
    fn reset_allows_old_values_until_next_write() {
        let mut oracle = Oracle::new(1, Bodies::new());
        let old = oracle.begin("k", Some(10));
        oracle.acknowledge("k", old);
        let new = oracle.begin("k", Some(20));
        oracle.acknowledge("k", new);
        oracle.reset_after_violation("k");
        let bytes = body(&oracle, BodySpec::single_part(old, 10));
        assert!(oracle.check_read("k", Some(&bytes)).is_ok());
        let last = oracle.begin("k", Some(30));
        oracle.acknowledge("k", last);
        assert!(oracle.check_read("k", Some(&bytes)).is_err());
    }

    #[test]
    fn copy_has_source_content_and_discarded_write_is_rejected() {
        let mut oracle = Oracle::new(1, Bodies::new());
        let put = oracle.begin("a", Some(10));
        assert_eq!(oracle.known_value("a"), None, "not acknowledged");
        oracle.acknowledge("a", put);
        let source = oracle.known_value("a").unwrap();
        let copy = oracle.begin_with_value("b", Some(source));
        oracle.acknowledge("b", copy);
        let bytes = body(&oracle, source);
        assert_eq!(oracle.check_read("b", Some(&bytes)), Ok(Some(source)));
        assert!(oracle.check_read("b", None).is_err());
        let other = oracle.begin("b", Some(10));
        let late = body(&oracle, BodySpec::single_part(other, 10));
        assert!(oracle.check_read("b", Some(&late)).is_ok());
        oracle.discard("b", other);
        assert!(oracle.check_read("b", Some(&late)).is_err());
    }

    #[test]
    fn either_concurrent_write_may_win_until_superseded() {
        let mut oracle = Oracle::new(1, Bodies::new());
        let one = oracle.begin("k", Some(10));
        let two = oracle.begin("k", Some(20));
        oracle.acknowledge("k", two);
        oracle.acknowledge("k", one);
        assert_eq!(oracle.possible_values("k").len(), 2);
        let three = oracle.begin("k", None);
        oracle.acknowledge("k", three);
        assert_eq!(oracle.possible_values("k"), [None]);
    }
}
