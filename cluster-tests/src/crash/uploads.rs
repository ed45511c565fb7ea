//! The oracle's model of multipart uploads.

use std::collections::{BTreeMap, BTreeSet};
use std::fmt::{self, Display, Formatter};

use super::oracle::{BodySpec, Oracle};

/// Identifies a multipart upload.
#[derive(Debug, Clone, PartialEq, Eq, PartialOrd, Ord)]
pub struct UploadRef {
    /// The object key.
    pub key: String,
    /// The upload ID, unique per key.
    pub id: String,
}

impl Display for UploadRef {
    fn fmt(&self, formatter: &mut Formatter<'_>) -> fmt::Result {
        write!(formatter, "upload {} of {}", self.id, self.key)
    }
}

/// An upload that was acknowledged or appeared in a listing. Its parts are consecutive ranges of
/// one body.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct Upload {
    /// ID of the body that the parts are taken from.
    pub body_id: u64,
    /// Sizes in bytes of the acknowledged parts, in order.
    pub parts: Vec<u64>,
    /// The current state.
    pub state: UploadState,
}

/// The lifecycle state of a multipart upload.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub enum UploadState {
    /// Accepts parts and must survive every crash.
    Open,
    /// A completion (with this operation ID) or an abort (`None`) was sent but not acknowledged.
    /// The upload may or may not exist.
    Closing(Option<u64>),
    /// The completion or abort was acknowledged or observed. The upload must not reappear.
    Closed,
}

impl Upload {
    /// Returns the body that completing the upload would produce.
    pub fn completed_body(&self) -> BodySpec {
        let part = self.parts.first().copied().unwrap_or(0);
        BodySpec {
            id: self.body_id,
            size: self.parts.iter().sum(),
            part_size: part.max(1),
        }
    }

    /// Returns the offset and length of each part.
    pub fn part_ranges(&self) -> impl Iterator<Item = (u64, u64)> {
        let begin = |from: &mut u64, size: &u64| {
            let begin = *from;
            *from += size;
            Some((begin, *size))
        };
        self.parts.iter().scan(0, begin)
    }
}

/// All uploads of a run.
#[derive(Debug, Default)]
pub(super) struct Uploads {
    known: BTreeMap<UploadRef, Upload>,
    /// Number of unacknowledged CreateMultipartUpload requests per key.
    unacknowledged: BTreeMap<String, u64>,
}

impl Oracle {
    /// Records a CreateMultipartUpload request before it is sent.
    pub fn begin_upload(&mut self, key: &str) {
        *self
            .uploads
            .unacknowledged
            .entry(key.to_owned())
            .or_default() += 1;
    }

    /// Records that an upload was created, and returns its body ID.
    pub fn upload_created(&mut self, name: &UploadRef) -> u64 {
        if let Some(pending) = self.uploads.unacknowledged.get_mut(&name.key) {
            *pending = pending.saturating_sub(1);
        }
        let body_id = self.next_body_id();
        let upload = Upload {
            body_id,
            parts: Vec::new(),
            state: UploadState::Open,
        };
        self.uploads.known.insert(name.clone(), upload);
        body_id
    }

    /// Records the acknowledgement of the upload's next part.
    pub fn part_acknowledged(&mut self, name: &UploadRef, size: u64) {
        if let Some(upload) = self.uploads.known.get_mut(name) {
            upload.parts.push(size);
        }
    }

    /// Returns the MD5 of each acknowledged part.
    pub fn part_md5s(&self, name: &UploadRef) -> Vec<[u8; 16]> {
        let Some(upload) = self.upload(name) else {
            return Vec::new();
        };
        let md5 = |(from, size)| self.md5(upload.body_id, from, size);
        upload.part_ranges().map(md5).collect()
    }

    /// Records a completion before it is sent, and returns its operation ID.
    pub fn begin_complete(&mut self, name: &UploadRef) -> Option<u64> {
        let value = self.upload(name)?.completed_body();
        let op_id = self.begin_with_value(&name.key, Some(value));
        self.set_upload_state(name, UploadState::Closing(Some(op_id)));
        Some(op_id)
    }

    /// Records an abort before it is sent.
    pub fn begin_abort(&mut self, name: &UploadRef) {
        // Keep an earlier unacknowledged completion, which may have taken effect.
        if self
            .upload(name)
            .is_some_and(|upload| upload.state == UploadState::Open)
        {
            self.set_upload_state(name, UploadState::Closing(None));
        }
    }

    /// Records an acknowledged completion.
    pub fn record_completion(&mut self, name: &UploadRef, op_id: u64) {
        self.set_upload_state(name, UploadState::Closed);
        self.acknowledge(&name.key, op_id);
    }

    /// Records an acknowledged abort, which rules out any pending completion.
    pub fn record_abort(&mut self, name: &UploadRef) {
        if let Some(UploadState::Closing(Some(op_id))) =
            self.set_upload_state(name, UploadState::Closed)
        {
            self.discard(&name.key, op_id);
        }
    }

    /// Records that the upload no longer exists. A pending completion must then have succeeded.
    ///
    /// # Errors
    ///
    /// Fails if the upload should still be open.
    pub fn upload_gone(&mut self, name: &UploadRef) -> Result<(), String> {
        match self.set_upload_state(name, UploadState::Closed) {
            Some(UploadState::Open) => Err(format!("{name} is missing")),
            Some(UploadState::Closing(Some(op_id))) => {
                self.acknowledge(&name.key, op_id);
                Ok(())
            }
            _ => Ok(()),
        }
    }

