//! The running node, on top of its drives (`node-drives`) and its peers (`node-join`).
//!
//! - [`startup`] joins the deployment and opens the store.
//! - [`local_node::LocalNode`] is the running node. The other modules are its S3 service, settings
//!   reload and background tasks.
//!
//! # Invariants
//!
//! - A single node runs the same code as a cluster, with an empty set of peers.
//! - Every request to a peer has a time limit.

pub mod argument_sync;
pub mod audit_history;
pub mod bucket_usage;
pub mod ca_rotation;
pub mod capacity;
mod drive_readings;
pub mod drive_space;
mod event_spool;
mod growth;
pub mod heal_jobs;
pub mod heal_request;
mod heal_status;
pub mod import;
pub mod initial_buckets;
pub mod internal;
mod job_report;
pub mod join_audit;
pub mod keyring;
pub mod layout_facts;
pub mod layout_planning;
pub mod local_node;
pub mod maintenance_context;
pub mod metrics_history;
pub mod metrics_sampler;
mod monitoring;
pub mod node_admin_client;
pub mod node_facts;
mod node_faults;
pub mod node_health;
mod node_queries;
pub mod parity_guard;
pub mod rate_limits;
pub mod rebuild;
pub mod registry_admin;
pub mod reloadable;
pub mod replicator;
pub mod reprotection;
mod root_client;
pub mod root_credential;
pub mod s3_service;
mod settings_check;
pub mod speed_tests;
pub mod startup;
pub mod status_log;
pub mod stored_parity;
pub mod streaming;
pub mod usage_samples;
