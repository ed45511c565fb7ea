//! TLS for client connections: certificate selection by SNI, and reloading at runtime.

mod acme;
mod auto;
pub mod command;

use std::net::IpAddr;
use std::path::{Path, PathBuf};
use std::sync::{Arc, PoisonError, RwLock};
use std::time::{Duration, SystemTime};

use acme::Renewer;
use rustls::ServerConfig;
use rustls::crypto::aws_lc_rs::{Ticketer, default_provider};
use rustls::server::{ClientHello, ResolvesServerCert};
use rustls::sign::CertifiedKey;
use server_config::{CertificateFiles, Tls};
use server_host::certs::files::{CertPair, FileStamp, pairs_in_subdirs};
use server_host::certs::trust::{client_verifier, covers_name};
use server_host::certs::{Error, details};
use server_host::secret::Secret;
use server_host::tasks::TaskGroup;
use tokio::signal::unix::Signal;
use tokio::sync::Notify;
use tokio::task::spawn_blocking;
use tokio::time::interval;
use types::Timestamp;

use crate::listen::AlpnHandler;

/// How often the certificate files are checked for changes.
const POLL_INTERVAL: Duration = Duration::from_secs(10);
/// Number of polls between checks of whether the generated certificate needs renewal.
const POLLS_PER_RENEWAL_CHECK: u32 = 360;

/// The server's certificates. Changed files are reloaded at runtime.
#[derive(Debug)]
pub struct Certificates {
    source: Source,
    state: RwLock<State>,
}

#[derive(Debug)]
enum Source {
    Files {
        main: CertPair,
        extra_certs_dir: Option<PathBuf>,
        password: Option<Secret>,
    },
    Generated {
        directory: PathBuf,
        names: Vec<String>,
        /// The ACME certificate takes precedence once it has been issued.
        acme: Option<Arc<Renewer>>,
    },
}

#[derive(Debug, Clone)]
struct State {
    /// The certificates in use, the default first.
    loaded: Vec<LoadedCert>,
    /// File versions that failed to load, so that each error is reported only once.
    rejected: Vec<(CertPair, FileStamp)>,
}

/// The last valid version of a certificate and its key.
#[derive(Debug, Clone)]
struct LoadedCert {
    origin: (CertPair, FileStamp),
    key: Arc<CertifiedKey>,
    expiry: Timestamp,
    /// The DNS names and IP addresses that it covers.
    names: Vec<String>,
}

impl Certificates {
    /// Loads or generates the configured certificates. Returns `None` for plain HTTP.
    ///
    /// `interfaces` are this machine's addresses, which a generated certificate covers.
    ///
    /// # Errors
    ///
    /// Fails if the default certificate or its key cannot be read or generated, or they do not match.
    pub fn load(tls: &Tls, interfaces: &[IpAddr]) -> Result<Option<Arc<Self>>, Error> {
        let generated = |directory: &Path, acme| Source::Generated {
            directory: directory.to_owned(),
            names: auto::machine_names(interfaces),
            acme,
        };
        let source = match tls {
            Tls::Plain => return Ok(None),
            Tls::Files(CertificateFiles {
                certificate,
                private_key,
                extra_certs_dir,
                password,
            }) => {
                let certificate = certificate.clone();
                let private_key = private_key.clone();
                Source::Files {
                    main: CertPair {
                        certificate,
                        private_key,
                    },
                    extra_certs_dir: extra_certs_dir.clone(),
                    password: password.clone(),
                }
            }
            Tls::Auto(directory) => generated(directory, None),
            Tls::Acme(acme) => generated(&acme.certs_dir, Some(Arc::new(Renewer::new(acme)))),
        };
        source.prepare()?;
        let mut state = State {
            loaded: Vec::new(),
            rejected: Vec::new(),
        };
        for pair in source.pairs()? {
            let stamp = pair.stamp();
            match source.read(&pair) {
                Ok(loaded) => state.loaded.push(loaded),
                // Subdirectories also hold old and unfinished pairs, which MinIO skips too.
                Err(error) if matches!(&source, Source::Files { main, .. } if *main != pair) => {
                    tracing::warn!(%error, "skipping the certificate of a subdirectory");
                    state.rejected.push((pair, stamp));
                }
                Err(error) => return Err(error),
            }
        }
        let state = RwLock::new(state);
        Ok(Some(Arc::new(Self { source, state })))
    }

