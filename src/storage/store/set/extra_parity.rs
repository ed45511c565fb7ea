//! Tracks the versions that got extra parity, so that it can be reclaimed without a scan.

use std::collections::BTreeSet;
use std::sync::Arc;

use drive::{KeySpace, Record, RecordKey};
use types::{DataLocation, Geometry, StorageClass, VersionId};

use crate::protocol::parity::ParityLimits;
use crate::record::metadata::ObjectMetadata;
use crate::set::ErasureSet;

/// The number of versions that a process tracks per namespace.
const TRACKED_VERSIONS_MAX: usize = 50_000;

/// The limits that only the configured parity, or a lower one, satisfies.
const UP_TO_CONFIGURED: ParityLimits = ParityLimits {
    standard_min: 0,
    standard_max: 0,
    reduced_min: 0,
    reduced_max: 0,
};

/// The versions that this process has committed with more parity than their class has.
#[derive(Default)]
pub(crate) struct ExtraParity {
    pub(crate) versions: BTreeSet<(Arc<RecordKey>, VersionId)>,
    /// Whether there are others, which only a scan can find.
    pub(crate) has_overflowed: bool,
}

impl ErasureSet {
    /// See [`ParityLimits::target`]. `object_size` is `None` for a part.
    pub(crate) fn parity_target(
        &self,
        limits: ParityLimits,
        class: StorageClass,
        stored: Geometry,
        object_size: Option<u64>,
    ) -> Option<Geometry> {
        limits.target(class, stored, self.configured_geometry(class), |geometry| {
            object_size.map_or(geometry, |size| self.geometry_for_size(geometry, size))
        })
    }

    /// Tracks the version of a committed record if it has extra parity.
    pub(crate) fn track_extra_parity(&self, record_key: &Arc<RecordKey>, record: &Record) {
        let header = &record.header;
        let is_extra = |geometry, size| {
            self.parity_target(UP_TO_CONFIGURED, header.class, geometry, size)
                .is_some()
        };
        let has_extra = if header.location == DataLocation::Parts {
            let metadata = ObjectMetadata::decode(&record.metadata).unwrap_or_default();
            metadata
                .extents
                .iter()
                .any(|part| is_extra(part.geometry, None))
        } else {
            // An empty object has shards only if it is encrypted, and is tiny then.
            header.adds_shards() && is_extra(header.geometry, Some(header.size.max(1)))
        };
        if has_extra && record_key.space() == KeySpace::Objects {
            let mut tracked = self.extra_parity.lock();
            if tracked.versions.len() < TRACKED_VERSIONS_MAX {
                tracked
                    .versions
                    .insert((Arc::clone(record_key), header.version));
            } else {
                tracked.has_overflowed = true;
            }
        }
    }
}
