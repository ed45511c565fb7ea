//! Builds the HTTP service from the settings, and again whenever they change.

use std::future::pending;
use std::sync::Arc;

use admin::{AdminHandler, ClusterAdmin};
use bulk::BulkService;
use cluster_state::ClusterState;
use maintenance::MaintenanceConfig;
use server_config::{Config, IdentityConfig};
use server_host::certs::trust::client_config;
use server_host::memory_max;
use server_host::tasks::TaskGroup;
use server_http::cors::Cors;
use server_http::counters::Metrics;
use server_node::local_node::LocalNode;
use server_node::reloadable::Reloadable;
use server_node::s3_service::{S3Service, default_request_slots, s3_handler_config};
use server_telemetry::request_log::RequestLogger;
use server_telemetry::router::Router;
use server_telemetry::stream_request::StreamRequest;
use sts::{IdentityPlugin, IdentityProviders, LdapProvider, OidcProvider, StsHandler};
use tokio::runtime::Handle;
use tokio::sync::watch;

use crate::admin_router::{AdminRouter, bucket_cors_rules};

pub(super) type ApiStack = Cors<AdminRouter<Router<LocalNode, S3Service>>>;

/// The components behind the admin API, the health probes, the metrics and S3.
pub(super) struct ApiBuilder {
    node: Arc<LocalNode>,
    backend: Arc<ClusterAdmin>,
    bulk: Arc<BulkService>,
    metrics: Arc<Metrics>,
    /// The number of concurrent S3 requests, unless a setting limits them.
    default_slots: usize,
    /// The LDAP client of the current settings.
    ldap: watch::Sender<Option<Arc<LdapProvider>>>,
}

impl ApiBuilder {
    pub(super) fn new(
        node: &Arc<LocalNode>,
        backend: &Arc<ClusterAdmin>,
        bulk: &Arc<BulkService>,
        metrics: &Arc<Metrics>,
    ) -> Self {
        let workers = Handle::current().metrics().num_workers();
        Self {
            node: Arc::clone(node),
            backend: Arc::clone(backend),
            bulk: Arc::clone(bulk),
            metrics: Arc::clone(metrics),
            default_slots: default_request_slots(memory_max(), workers),
            ldap: watch::Sender::new(None),
        }
    }

    /// Applies the runtime settings, and returns the service that follows them.
    pub(super) fn start(
        self,
        config: &Config,
        schedules: watch::Sender<MaintenanceConfig>,
        tasks: &TaskGroup,
    ) -> RequestLogger<Arc<Reloadable<ApiStack>>> {
        let node = Arc::clone(&self.node);
        let ldap = self.ldap.subscribe();
        let reloadable = Reloadable::new(config.clone(), &node.cluster_state, move |config| {
            schedules.send_replace(config.maintenance);
            apply_settings(&self.node, config);
            self.build(config)
        });
        tasks.spawn("settings", Arc::clone(&reloadable).watch_settings());
        tasks.spawn(
            "LDAP sync",
            sync_ldap(ldap, Arc::clone(&node.cluster_state)),
        );
        let sinks = Arc::clone(&node.sources.sinks);
        RequestLogger::new(config.trust.proxies.clone(), reloadable, sinks)
    }

    fn build(&self, config: &Config) -> ApiStack {
        let node = &self.node;
        let ldap = ldap_provider(&config.identity);
        self.ldap.send_replace(ldap.clone());
        let admin = AdminHandler::new(&self.backend, &self.bulk, ldap.clone());
        let sts = StsHandler::new(
            Arc::clone(&node.iam),
            Arc::clone(&node.cluster_state),
            config.limits.session_duration,
            identity_providers(&config.identity, ldap),
        );
        let events = Arc::clone(&self.backend);
        let s3 = S3Service::new(
            s3_api::S3HandlerConfig {
                subscribe: Box::new(move |filter| events.subscribe(&StreamRequest::Listen(filter))),
                ..s3_handler_config(node, config)
            },
            Arc::clone(&self.metrics),
            self.default_slots,
            &config.limits,
            node.control.frozen(),
        );
        let metrics = Arc::clone(&self.metrics);
        let router = Router::new(Arc::clone(node), metrics, config.metrics, s3);
        Cors {
            origins: config.cors_origins.clone(),
            bucket_rules: bucket_cors_rules(config, &node.cluster_state),
            preflights: self.metrics.preflights.clone(),
            inner: AdminRouter::new(admin, sts, router),
        }
    }
}

/// Passes changed settings to the components that are not rebuilt.
fn apply_settings(node: &LocalNode, config: &Config) {
    node.cluster_state.set_limits(config.state_limits);
    node.usage_history.set_enabled(config.records_usage);
    node.cluster_state
        .set_reserved_buckets(config.website.aliased_buckets());
    node.iam.set_root_disabled(config.trust.root_disabled);
    node.iam.set_guardrails(config.trust.guardrails);
    let parity = node.effective_parity(config.parity, None);
    node.store.set_parity(parity);
    node.sources.configure(&node.store, config);
}

/// Creates the LDAP client, if one is configured.
fn ldap_provider(providers: &IdentityConfig) -> Option<Arc<LdapProvider>> {
    let ldap = providers.ldap.clone()?;
    let tls = client_config(&providers.ca_paths);
    Some(Arc::new(LdapProvider::new(ldap, tls)))
}

/// Syncs the LDAP users through the newest client, while there is one. Never returns.
async fn sync_ldap(
    mut clients: watch::Receiver<Option<Arc<LdapProvider>>>,
    cluster_state: Arc<ClusterState>,
) {
    loop {
        let client = clients.borrow_and_update().clone();
        let sync = async {
            match client {
                Some(client) => client.run_sync(Arc::clone(&cluster_state)).await,
                None => pending().await,
            }
        };
        tokio::select! {
            () = sync => return,
            Ok(()) = clients.changed() => {}
        }
    }
}

/// Collects the configured external identity providers.
fn identity_providers(
    providers: &IdentityConfig,
    ldap: Option<Arc<LdapProvider>>,
) -> IdentityProviders {
    let certificates = !providers.client_ca_paths.is_empty();
    if providers.oidc.is_empty() && providers.plugin.is_none() {
        return IdentityProviders {
            ldap,
            certificates,
            ..IdentityProviders::default()
        };
    }
    let tls = client_config(&providers.ca_paths);
    let openid = providers.oidc.iter();
    let openid = openid.map(|provider| OidcProvider::new(provider.clone(), tls.clone()));
    let plugin = providers.plugin.clone();
    IdentityProviders {
        oidc: openid.map(Arc::new).collect(),
        ldap,
        plugin: plugin.map(|plugin| IdentityPlugin::new(plugin, tls)),
        certificates,
    }
}
