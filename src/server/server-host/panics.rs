//! Distinguishes a panic that fails one request from one that leaves the node half working.

use std::future::Future;

tokio::task_local! {
    /// Set while a future runs whose caller catches and reports panics.
    static IS_CONTAINED: ();
    /// Set in the tasks of the registry, so that a failure can be attributed.
    static TASK_NAME: &'static str;
}

pub(crate) fn with_task_name<F: Future>(
    name: &'static str,
    task: F,
) -> impl Future<Output = F::Output> {
    TASK_NAME.scope(name, task)
}

pub(crate) fn current_task_name() -> Option<&'static str> {
    TASK_NAME.try_with(|name| *name).ok()
}

/// Runs a future whose panics the caller catches, so that they need not stop the process.
pub fn contain<F: Future>(future: F) -> impl Future<Output = F::Output> {
    IS_CONTAINED.scope((), future)
}

/// Whether a panic here would end a task unnoticed. Threads outside the runtime handle their own.
pub fn is_in_background_task() -> bool {
    tokio::task::try_id().is_some() && IS_CONTAINED.try_with(|()| ()).is_err()
}
