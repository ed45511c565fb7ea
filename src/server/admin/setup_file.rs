//! Applies `SARSEN_SETUP_FILE` at startup and whenever its content changes
//! (`docs/internals/requests.md`).

use std::path::{Path, PathBuf};
use std::sync::Arc;
use std::time::Duration;

use cluster_state::{Command, ProposeError, SetupAction, SetupProgress};
use futures_util::future::BoxFuture;
use http::uri::Scheme;
use s3_client::{InMemoryConnector, S3Client};
use server_config::{Config, StartupEnv};
use server_node::local_node::LocalNode;
use setup::{Change, Setup};
use support::Backoff;
use tokio::task::{JoinError, spawn_blocking};
use tokio::time::{Instant, sleep};

/// How often the file and its secrets are read.
const POLL_INTERVAL: Duration = Duration::from_secs(2);
/// The longest that readiness waits for the file to be applied.
const READINESS_TIMEOUT: Duration = Duration::from_secs(60);
const REQUEST_TIMEOUT: Duration = Duration::from_secs(60);
const BACKOFF: Backoff = Backoff::new(Duration::from_secs(1), Duration::from_secs(60));

#[derive(Debug, thiserror::Error)]
enum Error {
    #[error(transparent)]
    Setup(#[from] setup::Error),
    #[error("failed to read the cluster state: {0}")]
    Read(#[from] cluster_state::Error),
    #[error("failed to record the setup file in the cluster state: {0}")]
    Record(#[from] ProposeError),
    #[error("the root credential is unusable: {0}")]
    Root(#[from] s3_client::Error),
    #[error("failed to read the setup file: {0}")]
    Task(#[from] JoinError),
    #[error(
        "a retry would {0}, which undoes a change made since the last attempt; update the setup \
         file, or run `sarsen admin apply`"
    )]
    Superseded(String),
}

impl Error {
    fn is_transient(&self) -> bool {
        match self {
            Self::Setup(setup::Error::Request { is_transient, .. }) => *is_transient,
            _ => matches!(self, Self::Read(_) | Self::Record(_)),
        }
    }
}

/// Reads a setup file and its secrets, with the variables of the server. Blocks.
///
/// # Errors
///
/// See [`Setup::load`].
pub fn load(path: &Path, environment: &StartupEnv) -> Result<Setup, setup::Error> {
    Setup::load(path, &|name| environment.variable(name))
}

/// Keeps applying the setup file, if there is one. `connector` leads to this node's APIs.
pub fn run(
    config: &Config,
    node: &Arc<LocalNode>,
    connector: InMemoryConnector,
) -> BoxFuture<'static, ()> {
    let watcher = config.setup_file.clone().map(|path| Watcher {
        path,
        environment: config.startup_env.clone(),
        node: Arc::clone(node),
        connector,
    });
    Box::pin(async move {
        if let Some(watcher) = watcher {
            tokio::join!(watcher.watch(), async {
                sleep(READINESS_TIMEOUT).await;
                watcher.node.setup.lock().delays_readiness = false;
            });
        }
    })
}

/// The attempts to apply one content of the file.
struct Attempts {
    digest: String,
    backoff: Backoff,
    next_at: Instant,
    /// The changes that the last attempt left undone.
    remaining: Option<Vec<Change>>,
    /// Whether the revocations in the file have been made, although the rest has failed.
    has_revoked: bool,
}

impl Attempts {
    fn new(digest: String) -> Self {
        Self {
            digest,
            backoff: BACKOFF,
            next_at: Instant::now(),
            remaining: None,
            has_revoked: false,
        }
    }
}

struct Watcher {
    path: PathBuf,
    environment: StartupEnv,
    node: Arc<LocalNode>,
    connector: InMemoryConnector,
}

impl Watcher {
    async fn watch(&self) {
        let mut attempts = None;
        loop {
            match self.read().await {
                Ok(setup) => self.poll(&setup, &mut attempts).await,
                Err(error) => self.report(Some(error)),
            }
            sleep(POLL_INTERVAL).await;
        }
    }

    async fn read(&self) -> Result<Setup, Error> {
        let path = self.path.clone();
        let environment = self.environment.clone();
        Ok(spawn_blocking(move || load(&path, &environment)).await??)
    }

    async fn poll(&self, setup: &Setup, attempts: &mut Option<Attempts>) {
        let digest = setup.digest(self.node.cluster_state.keyring_root());
        let attempts = attempts.get_or_insert_with(|| Attempts::new(digest.clone()));
        if attempts.digest != digest {
            // Wait until it is read a second time, because the file may be half written.
            *attempts = Attempts::new(digest);
        } else if attempts.next_at <= Instant::now() {
            let error = self.handle(setup, attempts).await.err();
            if error.is_some() {
                attempts.next_at = Instant::now() + attempts.backoff.next_delay();
            }
            self.report(error);
        }
    }

    fn report(&self, error: Option<Error>) {
        let mut status = self.node.setup.lock();
        status.delays_readiness &= error.as_ref().is_some_and(Error::is_transient);
        let error = error.map(|error| error.to_string());
        if error.is_some() && error != status.error {
            tracing::error!(path = %self.path.display(), error, "failed to apply the setup file");
        }
        status.error = error;
    }

    fn decide(&self, digest: &str) -> SetupAction {
        let cluster_state = &self.node.cluster_state;
        cluster_state
            .view()
            .setup
            .decide(cluster_state.node(), digest)
    }

    async fn handle(&self, setup: &Setup, attempts: &mut Attempts) -> Result<(), Error> {
        // A restart with an unchanged file needs no Raft quorum.
        if self.decide(&attempts.digest) != SetupAction::Skip {
            self.node.cluster_state.barrier().await?;
        }
        let progress = match self.decide(&attempts.digest) {
            SetupAction::Skip => return Ok(()),
            SetupAction::Adopt => SetupProgress::Adopted,
            SetupAction::Apply => match self.apply(setup, attempts).await {
                Err(error @ Error::Setup(_)) if !error.is_transient() && !attempts.has_revoked => {
                    self.revoke(setup, attempts).await?;
                    return Err(error);
                }
                progress => progress?,
            },
        };
        self.record(&attempts.digest, progress).await?;
        tracing::info!(path = %self.path.display(), "setup file is applied");
        Ok(())
    }

    async fn apply(&self, setup: &Setup, attempts: &mut Attempts) -> Result<SetupProgress, Error> {
        let client = self.root_client()?;
        let changes = setup.plan(&client).await?;
        if let Some(remaining) = &attempts.remaining
            && let Some(change) = changes.iter().find(|change| !remaining.contains(change))
        {
            return Err(Error::Superseded(change.to_string()));
        }
        self.record(&attempts.digest, SetupProgress::Started)
            .await?;
        let remaining = attempts.remaining.insert(changes);
        while let Some(change) = remaining.first() {
            // Once another node has finished, this plan could only undo later changes.
            if self.decide(&attempts.digest) == SetupAction::Adopt {
                return Ok(SetupProgress::Adopted);
            }
            setup.execute(&client, change).await?;
            tracing::info!(%change, "applied a change from the setup file");
            remaining.remove(0);
        }
        Ok(SetupProgress::Applied)
    }

    /// Makes the file's revocations, once, so that retries do not undo an administrator's changes.
    async fn revoke(&self, setup: &Setup, attempts: &mut Attempts) -> Result<(), Error> {
        let results = setup.revoke(&self.root_client()?).await;
        attempts.has_revoked = results.iter().all(|(_, result)| result.is_ok());
        let made = Vec::from_iter(results.iter().filter(|(_, result)| result.is_ok()));
        for (change, _) in &made {
            tracing::info!(%change, "applied a revocation from the setup file");
        }
        if made.is_empty() {
            return Ok(());
        }
        self.record(&attempts.digest, SetupProgress::Started).await
    }

    async fn record(&self, digest: &str, progress: SetupProgress) -> Result<(), Error> {
        let command = Command::RecordSetup {
            node: self.node.cluster_state.node(),
            digest: digest.to_owned(),
            progress,
        };
        self.node.cluster_state.propose(command).await?;
        Ok(())
    }

    fn root_client(&self) -> Result<S3Client, s3_client::Error> {
        self.node
            .root_client("localhost", &Scheme::HTTP, &self.connector, REQUEST_TIMEOUT)
    }
}
