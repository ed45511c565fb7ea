//! The MinIO-compatible admin API ([`AdminHandler`]) and the STS API ([`StsHandler`]).
//!
//! # Invariants
//!
//! - Every admin route requires a `Permit`, which only the `auth` crate can create.
//! - Users, policies and settings are stored only in the cluster state. A change is acknowledged
//!   once every live node has applied it.
//! - This crate does not access drives, objects or peers directly. It routes and authorizes each
//!   [`NodeOp`], and passes it to [`Deployment::handle`].
//!
//! # Examples
//!
//! ```
//! use admin_api::AdminHandler;
//!
//! assert!(AdminHandler::handles_path("/minio/admin/v3/info"));
//! assert!(!AdminHandler::handles_path("/bucket/key"));
//! ```

pub mod archive;
mod buckets;
mod cluster;
mod config;
mod context;
#[cfg(feature = "fuzz")]
pub mod fuzz;
mod iam;
mod keyed_semaphore;
mod kms;
mod node_op;
mod outbound;
mod providers;
mod request;
pub mod response;
mod router;
mod sts;
mod unsupported;

pub use context::AdminContext;
pub use context::deployment::Deployment;
pub use context::response_keys::ResponseKeys;
pub use iam::account::{acl_access, describe_account, public_access};
pub use iam::users::check_credential;
pub use kms::batch::{batch_job_metrics, notify_finished_jobs};
pub use kms::master_keys::cached_kms_status;
pub use node_op::NodeOp;
pub use node_op::damage::{DamageFilter, DamageOp, DamageTarget};
pub use node_op::diagnostics::{DiagnosticOp, InspectTarget, NodeNames};
pub use node_op::events::BacklogOp;
pub use node_op::heal::{
    HealJobError, HealOp, HealReport, HealRequest, HealScope, HealState, HealedKey,
};
pub use node_op::import::ImportOp;
pub use node_op::layout::LayoutOp;
pub use node_op::metrics::{MetricsRequest, metric_kinds};
pub use node_op::monitoring::{AssumedFailures, FaultMapRequest, HistoryRequest};
pub use node_op::speed_test::{DriveTestParams, ObjectTestParams, SpeedTestRequest};
pub use node_op::trace::{StreamRequest, TraceKind};
pub use node_op::update::{
    ReleaseSource, RolloutAction, RolloutOptions, ServiceReply, UpdateOp, UpdateReply,
};
pub use providers::IdentityProviders;
pub use providers::ldap::LdapProvider;
pub use providers::oidc::OidcProvider;
pub use providers::oidc::code_flow::{AuthorizationRequest, OidcTokens, encode_form};
pub use providers::plugin::IdentityPlugin;
pub use providers::throttle::{LoginAttempt, LoginThrottle};
pub use request::invalid_argument;
pub use response::{ResponseBody, map_propose_error};
pub use router::AdminHandler;
pub use sts::StsHandler;
