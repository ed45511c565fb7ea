//! Rebuilds a service when the runtime settings change.

use std::sync::Arc;

use cluster_state::{ClusterState, Revision};
use futures_util::future::BoxFuture;
use http::{Request, Response};
use iam::IncomingBody;
use parking_lot::RwLock;
use server_config::Config;
use server_http::listen::{Caller, Service};
use settings::Settings;

/// Applies the runtime settings to the startup configuration. Ignores them if they are invalid.
pub fn effective_config(base: &Config, settings: &Revision) -> Config {
    if settings.id == 0 {
        return base.clone();
    }
    match base.with_settings(&Settings::from_stored(&settings.text)) {
        Ok(config) => config,
        Err(error) => {
            tracing::error!(%error, "failed to apply the stored settings; using the startup configuration");
            base.clone()
        }
    }
}

/// Builds a service for `settings` and logs their warnings.
fn build_service<S>(base: &Config, settings: &Revision, build: &dyn Fn(&Config) -> S) -> S {
    let config = effective_config(base, settings);
    // Warnings about the startup configuration have been logged already.
    if settings.id > 0 {
        for warning in &config.warnings {
            tracing::warn!("{warning}");
        }
    }
    build(&config)
}

/// A service that is rebuilt when settings change. In-flight requests finish on the old instance.
pub struct Reloadable<S> {
    base: Config,
    cluster_state: Arc<ClusterState>,
    build: Box<dyn Fn(&Config) -> S + Send + Sync>,
    /// The current service and its settings revision.
    cached: RwLock<(u64, Arc<S>)>,
}

impl<S: Service> Reloadable<S> {
    /// Calls `build` now and after each change of the settings.
    pub fn new(
        base: Config,
        cluster_state: &Arc<ClusterState>,
        build: impl Fn(&Config) -> S + Send + Sync + 'static,
    ) -> Arc<Self> {
        let state = cluster_state.view();
        let settings = &state.settings.current;
        let service = build_service(&base, settings, &build);
        Arc::new(Self {
            base,
            cluster_state: Arc::clone(cluster_state),
            build: Box::new(build),
            cached: RwLock::new((settings.id, Arc::new(service))),
        })
    }

    /// Returns the service for the current settings, rebuilding it if necessary.
    fn current(&self) -> Arc<S> {
        let id = self.cluster_state.view().settings.current.id;
        let cached = self.cached.read();
        if cached.0 == id {
            return Arc::clone(&cached.1);
        }
        drop(cached);
        let mut cached = self.cached.write();
        // Check again under the write lock: the settings or the service may have changed meanwhile.
        let state = self.cluster_state.view();
        let settings = &state.settings.current;
        if cached.0 != settings.id {
            tracing::info!(revision = settings.id, "settings changed");
            let service = build_service(&self.base, settings, &*self.build);
            *cached = (settings.id, Arc::new(service));
        }
        Arc::clone(&cached.1)
    }

    /// Applies changes without waiting for a request, for settings that affect background work.
    pub fn watch_settings(self: Arc<Self>) -> BoxFuture<'static, ()> {
        Box::pin(async move {
            let mut changes = self.cluster_state.watch_applied();
            while changes.changed().await.is_ok() {
                self.current();
            }
        })
    }
}

impl<S: Service> Service for Reloadable<S> {
    type Body = S::Body;

    async fn call(&self, request: Request<IncomingBody>, caller: Caller) -> Response<Self::Body> {
        self.current().call(request, caller).await
    }
}
