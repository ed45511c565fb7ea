//! A stopped MinIO deployment: its buckets, objects and system files.

use std::collections::BTreeSet;
use std::ops::Range;
use std::sync::Arc;

use bytes::Bytes;
use futures_util::future::{join_all, try_join_all};
use futures_util::stream::{self, BoxStream};
use futures_util::{StreamExt, TryStreamExt};
use serde::Deserialize;

use crate::encryption::{self, Key};
use crate::error::{Error, Obstacle};
use crate::files::{
    DIRECTORY_SUFFIX, DriveFiles, Entry, Layout, METADATA_LEN_MAX, SARSEN_DIR, SYSTEM_BUCKET,
};
use crate::set::{Directory, Found, Set, names, unavailable};
use crate::topology::{Topology, UnusedDrive, refusal};
use crate::version::{Object, Version};
use crate::walk::Walk;
use crate::{plain, xl_meta};

/// The secrets with which MinIO ran.
#[derive(Clone, Default)]
pub struct Secrets {
    /// The value of `MINIO_KMS_SECRET_KEY`, in the form `NAME:BASE64`.
    pub kms_secret_key: Option<String>,
}

/// The drives of one erasure set.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct SetSummary {
    /// The index of its pool, from 0.
    pub pool: usize,
    /// Its index in the pool, from 0.
    pub set: usize,
    /// The name of the drive at each position, or `None` if it is missing.
    pub drives: Vec<Option<String>>,
}

/// The data of a stopped MinIO deployment. It is cheap to clone.
#[derive(Debug, Clone)]
pub struct Deployment {
    topology: Arc<Topology>,
    master_key: Option<Key>,
}

/// The content of `pool.bin`, after its four bytes of versions.
#[derive(Deserialize)]
struct PoolList {
    pls: Vec<PoolEntry>,
}

#[derive(Deserialize)]
struct PoolEntry {
    /// The pool's argument.
    cl: String,
    dec: Option<Decommission>,
}

#[derive(Deserialize)]
struct Decommission {
    /// Whether it is complete.
    cmp: bool,
}

impl Deployment {
    /// Groups the drives of all pools into erasure sets, whatever their order.
    ///
    /// # Errors
    ///
    /// - [`Error::Deployment`] if a pool, or more than half of a set, is missing, or the master key
    ///   is malformed.
    /// - [`Error::Unavailable`] if a drive does not respond.
    pub async fn open(drives: Vec<Arc<dyn DriveFiles>>, secrets: Secrets) -> Result<Self, Error> {
        let parse = |text: String| {
            let key = text
                .split_once(':')
                .and_then(|(_, key)| encryption::base64(key.trim()));
            key.and_then(Key::new).ok_or_else(|| {
                Error::Deployment(
                    "MINIO_KMS_SECRET_KEY is not a name, a colon and 32 bytes in Base64; set it as \
                     it was for MinIO"
                        .to_owned(),
                )
            })
        };
        let deployment = Self {
            master_key: secrets.kms_secret_key.map(parse).transpose()?,
            topology: Arc::new(Topology::discover(drives).await?),
        };
        deployment.check_pools().await?;
        Ok(deployment)
    }

    /// Fails if MinIO last ran with more pools than were found. No drive's format names the others.
    async fn check_pools(&self) -> Result<(), Error> {
        let file = match self.read_system_file("pool.bin").await {
            Err(Error::Unreadable(_)) => None,
            result => result?,
        };
        let list = file.and_then(|file| xl_meta::decode::<PoolList>(file.get(4..)?).ok());
        let mut pools = list.map_or_default(|list| list.pls);
        pools.retain(|pool| {
            !pool
                .dec
                .as_ref()
                .is_some_and(|decommission| decommission.cmp)
        });
        let found = self.topology.pools.len();
        if pools.len() > found {
            let arguments = Vec::from_iter(pools.into_iter().map(|pool| pool.cl)).join(" ");
            let cause =
                format!("MinIO ran with the pools `{arguments}`, but the drives form {found}");
            return Err(refusal(&cause, &self.topology.unused));
        }
        Ok(())
    }

