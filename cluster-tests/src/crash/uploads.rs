//! Which multipart uploads may be open, from what was asked and what was answered.

use std::collections::{BTreeMap, BTreeSet};
use std::fmt::{self, Display, Formatter};

use super::oracle::{BodySpec, Oracle};

/// The name of an upload.
#[derive(Debug, Clone, PartialEq, Eq, PartialOrd, Ord)]
pub struct UploadName {
    /// The key.
    pub key: String,
    /// Its id, unique among the uploads of the key.
    pub id: String,
}

impl Display for UploadName {
    fn fmt(&self, formatter: &mut Formatter<'_>) -> fmt::Result {
        write!(formatter, "upload {} of {}", self.id, self.key)
    }
}

/// An upload whose begin was acknowledged, or that a list showed. Its parts are pieces of one
/// body, in order.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct Upload {
    /// Number of its body.
    pub body_id: u64,
    /// Bytes of the parts that were acknowledged, the first one first.
    pub parts: Vec<u64>,
    /// How it stands.
    pub state: UploadState,
}

/// How an upload stands.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub enum UploadState {
    /// It takes parts, and is there after every crash.
    Open,
    /// It was to become what its key holds after this step, or, if there is none, nothing; that
    /// was not answered. It may be there or not.
    Closing(Option<u64>),
    /// Its end was acknowledged, or seen: it is gone for good.
    Closed,
}

impl Upload {
    /// What its key holds once it is completed.
    pub fn completed_body(&self) -> BodySpec {
        let part = self.parts.first().copied().unwrap_or(0);
        BodySpec {
            id: self.body_id,
            size: self.parts.iter().sum(),
            part_size: part.max(1),
        }
    }

    /// Where each part begins in the body, and how long it is.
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
    known: BTreeMap<UploadName, Upload>,
    /// Keys of uploads whose begin was not acknowledged.
    unacknowledged: BTreeMap<String, u64>,
}

impl Oracle {
    /// Notes that an upload is about to be begun.
    pub fn begin_upload(&mut self, key: &str) {
        *self
            .uploads
            .unacknowledged
            .entry(key.to_owned())
            .or_default() += 1;
    }

