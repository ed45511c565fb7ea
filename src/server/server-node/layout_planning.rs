//! Plans changes of the layout from current measurements, and proposes them.

use cluster_state::{Command, ProposeError, State};
use futures_util::future::BoxFuture;
use layout::{Edits, Facts, Layout, LayoutError, PreviewError};
use tokio::task::{JoinError, spawn_blocking};

use crate::bucket_usage::UnknownSlotUsage;
use crate::layout_facts::{measure, observe};
use crate::local_node::LocalNode;

/// The reason why a change was not planned or applied.
#[derive(Debug, thiserror::Error)]
pub enum PlanningError {
    /// The slots cannot be measured now.
    #[error(transparent)]
    Usage(#[from] UnknownSlotUsage),
    /// There is no such plan.
    #[error(transparent)]
    Preview(#[from] PreviewError),
    /// The plan needs an operator's confirmation.
    #[error(
        "this plan lowers fault tolerance; review it with `sarsen admin layout plan`, and confirm \
         it by repeating the options with `sarsen admin layout apply --force`"
    )]
    LowersTolerance,
    /// The change was rejected, or not confirmed.
    #[error(transparent)]
    Propose(#[from] ProposeError),
    /// The planner's thread ended early.
    #[error(transparent)]
    Interrupted(#[from] JoinError),
}

/// Measures the layout in `state`, and calls `plan` on a blocking thread.
///
/// # Errors
///
/// Fails if the layout is unconfirmed after a restore, or the size of a slot is unknown.
pub async fn run_planner<T: Send + 'static>(
    node: &LocalNode,
    state: &State,
    plan: impl FnOnce(&Layout, &Facts) -> T + Send + 'static,
) -> Result<T, PlanningError> {
    let layout = state.layout.clone();
    if !layout.is_confirmed(state.generation) {
        return Err(PreviewError::Layout(LayoutError::Unconfirmed).into());
    }
    let facts = measure(node, &layout, observe(node, &layout)).await?;
    Ok(spawn_blocking(move || plan(&layout, &facts)).await?)
}

/// Plans `edits` and starts their moves, unless they lower fault tolerance.
///
/// # Errors
///
/// See [`PlanningError`].
pub fn apply_edits(node: &LocalNode, edits: Edits) -> BoxFuture<'_, Result<(), PlanningError>> {
    Box::pin(async move {
        let state = node.cluster_state.view();
        let preview = run_planner(node, &state, move |layout, facts| {
            layout.preview(&edits, facts)
        })
        .await??;
        if preview.lowers_tolerance() {
            return Err(PlanningError::LowersTolerance);
        }
        node.cluster_state
            .propose(Command::Layout(preview.change))
            .await?;
        tracing::info!(moves = preview.progress.moves, "applied a layout plan");
        Ok(())
    })
}
