//! Logs every panic, and stops the node after one in a background task.

use std::backtrace::{Backtrace, BacktraceStatus};
use std::sync::Arc;

use server_host::panics::is_in_background_task;
use server_host::shutdown::ServiceControl;
use server_host::tasks::fail_current_task;
use server_telemetry::log_writer::LogWriter;

/// Replaces the default hook, which writes to standard error and can therefore block.
pub(crate) fn install(control: Arc<ServiceControl>, log: Arc<LogWriter>) {
    std::panic::set_hook(Box::new(move |panic| {
        let message = panic.to_string().replace('\n', " ");
        // A client must not be able to stop the node through a task that its request started.
        if is_in_background_task() && iam::current_request_id().is_none() {
            fail_current_task(&control, &message);
        }
        let backtrace = Backtrace::capture();
        let is_captured = backtrace.status() == BacktraceStatus::Captured;
        let backtrace = is_captured.then(|| backtrace.to_string());
        tracing::error!(backtrace, "{message}");
        if tokio::task::try_id().is_none() {
            // The process may abort next.
            log.drain();
        }
    }));
}

#[cfg(test)]
mod tests {
    use futures_util::FutureExt;
    use server_host::panics::contain;
    use server_host::tasks::{Phase, TaskRegistry};

    use super::*;

    #[tokio::test]
    async fn panic_stops_the_node_unless_a_request_handler_catches_it() {
        let control = Arc::<ServiceControl>::default();
        let default_hook = std::panic::take_hook();
        install(Arc::clone(&control), Arc::default());
        let _ = tokio::spawn(contain(async { panic!("in a request") })).await;
        let after_request = control.wait_aborted().now_or_never();
        let _ = tokio::spawn(async { panic!("in a scan") }).await;
        let after_scan = control.wait_aborted().now_or_never();
        let control = Arc::<ServiceControl>::default();
        install(Arc::clone(&control), Arc::default());
        let tasks = TaskRegistry::new(&control);
        let work = tasks.until(Phase::Work);
        work.spawn_finite("import", async { panic!("in a pass") });
        let after_import = control.wait_aborted().await;
        std::panic::set_hook(default_hook);
        assert_eq!(after_request, None);
        assert!(after_scan.unwrap().ends_with("in a scan"));
        assert!(after_import.starts_with("the background task \"import\" panicked"));
    }
}
