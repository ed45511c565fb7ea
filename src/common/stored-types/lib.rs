//! The values that the cluster state stores and that clients of the admin API also see.
//!
//! # Invariants
//!
//! The serialized names in this crate are part of the Raft format, which `cluster-state/golden`
//! records. They never change, and a new field or stored variant needs a new format level.
//!
//! `admin-types` exports a type from here for as long as its document has the same form. To change
//! the document, define it in `admin-types` instead, and convert in its handler.

pub mod bulk;
pub mod import;
pub mod jobs;
pub mod links;
pub mod parity;
pub mod standby;
pub mod tenants;

#[cfg(test)]
mod tests {
    use serde_json::json;

    use crate::bulk::{BulkAction, BulkProgress, BulkState, DeleteMode, KeyOutcome};
    use crate::jobs::JobKind::{Bulk, HealQueue, ManualHeal, Relocation, ReplicationScan, Rewrap};

    #[test]
    fn names_that_no_golden_file_has_are_frozen() {
        assert_eq!(
            json!([
                HealQueue,
                ManualHeal,
                Rewrap,
                ReplicationScan,
                Relocation,
                Bulk
            ])
            .to_string(),
            r#"["heal-queue","manual-heal","rewrap","replication-scan","relocation","bulk"]"#
        );
        assert_eq!(json!(DeleteMode::Reversible), "reversible");
        assert_eq!(json!(KeyOutcome::Unchanged), "unchanged");
        assert_eq!(json!(BulkState::Completed), "completed");
        assert_eq!(json!(BulkProgress::default())["ahead"]["scanned"], 0);
        let restore = BulkAction::Restore {
            time_ms: 0,
            keep_new: false,
            keep_new_keys: true,
        };
        assert_eq!(json!(restore)["keepNewKeys"], true);
    }
}
