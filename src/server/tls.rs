//! TLS for clients: which certificate for which name, and how it changes while the server runs.

mod acme;
mod auto;
mod ca;
pub(crate) mod command;
mod details;
mod files;
mod key;
mod trust;

use std::io;
use std::net::IpAddr;
use std::path::{Path, PathBuf};
use std::sync::{Arc, PoisonError, RwLock};
use std::time::{Duration, SystemTime};

use rustls::ServerConfig;
use rustls::crypto::aws_lc_rs::{Ticketer, default_provider};
use rustls::server::{ClientHello, ResolvesServerCert, VerifierBuilderError};
use rustls::sign::CertifiedKey;
use tokio::signal::unix::Signal;
use tokio::sync::Notify;
use tokio::task::spawn_blocking;
use tokio::time::interval;
use types::Timestamp;

use crate::config::{CertificateFiles, Secret, Tls};
use crate::listen::AlpnHandler;
use acme::Renewer;
pub(crate) use files::CertPair;
use files::{FileStamp, pairs_in_subdirs};
pub(crate) use trust::{client_config, client_config_with_cert};
use trust::{client_verifier, covers_name};

/// How often certificate files are looked at.
const POLL_INTERVAL: Duration = Duration::from_secs(10);
/// How many looks lie between two checks that a certificate of our own is good for long enough.
const POLLS_PER_RENEWAL_CHECK: u32 = 360;

/// Certificates that cannot be had.
#[derive(Debug, thiserror::Error)]
pub enum Error {
    /// A file that cannot be read or written.
    #[error("{}: {reason}", .path.display())]
    File {
        /// Which.
        path: PathBuf,
        /// Why.
        reason: io::Error,
    },
    /// A file without what it should hold.
    #[error("{}: no PEM of a certificate or key: {reason}", .path.display())]
    Pem {
        /// Which.
        path: PathBuf,
        /// Why.
        reason: String,
    },
    /// A key that stays encrypted.
    #[error("{}: cannot decrypt the key: {reason}", .path.display())]
    Encrypted {
        /// Which.
        path: PathBuf,
        /// Why.
        reason: &'static str,
    },
    /// What `sarsen certs` finds wrong with a file that it can read.
    #[error("{}: {problem}", .path.display())]
    Invalid {
        /// Which.
        path: PathBuf,
        /// What.
        problem: String,
    },
    /// A key that does not fit its certificate, or that nobody can use.
    #[error("{} and {} do not go together: {reason}", .certificate.display(), .private_key.display())]
    Mismatch {
        /// The certificate's file.
        certificate: PathBuf,
        /// The key's file.
        private_key: PathBuf,
        /// Why.
        reason: rustls::Error,
    },
    /// A certificate of our own could not be made.
    #[error("cannot make a certificate: {0}")]
    Generate(#[from] rcgen::Error),
    /// What clients show could not be looked at.
    #[error("cannot check client certificates by {places:?}: {reason}")]
    ClientVerifier {
        /// Where authorities should be.
        places: Vec<PathBuf>,
        /// Why.
        reason: VerifierBuilderError,
    },
    /// TLS itself could not be set up.
    #[error("cannot set up TLS: {0}")]
    Setup(rustls::Error),
}

impl Error {
    fn file(path: &Path) -> impl FnOnce(io::Error) -> Self {
        let path = path.to_owned();
        |reason| Self::File { path, reason }
    }

    fn pem(path: &Path, reason: &dyn std::fmt::Display) -> Self {
        Self::Pem {
            path: path.to_owned(),
            reason: reason.to_string(),
        }
    }
}

/// The certificates of a server; files that change are taken up while it runs.
#[derive(Debug)]
pub(crate) struct Certificates {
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
        /// Its certificate goes first, once there is one.
        acme: Option<Arc<Renewer>>,
    },
}

