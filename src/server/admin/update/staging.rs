//! Fetches a release, and checks that this node can run it.

use std::fs::{self, File};
use std::io::{self, Read, Seek, SeekFrom, Write};
use std::path::{Path, PathBuf};
use std::process::Stdio;
use std::sync::{Arc, Weak};
use std::time::Duration;

use bytes::Bytes;
use futures_util::future::BoxFuture;
use proto::admin::ReadBinaryRequest;
use release::{BUNDLE_LEN_MAX, BuildInfo, Manifest, RUNNING_BINARY, VERSION};
use rollout::{Goal, Target};
use rustix::process::{Pid, Signal, kill_process};
use tokio::time::timeout;
use types::NodeId;

use crate::update::binaries::{BinaryStore, publish};
use crate::update::process::{Trial, check_command};
use crate::update::{Updater, build_info, run_blocking};

/// The number of bytes of a binary per message.
const CHUNK_LEN: usize = 1 << 20;
/// Time limit for `sarsen server --check`, which waits for hung drives.
const CHECK_TIMEOUT: Duration = Duration::from_secs(45);
/// The number of characters of a failed check's output that are stored in the cluster state.
const OUTPUT_LEN_MAX: usize = 500;

/// A verified binary that an operator uploaded, or that this node downloaded.
pub(crate) struct Upload {
    pub(crate) version: String,
    pub(crate) binary: Bytes,
    /// See [`release::Bundle::trailer`].
    pub(crate) trailer: Bytes,
}

impl Updater {
    /// Prepares this node's restart. Returns the trial, if the node is to run another binary.
    pub(crate) async fn stage(&self, goal: &Goal) -> Result<Option<Trial>, String> {
        let Some(target) = goal.target() else {
            return self.check_installed().await.map(|()| None);
        };
        if !self.config.update.is_enabled {
            return Err("updates are disabled on this node by SARSEN_UPDATE=off".to_owned());
        }
        if target.version == VERSION {
            return Ok(None);
        }
        let manifest = self.verify_manifest(target)?;
        if self.is_external() {
            if let Some(manifest) = manifest {
                self.check_temporary_copy(&manifest).await?;
            }
            return Ok(None);
        }
        let failed = |error| storage_error(self.binaries.root(), &error);
        let binary = self.binaries.path(&target.version).map_err(failed)?;
        match (&manifest, goal) {
            // This node has run its retained binary, which need not be signed.
            (None, Goal::Rollback(_)) if binary.exists() => {}
            (Some(_), _) | (None, Goal::Rollback(_)) => {
                let fetch = self.fetch(&self.binaries, &target.version, manifest.as_ref());
                fetch.await.map_err(failed)?;
            }
            (None, _) => {
                return Err(
                    "the node replaces its own binary and needs a bundle; to use images or \
                            packages instead, set SARSEN_UPDATE_METHOD=external"
                        .to_owned(),
                );
            }
        }
        self.check(&binary, Some(&target.version)).await?;
        let store = self.binaries.clone();
        let installation = self.installation.clone();
        let retain = move || {
            installation.check_capabilities()?;
            // This changes nothing, but shows that the installer works and would accept a fallback.
            if installation.installer.is_some() {
                installation.install(&installation.program)?;
            }
            store.retain_running(&installation.program)
        };
        let fallback = run_blocking(retain).await.map_err(failed)?;
        let timeout_s = self.config.update.trial_timeout().as_secs();
        Ok(Some(Trial {
            binary,
            fallback,
            installer: self.installation.installer.clone(),
            timeout_s,
        }))
    }

