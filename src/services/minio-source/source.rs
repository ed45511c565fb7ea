//! The state that the requests to one source share.

use std::collections::{BTreeSet, HashMap, VecDeque};
use std::sync::Arc;

use auth::SecretKey;
use bytes::Bytes;
use minio_drives::Deployment;
use parking_lot::Mutex;
use s3_client::{Endpoint, S3Client};
use tokio::sync::OnceCell;

use crate::bucket::BucketSettings;
use crate::cache::{KeyName, ObjectCache};
use crate::error::{Error, Obstacle};
use crate::iam::Identities;
use crate::listing::Cursor;

/// Returns whether the operator has accepted the loss of an [`Obstacle`] with this subject and
/// version ID. It is also asked about versions whose data has turned out to be damaged.
pub type Accepts = Arc<dyn Fn(&str, Option<&str>) -> bool + Send + Sync>;

/// The options of a [`Source`].
#[derive(Clone)]
pub struct Options {
    /// The name of MinIO's root user.
    pub root_user: String,
    /// Its password, with which old releases signed service accounts.
    pub root_password: SecretKey,
    /// Whether the deletions of a move are allowed.
    pub moves: bool,
    /// Which losses are accepted. Such versions are not listed, and such settings are replaced.
    pub accepts: Accepts,
}

impl Options {
    /// Returns options that allow no deletion and accept no loss.
    pub fn new(root_user: impl Into<String>, root_password: SecretKey) -> Self {
        Self {
            root_user: root_user.into(),
            root_password,
            moves: false,
            accepts: Arc::new(|_, _| false),
        }
    }
}

/// A read-only MinIO on the drives of a stopped one. Clones share their state.
///
/// It reads buckets, settings and identities once, so create another if the drives have changed.
#[derive(Clone)]
pub struct Source(pub(crate) Arc<Shared>);

pub(crate) struct Shared {
    pub(crate) deployment: Deployment,
    pub(crate) options: Options,
    buckets: OnceCell<BTreeSet<String>>,
    pub(crate) identities: OnceCell<Identities>,
    pub(crate) settings: Mutex<HashMap<String, Arc<BucketSettings>>>,
    /// The listings that wait for the request of their next page, oldest first.
    pub(crate) cursors: Mutex<VecDeque<Cursor>>,
    pub(crate) listed: Mutex<ObjectCache>,
    /// By version ID, what reading the data of a key has revealed.
    pub(crate) damaged: Mutex<HashMap<KeyName, HashMap<String, minio_drives::Obstacle>>>,
    /// The IDs of the deleted versions of each key that still has others.
    pub(crate) deleted: Mutex<HashMap<KeyName, BTreeSet<String>>>,
}

impl Source {
    /// Creates a source without reading the drives.
    pub fn new(deployment: Deployment, options: Options) -> Self {
        Self(Arc::new(Shared {
            deployment,
            options,
            buckets: OnceCell::new(),
            identities: OnceCell::new(),
            settings: Mutex::default(),
            cursors: Mutex::default(),
            listed: Mutex::default(),
            damaged: Mutex::default(),
            deleted: Mutex::default(),
        }))
    }

    /// Returns a client with the name `minio` and the root credentials.
    ///
    /// # Errors
    ///
    /// Fails if the name of the root user is not a valid access key.
    pub fn client(&self) -> Result<S3Client, s3_client::Error> {
        let options = &self.0.options;
        let endpoint = Endpoint {
            name: "minio".to_owned(),
            access_key: options.root_user.clone(),
            secret_key: options.root_password.reveal().to_owned(),
            ..Endpoint::default()
        };
        S3Client::with_handler(endpoint, Arc::new(self.clone()))
    }

    pub(crate) async fn buckets(&self) -> Result<&BTreeSet<String>, Error> {
        let read = || async { Ok(BTreeSet::from_iter(self.0.deployment.buckets().await?)) };
        self.0.buckets.get_or_try_init(read).await
    }

    pub(crate) fn accepts(&self, obstacle: &Obstacle) -> bool {
        (self.0.options.accepts)(&obstacle.subject, obstacle.version_id.as_deref())
    }

    /// Fails with the first of `obstacles` that is not accepted.
    pub(crate) fn require_accepted<'a>(
        &self,
        obstacles: impl IntoIterator<Item = &'a Obstacle>,
    ) -> Result<(), Error> {
        let open = obstacles.into_iter().find(|found| !self.accepts(found));
        open.map_or(Ok(()), |open| Err(Error::Incomplete(open.clone())))
    }

    /// Reads a file in `.minio.sys`. The inner error explains why it will never be readable.
    pub(crate) async fn read_system_file(
        &self,
        path: &str,
    ) -> Result<Result<Option<Bytes>, String>, Error> {
        match self.0.deployment.read_system_file(path).await {
            Err(minio_drives::Error::Unreadable(cause)) => Ok(Err(cause.to_string())),
            result => Ok(Ok(result?)),
        }
    }
}