    /// Returns the hosts for which a client can verify this server: `preferred` alone if a
    /// certificate covers it, or else the default certificate's names and addresses.
    pub fn verifiable_hosts(&self, preferred: &str) -> Vec<String> {
        let state = self.state.read().unwrap_or_else(PoisonError::into_inner);
        let mut leaves = state
            .loaded
            .iter()
            .filter_map(|loaded| loaded.key.cert.first());
        if preferred.parse::<IpAddr>().is_err() && leaves.any(|leaf| covers_name(leaf, preferred)) {
            return vec![preferred.to_owned()];
        }
        let names = state.loaded.iter().take(1).flat_map(|loaded| &loaded.names);
        names
            .filter(|name| !name.starts_with('*'))
            .cloned()
            .collect()
    }

    /// Returns the CA certificate that clients must trust, if the server generates its
    /// certificates.
    pub fn generated_ca_path(&self) -> Option<PathBuf> {
        match &self.source {
            Source::Files { .. } | Source::Generated { acme: Some(_), .. } => None,
            Source::Generated { directory, .. } => Some(auto::ca_cert_path(directory)),
        }
    }

    /// Returns the earliest expiry. Until an ACME certificate has been issued, it is the Unix
    /// epoch, so that alerts fire.
    pub fn expiry(&self) -> Timestamp {
        let state = self.state.read().unwrap_or_else(PoisonError::into_inner);
        let is_loaded = |pair: CertPair| state.loaded.iter().any(|loaded| loaded.origin.0 == pair);
        let complete = self.source.acme().is_none_or(|acme| is_loaded(acme.pair()));
        let first = state.loaded.iter().map(|loaded| loaded.expiry).min();
        first.filter(|_| complete).unwrap_or_default()
    }

    /// Returns the handler for ACME challenges, if ACME is configured.
    pub fn acme_handler(&self) -> Option<Arc<dyn AlpnHandler>> {
        Some(Arc::new(self.source.acme()?.challenges.clone()))
    }

    /// Builds the server's TLS configuration. If `client_ca_paths` is not empty, clients may
    /// present a certificate issued by one of those CAs.
    ///
    /// # Errors
    ///
    /// Fails if the client CAs are unusable or TLS cannot be set up.
    pub fn server_config(
        self: &Arc<Self>,
        client_ca_paths: &[PathBuf],
    ) -> Result<ServerConfig, Error> {
        let builder = ServerConfig::builder_with_provider(Arc::new(default_provider()));
        let builder = builder
            .with_safe_default_protocol_versions()
            .map_err(Error::Setup)?;
        let resolver: Arc<Self> = Arc::clone(self);
        let mut config = builder
            .with_client_cert_verifier(client_verifier(client_ca_paths)?)
            .with_cert_resolver(resolver);
        config.alpn_protocols = vec![b"http/1.1".to_vec()];
        config.ticketer = Ticketer::new().map_err(Error::Setup)?;
        Ok(config)
    }

    /// Reloads the files that changed. Returns the number of reloaded pairs and any new errors.
    ///
    /// If a pair fails to load, its previous version stays in use.
    pub(crate) fn refresh(&self) -> (usize, Vec<Error>) {
        let pairs = match self.source.pairs() {
            Ok(pairs) => pairs,
            Err(error) => return (0, vec![error]),
        };
        let before = self
            .state
            .read()
            .unwrap_or_else(PoisonError::into_inner)
            .clone();
        let mut after = State {
            loaded: Vec::new(),
            rejected: Vec::new(),
        };
        let mut reloaded = 0;
        let mut errors = Vec::new();
        for pair in pairs {
            let origin = (pair.clone(), pair.stamp());
            let old = before
                .loaded
                .iter()
                .find(|loaded| loaded.origin.0 == pair)
                .cloned();
            let was_rejected = before.rejected.contains(&origin);
            if was_rejected || old.as_ref().is_some_and(|old| old.origin == origin) {
                after.loaded.extend(old);
                after.rejected.extend(was_rejected.then_some(origin));
                continue;
            }
            match self.source.read(&pair) {
                Ok(loaded) => {
                    reloaded += 1;
                    after.loaded.push(loaded);
                }
                Err(error) => {
                    errors.push(error);
                    after.loaded.extend(old);
                    after.rejected.push(origin);
                }
            }
        }
        *self.state.write().unwrap_or_else(PoisonError::into_inner) = after;
        (reloaded, errors)
    }