    /// Records that the upload is closed, without constraining the value of its key.
    pub fn upload_closed(&mut self, name: &UploadRef) {
        self.set_upload_state(name, UploadState::Closed);
    }

    /// Sets the upload's state and returns the previous one.
    fn set_upload_state(&mut self, name: &UploadRef, state: UploadState) -> Option<UploadState> {
        let upload = self.uploads.known.get_mut(name)?;
        Some(std::mem::replace(&mut upload.state, state))
    }

    /// Looks up a known upload.
    pub fn upload(&self, name: &UploadRef) -> Option<&Upload> {
        self.uploads.known.get(name)
    }

    /// Returns the uploads that may still exist.
    pub fn remaining_uploads(&self) -> Vec<UploadRef> {
        let known = self.uploads.known.iter();
        let remaining = known.filter(|(_, upload)| upload.state != UploadState::Closed);
        remaining.map(|(name, _)| name.clone()).collect()
    }

    /// Checks a listing of all uploads and updates the model from it. Returns a violation for each
    /// upload that is missing, already closed, or was never started.
    pub fn check_uploads(&mut self, listed: &[UploadRef]) -> Vec<String> {
        let mut violations = Vec::new();
        for name in listed {
            let pending = self
                .uploads
                .unacknowledged
                .get(&name.key)
                .is_some_and(|pending| *pending > 0);
            match self.upload(name).map(|upload| upload.state) {
                Some(UploadState::Closed) => {
                    violations.push(format!("{name} is closed but still listed"))
                }
                Some(_) => {}
                None if pending => {
                    self.upload_created(name);
                }
                None => violations.push(format!("{name} is listed but was never started")),
            }
        }
        let listed: BTreeSet<&UploadRef> = listed.iter().collect();
        for name in self.remaining_uploads() {
            if !listed.contains(&name) {
                violations.extend(self.upload_gone(&name).err());
            }
        }
        violations
    }
}

#[cfg(test)]
mod tests {
    use super::{Oracle, UploadRef, UploadState};
    use crate::load::body::Bodies;

    /// Returns an oracle with an open upload of one part.
    fn oracle_with_upload() -> Oracle {
        let mut oracle = Oracle::new(1, Bodies::new());
        oracle.begin_upload("k");
        oracle.upload_created(&name("u"));
        oracle.part_acknowledged(&name("u"), 10);
        oracle
    }

    fn name(id: &str) -> UploadRef {
        UploadRef {
            key: "k".to_owned(),
            id: id.to_owned(),
        }
    }

    fn listed(ids: &[&str]) -> Vec<UploadRef> {
        ids.iter().map(|id| name(id)).collect()
    }

    #[test]
    fn upload_must_be_listed_until_closed() {
        let mut oracle = oracle_with_upload();
        assert!(oracle.check_uploads(&listed(&["u"])).is_empty());
        assert_eq!(oracle.check_uploads(&[]).len(), 1, "open upload was lost");
        let mut oracle = oracle_with_upload();
        let op_id = oracle.begin_complete(&name("u")).unwrap();
        assert!(oracle.check_uploads(&listed(&["u"])).is_empty());
        oracle.record_completion(&name("u"), op_id);
        assert!(oracle.check_uploads(&[]).is_empty());
        assert_eq!(
            oracle.check_uploads(&listed(&["u"])).len(),
            1,
            "closed upload reappeared"
        );
    }

    #[test]
    fn unknown_upload_is_allowed_only_after_interrupted_create() {
        let mut oracle = Oracle::new(1, Bodies::new());
        assert_eq!(oracle.check_uploads(&listed(&["u"])).len(), 1);
        oracle.begin_upload("k");
        assert!(oracle.check_uploads(&listed(&["u"])).is_empty());
        assert_eq!(oracle.check_uploads(&listed(&["u", "v"])).len(), 1);
        assert_eq!(
            oracle.check_uploads(&[]).len(),
            1,
            "observed upload was lost"
        );
    }

    #[test]
    fn interrupted_completion_takes_effect_when_upload_is_gone() {
        let mut oracle = oracle_with_upload();
        oracle.begin_complete(&name("u"));
        let value = oracle.upload(&name("u")).unwrap().completed_body();
        assert_eq!(oracle.possible_values("k"), [None, Some(value)]);
        assert!(oracle.check_uploads(&[]).is_empty());
        assert_eq!(oracle.possible_values("k"), [Some(value)]);
    }

    #[test]
    fn acknowledged_abort_rules_out_pending_completion() {
        let mut oracle = oracle_with_upload();
        oracle.begin_complete(&name("u"));
        oracle.begin_abort(&name("u"));
        assert!(matches!(
            oracle.upload(&name("u")).unwrap().state,
            UploadState::Closing(Some(_))
        ));
        oracle.record_abort(&name("u"));
        assert_eq!(oracle.possible_values("k"), [None]);
        assert_eq!(oracle.check_uploads(&listed(&["u"])).len(), 1);
    }

    #[test]
    fn interrupted_abort_leaves_key_unchanged() {
        let mut oracle = oracle_with_upload();
        oracle.begin_abort(&name("u"));
        assert!(oracle.check_uploads(&listed(&["u"])).is_empty());
        assert!(oracle.check_uploads(&[]).is_empty());
        assert_eq!(
            oracle.check_uploads(&listed(&["u"])).len(),
            1,
            "closed upload reappeared"
        );
        assert_eq!(oracle.possible_values("k"), [None]);
    }
}
