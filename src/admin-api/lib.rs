//! The MinIO-compatible admin API ([`AdminHandler`]) and the STS API ([`StsHandler`]).
//!
//! # Invariants
//!
//! - Every admin route requires a `Permit`, which only the `auth` crate can create.
//! - Users, policies and settings are stored only in the cluster state. A change is acknowledged
//!   once every live node has applied it.
//! - This crate does not access drives, objects or peers directly. The server provides them through
//!   the [`Deployment`] trait.
//!
//! # Example
//!
//! ```
//! use admin_api::AdminHandler;
//!
//! assert!(AdminHandler::handles_path("/minio/admin/v3/info"));
//! assert!(!AdminHandler::handles_path("/bucket/key"));
//! ```

mod account;
mod archive;
mod availability;
mod batch;
mod buckets;
mod certificate;
mod cluster_op;
mod config;
mod context;
mod damage;
mod delegation;
mod deployment;
mod diagnostic_op;
mod diagnostics;
mod export;
#[cfg(feature = "fuzz")]
pub mod fuzz;
mod groups;
mod handler;
mod heal;
mod health_info;
mod host_metrics;
mod http_client;
mod idp;
mod import;
mod info;
mod inspect;
mod keyed_semaphore;
mod ldap;
mod master_keys;
mod metrics;
mod node_ca;
mod oidc;
mod op;
mod plugin;
mod policies;
mod pools;
mod profile;
mod quota;
mod root;
mod self_service;
mod service;
mod service_accounts;
mod sessions;
mod settings;
mod speed_test;
mod streaming;
mod sts;
mod sts_request;
mod unsupported;
mod users;

pub use availability::{Availability, FaultTolerance, Tolerance};
pub use batch::notify_finished_jobs;
pub use certificate::ClientCertificate;
pub use context::ResponseBody;
pub use damage::{DamageControl, DamagedVersion};
pub use deployment::{
    AdminFuture, Deployment, Drive, DriveState, LockedKey, Node, NodeState, Pool, ReportedStatus,
    ServiceAction, UsageSnapshot,
};
pub use diagnostics::{Diagnostics, RecordsByDrive};
pub use handler::AdminHandler;
pub use heal::{HealJobError, HealReport, HealRequest, HealScope, HealState, HealedKey};
pub use host_metrics::{HostDriveMetrics, HostMemory, HostMetrics, HostMetricsByNode};
pub use http_client::{connect_to, port_of};
pub use ldap::{DistinguishedName, LdapConfig, LdapProvider, LdapSearch, LdapTransport};
pub use oidc::{OidcConfig, OidcProvider};
pub use plugin::{IdentityPlugin, PluginConfig};
pub use profile::{Profile, ProfileRequest};
pub use settings::{SUBSYSTEMS, SettingKey, Settings, Subsystem};
pub use speed_test::{DriveTestParams, ObjectTestParams, SpeedTestRequest};
pub use streaming::{StreamRequest, StreamingBody, TraceKind};
pub use sts::{IdentityProviders, SESSION_DURATION_RANGE, StsHandler};
