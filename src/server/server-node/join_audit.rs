//! Connects join handshakes to the audit log and the throttle for failed authentications.

use std::net::IpAddr;
use std::sync::Arc;
use std::time::Duration;

use futures_util::future::BoxFuture;
use node_join::{JoinCaller, JoinMonitor};
use parking_lot::Mutex;
use rpc::JoinError;
use serde_json::json;
use server_telemetry::request_log::audit::AuditEvent;
use server_telemetry::request_log::{AuthFailures, RequestSinks};
use tokio::sync::mpsc;

/// Audit records that can wait for the end of this node's startup.
const PENDING_RECORDS_MAX: usize = 1024;
/// The longest delay of a join handshake after authentication failures. A joining node waits three
/// seconds.
const JOIN_DELAY_MAX: Duration = Duration::from_secs(1);

/// Queues the records of join requests, including those before the audit log is open.
pub struct JoinAudit {
    auth_failures: Arc<AuthFailures>,
    sender: mpsc::Sender<AuditEvent>,
    receiver: Mutex<Option<mpsc::Receiver<AuditEvent>>>,
}

impl JoinAudit {
    /// Creates an empty queue. Failed handshakes are counted in `auth_failures`.
    pub fn new(auth_failures: &Arc<AuthFailures>) -> Arc<Self> {
        let (sender, receiver) = mpsc::channel(PENDING_RECORDS_MAX);
        Arc::new(Self {
            auth_failures: Arc::clone(auth_failures),
            sender,
            receiver: Mutex::new(Some(receiver)),
        })
    }

    /// Writes the records to the audit log. The first call never returns.
    pub fn forward_to(self: Arc<Self>, sinks: Arc<RequestSinks>) -> BoxFuture<'static, ()> {
        Box::pin(async move {
            let Some(mut receiver) = self.receiver.lock().take() else {
                return;
            };
            while let Some(event) = receiver.recv().await {
                sinks.audit.record_event(&event);
            }
        })
    }
}

impl JoinMonitor for JoinAudit {
    fn delay_handshake(&self, from: IpAddr) -> BoxFuture<'_, ()> {
        Box::pin(self.auth_failures.delay_handshake(from, JOIN_DELAY_MAX))
    }

    fn record_failure(&self, from: IpAddr, error: &JoinError) {
        self.auth_failures
            .record_handshake(from, "JoinHandshake", error);
    }

    fn audit(&self, name: &'static str, caller: &JoinCaller, node: &str, error: Option<String>) {
        let tags = json!({ "node": node });
        let event = AuditEvent::new(name, &caller.ip, &caller.key, tags, error);
        if self.sender.try_send(event).is_err() {
            tracing::error!(
                event = name,
                node,
                "dropped an audit record: the queue is full"
            );
        }
    }
}
