//! Chooses the erasure code for a change of width (decision 0106). No I/O and no clock.

use std::collections::{BTreeMap, BTreeSet};
use std::ops::RangeInclusive;

use layout::{DriveRole, Edits, Facts, Layout, LayoutError, Preview, PreviewError, Summary};
use placement::{ConfiguredParity, NodeSpread, NodeSurvival, Parity, PlanError, StorageClasses};
use types::{DriveNumber, Geometry, NodeId};

/// The widths to which a layout can change.
const WIDTHS: RangeInclusive<u8> = 2..=16;

/// A layout with the drains and labels of a request, whose width is still to be chosen.
pub(crate) struct WidthPlanner<'a> {
    pub(crate) layout: &'a Layout,
    pub(crate) facts: &'a Facts,
    pub(crate) edits: Edits,
    pub(crate) configured: ConfiguredParity,
}

impl WidthPlanner<'_> {
    /// Plans the edits with another erasure code, or with the present one.
    pub(crate) fn preview(&self, geometry: Option<Geometry>) -> Result<Preview, PreviewError> {
        self.layout.preview(
            &Edits {
                geometry,
                ..self.edits.clone()
            },
            self.facts,
        )
    }

    /// Returns the erasure code for `--width` and `--parity`, or `None` if the width stays.
    pub(crate) fn resolve(
        &self,
        width: Option<u8>,
        parity: Option<u8>,
    ) -> Result<Option<Geometry>, String> {
        let is_present = |parity| usize::from(parity) == self.facts.geometry.parity();
        match width {
            Some(width) if width != self.layout.width => self.geometry(width, parity).map(Some),
            None if parity.is_none() => Ok(None),
            // A client may repeat a request that has taken effect.
            Some(_) if parity.is_none_or(is_present) => Ok(None),
            _ => Err(
                "--parity needs a new --width; to change only the parity, set `storage_class \
                 standard`, and run `sarsen admin parity apply`"
                    .to_owned(),
            ),
        }
    }

    fn geometry(&self, width: u8, parity: Option<u8>) -> Result<Geometry, String> {
        if !WIDTHS.contains(&width) || parity.is_some_and(|parity| parity > width / 2) {
            return Err("the width must be 2 to 16, and the parity at most half of it".to_owned());
        }
        let remedy = "change or reset the `storage_class` setting first";
        let ConfiguredParity { standard, reduced } = self.configured;
        let requested = parity.map(Parity::from);
        if requested.is_some() && standard.is_some() && requested != standard {
            return Err(format!(
                "--parity contradicts the configured STANDARD parity; omit it, or {remedy}"
            ));
        }
        let per_node = self.spread().positions_per_node(width).unwrap_or(0);
        StorageClasses::for_node_layout(width.into(), per_node, requested.or(standard), reduced)
            .map(|classes| classes.standard)
            .map_err(|_| {
                format!(
                    "the configured parity is too high for this code of width {width}; {remedy}"
                )
            })
    }

    /// Returns the node of each drive that accepts positions after the edits.
    fn remaining_drives(&self) -> BTreeMap<DriveNumber, NodeId> {
        let drives = self.layout.numbered_drives().zip(&self.facts.drives);
        let remaining = drives.filter(|((drive, entry), observed)| {
            let is_usable = match entry.role {
                DriveRole::Active | DriveRole::Spare => !self.edits.drain.contains(drive),
                DriveRole::Draining => self.edits.undrain.contains(drive),
                DriveRole::Witness | DriveRole::Removed => false,
            };
            is_usable && observed.offline_for.is_none()
        });
        remaining
            .map(|((drive, entry), _)| (drive, entry.node))
            .collect()
    }

    fn spread(&self) -> NodeSpread {
        NodeSpread::new(self.remaining_drives().into_values())
    }

    /// Returns the widest of the selected codes that fit the drives and survive the most.
    fn best_code(&self, is_selected: impl Fn(&u8) -> bool) -> Option<(Geometry, NodeSurvival)> {
        let spread = self.spread();
        let codes = WIDTHS.filter(is_selected).filter_map(|width| {
            spread.positions_per_node(width)?;
            let code = self.geometry(width, None).ok()?;
            Some((code, spread.survival(width, code.parity().try_into().ok()?)))
        });
        codes.max_by_key(|(code, survival)| (*survival, code.drives()))
    }

    /// Names a code that provides parity or node tolerance that `after` lacks. It is narrower only if
    /// objects would otherwise be lost with a node.
    pub(crate) fn suggest_width(&self, after: &Summary) -> Option<String> {
        let [nodes, ..] = after.tolerance;
        let present = match (nodes.reads, nodes.writes) {
            (0, _) => NodeSurvival::Nothing,
            (_, 0) => NodeSurvival::Reads,
            _ => NodeSurvival::Writes,
        };
        let (code, survival) = self.best_code(|width| {
            *width > self.layout.width || (nodes.reads == 0 && *width < self.layout.width)
        })?;
        let problem = if after.geometry.parity() == 0 && code.parity() > 0 {
            "has no parity"
        } else if survival > present {
            "tolerates no node failure"
        } else {
            return None;
        };
        Some(format!(
            "this layout {problem}; to change that, pass --width {}",
            code.drives()
        ))
    }

    /// Returns a width that fits, if the present one does not.
    pub(crate) fn suggest_narrower(&self) -> Option<u8> {
        // If the configured parity is the obstacle, the next error gives that remedy.
        let widest = WIDTHS.rev().find(|width| {
            *width < self.layout.width && self.spread().positions_per_node(*width).is_some()
        })?;
        let best = self.best_code(|width| *width <= widest);
        best.map_or(Some(widest), |(code, _)| code.drives().try_into().ok())
    }

    /// Plans a decommission, given the drives and own width of each group. It changes to the width of
    /// the widest remaining group if the present one does not fit, or tolerates fewer failures.
    pub(crate) fn plan_decommission(
        &self,
        groups: &[(BTreeSet<DriveNumber>, u8)],
        describe: impl Fn(PreviewError) -> String,
    ) -> Result<Preview, String> {
        let remaining = self.remaining_drives();
        if remaining.is_empty() {
            return Err(
                "there is no other pool online to take the objects; add drives first".to_owned(),
            );
        }
        let own_width = groups
            .iter()
            .filter(|(drives, _)| drives.iter().any(|drive| remaining.contains_key(drive)))
            .map(|(_, width)| *width)
            .filter(|width| WIDTHS.contains(width) && usize::from(*width) <= remaining.len())
            .max()
            .filter(|width| *width != self.layout.width);
        let change_to = |width| {
            self.preview(Some(self.geometry(width, None)?))
                .map_err(&describe)
        };
        match self.preview(None) {
            Ok(kept) => {
                let code = own_width.and_then(|width| self.geometry(width, None).ok());
                let changed = match code.map(|code| self.preview(Some(code))) {
                    // The choice must not depend on a condition that passes.
                    Some(Err(error @ PreviewError::Layout(LayoutError::Arriving))) => {
                        return Err(describe(error));
                    }
                    result => result.and_then(Result::ok),
                };
                Ok(changed
                    .filter(|changed| strength(&changed.after) > strength(&kept.after))
                    .unwrap_or(kept))
            }
            Err(error @ PreviewError::Plan(PlanError::TooFewDrives)) => change_to(
                own_width
                    .or_else(|| self.suggest_narrower())
                    .ok_or_else(|| describe(error))?,
            ),
            Err(error) => Err(describe(error)),
        }
    }
}

