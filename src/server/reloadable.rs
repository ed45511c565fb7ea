//! A service that goes by settings as they are at the moment of each request.

use std::sync::Arc;

use admin_api::Settings;
use cluster_state::{ClusterState, Revision};
use http::{Request, Response};
use hyper::body::Incoming;
use parking_lot::RwLock;

use crate::config::Config;
use crate::listen::{Caller, Service};

/// What a start was told, as settings have it now; if they cannot be, as it was told.
pub(crate) fn effective_config(base: &Config, settings: &Revision) -> Config {
    if settings.id == 0 {
        return base.clone();
    }
    match base.with_settings(&Settings::from_stored(&settings.text)) {
        Ok(config) => config,
        Err(error) => {
            tracing::error!(%error, "this node goes by its variables alone: settings do not fit");
            base.clone()
        }
    }
}

/// Makes a service for these settings, and tells what is doubtful about them.
fn build_service<S>(base: &Config, settings: &Revision, build: &dyn Fn(&Config) -> S) -> S {
    let config = effective_config(base, settings);
    // What is doubtful about the start itself was told then.
    if settings.id > 0 {
        for warning in &config.warnings {
            tracing::warn!("{warning}");
        }
    }
    build(&config)
}

/// A service that is made anew when settings change. Requests that are under way end where they began.
pub(crate) struct Reloadable<S> {
    base: Config,
    cluster_state: Arc<ClusterState>,
    build: Box<dyn Fn(&Config) -> S + Send + Sync>,
    /// The revision for which it was made.
    cached: RwLock<(u64, Arc<S>)>,
}

impl<S: Service> Reloadable<S> {
    /// `make` is called whenever something else is set.
    pub(crate) fn new(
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

    /// The service for the settings that this node knows.
    fn current(&self) -> Arc<S> {
        let id = self.cluster_state.view().settings.current.id;
        let cached = self.cached.read();
        if cached.0 == id {
            return Arc::clone(&cached.1);
        }
        drop(cached);
        let mut cached = self.cached.write();
        // They may have changed again, and somebody else have been faster.
        let state = self.cluster_state.view();
        let settings = &state.settings.current;
        if cached.0 != settings.id {
            tracing::info!(revision = settings.id, "settings changed");
            let service = build_service(&self.base, settings, &*self.build);
            *cached = (settings.id, Arc::new(service));
        }
        Arc::clone(&cached.1)
    }

    /// Has settings count that no request depends on.
    pub(crate) async fn watch_settings(self: Arc<Self>) {
        let mut changes = self.cluster_state.watch_applied();
        while changes.changed().await.is_ok() {
            self.current();
        }
    }
}

impl<S: Service> Service for Arc<Reloadable<S>> {
    type Body = S::Body;

    async fn call(&self, request: Request<Incoming>, caller: Caller) -> Response<Self::Body> {
        self.current().call(request, caller).await
    }
}
