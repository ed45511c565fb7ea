//! TLS for clients: which certificate for which name, and how it changes while the server runs.

mod acme;
mod authority;
pub(crate) mod command;
mod details;
mod files;
mod key;
mod own;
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
use crate::listen::Entrance;
use acme::Renewer;
pub(crate) use files::Pair;
use files::{Stamp, pairs_below};
pub(crate) use trust::{client_config, client_config_with};
use trust::{client_verifier, is_for};

/// How often certificate files are looked at.
const LOOK_EVERY: Duration = Duration::from_secs(10);
/// How many looks lie between two checks that a certificate of our own is good for long enough.
const LOOKS_PER_CHECK: u32 = 360;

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
    Unfit {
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
    Make(#[from] rcgen::Error),
    /// What clients show could not be looked at.
    #[error("cannot check client certificates by {places:?}: {reason}")]
    Clients {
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
        main: Pair,
        others: Option<PathBuf>,
        password: Option<Secret>,
    },
    Own {
        directory: PathBuf,
        names: Vec<String>,
        /// Its certificate goes first, once there is one.
        acme: Option<Arc<Renewer>>,
    },
}

#[derive(Debug, Clone)]
struct State {
    /// The pairs that are used, the main one first.
    held: Vec<Held>,
    /// Files that were complained about: once is enough.
    refused: Vec<(Pair, Stamp)>,
}

/// A pair as it was when it last was good.
#[derive(Debug, Clone)]
struct Held {
    seen: (Pair, Stamp),
    key: Arc<CertifiedKey>,
    expiry: Timestamp,
}

impl Certificates {
    /// Reads what the configuration names, or makes it; none for plain HTTP. `interfaces` are the
    /// addresses of this machine.
    pub(crate) fn load(tls: &Tls, interfaces: &[IpAddr]) -> Result<Option<Arc<Self>>, Error> {
        let own = |directory: &Path, acme| Source::Own {
            directory: directory.to_owned(),
            names: own::machine_names(interfaces),
            acme,
        };
        let source = match tls {
            Tls::Plain => return Ok(None),
            Tls::Files(CertificateFiles {
                certificate,
                private_key,
                others,
                password,
            }) => {
                let (certificate, private_key) = (certificate.clone(), private_key.clone());
                Source::Files {
                    main: Pair {
                        certificate,
                        private_key,
                    },
                    others: others.clone(),
                    password: password.clone(),
                }
            }
            Tls::Auto(directory) => own(directory, None),
            Tls::Acme(acme) => own(&acme.certs_dir, Some(Arc::new(Renewer::new(acme)))),
        };
        source.prepare()?;
        let held = source
            .pairs()?
            .into_iter()
            .map(|pair| source.read(&pair))
            .collect::<Result<Vec<_>, Error>>()?;
        Ok(Some(Arc::new(Self {
            source,
            state: RwLock::new(State {
                held,
                refused: Vec::new(),
            }),
        })))
    }

    /// The file that clients have to trust, if the certificates are our own.
    pub(crate) fn own_authority(&self) -> Option<PathBuf> {
        match &self.source {
            Source::Files { .. } | Source::Own { acme: Some(_), .. } => None,
            Source::Own { directory, .. } => Some(own::authority_path(directory)),
        }
    }

    /// When the first of them expires. One that an ACME server has yet to issue counts as long expired, so that alerts go off.
    pub(crate) fn expiry(&self) -> Timestamp {
        let state = self.state.read().unwrap_or_else(PoisonError::into_inner);
        let is_held = |pair: Pair| state.held.iter().any(|held| held.seen.0 == pair);
        let complete = self.source.acme().is_none_or(|acme| is_held(acme.pair()));
        let first = state.held.iter().map(|held| held.expiry).min();
        first.filter(|_| complete).unwrap_or_default()
    }

    /// Where an ACME server finds the responses to its challenges, if one is asked.
    pub(crate) fn entrance(&self) -> Option<Arc<dyn Entrance>> {
        Some(Arc::new(self.source.acme()?.challenges.clone()))
    }

    /// The server's side of TLS with these certificates. Clients may show one of their own that is by an authority in these
    /// places, if there are any.
    pub(crate) fn server_config(
        self: &Arc<Self>,
        client_authorities: &[PathBuf],
    ) -> Result<ServerConfig, Error> {
        let builder = ServerConfig::builder_with_provider(Arc::new(default_provider()));
        let builder = builder
            .with_safe_default_protocol_versions()
            .map_err(Error::Setup)?;
        let resolver: Arc<Self> = Arc::clone(self);
        let mut config = builder
            .with_client_cert_verifier(client_verifier(client_authorities)?)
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
            held: Vec::new(),
            refused: Vec::new(),
        };
        let mut taken = 0;
        let mut errors = Vec::new();
        for pair in pairs {
            let seen = (pair.clone(), pair.stamp());
            let old = before.held.iter().find(|held| held.seen.0 == pair).cloned();
            let complained = before.refused.contains(&seen);
            if complained || old.as_ref().is_some_and(|old| old.seen == seen) {
                after.held.extend(old);
                after.refused.extend(Some(seen).filter(|_| complained));
                continue;
            }
            match self.source.read(&pair) {
                Ok(held) => {
                    taken += 1;
                    after.held.push(held);
                }
                Err(error) => {
                    errors.push(error);
                    after.held.extend(old);
                    after.refused.push(seen);
                }
            }
        }
        *self.state.write().unwrap_or_else(PoisonError::into_inner) = after;
        (taken, errors)
    }

    /// Refreshes from time to time and at each hangup signal, for ever.
    pub(crate) async fn keep_fresh(self: Arc<Self>, mut hangups: Signal) {
        let mut looks = interval(LOOK_EVERY);
        let mut count = 0u32;
        let renewed = Arc::new(Notify::new());
        if let Some(acme) = self.source.acme() {
            tokio::spawn(Arc::clone(acme).run(Arc::clone(&renewed)));
        }
        loop {
            tokio::select! {
                _ = looks.tick() => {}
                () = renewed.notified() => {}
                _ = hangups.recv() => {
                    if let Some(acme) = self.source.acme() {
                        acme.wake.notify_one();
                    }
                }
            }
            count = count.wrapping_add(1);
            let this = Arc::clone(&self);
            let look = spawn_blocking(move || {
                if count.is_multiple_of(LOOKS_PER_CHECK)
                    && let Err(error) = this.source.prepare()
                {
                    tracing::error!(%error, "a certificate could not be renewed");
                }
                this.refresh()
            });
            let Ok((taken, refused)) = look.await else {
                continue;
            };
            for error in refused {
                tracing::error!(%error, "a certificate was refused; the old one stays");
            }
            if taken > 0 {
                tracing::info!(taken, "certificates were read again");
            }
        }
    }

    /// The certificate for a name: the first that is valid for it, or else the main one.
    fn choose(&self, name: Option<&str>) -> Option<Arc<CertifiedKey>> {
        let state = self.state.read().unwrap_or_else(PoisonError::into_inner);
        let fits = |held: &&Held| {
            let both = held.key.cert.first().zip(name);
            both.is_some_and(|(certificate, name)| is_for(certificate, name))
        };
        state
            .held
            .iter()
            .find(fits)
            .or_else(|| state.held.first())
            .map(|held| Arc::clone(&held.key))
    }
}