/// Orders layouts by the zones, racks, nodes and drives that may fail, in that order of importance.
fn strength(summary: &Summary) -> impl Ord {
    let [nodes, racks, zones] = summary
        .tolerance
        .map(|level| (level.reads.min(level.writes), level.reads));
    let geometry = summary.geometry;
    let for_writes = (geometry.drives() - 1) / 2;
    (
        zones,
        racks,
        nodes,
        geometry.parity(),
        geometry.parity().min(for_writes),
    )
}

#[cfg(test)]
mod tests {
    use layout::DriveFacts;

    use super::*;

    /// Calls `check` for a layout whose first `drained` drives are to be emptied.
    fn with_planner<T>(
        width: u8,
        nodes: &[u64],
        drained: u16,
        check: impl FnOnce(WidthPlanner<'_>) -> T,
    ) -> T {
        let layout = &Layout::new(
            width,
            (width / 2).min(4),
            nodes.iter().copied().map(NodeId::new),
        );
        let configured = ConfiguredParity::default();
        let drive = DriveFacts {
            capacity: 1 << 30,
            ..DriveFacts::default()
        };
        let facts = &Facts {
            geometry: layout.classes(configured).standard,
            drives: vec![drive; nodes.len()],
            shard_bytes: vec![1000; 1024],
            record_bytes: 0,
            now_ms: 0,
        };
        let edits = Edits {
            drain: (0..drained).map(DriveNumber::new).collect(),
            ..Edits::default()
        };
        check(WidthPlanner {
            layout,
            facts,
            edits,
            configured,
        })
    }

    #[test]
    fn parity_is_the_configured_one_or_covers_a_node() {
        let resolve = |width, parity, configured: Option<u8>| {
            with_planner(4, &[1, 2, 3].repeat(5), 0, |mut planner| {
                planner.configured.standard = configured.map(Parity::from);
                planner
                    .resolve(width, parity)
                    .map(|code| code.map(|code| code.parity()))
            })
        };
        assert_eq!(resolve(Some(12), None, None), Ok(Some(4)));
        assert_eq!(resolve(Some(15), None, None), Ok(Some(5)));
        assert_eq!(resolve(Some(15), Some(3), None), Ok(Some(3)));
        assert_eq!(resolve(Some(15), None, Some(2)), Ok(Some(2)));
        assert_eq!(resolve(Some(4), Some(2), None), Ok(None));
        for (result, message) in [
            (resolve(Some(8), Some(3), Some(2)), "contradicts"),
            (resolve(Some(3), None, Some(2)), "too high"),
            (resolve(Some(1), None, None), "2 to 16"),
            (resolve(Some(6), Some(4), None), "half"),
            (resolve(Some(4), Some(1), None), "admin parity"),
            (resolve(None, Some(2), None), "admin parity"),
        ] {
            assert!(result.unwrap_err().contains(message), "{message}");
        }
    }

    #[test]
    fn another_width_is_suggested_only_for_missing_parity_or_node_tolerance() {
        let suggest = |width, nodes: &[u64]| {
            with_planner(width, nodes, 0, |planner| {
                planner.suggest_width(&planner.preview(None).unwrap().after)
            })
        };
        assert!(suggest(1, &[1; 4]).unwrap().ends_with("--width 4"));
        assert!(suggest(2, &[1, 1, 2, 3]).unwrap().ends_with("--width 3"));
        assert!(
            suggest(16, &[1, 2].repeat(16))
                .unwrap()
                .ends_with("--width 14")
        );
        assert_eq!(suggest(2, &[1; 4]), None);
        assert_eq!(suggest(3, &[1, 2, 3, 4]), None);
    }

    #[test]
    fn decommission_changes_the_width_only_if_it_does_not_fit_or_is_weaker() {
        let width_after = |width: u8, remaining: u16, own_width| {
            let (first, all) = (u16::from(width), u16::from(width) + remaining);
            let groups = [
                ((0..first).map(DriveNumber::new).collect(), width),
                ((first..all).map(DriveNumber::new).collect(), own_width),
            ];
            with_planner(width, &vec![1; all.into()], first, |planner| {
                let preview = planner.plan_decommission(&groups, |error| error.to_string());
                preview.ok().map(|preview| preview.after.geometry.drives())
            })
        };
        assert_eq!(width_after(4, 3, 3), Some(3));
        assert_eq!(width_after(4, 3, 1), Some(3));
        assert_eq!(width_after(2, 4, 4), Some(4));
        assert_eq!(width_after(4, 6, 3), Some(4));
        assert_eq!(width_after(9, 10, 10), Some(9));
        assert_eq!(width_after(4, 1, 1), None);
        assert_eq!(width_after(4, 0, 4), None);
    }
}
