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
//! # Examples
//!
//! ```
//! use admin_api::AdminHandler;
//!
//! assert!(AdminHandler::handles_path("/minio/admin/v3/info"));
//! assert!(!AdminHandler::handles_path("/bucket/key"));
//! ```

mod archive;
mod buckets;
mod cluster;
mod config;
mod context;
mod deployment;
mod diagnostics;
#[cfg(feature = "fuzz")]
pub mod fuzz;
mod iam;
mod keyed_semaphore;
mod kms;
mod outbound;
mod providers;
mod request;
mod response;
mod router;
mod sts;
mod unsupported;

pub use admin_types::info::{FaultTolerance, Tolerance};
pub use deployment::availability::Availability;
pub use deployment::damage::{DamageControl, DamagedVersion};
pub use deployment::diagnostics::{
    Diagnostics, DriveTestParams, ObjectTestParams, Profile, ProfileRequest, RecordsByDrive,
    SpeedTestRequest, StreamRequest, TraceKind,
};
pub use deployment::events::EventControl;
pub use deployment::heal::{
    HealJobError, HealReport, HealRequest, HealScope, HealState, HealedKey,
};
pub use deployment::host_metrics::{HostDriveMetrics, HostMemory, HostMetrics, HostMetricsByNode};
pub use deployment::lifecycle_preview::LifecyclePreview;
pub use deployment::monitoring::{
    AssumedFailures, ByNode, MetricsSample, Monitoring, SamplesByNode,
};
pub use deployment::rollout::{ReleaseSource, RolloutAction, RolloutControl, RolloutOptions};
pub use deployment::{
    AbandonPlan, AdminFuture, Deployment, Drive, DriveState, LockedKey, Node, NodeState, Pool,
    ReportedStatus, ServiceAction, UsageSnapshot,
};
pub use kms::batch::notify_finished_jobs;
pub use providers::IdentityProviders;
pub use providers::certificate::ClientCertificate;
pub use providers::ldap::LdapProvider;
pub use providers::oidc::OidcProvider;
pub use providers::oidc::code_flow::{AuthorizationRequest, OidcTokens, encode_form};
pub use providers::plugin::IdentityPlugin;
pub use providers::throttle::{LoginAttempt, LoginThrottle};
pub use response::streaming::StreamingBody;
pub use response::{ResponseBody, map_propose_error};
pub use router::AdminHandler;
pub use sts::StsHandler;