    /// Returns MinIO's deployment ID. It is empty on very old drives.
    pub fn id(&self) -> &str {
        &self.topology.id
    }

    /// Returns how the drives store objects.
    pub fn layout(&self) -> Layout {
        self.topology.layout
    }

    /// Returns the erasure sets of all pools.
    pub fn sets(&self) -> Vec<SetSummary> {
        let mut summaries = Vec::new();
        for (pool, sets) in self
            .topology
            .pools
            .iter()
            .map(|pool| &pool.sets)
            .enumerate()
        {
            for (set, members) in sets.iter().map(|set| set.members.iter()).enumerate() {
                let names = members.map(|member| Some(member.as_ref()?.drive.name().to_owned()));
                let drives = names.collect();
                summaries.push(SetSummary { pool, set, drives });
            }
        }
        summaries
    }

    /// Returns the drives that were given to [`Self::open`], but are in no set.
    pub fn unused_drives(&self) -> &[UnusedDrive] {
        &self.topology.unused
    }

    /// Returns the names of the buckets in order, without [`SYSTEM_BUCKET`].
    ///
    /// # Errors
    ///
    /// [`Error::Unavailable`] if a drive does not respond, or too few can be listed.
    pub async fn buckets(&self) -> Result<Vec<String>, Error> {
        let mut buckets = BTreeSet::new();
        for set in &Vec::from_iter(self.all_sets()) {
            let mut after = Some(String::new());
            while let Some(start) = after {
                let page = set.list("", &start).await?;
                let listed = names(&page.names).map(String::from_utf8_lossy);
                let listed = Vec::from_iter(listed.map(String::from));
                after = listed.last().filter(|_| page.truncated).cloned();
                for name in &listed {
                    let name = name.trim_end_matches('/');
                    if is_bucket_name(name) && has_bucket(set, name).await? {
                        buckets.insert(name.to_owned());
                    }
                }
            }
        }
        Ok(buckets.into_iter().collect())
    }

    /// Starts a walk over the keys that start with `prefix` and are greater than `after`.
    ///
    /// A walk reads whole directories when it starts, so keep it between the pages of a listing.
    pub fn walk(&self, bucket: &str, prefix: &str, after: &str) -> Walk {
        Walk::new(self.clone(), bucket, prefix, after)
    }

    /// Returns the versions of a key, or `None` if it has none.
    ///
    /// # Errors
    ///
    /// [`Error::Unavailable`] if a drive does not respond.
    pub async fn object(&self, bucket: &str, key: &str) -> Result<Option<Object>, Error> {
        let is_alias = self.layout() == Layout::Erasure && key.ends_with(DIRECTORY_SUFFIX);
        if !Self::is_valid(bucket, key) || is_alias {
            return Ok(None);
        }
        let stem = key.strip_suffix('/').unwrap_or(key);
        let (prefix, name) = key.split_at(stem.rfind('/').map_or(0, |slash| slash + 1));
        let (names, mut lookups) = ([name.to_owned()], Vec::new());
        for set in self.sets_of(key) {
            lookups.push(set.find(self.directory(bucket, prefix), &names));
        }
        let mut merged = Found::default();
        for found in try_join_all(lookups).await?.into_iter().flatten() {
            merged.merge(found);
        }
        Ok(merged.into_object(key.to_owned()))
    }

