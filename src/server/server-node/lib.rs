//! A node, from opening its drives to serving requests.
//!
//! - [`drives`] discovers, formats and reattaches the drives.
//! - [`cluster`] bootstraps or joins the deployment, and opens the cluster state and the store.
//! - [`local_node::LocalNode`] is the running node. The other modules are its S3 service, settings
//!   reload and background tasks.
//!
//! # Invariants
//!
//! - A single node runs the same code as a cluster, without a node admin client.
//! - Every request to a peer has a time limit.

pub mod bucket_usage;
pub mod ca_rotation;
pub mod cluster;
pub mod drive_space;
pub mod drives;
pub mod heal_jobs;
pub mod import;
mod job_report;
pub mod keyring;
pub mod layout_facts;
pub mod layout_planning;
pub mod local_node;
pub mod maintenance_context;
pub mod metrics_sampler;
pub mod node_admin_client;
pub mod node_facts;
mod node_faults;
pub mod node_health;
pub mod parity_guard;
pub mod rate_limits;
pub mod rebuild;
pub mod reloadable;
pub mod replicator;
pub mod reprotection;
pub mod root_credential;
pub mod s3_service;
pub mod secret_update;
pub mod status_log;
pub mod streaming;