    /// Notes that it was, under this name. Returns the number of its body.
    pub fn upload_created(&mut self, name: &UploadName) -> u64 {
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

    /// Notes that its next part was acknowledged.
    pub fn part_acknowledged(&mut self, name: &UploadName, size: u64) {
        if let Some(upload) = self.uploads.known.get_mut(name) {
            upload.parts.push(size);
        }
    }

    /// The MD5 sums of its parts.
    pub fn part_md5s(&self, name: &UploadName) -> Vec<[u8; 16]> {
        let Some(upload) = self.upload(name) else {
            return Vec::new();
        };
        let md5 = |(from, size)| self.md5(upload.body_id, from, size);
        upload.part_ranges().map(md5).collect()
    }

    /// Notes that it is about to be completed with its parts. Returns the step on its key.
    pub fn begin_complete(&mut self, name: &UploadName) -> Option<u64> {
        let value = self.upload(name)?.completed_body();
        let op_id = self.begin_with_value(&name.key, Some(value));
        self.set_upload_state(name, UploadState::Closing(Some(op_id)));
        Some(op_id)
    }

    /// Notes that it is about to be aborted.
    pub fn begin_abort(&mut self, name: &UploadName) {
        // If it was to be completed before, that may still be what became of it.
        if self
            .upload(name)
            .is_some_and(|upload| upload.state == UploadState::Open)
        {
            self.set_upload_state(name, UploadState::Closing(None));
        }
    }

    /// Notes that its completion was acknowledged.
    pub fn completed(&mut self, name: &UploadName, op_id: u64) {
        self.set_upload_state(name, UploadState::Closed);
        self.acknowledge(&name.key, op_id);
    }

    /// Notes that it was aborted: it was not completed before, and never will be.
    pub fn aborted(&mut self, name: &UploadName) {
        if let Some(UploadState::Closing(Some(op_id))) =
            self.set_upload_state(name, UploadState::Closed)
        {
            self.discard(&name.key, op_id);
        }
    }

    /// Notes that the server does not know it any more. If nothing was asked of it but to be
    /// completed, then it was.
    ///
    /// # Errors
    /// If it ought to be there.
    pub fn upload_gone(&mut self, name: &UploadName) -> Result<(), String> {
        match self.set_upload_state(name, UploadState::Closed) {
            Some(UploadState::Open) => Err(format!("{name} is not there")),
            Some(UploadState::Closing(Some(op_id))) => {
                self.acknowledge(&name.key, op_id);
                Ok(())
            }
            _ => Ok(()),
        }
    }

    /// Notes that it is gone for good, and leaves open what its key holds.
    pub fn upload_closed(&mut self, name: &UploadName) {
        self.set_upload_state(name, UploadState::Closed);
    }

    /// Notes how it stands. Returns how it stood.
    fn set_upload_state(&mut self, name: &UploadName, state: UploadState) -> Option<UploadState> {
        let upload = self.uploads.known.get_mut(name)?;
        Some(std::mem::replace(&mut upload.state, state))
    }

    /// An upload, as far as it is known.
    pub fn upload(&self, name: &UploadName) -> Option<&Upload> {
        self.uploads.known.get(name)
    }

    /// The names of those that may be there.
    pub fn remaining_uploads(&self) -> Vec<UploadName> {
        let known = self.uploads.known.iter();
        let remaining = known.filter(|(_, upload)| upload.state != UploadState::Closed);
        remaining.map(|(name, _)| name.clone()).collect()
    }

    /// Judges a list of all uploads, and settles what it shows. Returns
    /// what is wrong: one that is missing, one that is over, and one that nobody began.
    pub fn check_uploads(&mut self, listed: &[UploadName]) -> Vec<String> {
        let mut violations = Vec::new();
        for name in listed {
            let pending = self
                .uploads
                .unacknowledged
                .get(&name.key)
                .is_some_and(|pending| *pending > 0);
            match self.upload(name).map(|upload| upload.state) {
                Some(UploadState::Closed) => violations.push(format!("{name} is over and listed")),
                Some(_) => {}
                None if pending => {
                    self.upload_created(name);
                }
                None => violations.push(format!("nobody began {name}")),
            }
        }
        let listed: BTreeSet<&UploadName> = listed.iter().collect();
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
    use super::{Oracle, UploadName, UploadState};
    use crate::load::body::Bodies;

    /// An upload of one part.
    fn oracle_with_upload() -> Oracle {
        let mut oracle = Oracle::new(1, Bodies::new());
        oracle.begin_upload("k");
        oracle.upload_created(&name("u"));
        oracle.part_acknowledged(&name("u"), 10);
        oracle
    }

    fn name(id: &str) -> UploadName {
        UploadName {
            key: "k".to_owned(),
            id: id.to_owned(),
        }
    }

    fn listed(ids: &[&str]) -> Vec<UploadName> {
        ids.iter().map(|id| name(id)).collect()
    }

    #[test]
    fn upload_must_be_listed_until_closed() {
        let mut oracle = oracle_with_upload();
        assert!(oracle.check_uploads(&listed(&["u"])).is_empty());
        assert_eq!(oracle.check_uploads(&[]).len(), 1, "it is lost");
        let mut oracle = oracle_with_upload();
        let op_id = oracle.begin_complete(&name("u")).unwrap();
        assert!(oracle.check_uploads(&listed(&["u"])).is_empty());
        oracle.completed(&name("u"), op_id);
        assert!(oracle.check_uploads(&[]).is_empty());
        assert_eq!(oracle.check_uploads(&listed(&["u"])).len(), 1, "it is back");
    }

    #[test]
    fn unknown_upload_is_allowed_only_after_interrupted_create() {
        let mut oracle = Oracle::new(1, Bodies::new());
        assert_eq!(oracle.check_uploads(&listed(&["u"])).len(), 1);
        oracle.begin_upload("k");
        assert!(oracle.check_uploads(&listed(&["u"])).is_empty());
        assert_eq!(oracle.check_uploads(&listed(&["u", "v"])).len(), 1);
        assert_eq!(oracle.check_uploads(&[]).len(), 1, "it was seen");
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
        oracle.aborted(&name("u"));
        assert_eq!(oracle.possible_values("k"), [None]);
        assert_eq!(oracle.check_uploads(&listed(&["u"])).len(), 1);
    }

    #[test]
    fn interrupted_abort_leaves_key_unchanged() {
        let mut oracle = oracle_with_upload();
        oracle.begin_abort(&name("u"));
        assert!(oracle.check_uploads(&listed(&["u"])).is_empty());
        assert!(oracle.check_uploads(&[]).is_empty());
        assert_eq!(oracle.check_uploads(&listed(&["u"])).len(), 1, "it is back");
        assert_eq!(oracle.possible_values("k"), [None]);
    }
}
