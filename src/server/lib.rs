//! The `sarsen` binary: reads the configuration, wires the other crates together, serves the S3 and
//! admin APIs, and shuts down gracefully.
//!
//! This is the only crate that depends on all others and, apart from `cli`, the only one that reads
//! flags and environment variables. It does not interpret S3 requests; that is left to the API
//! crates. Start reading at [`run`] and the `startup` module.

mod admin_backend;
mod admin_router;
mod admission;
mod allocator;
mod audit;
mod banner;
#[cfg(test)]
mod bit_flip_tests;
mod broadcast;
mod bucket_usage;
mod client_load;
mod cluster;
mod commands;
mod config;
mod cors;
mod data_loss;
mod degraded;
mod discovery;
mod drive_handle;
mod fault_tolerance;
#[cfg(test)]
mod fixture;
mod fs_check;
mod heal_jobs;
mod health;
mod host;
mod initial_buckets;
mod key_servers;
mod keyring;
mod layout;
mod listen;
mod local_node;
mod log_buffer;
mod maintenance_context;
mod metrics;
mod node_admin;
mod node_admin_client;
mod node_ca;
mod offline_drive;
mod outbox;
mod pool_admin;
mod profile;
mod proxies;
mod reattach;
mod rebalance;
mod rebuild;
mod recovery;
mod reloadable;
mod request_log;
mod rolling_restart;
mod root_credential;
mod root_key;
mod router;
mod s3_service;
mod shutdown;
mod speedtest;
mod started_node;
mod startup;
mod startup_gate;
mod state_init;
mod status_log;
mod storage_trace;
mod store_setup;
mod streaming;
mod telemetry;
mod tls;

pub use allocator::ZeroizingAllocator;
pub use cluster::ClusterError;
pub use commands::{CommandError, run};
pub use config::{
    AcmeConfig, Address, Banner, CertificateFiles, CertsCommand, Command, Config, CorsOrigins,
    Credential, Endpoint, Environment, Error as ConfigError, IdentityConfig, KmsConfig, Limits,
    LogFormat, LossConsent, MetricsAccess, NodeAddress, Output, Pool, PoolAction,
    ProcessEnvironment, RecoveryMode, RemoteNode, Scheme, Secret, SecretBytes, StartupEnv, Tls,
    TrustConfig, Webhook, Webhooks, find_local_node, read,
};
pub use discovery::{DiscoveryError, MissingKey, SecretError};
pub use listen::BindError;
pub use node_admin::NodeAdminError;
pub use proxies::TrustedProxies;
pub use recovery::RecoverError;
pub use startup::Error as StartError;
pub use state_init::StateInitError;
pub use telemetry::Error as TelemetryError;
pub use tls::Error as TlsError;
