//! Plans the repair of a decided record (rule 11).
//!
//! The leaseholder heals a record by committing it again under its existing sequence number. Heal
//! never deletes: unrecoverable data is reported and kept.

use types::Geometry;

use crate::drive_mask::DriveMask;
use crate::history::DecidedRecord;
use crate::responses::QuorumResponses;

/// The state of one drive's shard for one data ID.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub enum ShardHealth {
    /// Read in full and verified.
    Good,
    /// Definitely unusable: missing, of the wrong length, corrupt, or belonging to other data.
    Bad,
    /// Not checked, because the drive did not respond or was not queried.
    Unknown,
}

/// The action needed to heal one record.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub enum HealPlan {
    /// All drives have the record and a valid shard. Only this outcome counts as healed.
    Healthy,
    /// Reconstruct the data from `sources` and commit the same record to `targets` under the
    /// leaseholder's fence. Each target succeeds or fails independently.
    Repair {
        /// At least k drives with valid shards, or the drives with the record if it has no shards.
        /// May be empty for a tombstone.
        sources: DriveMask,
        /// The drives that lack the record or its shard.
        targets: DriveMask,
    },
    /// The record is neither known to be healthy nor known to be lost until more drives respond.
    Wait {
        /// The drives whose state is unknown.
        unknown: DriveMask,
    },
    /// More than m drives definitely lack the data. Quarantine and report it, and keep all
    /// remaining shards.
    Unrecoverable {
        /// The drives that lack the record or its shard.
        missing: DriveMask,
    },
}

/// Plans the repair of a record from the drives' responses and the state of each drive's shard.
///
/// Pass empty `shards` for records without data of their own: delete markers, tombstones, uploads
/// and multipart objects. Use [`plan_part_heal`] for each part of the latter.
pub fn plan_heal(
    responses: &QuorumResponses,
    record: &DecidedRecord,
    shards: &[ShardHealth],
) -> HealPlan {
    let all = DriveMask::all(responses.drives());
    let present = responses.drives_with(&record.header);
    let missing = responses.responded().without(present);
    if shards.is_empty() {
        // A tombstone consists only of its header, which is already known, so it needs no source.
        let copies = usize::from(!record.is_tombstone());
        return plan(all, copies, present, missing);
    }
    let (good, bad) = partition_shards(responses, shards);
    plan(all, record.header.geometry.data(), good, missing.union(bad))
}

/// Plans the repair of one part of a multipart object. `shards` is indexed by drive.
///
/// The object's record is planned separately, by [`plan_heal`] without shards.
pub fn plan_part_heal(
    responses: &QuorumResponses,
    geometry: Geometry,
    shards: &[ShardHealth],
) -> HealPlan {
    let (good, bad) = partition_shards(responses, shards);
    plan(
        DriveMask::all(responses.drives()),
        geometry.data(),
        good,
        bad,
    )
}

/// Returns the drives with a valid shard and the drives that definitely have none.
fn partition_shards(responses: &QuorumResponses, shards: &[ShardHealth]) -> (DriveMask, DriveMask) {
    let in_state = |state: ShardHealth| -> DriveMask {
        let indices = shards.iter().enumerate();
        let indices = indices.filter(|(_, health)| **health == state);
        indices.map(|(drive_index, _)| drive_index).collect()
    };
    let all = DriveMask::all(responses.drives());
    let bad = in_state(ShardHealth::Bad).intersection(responses.responded());
    (in_state(ShardHealth::Good).intersection(all), bad)
}

fn plan(all: DriveMask, required: usize, good: DriveMask, targets: DriveMask) -> HealPlan {
    let unknown = all.without(good).without(targets);
    if good.len() >= required && !targets.is_empty() {
        HealPlan::Repair {
            sources: good,
            targets,
        }
    } else if !unknown.is_empty() && good.union(unknown).len() >= required {
        HealPlan::Wait { unknown }
    } else if good.len() < required {
        HealPlan::Unrecoverable { missing: targets }
    } else {
        HealPlan::Healthy
    }
}

#[cfg(test)]
mod tests {
    use ShardHealth::{Bad, Good, Unknown};
    use types::RecordHeader;

    use super::*;
    use crate::testing::{deleted, null, unmarked, votes};

    fn decided_record(header: RecordHeader) -> DecidedRecord {
        DecidedRecord {
            header,
            marked_committed: true,
            drives: DriveMask::NONE,
        }
    }

    fn plan(records: [Option<bool>; 5], shards: &[ShardHealth]) -> HealPlan {
        let header = null(3, 2).at(4);
        let has = [unmarked(header)];
        let per_drive = records.map(|has_record| {
            has_record.map(|has_record| {
                if has_record {
                    has.as_slice()
                } else {
                    Default::default()
                }
            })
        });
        plan_heal(&votes(&per_drive), &decided_record(header), shards)
    }