    /// Checks that the installed binary could start with the current configuration files.
    ///
    /// # Errors
    ///
    /// Returns the reason if a restart would fail.
    pub(crate) fn check_installed(&self) -> BoxFuture<'_, Result<(), String>> {
        Box::pin(self.check(self.process.program(), None))
    }

    fn verify_manifest(&self, target: &Target) -> Result<Option<Manifest>, String> {
        let Some(signed) = &target.manifest else {
            return Ok(None);
        };
        let manifest = self
            .config
            .update
            .keys
            .verify(&signed.text, &signed.signature);
        let manifest = manifest.map_err(|error| error.to_string())?;
        manifest
            .check_platform()
            .map_err(|error| error.to_string())?;
        self.check_compatible(&manifest.build, Some(&target.version))?;
        Ok(Some(manifest))
    }

    /// Checks that a build has the expected version and can join this cluster.
    fn check_compatible(&self, build: &BuildInfo, expected: Option<&str>) -> Result<(), String> {
        let BuildInfo {
            version,
            protocols,
            format_levels,
            ..
        } = build;
        if let Some(expected) = expected.filter(|expected| expected != version) {
            return Err(format!(
                "the binary has version {version} instead of {expected}"
            ));
        }
        if !build_info()
            .protocols
            .any(|protocol| protocols.contains(&protocol))
        {
            return Err(format!(
                "versions {VERSION} and {version} have no node protocol in common; update to an \
                 intermediate release first"
            ));
        }
        let level = self.node.cluster_state.view().format_level.0;
        if !format_levels.contains(&level) {
            let oldest = format_levels.start();
            let newest = format_levels.end();
            return Err(format!(
                "version {version} supports format levels {oldest} to {newest}, but the cluster \
                 is at level {level}"
            ));
        }
        Ok(())
    }

    /// Checks that a binary could start on this node and join the cluster.
    async fn check(&self, binary: &Path, version: Option<&str>) -> Result<(), String> {
        self.check_compatible(&run_check(binary).await?, version)
    }

    /// Checks a release that this node will receive in an image or package.
    async fn check_temporary_copy(&self, manifest: &Manifest) -> Result<(), String> {
        let parent = self
            .config
            .state_dir
            .clone()
            .unwrap_or_else(std::env::temp_dir);
        let failed = |error| storage_error(&parent, &error);
        let store = BinaryStore::create_temporary(&parent).map_err(failed)?;
        let result = match self
            .fetch(&store, &manifest.build.version, Some(manifest))
            .await
        {
            Ok(binary) => self.check(&binary, Some(&manifest.build.version)).await,
            Err(error) => Err(failed(error)),
        };
        let removed = run_blocking(move || fs::remove_dir_all(store.root())).await;
        result.and(removed.map_err(failed))
    }

    /// Ensures that `store` has a signed binary of `version`, and returns its path. If `manifest` is
    /// given, it must be that binary.
    async fn fetch(
        &self,
        store: &BinaryStore,
        version: &str,
        manifest: Option<&Manifest>,
    ) -> io::Result<PathBuf> {
        let is_expected = |actual: Manifest| {
            actual.build.version == version && manifest.is_none_or(|manifest| *manifest == actual)
        };
        let path = store.path(version)?;
        if self.verify_binary(&path).await.is_ok_and(is_expected) {
            return Ok(path);
        }
        let size = match manifest {
            Some(manifest) => manifest.size,
            None => fs::metadata(RUNNING_BINARY)?.len(),
        };
        let store = store.clone();
        let owned_version = version.to_owned();
        let partial = run_blocking(move || store.reserve(&owned_version, size)).await?;
        let peers = self.node.admin_client.live_peers();
        let sources: Vec<_> = [None]
            .into_iter()
            .chain(peers.map(|peer| Some(peer.node)))
            .collect();
        let mut error = io::Error::other(match manifest {
            Some(_) => "no online node has the release; start the update again",
            None => {
                "the node has no copy of this version, and no online node has a signed one; \
                 pass its bundle to the rollback"
            }
        });
        for source in sources {
            if let Err(write_error) = self.copy_binary(source, version, &partial).await {
                error = write_error;
                break;
            }
            if self.verify_binary(&partial).await.is_ok_and(is_expected) {
                return run_blocking(move || publish(&partial)).await;
            }
        }
        // Only frees the space. The next attempt starts a new file in any case.
        let _ = fs::remove_file(&partial);
        Err(error)
    }

    async fn verify_binary(&self, path: &Path) -> io::Result<Manifest> {
        let keys = self.config.update.keys.clone();
        let path = path.to_owned();
        run_blocking(move || {
            keys.verify_binary(File::open(path)?)
                .map_err(io::Error::other)
        })
        .await
    }

    /// Writes as much of the binary as a peer, or else this node, supplies.
    async fn copy_binary(
        &self,
        peer: Option<NodeId>,
        version: &str,
        path: &Path,
    ) -> io::Result<()> {
        let mut file = File::create(path)?;
        let mut offset = 0;
        while offset < BUNDLE_LEN_MAX as u64 {
            let request = ReadBinaryRequest {
                version: version.to_owned(),
                offset,
            };
            let chunk = match peer {
                Some(peer) => self
                    .node
                    .admin_client
                    .call(peer, request)
                    .await
                    .map(|response| response.data),
                None => self.read_binary(request).await,
            };
            let Some(chunk) = chunk.ok().filter(|chunk| !chunk.is_empty()) else {
                break;
            };
            offset += chunk.len() as u64;
            file = run_blocking(move || file.write_all(&chunk).map(|()| file)).await?;
        }
        Ok(())
    }

    /// Offers a binary to all nodes until the returned handle is dropped.
    pub(crate) fn offer(&self, upload: Upload) -> Arc<Upload> {
        let upload = Arc::new(upload);
        let mut uploads = self.uploads.lock();
        uploads.retain(|upload| upload.strong_count() > 0);
        uploads.push(Arc::downgrade(&upload));
        upload
    }

    /// Returns up to 1 MiB of an uploaded, stored or running binary, with its trailer.
    ///
    /// # Errors
    ///
    /// Fails if this node does not have the version.
    pub(crate) fn read_binary(
        &self,
        request: ReadBinaryRequest,
    ) -> BoxFuture<'static, Result<Bytes, String>> {
        let ReadBinaryRequest { version, offset } = request;
        let upload = self
            .uploads
            .lock()
            .iter()
            .filter_map(Weak::upgrade)
            .find(|upload| upload.version == version);
        let path = self.binaries.path(&version);
        let read = move || {
            if let Some(Upload {
                binary, trailer, ..
            }) = upload.as_deref()
            {
                let offset = usize::try_from(offset).unwrap_or(usize::MAX);
                let (part, start) = match offset.checked_sub(binary.len()) {
                    Some(start) => (trailer, start.min(trailer.len())),
                    None => (binary, offset),
                };
                return Ok(part.slice(start..part.len().min(start + CHUNK_LEN)));
            }
            let mut file = match File::open(path?) {
                Err(_) if version == VERSION => File::open(RUNNING_BINARY)?,
                stored => stored?,
            };
            let mut chunk = Vec::with_capacity(CHUNK_LEN);
            file.seek(SeekFrom::Start(offset))?;
            file.take(CHUNK_LEN as u64).read_to_end(&mut chunk)?;
            Ok(chunk.into())
        };
        Box::pin(async move { run_blocking(read).await.map_err(|error| error.to_string()) })
    }
}

