//! Collects what a pass reports, in bounded lists. The log gets every entry.

use std::collections::{BTreeSet, HashSet};

use admin_types::import::{ImportFinding, ImportList};
use migrate::{Finding, FindingKind};

/// The most entries of each list in the cluster state.
const ENTRIES_MAX: usize = 300;
/// The most characters of a stored message.
const MESSAGE_LEN_MAX: usize = 600;

/// A set of findings. It needs eight bytes for each one that it does not list.
#[derive(Clone, Default)]
pub(crate) struct FindingSet {
    seen: HashSet<u64>,
    /// How many of them are about a version.
    versions: u64,
    /// Findings about versions sort last, so that they do not displace those about access.
    entries: BTreeSet<(bool, ImportFinding)>,
}

impl FindingSet {
    /// Returns `false` if the finding is known. Of those about one version, the first has the cause.
    fn insert(&mut self, finding: &ImportFinding) -> bool {
        let detail = finding.version_id.as_ref().unwrap_or(&finding.message);
        let hash = blake3::hash(format!("{}\0{detail}", finding.subject).as_bytes());
        let hash = hash.as_bytes().first_chunk().copied();
        if !self.seen.insert(hash.map_or(0, u64::from_be_bytes)) {
            return false;
        }
        self.versions += u64::from(finding.version_id.is_some());
        let entry = ImportFinding {
            message: finding.message.chars().take(MESSAGE_LEN_MAX).collect(),
            ..finding.clone()
        };
        self.entries.insert((entry.version_id.is_some(), entry));
        if self.entries.len() > ENTRIES_MAX {
            self.entries.pop_last();
        }
        true
    }

    pub(crate) fn versions(&self) -> u64 {
        self.versions
    }

    /// Identifies the set, whatever the order of its insertions.
    pub(crate) fn digest(&self) -> u64 {
        self.seen.iter().fold(0, |digest, hash| digest ^ hash)
    }

    pub(crate) fn to_list(&self) -> ImportList {
        let entries = self.entries.iter().map(|(_, entry)| entry.clone());
        ImportList {
            count: self.seen.len() as u64,
            entries: entries.collect(),
        }
    }
}

/// The findings of a pass.
#[derive(Clone, Default)]
pub(crate) struct Findings {
    /// What has not arrived. The operator must accept these.
    pub(crate) missing: FindingSet,
    pub(crate) notes: FindingSet,
}

impl Findings {
    pub(crate) fn add_missing(&mut self, finding: &ImportFinding) {
        if self.missing.insert(finding) {
            tracing::warn!(
                subject = ?finding.subject,
                version = finding.version_id.as_deref(),
                reason = ?finding.message,
                "cannot be imported from MinIO's drives"
            );
        }
    }

    pub(crate) fn add_note(&mut self, finding: &ImportFinding) {
        if self.notes.insert(finding) {
            tracing::info!(
                subject = ?finding.subject,
                version = finding.version_id.as_deref(),
                note = ?finding.message,
                "note on the import of MinIO's drives"
            );
        }
    }

    /// Adds a finding of the engine. A failure counts even if the verification does not repeat it,
    /// because the source omits a version from its listings once it has failed to read it.
    pub(crate) fn add(&mut self, finding: &Finding) {
        let entry = ImportFinding {
            subject: finding.subject.clone(),
            version_id: finding.version_id.clone(),
            message: finding.message.clone(),
        };
        match finding.kind {
            FindingKind::Failure | FindingKind::Difference => self.add_missing(&entry),
            FindingKind::Warning | FindingKind::Removal | FindingKind::Repair => {
                self.add_note(&entry);
            }
        }
    }
}

/// Returns a finding that is not about a version.
pub(crate) fn finding(subject: impl Into<String>, message: impl Into<String>) -> ImportFinding {
    ImportFinding {
        subject: subject.into(),
        version_id: None,
        message: message.into(),
    }
}
