//! Administers a running deployment: the admin routes that need the node ([`admin_backend`]),
//! operator commands ([`operator`]), and rolling updates ([`update`]).
//!
//! # Invariants
//!
//! - `admin-api` authorizes a request before it reaches [`admin_backend::ClusterAdmin`].
//! - An operator command must prove that it has the root credential or the cluster secret, and is
//!   audited before its response is sent.

pub mod admin_backend;
mod advisor;
pub mod backup;
mod layout_admin;
mod node_admin;
mod node_backlog;
pub mod operator;
pub mod operator_client;
pub mod setup_file;
mod speedtest;
pub mod update;
mod width_admin;
mod width_obstacles;
