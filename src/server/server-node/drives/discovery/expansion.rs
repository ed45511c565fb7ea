//! Distinguishes new pools from lost ones at startup, and checks and formats the new ones (decision
//! 0036).

use std::collections::{BTreeMap, BTreeSet};
use std::sync::Arc;

use drive::{Drive, LocalDrive, PathState, RebuildState};
use placement::PoolStrength;
use server_config::Pool;

use crate::drives::discovery::inspect::{DriveDir, MOUNT_MISSING, check_read_quorum, drive_format};
use crate::drives::discovery::pools::{stored_patterns, stored_pools};
use crate::drives::discovery::{DiscoveryError, DriveDiscovery, Topology, block_on};
use crate::drives::drive_handle::{DriveHandle, UNKNOWN_DRIVE_ID, identity_at};
use crate::drives::rows::{drives_to_read, worst_case_intact};

/// Rejects a new pool that tolerates fewer failures than an existing one.
///
/// `found` describes this node's drives. Existing objects may have the parity that those were
/// formatted with, even if the configured parity is lower now.
///
/// # Errors
///
/// Returns [`DiscoveryError::WeakerPool`] for such a pool.
pub(crate) fn check_strength(
    pools: &[Pool],
    found: &[&PathState],
    is_new: impl Fn(&Pool) -> bool,
) -> Result<(), DiscoveryError> {
    let strength = |pool: &Pool| {
        let drives = found.iter().filter_map(|found| drive_format(found));
        let drives = drives.filter(|drive| drive.identity.pool == pool.number && !is_new(pool));
        let geometry = drives.fold(pool.classes.standard, |strongest, drive| {
            strongest.with_data_at_most(drive.geometry.data())
        });
        let nodes = pool
            .sets
            .iter()
            .filter(|set| set.len() == geometry.drives())
            .map(|set| set.iter().map(|drive| drive.node));
        let sets = nodes.map(|nodes| PoolStrength::of_set(geometry, nodes));
        sets.reduce(PoolStrength::intersect)
    };
    for new in pools.iter().filter(|pool| is_new(pool)) {
        for existing in pools.iter().filter(|pool| !is_new(pool)) {
            if let Some((offered, required)) = strength(new).zip(strength(existing))
                && offered.is_weaker_than(required)
            {
                return Err(DiscoveryError::WeakerPool {
                    new: format!("{} tolerates {offered}", new.args),
                    existing: format!("{} tolerates {required}", existing.args),
                });
            }
        }
    }
    Ok(())
}

impl DriveDiscovery {
    /// Rejects weaker pools that can be recognized as new before any drive is open.
    pub(super) fn check_pending_pools(&self) -> Result<(), DiscoveryError> {
        let is_first_start = !self.has_peers && self.deployment().is_none();
        // A stray argument must not become a pool without parity, even at the first start.
        self.check_new_pools(|pool| {
            self.pending_pools.contains(&pool.number)
                || is_first_start && pool.classes.standard.parity() == 0
        })
    }

    pub(super) fn check_new_pools(
        &self,
        is_new: impl Fn(&Pool) -> bool,
    ) -> Result<(), DiscoveryError> {
        let found: Vec<_> = self.dirs.iter().map(|dir| &dir.found).collect();
        match check_strength(&self.pools, &found, is_new) {
            Err(DiscoveryError::WeakerPool { new, existing }) if self.allow_weaker_pool => {
                tracing::warn!(
                    new_pool = new,
                    existing_pool = existing,
                    "accepting a pool with lower fault tolerance"
                );
                Ok(())
            }
            result => result,
        }
    }

    /// Returns those of `pools` that a single node cannot read, whatever their rows are.
    fn unreadable_pools(&self, pools: &BTreeSet<u16>) -> BTreeSet<u16> {
        self.pools_below_quorum(pools, |_, usable, _| usable)
    }

    /// Returns those of `pools` in which a single node may be unable to read some row.
    pub(super) fn possibly_unreadable_pools(&self, pools: &BTreeSet<u16>) -> BTreeSet<u16> {
        self.pools_below_quorum(pools, |geometry, _, missing| {
            worst_case_intact(geometry, missing)
        })
    }

    /// `in_row` estimates the usable drives of a row from the usable and missing ones of its pool.
    fn pools_below_quorum(
        &self,
        pools: &BTreeSet<u16>,
        in_row: fn(types::Geometry, usize, usize) -> usize,
    ) -> BTreeSet<u16> {
        let is_below_quorum = |pool: &u16| {
            let accepted = self.dirs.iter().filter(|dir| dir.rejection.is_none());
            let formatted = accepted.filter_map(|dir| drive_format(&dir.found));
            let usable = formatted
                .filter(|drive| drive.identity.pool == *pool)
                .count();
            let all = self.dirs.iter().filter(|dir| dir.pool == *pool).count();
            let set = self.sets.iter().find(|set| set.id.0 == *pool);
            set.filter(|_| !self.has_peers).is_some_and(|set| {
                let geometry = set.classes.standard;
                in_row(geometry, usable, all.saturating_sub(usable)) < drives_to_read(geometry)
            })
        };
        pools.iter().copied().filter(is_below_quorum).collect()
    }