/// Runs a binary's read-only check of this node's configuration and drives.
pub(crate) async fn run_check(binary: &Path) -> Result<BuildInfo, String> {
    let cannot_run = |error| format!("cannot run {}: {error}", binary.display());
    let mut command = check_command(binary);
    command
        .stdin(Stdio::null())
        .stdout(Stdio::piped())
        .stderr(Stdio::piped());
    let child = run_blocking(move || command.spawn())
        .await
        .map_err(cannot_run)?;
    let pid = Pid::from_child(&child);
    let Ok(output) = timeout(CHECK_TIMEOUT, run_blocking(|| child.wait_with_output())).await else {
        // The blocking task reaps the child.
        let _ = kill_process(pid, Signal::KILL);
        return Err("the binary's check of the configuration timed out".to_owned());
    };
    let output = output.map_err(cannot_run)?;
    match serde_json::from_slice(&output.stdout) {
        Ok(build) if output.status.success() => Ok(build),
        _ => {
            let text = String::from_utf8_lossy(&output.stderr).replace('\n', " ");
            let text: String = text.trim().chars().take(OUTPUT_LEN_MAX).collect();
            let error = format!(
                "the binary's check of the configuration failed ({}): {text}",
                output.status
            );
            Err(error.trim_end_matches([':', ' ']).to_owned())
        }
    }
}

fn storage_error(directory: &Path, error: &io::Error) -> String {
    format!(
        "cannot stage the release in {}: {error}",
        directory.display()
    )
}
