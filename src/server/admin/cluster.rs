//! The handlers of the admin routes that need the running node.
//!
//! `admin-api` routes and authorizes each request. Every handler takes its [`AdminContext`], which
//! holds the `Permit` and cannot be created in this crate.

mod advisor;
mod damage;
mod diagnostics;
mod drive_groups;
mod events;
mod fault_map;
mod heal;
mod health_info;
mod history;
mod info;
mod jobs;
mod layouts;
mod lifecycle_preview;
mod metrics;
mod node_ca;
mod parity;
mod providers;
mod public_buckets;
mod secret;
mod service;
mod status;

use std::collections::{BTreeMap, BTreeSet};
use std::net::SocketAddr;
use std::sync::Arc;
use std::time::{Duration, Instant};

use admin_api::response::AdminResponse;
use admin_api::{AdminContext, Deployment, NodeOp, StreamRequest};
use auth::Session;
use bytes::Bytes;
use futures_util::future::{BoxFuture, FutureExt, join_all};
use proto::{Method, admin as pb};
use s3_types::{ErrorCode, S3Error};
use serde::de::DeserializeOwned;
use server_config::Config;
use server_host::interfaces;
use server_host::metrics::HostMetrics;
use server_node::local_node::LocalNode;
use server_node::streaming::stream_events;
use server_telemetry::delivery::Outboxes;
use settings::Settings;
use tokio::sync::{Mutex, mpsc};
use types::NodeId;

use crate::node_admin::from_document;
use crate::update::Updater;

/// Timeout for the host metrics of a peer.
const HOST_METRICS_TIMEOUT: Duration = Duration::from_secs(10);

/// The result of each node, by address.
type ByNode<T> = BTreeMap<String, Result<T, String>>;

/// The backend of the admin API, which gathers data from all nodes.
pub struct ClusterAdmin {
    node: Arc<LocalNode>,
    updater: Arc<Updater>,
    /// The startup configuration, without runtime settings.
    config: Config,
    started: Instant,
    /// Allows one speed test at a time, since concurrent ones would distort each other.
    speed_test_lock: Arc<Mutex<()>>,
    public_buckets: Arc<Mutex<public_buckets::PublicBucketCache>>,
}

impl ClusterAdmin {
    /// Creates the backend.
    pub fn new(config: &Config, node: &Arc<LocalNode>, updater: &Arc<Updater>) -> Self {
        Self {
            node: Arc::clone(node),
            updater: Arc::clone(updater),
            config: config.clone(),
            started: Instant::now(),
            speed_test_lock: Arc::default(),
            public_buckets: Arc::default(),
        }
    }

    /// Returns every `host:port` that is known to reach a node of this deployment.
    fn known_endpoints(&self) -> Vec<String> {
        let mut endpoints: Vec<String> = self.node.topology.addresses().into_values().collect();
        for address in &self.node.listening {
            let all = address.ip().is_unspecified().then(interfaces);
            let ips = all.into_iter().flatten().chain([address.ip()]);
            endpoints.extend(ips.map(|ip| SocketAddr::new(ip, address.port()).to_string()));
        }
        endpoints
    }

    /// Streams events from all nodes as JSON lines, until the receiver is dropped or this node
    /// stops.
    pub fn subscribe(&self, filter: &StreamRequest) -> mpsc::Receiver<Bytes> {
        let node = &self.node;
        let peers = &node.admin_client;
        stream_events(
            filter,
            &node.sources,
            peers,
            &self.addresses(),
            &node.draining,
        )
    }

    /// Sends a request to all live peers. A single node has none.
    async fn broadcast<M: Method<pb::Request> + Clone>(
        &self,
        request: M,
    ) -> Vec<(NodeId, Result<M::Response, String>)> {
        self.node.admin_client.broadcast(request).await
    }

    /// Collects a document from each peer, and adds `local` for this node.
    async fn collect<M, T>(&self, request: M, timeout: Duration, local: T) -> ByNode<T>
    where
        M: Method<pb::Request, Response = pb::JsonDocument> + Copy,
        T: DeserializeOwned,
    {
        let known = self.addresses();
        let unreachable = |address| (address, Err("node is unreachable".to_owned()));
        let mut documents: ByNode<T> = known.values().cloned().map(unreachable).collect();
        documents.insert(self.address(self.node.topology.node_id), Ok(local));
        let client = &self.node.admin_client;
        let calls = client
            .live_peers()
            .filter(|peer| known.contains_key(&peer.node))
            .map(|peer| async move {
                let response = client.call_with_timeout(peer.node, request, timeout).await;
                (self.address(peer.node), response.and_then(from_document))
            });
        documents.extend(join_all(calls).await);
        documents
    }