    pub(super) fn has_readable_pool(&self) -> bool {
        let all = self.sets.iter().map(|set| set.id.0).collect();
        self.unreadable_pools(&all) != all
    }

    /// Formats the pools that are new to this node, and leaves the drives of lost pools offline.
    pub(super) fn add_pools(&mut self, topology: &mut Topology) -> Result<(), DiscoveryError> {
        let known = block_on(stored_pools(topology))?;
        if !self.has_peers {
            self.renumber_absent_pools(topology, &known)?;
        }
        let blank = self.blank_pools(&topology.pools());
        let is_lost = |pool: &u16| known.contains(pool) && !self.pending_pools.contains(pool);
        let (lost, added): (BTreeSet<u16>, _) = blank.iter().copied().partition(is_lost);
        self.defer_formatting(&lost);
        if !self.has_peers {
            check_read_quorum(
                &self.dirs,
                &self.sets,
                &(&(&topology.pools() - &known) - &added),
            )?;
            let new_sets = || self.sets.iter().filter(|set| added.contains(&set.id.0));
            self.check_new_pools(|pool| new_sets().any(|set| set.pattern == pool.args))?;
        }
        self.accept_missing_directories(topology, &added, &known)?;
        self.format(topology, &added)?;
        self.open_into(topology, &blank)?;
        if !self.has_peers {
            check_read_quorum(&self.dirs, &self.sets, &added)?;
        }
        for pool in self.unreadable_pools(&known) {
            tracing::error!(
                pool,
                "too few drives of a pool are usable; starting without it"
            );
        }
        // An earlier start may have formatted them and stopped.
        let is_active = |drive: &Arc<LocalDrive>| {
            known.contains(&drive.identity().pool) || drive.rebuild_state() == RebuildState::InSync
        };
        let local = topology.open_drives();
        let active = local.iter().filter(|drive| is_active(drive));
        let active: BTreeSet<u16> = active.map(|drive| drive.identity().pool).collect();
        let drives = local.iter().map(|drive| drive.identity());
        // If that was the node's first start, there is nothing that they were added to.
        let drives = drives.filter(|drive| !active.is_empty() && !active.contains(&drive.pool));
        topology.added = drives.map(|drive| drive.drive).collect();
        Ok(())
    }

    /// Lets formatting create the directories of new pools, unless a mount or a typo is suspected.
    fn accept_missing_directories(
        &mut self,
        topology: &Topology,
        added: &BTreeSet<u16>,
        known: &BTreeSet<u16>,
    ) -> Result<(), DiscoveryError> {
        let is_selected = |dir: &&mut DriveDir| {
            added.contains(&dir.pool) && matches!(dir.found, PathState::Missing)
        };
        for dir in self.dirs.iter_mut().filter(is_selected) {
            if !known.is_subset(&topology.pools()) {
                let found = "no such directory, and an earlier pool is not listed: \
                             correct the path, or create the directory";
                return Err(DiscoveryError::Unusable {
                    path: dir.path.clone(),
                    found: found.to_owned(),
                });
            }
            dir.rejection = topology
                .dir_policy
                .requires_mount
                .then(|| MOUNT_MISSING.to_owned());
        }
        Ok(())
    }

    /// Numbers the pools of a single node that have no drive to state their number. One that is
    /// listed as before gets its old number back; any other is new.
    fn renumber_absent_pools(
        &mut self,
        topology: &mut Topology,
        known: &BTreeSet<u16>,
    ) -> Result<(), DiscoveryError> {
        let patterns = block_on(stored_patterns(topology))?;
        let present = self
            .dirs
            .iter()
            .filter(|dir| drive_format(&dir.found).is_some());
        let present: BTreeSet<u16> = present.map(|entry| entry.pool).collect();
        let mut missing = known - &present;
        let mut unused = known.union(&present).max().map_or(0, |last| last + 1)..;
        let mut numbers: BTreeMap<u16, u16> = BTreeMap::new();
        for (configured, set) in self.sets.iter_mut().zip(&mut topology.hardware.sets) {
            if present.contains(&configured.id.0) {
                continue;
            }
            configured.id.0 = *numbers.entry(configured.id.0).or_insert_with(|| {
                let is_same = |pool: &u16| {
                    patterns
                        .get(pool)
                        .is_none_or(|pattern| *pattern == set.pattern)
                };
                let old = missing.iter().copied().find(is_same);
                let old = old.and_then(|pool| missing.take(&pool));
                old.or_else(|| unused.next()).unwrap_or(u16::MAX)
            });
            if set.id == configured.id {
                continue;
            }
            set.id = configured.id;
            for (index, (entry, endpoint)) in
                set.drives.iter_mut().zip(&configured.drives).enumerate()
            {
                let identity =
                    identity_at(topology.deployment, configured.id, index, UNKNOWN_DRIVE_ID);
                *entry = Arc::new(DriveHandle::new_offline(
                    endpoint.clone(),
                    identity,
                    &topology.traces,
                ));
            }
        }
        for entry in &mut self.dirs {
            entry.pool = numbers.get(&entry.pool).copied().unwrap_or(entry.pool);
        }
        Ok(())
    }
}
