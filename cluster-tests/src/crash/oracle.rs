//! A model of the values that each key may hold, given the requests sent and acknowledged.

use std::collections::BTreeMap;

use md5::{Digest, Md5};

use super::uploads::Uploads;
use crate::load::body::{Bodies, VerifyMode, splitmix};

/// Superseded bodies kept per key, so that a report can identify a stale read.
const MAX_SUPERSEDED: usize = 64;

/// Describes an object body. Its content is derived from the run's seed and `id`.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub struct BodySpec {
    /// ID of the operation that created the body, unique within a run. Copies keep it.
    pub id: u64,
    /// Size in bytes.
    pub size: u64,
    /// Size in bytes of every part except the last, or 0 for a single-part object.
    pub part_size: u64,
}

impl BodySpec {
    /// Describes the body that the PUT with this ID sends.
    pub fn single_part(id: u64, size: u64) -> Self {
        Self {
            id,
            size,
            part_size: 0,
        }
    }
}

/// An operation that may determine the current value of its key.
#[derive(Debug)]
struct Candidate {
    /// The operation ID, which is also its logical start time.
    id: u64,
    /// Logical time of the acknowledgement or of the latest read after a restart. `None` while in
    /// flight.
    ended: Option<u64>,
    /// Interrupted by a crash and not observed since. It may still take effect, once.
    in_doubt: bool,
    /// The value that the operation writes, or `None` for a delete.
    value: Option<BodySpec>,
}

/// The operations that may have been the last on a key, and its superseded bodies.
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

/// The model of all keys in a run. A logical clock orders requests and acknowledgements.
#[derive(Debug)]
pub struct Oracle {
    seed: u64,
    bodies: Bodies,
    clock: u64,
    keys: BTreeMap<String, KeyState>,
    pub(super) uploads: Uploads,
}

impl Oracle {
    /// Creates an oracle for an empty bucket.
    pub fn new(seed: u64, bodies: Bodies) -> Self {
        Self {
            seed,
            bodies,
            clock: 0,
            keys: BTreeMap::new(),
            uploads: Uploads::default(),
        }
    }

    /// Allocates a body ID for a multipart upload.
    pub fn next_body_id(&mut self) -> u64 {
        self.clock += 1;
        self.clock
    }

    /// Returns the MD5 of `size` bytes of body `id`, starting at offset `from`.
    pub fn md5(&self, id: u64, from: u64, size: u64) -> [u8; 16] {
        let seed = self.body_seed(id);
        let mut md5 = Md5::new();
        let mut offset = 0;
        while offset < size {
            let chunk = self.bodies.chunk(seed, from + offset, size - offset);
            md5.update(&chunk);
            offset += chunk.len() as u64;
        }
        md5.finalize().into()
    }

    /// Returns the [`Bodies`] seed of the body that operation `id` sends.
    pub fn body_seed(&self, id: u64) -> u64 {
        let mut state = self.seed ^ id.rotate_left(32);
        splitmix(&mut state) >> 32
    }

    /// Records a PUT of `size` bytes, or a DELETE for `None`, before it is sent. Returns its ID.
    pub fn begin(&mut self, key: &str, size: Option<u64>) -> u64 {
        let id = self.clock + 1;
        self.begin_with_value(key, size.map(|size| BodySpec::single_part(id, size)))
    }

    /// Like [`Self::begin`], for an operation that writes an existing body, such as a copy.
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

    /// Records an acknowledgement. This supersedes every operation that ended before this one
    /// started.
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

    /// Records that an operation has not taken effect and never will.
    pub fn discard(&mut self, key: &str, id: u64) {
        if let Some(state) = self.keys.get_mut(key) {
            state.dirty = true;
            state.retain(|candidate| candidate.id != id);
        }
    }

    /// Returns whether `id` is the most recently started candidate for the key.
    pub fn is_newest(&self, key: &str, id: u64) -> bool {
        let candidates = self
            .keys
            .get(key)
            .map_or(&[][..], |state| &state.candidates);
        candidates.iter().map(|candidate| candidate.id).max() == Some(id)
    }

    /// Returns the key's value if the object exists and only one value is possible.
    pub fn known_value(&self, key: &str) -> Option<BodySpec> {
        match self.possible_values(key).as_slice() {
            [only] => *only,
            _ => None,
        }
    }

    /// Returns all values that the key may hold. `None` means absent.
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

    /// Checks a read result against the possible values, and returns the one that matches.
    ///
    /// # Errors
    ///
    /// Returns a description of the violation, including the origin of the data if known.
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
            return Err(format!("{key}: missing; possible: {possible:?}"));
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

    /// Records the value read after a restart, which rules out all other acknowledged values.
    ///
    /// An interrupted write may still take effect, because the read may have missed the drives that
    /// have it. The key can therefore change from old to new, but not back. The next acknowledged
    /// write supersedes the interrupted one.
    pub fn observe(&mut self, key: &str, seen: Option<BodySpec>) {
        self.clock += 1;
        let now = self.clock;
        let Some(state) = self.keys.get_mut(key) else {
            return;
        };
        state.dirty = false;
        // Find the newest candidate that wrote the observed value.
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

    /// Allows the key to be absent or hold any earlier value until its next acknowledged write, so
    /// that a violation is reported only once.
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

    /// Returns the keys modified since they were last observed.
    pub fn dirty_keys(&self) -> Vec<String> {
        let keys = self.keys.iter().filter(|(_, state)| state.dirty);
        keys.map(|(key, _)| key.clone()).collect()
    }

    /// Returns all keys ever written, sorted.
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
        // The first read missed the write. Once a read returns it, it must stay.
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
        let one = oracle.begin("k", Some(10));
        let two = oracle.begin("k", Some(20));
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
