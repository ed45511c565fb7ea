//! Logs, traces, audit records, and the endpoints of metrics and health probes. [`delivery`] queues
//! records for webhooks and files.
//!
//! # Invariants
//!
//! - A slow subscriber or webhook never delays a request; it loses events instead.
//! - Credentials are redacted from traces and audit records.
//! - Probes and metrics read the node's state through [`router::MonitoredNode`].

pub mod broadcast;
pub mod delivery;
pub mod health;
pub mod log_buffer;
pub mod log_writer;
pub mod logging;
pub mod node_context;
pub mod request_log;
pub mod router;
pub mod self_check;
pub mod startup_gate;
pub mod storage_trace;
pub mod stream_request;