    async fn host_metrics(&self) -> ByNode<HostMetrics> {
        let local = self.node.host_metrics().await;
        self.collect(pb::HostMetricsRequest {}, HOST_METRICS_TIMEOUT, local)
            .await
    }
}

impl Deployment for ClusterAdmin {
    fn handle(
        self: Arc<Self>,
        op: NodeOp,
        ctx: &AdminContext,
    ) -> BoxFuture<'_, Result<AdminResponse, S3Error>> {
        Box::pin(async move { dispatch(op, &self, ctx).await })
    }

    fn sessions(&self, only: Option<String>) -> BoxFuture<'_, BTreeMap<String, Session>> {
        let node = &self.node;
        Box::pin(async move {
            let peers = node.admin_client.live_peers();
            let mut live: Vec<_> = peers.map(|member| member.node).collect();
            live.push(node.topology.node_id);
            let all = live
                .into_iter()
                .map(|target| list_sessions(target, only.as_deref(), node));
            let all = join_all(all).await;
            all.into_iter()
                .flatten()
                .map(|session| (session.access_key.clone(), session))
                .collect()
        })
    }

    fn sync_leaseholders(&self) -> BoxFuture<'_, Result<(), String>> {
        let node = &self.node;
        Box::pin(async move {
            let result = maintenance::sync_leaseholders(&node.cluster_state, &node.store).await;
            result.map_err(|error| error.to_string())
        })
    }

    fn validate_settings(&self, settings: &Settings) -> Result<(), String> {
        let checked = self.config.validate_settings(settings);
        let Config {
            parity,
            webhooks: all,
            ..
        } = checked.map_err(|error| error.to_string())?;
        let parity = self.node.effective_parity(parity, Some(settings));
        // A parity that is already in effect must not block changes to other settings.
        if parity != self.node.store.parity() {
            let layout = &self.node.cluster_state.view().layout;
            let standard = parity.standard.or(Some(layout.parity.into()));
            placement::StorageClasses::new(layout.width.into(), standard, parity.reduced)
                .map_err(|error| error.to_string())?;
        }
        all.audit.iter().chain(&all.log).try_for_each(|webhook| {
            Outboxes::check(webhook, &all.ca_paths)
                .map_err(|error| format!("{}: {error}", webhook.name))
        })
    }

    fn tolerance_loss(&self, settings: &Settings) -> Option<String> {
        let configured = self.config.with_settings(settings).ok()?.parity;
        let effective = self.node.effective_parity(configured, Some(settings));
        parity::describe_loss(&self.node, effective)
    }

    fn probe_providers(&self, old: &Settings, new: &Settings) -> BoxFuture<'_, Result<(), String>> {
        let old = self
            .config
            .with_settings(old)
            .unwrap_or_else(|_| self.config.clone());
        let new = self
            .config
            .with_settings(new)
            .map_err(|error| error.to_string());
        let nodes = self.known_endpoints();
        let state = self.node.cluster_state.view();
        Box::pin(async move {
            let new = new?;
            providers::reject_self_references(&old, &new, &nodes).await?;
            events::check_changed_targets(&old, &new, &state).await?;
            providers::probe(old.identity, new.identity).await
        })
    }

    fn env_override(&self, name: &str) -> Option<(String, String)> {
        let setting = self.config.env_override(name)?;
        Some((setting.name, setting.value))
    }

    fn env_targets(&self, name: &str) -> BTreeSet<String> {
        self.config.env_targets(name)
    }
}

