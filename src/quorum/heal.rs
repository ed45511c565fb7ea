//! What heal does about one decided row (rule 11). Heal is the holder's commit of the same order;
//! nothing here deletes, and what cannot be repaired is set aside, never removed.

use types::Geometry;

use crate::drive_mask::DriveMask;
use crate::history::DecidedRecord;
use crate::responses::QuorumResponses;

/// What is known of one drive's shard of one data id.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub enum ShardHealth {
    /// Read and verified, whole.
    Good,
    /// Missing, short, long, foreign or flipped: positively not there.
    Bad,
    /// Not read: the drive did not answer, or nobody asked.
    Unknown,
}

/// What to do about one row.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub enum HealPlan {
    /// All drives of the set have the row and a good shard: a recount that may be called healed.
    Healthy,
    /// Rebuild from the sources, then commit the same row again under the holder's fence on
    /// those that lack it or its shard. Each success counts for itself.
    Repair {
        /// Good shards (or rows, where there are no shards), at least k; of a tombstone, maybe none.
        sources: DriveMask,
        /// Who gets it again.
        targets: DriveMask,
    },
    /// Nothing can be done before these are heard: they are not whole, and not lost either.
    Wait {
        /// Who did not say.
        unknown: DriveMask,
    },
    /// More than m drives positively lack it: quarantine, tell somebody, and
    /// keep every byte.
    Unrecoverable {
        /// Who lacks it.
        missing: DriveMask,
    },
}

/// Plans the repair of a decided row from answers of a set's drives and the state of its shards
/// by place. An empty `shards` is for rows without bytes of their own: markers, tombstones,
/// uploads, and rows made of parts, each of which [`heal_part`] plans.
pub fn plan_heal(
    responses: &QuorumResponses,
    record: &DecidedRecord,
    shards: &[ShardHealth],
) -> HealPlan {
    let all = DriveMask::all(responses.drives());
    let present = responses.drives_with(&record.header);
    let missing = responses.responded().without(present);
    if shards.is_empty() {
        // A tombstone has no more than its head, which is decided: it is written again from that.
        let copies = usize::from(!record.is_tombstone());
        return plan(all, copies, present, missing);
    }
    let (good, bad) = partition_shards(responses, shards);
    plan(all, record.header.geometry.data(), good, missing.union(bad))
}

/// Plans the repair of the shards of one part of a row that is made of parts, by place. The row
/// itself is planned by [`heal`], without shards.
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

/// Who has a good shard, and who positively has none.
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
    use super::*;
    use crate::testing::{deleted, null, unmarked, votes};
    use types::RecordHeader;

    use ShardHealth::{Bad, Good, Unknown};

    fn decided(header: RecordHeader) -> DecidedRecord {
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
        plan_heal(&votes(&per_drive), &decided(header), shards)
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
            "offline is not healed"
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
        assert_eq!(plan_heal(&responses, &decided(tombstone), &[]), expected);
    }

    #[test]
    fn repairs_tombstone_from_header_without_any_copy() {
        let tombstone = deleted(null(2, 2).at(1), 2);
        let damaged = votes(&[Some(&[]), Some(&[]), None, Some(&[])]);
        let expected = HealPlan::Repair {
            sources: DriveMask::NONE,
            targets: mask(&[0, 1, 3]),
        };
        assert_eq!(plan_heal(&damaged, &decided(tombstone), &[]), expected);
        let marker = null(3, 2).at(4);
        let plan = plan_heal(&damaged, &decided(marker), &[]);
        assert!(matches!(plan, HealPlan::Wait { .. }), "{plan:?}");
    }

    #[test]
    fn repairs_rebuilding_drive() {
        let header = null(1, 2).at(1);
        let mut responses = votes(&[Some(&[unmarked(header)]), Some(&[unmarked(header)]), None]);
        responses.add_rebuilding(2, Vec::new());
        let plan = plan_heal(&responses, &decided(header), &[Good, Good, Bad]);
        assert_eq!(
            plan,
            HealPlan::Repair {
                sources: mask(&[0, 1]),
                targets: mask(&[2])
            }
        );
    }
}
