//! Executes administrative operations on the deployment, for the admin API and for operator
//! commands.
//!
//! # Invariants
//!
//! - `admin-api` authorizes a request before it reaches [`admin_backend::ClusterAdmin`].
//! - An operator command must prove that it has the root credential or the cluster secret, and is
//!   audited before its response is sent.
//!
//! # Example
//!
//! ```no_run
//! use std::sync::Arc;
//!
//! use server_admin::admin_backend::ClusterAdmin;
//! use server_config::Config;
//! use server_node::local_node::LocalNode;
//! use server_update::Updater;
//!
//! fn single_node_backend(
//!     config: &Config,
//!     node: &Arc<LocalNode>,
//!     updater: &Arc<Updater>,
//! ) -> impl admin_api::Deployment {
//!     ClusterAdmin::new(config, node, updater, None)
//! }
//! ```

pub mod admin_backend;
pub mod backup;
mod node_admin;
pub mod operator;
mod pool_admin;
mod speedtest;
