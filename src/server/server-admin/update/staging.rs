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
use release::{BuildInfo, Manifest, VERSION};
use rollout::{Goal, Target};
use rustix::process::{Pid, Signal, kill_process};
use tokio::time::timeout;
use types::NodeId;

use crate::update::binaries::{BinaryStore, publish};
use crate::update::process::{RUNNING_BINARY, Trial, check_command};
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
            (Some(manifest), _) => {
                drop(self.fetch(&self.binaries, manifest).await.map_err(failed)?)
            }
            (None, Goal::Rollback(_)) if binary.exists() => {}
            (None, Goal::Rollback(_)) => {
                return Err(
                    "the node has no copy of this version; pass its bundle to the rollback"
                        .to_owned(),
                );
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
        let program = self.process.program().to_owned();
        let fallback = run_blocking(move || store.retain_running(&program))
            .await
            .map_err(failed)?;
        let timeout_s = self.config.update.trial_timeout().as_secs();
        Ok(Some(Trial {
            binary,
            fallback,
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

    /// Runs a binary's read-only check of this node's configuration and drives.
    async fn check(&self, binary: &Path, version: Option<&str>) -> Result<(), String> {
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
        let Ok(output) = timeout(CHECK_TIMEOUT, run_blocking(|| child.wait_with_output())).await
        else {
            // The blocking task reaps the child.
            let _ = kill_process(pid, Signal::KILL);
            return Err("the binary's check of the configuration timed out".to_owned());
        };
        let output = output.map_err(cannot_run)?;
        match serde_json::from_slice(&output.stdout) {
            Ok(build) if output.status.success() => self.check_compatible(&build, version),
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

    /// Checks a release that this node will receive in an image or package.
    async fn check_temporary_copy(&self, manifest: &Manifest) -> Result<(), String> {
        let parent = self
            .config
            .state_dir
            .clone()
            .unwrap_or_else(std::env::temp_dir);
        let failed = |error| storage_error(&parent, &error);
        let store = BinaryStore::create_temporary(&parent).map_err(failed)?;
        let result = match self.fetch(&store, manifest).await {
            Ok(binary) => self.check(&binary, Some(&manifest.build.version)).await,
            Err(error) => Err(failed(error)),
        };
        let removed = run_blocking(move || fs::remove_dir_all(store.root())).await;
        result.and(removed.map_err(failed))
    }

    /// Ensures that `store` has the binary of `manifest`, and returns its path.
    async fn fetch(&self, store: &BinaryStore, manifest: &Manifest) -> io::Result<PathBuf> {
        let path = store.path(&manifest.build.version)?;
        if matches_manifest(&path, manifest).await {
            return Ok(path);
        }
        let store = store.clone();
        let version = manifest.build.version.clone();
        let size = manifest.size;
        let partial = run_blocking(move || store.reserve(&version, size)).await?;
        let peers = self
            .node
            .admin_client
            .iter()
            .flat_map(|client| client.live_peers());
        let sources: Vec<_> = [None]
            .into_iter()
            .chain(peers.map(|peer| Some(peer.node)))
            .collect();
        let mut error = io::Error::other("no online node has the release; start the update again");
        for source in sources {
            if let Err(write_error) = self.copy_binary(source, manifest, &partial).await {
                error = write_error;
                break;
            }
            if matches_manifest(&partial, manifest).await {
                fs::set_permissions(&partial, fs::metadata(RUNNING_BINARY)?.permissions())?;
                return run_blocking(move || publish(&partial)).await;
            }
        }
        // Only frees the space. The next attempt starts a new file in any case.
        let _ = fs::remove_file(&partial);
        Err(error)
    }

    /// Writes as much of the binary as a peer, or else this node, supplies.
    async fn copy_binary(
        &self,
        peer: Option<NodeId>,
        manifest: &Manifest,
        path: &Path,
    ) -> io::Result<()> {
        let mut file = File::create(path)?;
        let mut offset = 0;
        while offset < manifest.size {
            let request = ReadBinaryRequest {
                version: manifest.build.version.clone(),
                offset,
            };
            let chunk = match peer.zip(self.node.admin_client.as_ref()) {
                Some((peer, client)) => client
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

    /// Returns up to 1 MiB of an uploaded or stored binary.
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
            if let Some(Upload { binary, .. }) = upload.as_deref() {
                let start = binary
                    .len()
                    .min(usize::try_from(offset).unwrap_or(usize::MAX));
                return Ok(binary.slice(start..binary.len().min(start + CHUNK_LEN)));
            }
            let mut file = File::open(path?)?;
            let mut chunk = Vec::with_capacity(CHUNK_LEN);
            file.seek(SeekFrom::Start(offset))?;
            file.take(CHUNK_LEN as u64).read_to_end(&mut chunk)?;
            Ok(chunk.into())
        };
        Box::pin(async move { run_blocking(read).await.map_err(|error| error.to_string()) })
    }
}

async fn matches_manifest(path: &Path, manifest: &Manifest) -> bool {
    let path = path.to_owned();
    let manifest = manifest.clone();
    let check = move || Ok(manifest.check_binary(File::open(path)?).is_ok());
    run_blocking(check).await.unwrap_or(false)
}

fn storage_error(directory: &Path, error: &io::Error) -> String {
    format!(
        "cannot stage the release in {}: {error}",
        directory.display()
    )
}