    /// Streams the bytes that the client sent, within `range` and the version's size.
    ///
    /// The stream ends after an error, which can follow correct data.
    pub fn read(
        &self,
        version: &Version,
        range: Range<u64>,
    ) -> BoxStream<'static, Result<Bytes, Error>> {
        match (&version.obstacle, &version.content) {
            (Some(obstacle), _) => stream::iter([Err(obstacle.clone().into())]).boxed(),
            (None, Some(content)) => Arc::clone(content).read(range),
            (None, None) => stream::empty().boxed(),
        }
    }

    /// Reads a whole file of [`SYSTEM_BUCKET`], and decrypts it if the master key encrypted it.
    ///
    /// # Errors
    ///
    /// [`Error::Unreadable`] if it exists but cannot be read, or [`Error::Unavailable`].
    pub async fn read_system_file(&self, key: &str) -> Result<Option<Bytes>, Error> {
        let Some(object) = self.object(SYSTEM_BUCKET, key).await? else {
            return Ok(None);
        };
        if let Some(obstacle) = object.obstacle {
            return Err(obstacle.into());
        }
        let Some(version) = object
            .versions
            .first()
            .filter(|version| !version.delete_marker)
        else {
            return Ok(None);
        };
        if version.size > METADATA_LEN_MAX as u64 {
            return Err(Obstacle::unsupported("a size far above that of any setting").into());
        }
        let pieces: Vec<Bytes> = self.read(version, 0..version.size).try_collect().await?;
        let file = encryption::decrypt_file(self.master_key.as_ref(), key, pieces.concat().into())?;
        Ok(Some(file))
    }

    /// Removes all versions of a key from all drives. Keys below it stay.
    ///
    /// It is not atomic. After a failure or a crash, the key can look damaged until this is repeated.
    ///
    /// # Errors
    ///
    /// [`Error::Unavailable`] if a drive fails.
    pub async fn remove(&self, bucket: &str, key: &str) -> Result<(), Error> {
        if !Self::is_valid(bucket, key) {
            return Ok(());
        }
        let layout = self.layout();
        let mut paths = vec![format!("{bucket}/{}", layout.stored_name(key))];
        if layout == Layout::Plain {
            // This goes last, because without it the file could be misread.
            paths.push(format!("{}/fs.json", plain::metadata_dir(&paths[0])));
        }
        let drives = Vec::from_iter(self.sets_of(key).into_iter().flat_map(Set::drives));
        for path in &paths {
            let mut calls = Vec::new();
            for drive in &drives {
                calls.push(drive.remove(path.clone(), layout));
            }
            for (drive, result) in drives.iter().zip(join_all(calls).await) {
                result.map_err(|error| unavailable(&***drive, path, &error))?;
            }
        }
        Ok(())
    }

    /// Returns whether MinIO can have stored this key.
    pub(crate) fn is_valid(bucket: &str, key: &str) -> bool {
        let is_name = |name: &str| !matches!(name, "" | "." | "..") && !name.contains(['/', '\0']);
        let mut names = key.strip_suffix('/').unwrap_or(key).split('/');
        is_name(bucket) && bucket != SARSEN_DIR && names.all(is_name)
    }

    pub(crate) fn all_sets(&self) -> impl Iterator<Item = &Set> {
        self.topology.pools.iter().flat_map(|pool| &pool.sets)
    }

    fn sets_of(&self, key: &str) -> Vec<&Set> {
        let name = self.layout().stored_name(key);
        self.topology
            .pools
            .iter()
            .flat_map(|pool| pool.sets_of(&name))
            .collect()
    }

    pub(crate) fn directory<'a>(&'a self, bucket: &'a str, prefix: &'a str) -> Directory<'a> {
        Directory {
            bucket,
            prefix,
            master_key: self.master_key.as_ref(),
        }
    }
}

/// Accepts a little more than S3 does, as old releases did. This excludes `lost+found`.
fn is_bucket_name(name: &str) -> bool {
    (3..=63).contains(&name.len())
        && name.starts_with(|first: char| first.is_ascii_alphanumeric())
        && name
            .chars()
            .all(|next| next.is_ascii_alphanumeric() || "-._:".contains(next))
}

async fn has_bucket(set: &Set, name: &str) -> Result<bool, Error> {
    let lists = set.entries("", &[name.to_owned()]).await?;
    let (mut lacking, mut offline) = (0, 0);
    for (member, list) in set.members.iter().zip(&lists) {
        match (member, list.as_deref()) {
            (_, Some([Entry::Directory { .. } | Entry::Failed(_)])) => {}
            (Some(member), _) if !member.is_healing => lacking += 1,
            _ => offline += 1,
        }
    }
    Ok(!set.is_absent(lacking, offline))
}