    /// Starts the tasks that order ACME certificates, if configured, and that reload certificates.
    pub fn spawn_tasks(self: Arc<Self>, hangups: Signal, tasks: &TaskGroup) {
        let renewed = Arc::new(Notify::new());
        if let Some(acme) = self.source.acme() {
            tasks.spawn("ACME", Arc::clone(acme).run(Arc::clone(&renewed)));
        }
        tasks.spawn("certificates", self.run_reload_loop(hangups, renewed));
    }

    /// Reloads certificates periodically, after an ACME renewal and on SIGHUP. Never returns.
    async fn run_reload_loop(self: Arc<Self>, mut hangups: Signal, renewed: Arc<Notify>) {
        let mut ticks = interval(POLL_INTERVAL);
        let mut count = 0u32;
        loop {
            tokio::select! {
                _ = ticks.tick() => {}
                () = renewed.notified() => {}
                _ = hangups.recv() => {
                    if let Some(acme) = self.source.acme() {
                        acme.wake.notify_one();
                    }
                }
            }
            count = count.wrapping_add(1);
            let this = Arc::clone(&self);
            let task = spawn_blocking(move || {
                if count.is_multiple_of(POLLS_PER_RENEWAL_CHECK)
                    && let Err(error) = this.source.prepare()
                {
                    tracing::error!(%error, "failed to renew the generated certificate");
                }
                this.refresh()
            });
            let Ok((reloaded, errors)) = task.await else {
                continue;
            };
            for error in errors {
                tracing::error!(%error, "failed to reload a certificate; keeping the previous one");
            }
            if reloaded > 0 {
                tracing::info!(reloaded, "reloaded TLS certificates");
            }
        }
    }

    /// Returns the first certificate that is valid for `name`, or else the default one.
    fn select(&self, name: Option<&str>) -> Option<Arc<CertifiedKey>> {
        let state = self.state.read().unwrap_or_else(PoisonError::into_inner);
        let is_match = |loaded: &&LoadedCert| {
            let both = loaded.key.cert.first().zip(name);
            both.is_some_and(|(certificate, name)| covers_name(certificate, name))
        };
        state
            .loaded
            .iter()
            .find(is_match)
            .or_else(|| state.loaded.first())
            .map(|loaded| Arc::clone(&loaded.key))
    }
}

impl ResolvesServerCert for Certificates {
    fn resolve(&self, hello: ClientHello<'_>) -> Option<Arc<CertifiedKey>> {
        self.select(hello.server_name())
    }
}

impl Source {
    fn acme(&self) -> Option<&Arc<Renewer>> {
        match self {
            Self::Files { .. } => None,
            Self::Generated { acme, .. } => acme.as_ref(),
        }
    }

    fn read(&self, pair: &CertPair) -> Result<LoadedCert, Error> {
        let password = match self {
            Self::Files { password, .. } => password.as_ref(),
            Self::Generated { .. } => None,
        };
        let origin = (pair.clone(), pair.stamp());
        let (key, details) = pair.read(password)?;
        Ok(LoadedCert {
            origin,
            key: Arc::new(key),
            expiry: details::timestamp(details.not_after),
            names: details.names().to_vec(),
        })
    }

    /// Generates or renews the certificate, if the server generates its own.
    fn prepare(&self) -> Result<(), Error> {
        match self {
            Self::Files { .. } => Ok(()),
            Self::Generated {
                directory, names, ..
            } => auto::ensure(directory, names, SystemTime::now()),
        }
    }

    /// Lists the current certificate and key files, the default pair first.
    fn pairs(&self) -> Result<Vec<CertPair>, Error> {
        match self {
            Self::Files {
                main,
                extra_certs_dir,
                ..
            } => {
                let mut pairs = vec![main.clone()];
                if let Some(directory) = extra_certs_dir {
                    pairs.extend(pairs_in_subdirs(directory)?);
                }
                Ok(pairs)
            }
            Self::Generated { directory, .. } => {
                let issued = self.acme().map(|acme| acme.pair());
                let issued = issued.filter(|pair| pair.certificate.exists());
                Ok(issued.into_iter().chain([auto::leaf(directory)]).collect())
            }
        }
    }
}

#[cfg(test)]
mod tests;
