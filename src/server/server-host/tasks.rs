//! Starts, supervises and stops the node's long-lived tasks.
//!
//! A node that continued without heal, lease renewal or event delivery would still look healthy.
//! So a task that panics or returns unexpectedly makes the process exit: its peers take over, and
//! the service manager restarts it. Periodic tasks wait with [`support::tick`].
//!
//! A task that lives only as long as a request, connection, target, identity provider or namespace
//! belongs to that object. So do those of Raft and gossip, which end when these are closed.

use std::pin::Pin;
use std::sync::Arc;

use parking_lot::Mutex;
use tokio::task::JoinSet;

use crate::panics::{current_task_name, with_task_name};
use crate::shutdown::ServiceControl;

/// The step of shutdown at which a task is cancelled, in order.
#[derive(Debug, Clone, Copy)]
pub enum Phase {
    /// Shutdown begins, and requests are still served.
    Drain,
    /// The requests have ended. The queues and the bootstrap files are flushed next.
    Work,
    /// Those are flushed. The audit records and the commit watermarks are flushed next.
    Maintenance,
    /// Everything is flushed. Gossip, Raft and the drives are closed next.
    Cluster,
    /// The process exits.
    Exit,
}

/// Owns the long-lived tasks. Dropping it cancels all that remain.
pub struct TaskRegistry {
    /// By [`Phase`].
    groups: [TaskGroup; Phase::Exit as usize + 1],
}

/// The tasks that are cancelled in one [`Phase`].
pub struct TaskGroup {
    running: Mutex<JoinSet<()>>,
    control: Arc<ServiceControl>,
}

impl TaskRegistry {
    /// Creates a registry whose failures abort the process through `control`.
    pub fn new(control: &Arc<ServiceControl>) -> Self {
        let groups = std::array::from_fn(|_| TaskGroup {
            running: Mutex::default(),
            control: Arc::clone(control),
        });
        Self { groups }
    }

    /// Returns the group of the tasks that run until `phase`.
    pub fn until(&self, phase: Phase) -> &TaskGroup {
        &self.groups[phase as usize]
    }

    /// Cancels the tasks of all phases up to `phase`, in order, and waits until they are dropped.
    pub async fn stop(&self, phase: Phase) {
        for group in &self.groups[..=phase as usize] {
            let mut running = std::mem::take(&mut *group.running.lock());
            running.shutdown().await;
        }
    }
}

impl TaskGroup {
    /// Starts a task that must not return.
    pub fn spawn(&self, name: &'static str, task: impl Future<Output = ()> + Send + 'static) {
        self.start(name, Box::pin(task), Some(Arc::clone(&self.control)));
    }

    /// Starts a task that may return, because its work is done or this node has none.
    pub fn spawn_finite(
        &self,
        name: &'static str,
        task: impl Future<Output = ()> + Send + 'static,
    ) {
        self.start(name, Box::pin(task), None);
    }

    // Not generic, so that tokio's task code is compiled once.
    fn start(
        &self,
        name: &'static str,
        task: Pin<Box<dyn Future<Output = ()> + Send>>,
        abort_on_return: Option<Arc<ServiceControl>>,
    ) {
        self.running.lock().spawn(with_task_name(name, async move {
            task.await;
            if let Some(control) = abort_on_return {
                fail_current_task(&control, "ended unexpectedly");
            }
        }));
    }
}

/// Logs that the calling task has failed, and aborts the process. The panic hook also calls this,
/// for registered tasks and for those that components start themselves.
///
/// `cause` completes a sentence about the task, such as "panicked at ...".
pub fn fail_current_task(control: &ServiceControl, cause: &str) {
    let task = current_task_name();
    control.abort(match task {
        Some(name) => format!("the background task \"{name}\" {cause}"),
        None => format!("a background task {cause}"),
    });
    tracing::error!(task, "stopping because a background task has failed");
}

#[cfg(test)]
mod tests {
    use std::future::pending;

    use tokio::sync::oneshot;
    use tokio::sync::oneshot::error::TryRecvError;

    use super::*;

    fn registry() -> (TaskRegistry, Arc<ServiceControl>) {
        let control = Arc::<ServiceControl>::default();
        (TaskRegistry::new(&control), control)
    }

    async fn abort_reason(control: &ServiceControl) -> Option<String> {
        tokio::select! {
            biased;
            reason = control.wait_aborted() => Some(reason),
            () = async {} => None,
        }
    }

    #[tokio::test]
    async fn stop_cancels_only_its_phase_and_earlier_ones() {
        let (tasks, control) = registry();
        let phases = [
            Phase::Drain,
            Phase::Work,
            Phase::Maintenance,
            Phase::Cluster,
            Phase::Exit,
        ];
        let mut receivers = phases.map(|phase| {
            let (held, receiver) = oneshot::channel::<()>();
            tasks.until(phase).spawn("holder", async move {
                let _held = held;
                pending::<()>().await;
            });
            receiver
        });
        let mut running = || {
            let receivers = receivers.each_mut();
            receivers.map(|receiver| receiver.try_recv() == Err(TryRecvError::Empty))
        };
        tasks.stop(Phase::Work).await;
        assert_eq!(running(), [false, false, true, true, true]);
        tasks.stop(Phase::Maintenance).await;
        assert_eq!(running(), [false, false, false, true, true]);
        tasks.stop(Phase::Cluster).await;
        assert_eq!(running(), [false, false, false, false, true]);
        drop(tasks);
        let [.., last] = receivers;
        assert!(last.await.is_err());
        assert_eq!(abort_reason(&control).await, None);
    }

    #[tokio::test]
    async fn unexpected_return_aborts_the_process_even_while_it_drains() {
        let (tasks, control) = registry();
        tasks.stop(Phase::Drain).await;
        tasks.until(Phase::Work).spawn("lease renewal", async {});
        let expected = "the background task \"lease renewal\" ended unexpectedly";
        assert_eq!(control.wait_aborted().await, expected);
    }

    #[tokio::test]
    async fn finite_task_may_return() {
        let (tasks, control) = registry();
        let group = tasks.until(Phase::Exit);
        let (done, finished) = oneshot::channel();
        group.spawn_finite("import", async move { done.send(()).unwrap() });
        finished.await.unwrap();
        assert_eq!(abort_reason(&control).await, None);
    }
}
