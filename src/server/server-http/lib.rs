//! The HTTP server on the S3 port: listeners, TLS, timeouts and admission control.
//!
//! Requests go to a [`listen::Service`]. Other protocols on the same port, such as node RPC, go to
//! a [`listen::AlpnHandler`].
//!
//! # Invariants
//!
//! - Connections, concurrent requests and the memory of unauthenticated requests are bounded.
//! - A panic in a request handler does not stop the server.
//! - Forwarding headers are accepted only from trusted proxies.

pub mod client_load;
pub mod console_counters;
pub mod cors;
pub mod counters;
pub mod listen;
pub mod proxies;
pub mod tls;
pub mod website;