/// Each handler is boxed, so that the compiler does not merge them all into one function.
async fn dispatch(
    op: NodeOp,
    admin: &Arc<ClusterAdmin>,
    ctx: &AdminContext,
) -> Result<AdminResponse, S3Error> {
    match op {
        NodeOp::AccountInfo => info::account_info(admin, ctx).boxed().await,
        NodeOp::Advisor => advisor::handle(admin, ctx).boxed().await,
        NodeOp::ServerInfo => info::info(admin, ctx).boxed().await,
        NodeOp::StorageInfo => info::storage_info(admin, ctx),
        NodeOp::DataUsage => info::data_usage(admin, ctx).boxed().await,
        NodeOp::GetQuota { name, with_usage } => {
            info::bucket_quota(&name, with_usage, admin, ctx)
                .boxed()
                .await
        }
        NodeOp::DryRunLifecycle(bucket, marker, days_ahead) => {
            lifecycle_preview::dry_run(bucket, marker, days_ahead, admin, ctx)
                .boxed()
                .await
        }
        NodeOp::EventStatus(bucket) => events::status(bucket, admin, ctx).boxed().await,
        NodeOp::EventBacklog(op) => events::manage_backlog(op, admin, ctx).boxed().await,
        NodeOp::Diagnostic(op) => diagnostics::handle(op, admin, ctx).boxed().await,
        NodeOp::Heal(route) => heal::heal(route, admin, ctx).boxed().await,
        NodeOp::Damage(op) => damage::handle(op, admin, ctx).boxed().await,
        NodeOp::BackgroundHealStatus => heal::background_status(admin, ctx).boxed().await,
        NodeOp::Service(action, reply, options) => {
            service::control(action, reply, options, admin, ctx)
                .boxed()
                .await
        }
        NodeOp::Update(op) => service::update(op, admin, ctx).boxed().await,
        NodeOp::ForceUnlock(paths) => service::force_unlock(&paths, admin, ctx).boxed().await,
        NodeOp::TopLocks(count_max) => service::top_locks(count_max, admin, ctx).boxed().await,
        NodeOp::Layout(op) => layouts::handle(op, admin, ctx).boxed().await,
        NodeOp::Import(op) => {
            let import = admin.node.import.get();
            let import = import.ok_or(ErrorCode::ServiceUnavailable)?;
            import.handle(op, ctx).await
        }
        NodeOp::ParityStatus => parity::status(&admin.node),
        NodeOp::ApplyParity { dry_run: true, .. } => {
            parity::preview(&admin.node, ctx).boxed().await
        }
        NodeOp::ApplyParity { force, .. } => parity::apply(force, &admin.node, ctx).boxed().await,
        NodeOp::ListPools => drive_groups::list(admin, ctx),
        NodeOp::PoolStatus(name) => drive_groups::status(&name, admin, ctx),
        NodeOp::Decommission(names, true) => {
            drive_groups::decommission(&names, admin, ctx).boxed().await
        }
        NodeOp::Decommission(names, false) => {
            drive_groups::cancel_decommission(&names, admin, ctx)
                .boxed()
                .await
        }
        NodeOp::StartRebalance => drive_groups::start_rebalance(admin, ctx).boxed().await,
        NodeOp::RebalanceStatus => drive_groups::rebalance_status(admin, ctx),
        NodeOp::StopRebalance => drive_groups::stop_rebalance(ctx).boxed().await,
        NodeOp::RotateNodeCa { revoke_sessions } => {
            node_ca::rotate(revoke_sessions, admin, ctx).boxed().await
        }
        NodeOp::NodeCaStatus => node_ca::status(admin, ctx),
        NodeOp::RotateSecret => secret::rotate(admin, ctx).boxed().await,
        NodeOp::SecretStatus => secret::status(admin, ctx).boxed().await,
        NodeOp::FaultMap(request) => fault_map::handle(request, admin, ctx).boxed().await,
        NodeOp::MetricsHistory(request) => history::metrics(request, admin, ctx).boxed().await,
        NodeOp::ListJobs => jobs::list(admin, ctx).boxed().await,
        NodeOp::ControlJobs => jobs::control(ctx).boxed().await,
        NodeOp::TopTenants(scope) => history::top_tenants(scope, admin, ctx).boxed().await,
    }
}

/// Lists one node's sessions. If a request fails, returns the pages received so far.
async fn list_sessions(target: NodeId, only: Option<&str>, node: &LocalNode) -> Vec<Session> {
    let mut all: Vec<Session> = Vec::new();
    loop {
        let after = all
            .last()
            .map_or_else(String::new, |last| last.access_key.clone());
        let page = if target == node.topology.node_id {
            node.sessions(&after, only)
        } else {
            let only = only.map(str::to_owned);
            let request = pb::SessionsRequest { after, only };
            let response = node.admin_client.call(target, request).await;
            response.and_then(from_document).unwrap_or_default()
        };
        if page.is_empty() {
            return all;
        }
        all.extend(page);
    }
}
