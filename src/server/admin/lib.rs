//! Administers a running deployment: the MinIO-compatible admin API ([`AdminHandler`]), operator
//! commands ([`operator`]), and rolling updates ([`update`]).
//!
//! Each row of [`admin_types::routes`] implements `Handler` in the module of its subject.
//!
//! # Invariants
//!
//! - A handler runs only with a `Permit`, which only the `auth` crate can create.
//! - Users, policies and settings are stored only in the cluster state. A change is acknowledged
//!   once every live node has applied it.
//! - An operator command must prove that it has the root credential or the cluster secret, and is
//!   audited before its response is sent.

#![allow(
    refining_impl_trait_internal,
    reason = "each handler names the type of its reply"
)]

mod advisor;
mod archive;
pub mod backup;
mod buckets;
mod cluster;
mod config;
mod context;
mod diagnostics;
mod events;
#[cfg(feature = "fuzz")]
pub mod fuzz;
mod handler;
mod heal;
mod iam;
mod import;
mod jobs;
mod kms;
mod layout;
mod level_9;
mod node_admin;
mod node_ca;
pub mod operator;
pub mod operator_client;
mod replication;
mod request;
mod response;
mod router;
mod secret;
mod service;
pub mod setup_file;
mod status;
mod unsupported;
pub mod update;

pub use self::cluster::ClusterAdmin;
pub use self::response::ResponseBody;
pub use self::router::AdminHandler;
