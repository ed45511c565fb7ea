//! The drives that a row needs, for decisions before the layout is known.

pub(crate) use health::drives_to_read;
use types::Geometry;

/// Returns how many intact drives any possible row has, if `missing` drives of the layout are not.
pub(crate) fn worst_case_intact(geometry: Geometry, missing: usize) -> usize {
    geometry.drives().saturating_sub(missing)
}