impl ResolvesServerCert for Certificates {
    fn resolve(&self, hello: ClientHello<'_>) -> Option<Arc<CertifiedKey>> {
        self.choose(hello.server_name())
    }
}

impl Source {
    fn acme(&self) -> Option<&Arc<Renewer>> {
        match self {
            Self::Files { .. } => None,
            Self::Own { acme, .. } => acme.as_ref(),
        }
    }

    fn read(&self, pair: &Pair) -> Result<Held, Error> {
        let password = match self {
            Self::Files { password, .. } => password.as_ref(),
            Self::Own { .. } => None,
        };
        let seen = (pair.clone(), pair.stamp());
        let (key, details) = pair.read(password)?;
        Ok(Held {
            seen,
            key: Arc::new(key),
            expiry: details::timestamp(details.not_after),
        })
    }

    /// Makes or renews what is our own.
    fn prepare(&self) -> Result<(), Error> {
        match self {
            Self::Files { .. } => Ok(()),
            Self::Own {
                directory, names, ..
            } => own::ensure(directory, names, SystemTime::now()),
        }
    }

    /// The pairs that are there now, the main one first.
    fn pairs(&self) -> Result<Vec<Pair>, Error> {
        match self {
            Self::Files { main, others, .. } => {
                let mut pairs = vec![main.clone()];
                if let Some(directory) = others {
                    pairs.extend(pairs_below(directory)?);
                }
                Ok(pairs)
            }
            Self::Own { directory, .. } => {
                let issued = self.acme().map(|acme| acme.pair());
                let issued = issued.filter(|pair| pair.certificate.exists());
                Ok(issued.into_iter().chain([own::leaf(directory)]).collect())
            }
        }
    }
}

#[cfg(test)]
mod tests;