#[derive(Debug, Clone)]
struct State {
    /// The pairs that are used, the main one first.
    loaded: Vec<LoadedCert>,
    /// Files that were complained about: once is enough.
    rejected: Vec<(CertPair, FileStamp)>,
}

/// A pair as it was when it last was good.
#[derive(Debug, Clone)]
struct LoadedCert {
    origin: (CertPair, FileStamp),
    key: Arc<CertifiedKey>,
    expiry: Timestamp,
}

impl Certificates {
    /// Reads what the configuration names, or makes it; none for plain HTTP. `interfaces` are the
    /// addresses of this machine.
    pub(crate) fn load(tls: &Tls, interfaces: &[IpAddr]) -> Result<Option<Arc<Self>>, Error> {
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
                let (certificate, private_key) = (certificate.clone(), private_key.clone());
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
        let loaded = source
            .pairs()?
            .into_iter()
            .map(|pair| source.read(&pair))
            .collect::<Result<Vec<_>, Error>>()?;
        Ok(Some(Arc::new(Self {
            source,
            state: RwLock::new(State {
                loaded,
                rejected: Vec::new(),
            }),
        })))
    }

    /// The file that clients have to trust, if the certificates are our own.
    pub(crate) fn generated_ca_path(&self) -> Option<PathBuf> {
        match &self.source {
            Source::Files { .. } | Source::Generated { acme: Some(_), .. } => None,
            Source::Generated { directory, .. } => Some(auto::ca_cert_path(directory)),
        }
    }

    /// When the first of them expires. One that an ACME server has yet to issue counts as long expired, so that alerts go off.
    pub(crate) fn expiry(&self) -> Timestamp {
        let state = self.state.read().unwrap_or_else(PoisonError::into_inner);
        let is_loaded = |pair: CertPair| state.loaded.iter().any(|loaded| loaded.origin.0 == pair);
        let complete = self.source.acme().is_none_or(|acme| is_loaded(acme.pair()));
        let first = state.loaded.iter().map(|loaded| loaded.expiry).min();
        first.filter(|_| complete).unwrap_or_default()
    }

    /// Where an ACME server finds the responses to its challenges, if one is asked.
    pub(crate) fn acme_handler(&self) -> Option<Arc<dyn AlpnHandler>> {
        Some(Arc::new(self.source.acme()?.challenges.clone()))
    }

    /// The server's side of TLS with these certificates. Clients may show one of their own that is by an authority in these
    /// places, if there are any.
    pub(crate) fn server_config(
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

    /// Looks at the files, and takes up what has changed and is good. Answers with how many pairs
    /// were taken up, and with what was refused for the first time: what was held of it stays.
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
                after.rejected.extend(Some(origin).filter(|_| was_rejected));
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

    /// Refreshes from time to time and at each hangup signal, for ever.
    pub(crate) async fn run_reload_loop(self: Arc<Self>, mut hangups: Signal) {
        let mut ticks = interval(POLL_INTERVAL);
        let mut count = 0u32;
        let renewed = Arc::new(Notify::new());
        if let Some(acme) = self.source.acme() {
            tokio::spawn(Arc::clone(acme).run(Arc::clone(&renewed)));
        }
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
                    tracing::error!(%error, "a certificate could not be renewed");
                }
                this.refresh()
            });
            let Ok((reloaded, errors)) = task.await else {
                continue;
            };
            for error in errors {
                tracing::error!(%error, "a certificate was refused; the old one stays");
            }
            if reloaded > 0 {
                tracing::info!(reloaded, "certificates were read again");
            }
        }
    }

    /// The certificate for a name: the first that is valid for it, or else the main one.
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
        })
    }

    /// Makes or renews what is our own.
    fn prepare(&self) -> Result<(), Error> {
        match self {
            Self::Files { .. } => Ok(()),
            Self::Generated {
                directory, names, ..
            } => auto::ensure(directory, names, SystemTime::now()),
        }
    }

    /// The pairs that are there now, the main one first.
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