    fn mask(indices: &[usize]) -> DriveMask {
        indices.iter().copied().collect()
    }

    const HAS: Option<bool> = Some(true);
    const LACKS: Option<bool> = Some(false);

    #[test]
    fn healthy_only_if_all_shards_are_verified() {
        assert_eq!(plan([HAS; 5], &[Good; 5]), HealPlan::Healthy);
        let unread = plan([HAS; 5], &[Good, Good, Good, Good, Unknown]);
        assert_eq!(
            unread,
            HealPlan::Wait {
                unknown: mask(&[4])
            }
        );
        let short = plan([HAS; 5], &[Good; 4]);
        assert_eq!(
            short,
            HealPlan::Wait {
                unknown: mask(&[4])
            }
        );
        let no_response = plan(
            [HAS, HAS, HAS, HAS, None],
            &[Good, Good, Good, Good, Unknown],
        );
        assert_eq!(
            no_response,
            HealPlan::Wait {
                unknown: mask(&[4])
            },
            "an offline drive does not count as healed"
        );
    }

    #[test]
    fn repairs_missing_records_and_shards_from_valid_ones() {
        let mixed = plan(
            [HAS, HAS, LACKS, HAS, None],
            &[Good, Good, Good, Bad, Unknown],
        );
        let expected = HealPlan::Repair {
            sources: mask(&[0, 1, 2]),
            targets: mask(&[2, 3]),
        };
        assert_eq!(mixed, expected);
    }

    #[test]
    fn unrecoverable_only_if_more_than_m_shards_are_bad() {
        let lost = plan([HAS, HAS, LACKS, HAS, HAS], &[Good, Good, Bad, Bad, Bad]);
        assert_eq!(
            lost,
            HealPlan::Unrecoverable {
                missing: mask(&[2, 3, 4])
            }
        );
        for unknown in 2..5 {
            let mut shards = [Good, Good, Bad, Bad, Bad];
            shards[unknown] = Unknown;
            assert!(
                matches!(plan([HAS; 5], &shards), HealPlan::Wait { .. }),
                "{unknown}"
            );
            let mut records = [HAS, HAS, LACKS, LACKS, LACKS];
            records[unknown] = None;
            let offline = plan(records, &shards);
            assert_eq!(
                offline,
                HealPlan::Wait {
                    unknown: mask(&[unknown])
                },
                "drives offline"
            );
        }
        let unrecoverable = plan([HAS; 5], &[Good, Unknown, Bad, Bad, Bad]);
        assert!(matches!(unrecoverable, HealPlan::Unrecoverable { .. }));
        let enough = plan([HAS; 5], &[Good, Good, Good, Bad, Bad]);
        assert!(matches!(enough, HealPlan::Repair { .. }));
    }

    #[test]
    fn repairs_tombstone_from_remaining_copies() {
        let tombstone = deleted(null(2, 2).at(1), 2);
        let records = [unmarked(tombstone)];
        let responses = votes(&[Some(&records), Some(&[]), None, Some(&records)]);
        let expected = HealPlan::Repair {
            sources: mask(&[0, 3]),
            targets: mask(&[1]),
        };
        assert_eq!(
            plan_heal(&responses, &decided_record(tombstone), &[]),
            expected
        );
    }

    #[test]
    fn repairs_tombstone_from_header_without_any_copy() {
        let tombstone = deleted(null(2, 2).at(1), 2);
        let damaged = votes(&[Some(&[]), Some(&[]), None, Some(&[])]);
        let expected = HealPlan::Repair {
            sources: DriveMask::NONE,
            targets: mask(&[0, 1, 3]),
        };
        assert_eq!(
            plan_heal(&damaged, &decided_record(tombstone), &[]),
            expected
        );
        let marker = null(3, 2).at(4);
        let plan = plan_heal(&damaged, &decided_record(marker), &[]);
        assert!(matches!(plan, HealPlan::Wait { .. }), "{plan:?}");
    }

    #[test]
    fn repairs_rebuilding_drive() {
        let header = null(1, 2).at(1);
        let mut responses = votes(&[Some(&[unmarked(header)]), Some(&[unmarked(header)]), None]);
        responses.add_rebuilding(2, Vec::new());
        let plan = plan_heal(&responses, &decided_record(header), &[Good, Good, Bad]);
        assert_eq!(
            plan,
            HealPlan::Repair {
                sources: mask(&[0, 1]),
                targets: mask(&[2])
            }
        );
    }
}
