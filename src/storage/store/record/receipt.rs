//! The receipts of outgoing replication, which a version stores for each remote target.

/// Maximum number of receipts of a version. The oldest belong to targets that were removed.
const RECEIPTS_MAX: usize = 32;

/// The outcome of the latest attempt to send a version to a target.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub enum ReceiptState {
    /// An attempt is queued. Storing this state queues it.
    Requested,
    /// The target has acknowledged the version.
    Completed,
    /// The attempt was refused.
    Failed,
}

/// What one remote target has of a version. Only the `replication` crate interprets it.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct Receipt {
    /// The ID of the target.
    pub target: u64,
    /// The outcome of the latest attempt. The other fields describe the latest completed one.
    pub state: ReceiptState,
    /// The number of the target's latest resync at that time.
    pub resync: u32,
    /// Identifies the state of the version that was sent.
    pub digest: u64,
    /// The ID that the target assigned to the version, if it does not keep IDs.
    pub remote_version: String,
}

impl Receipt {
    /// Marks a delete marker that a lifecycle rule added. It belongs to no target.
    pub const EXPIRY: Self = Self::new(0, ReceiptState::Completed);

    /// Creates a receipt that has only a state.
    pub const fn new(target: u64, state: ReceiptState) -> Self {
        Self {
            target,
            state,
            resync: 0,
            digest: 0,
            remote_version: String::new(),
        }
    }

    /// Adds the receipt to those of a version.
    pub(crate) fn merge_into(&self, receipts: &mut Vec<Self>) {
        match receipts.iter_mut().find(|old| old.target == self.target) {
            Some(old) if self.state == ReceiptState::Completed => old.clone_from(self),
            Some(old) => old.state = self.state,
            None => {
                receipts.truncate(RECEIPTS_MAX - 1);
                receipts.insert(0, self.clone());
            }
        }
    }
}
