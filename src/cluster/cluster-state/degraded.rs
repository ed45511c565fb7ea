//! Access to the cluster state when too few drives are left to store it.
//!
//! A *detached* node takes no part in Raft and writes no cluster state to its drives. It follows
//! the leader through its peers. If no leader can be elected without the detached nodes, every
//! node becomes *read-only* and serves the state of the most recent log. So does one of two nodes
//! that starts alone. Both modes last until the process restarts.

use std::collections::BTreeMap;
use std::sync::{Arc, Weak};
use std::time::Duration;

use futures_util::future::BoxFuture;
use parking_lot::Mutex;
use proto::raft::FetchImageResponse;
use tokio::task::spawn_blocking;
use tokio::time::{Instant, sleep};
use types::NodeId;

use crate::error::Error;
use crate::handle::{ClusterState, ClusterStateConfig};
use crate::member::{MemberId, VoterSets, is_quorum};
use crate::mirror::{Mirror, Records, read_only_records};
use crate::raft::{Installation, LogId, decoded_len, open};
use crate::record_cipher::StateCipher;
use crate::recovery::{query_raft_status, status_of};
use crate::snapshot::{EncodedSnapshot, decode, json_len, offload};
use crate::state::State;
use crate::transport::{PeerRaftStatus, RaftRequest, RaftResponse};
use crate::view::StateImage;

/// Bytes of an image per response.
const CHUNK_LEN: usize = 512 << 10;
const CHUNK_TIMEOUT: Duration = Duration::from_secs(10);
const SURVEY_TIMEOUT: Duration = Duration::from_secs(1);
const POLL_INTERVAL: Duration = Duration::from_secs(1);

/// What a detached node keeps in place of Raft state.
pub(crate) struct DetachedState {
    /// The result of applying the local log, unless the offline drives may hold more of it.
    pub(crate) image: Option<StateImage>,
    /// The member to which that log belongs.
    pub(crate) member: Option<MemberId>,
    /// The leader, as last reported by the peers.
    pub(crate) leader: Mutex<Option<NodeId>>,
    /// The voters, as last reported by the peers.
    pub(crate) voters: Mutex<VoterSets>,
}

/// Selects the image that a peer returns.
#[derive(Clone, Copy)]
pub(crate) enum ImageKind {
    /// The last snapshot, which holds only committed entries.
    Snapshot,
    /// The result of applying the whole log, including entries not known to be committed.
    WholeLog,
}

/// What the reachable nodes can do together.
#[derive(Debug, PartialEq, Eq)]
enum Quorum {
    /// They can elect a leader.
    Write,
    /// They cannot, but the log of `node` holds every committed entry.
    Read { node: NodeId, last: LogId },
    /// Committed entries may exist only on unreachable nodes.
    None,
}

/// Applies Raft's election rule: the most recent log of a majority holds every committed entry.
///
/// So does the log of either of two voters, because each commit needs both.
fn classify(nodes: &BTreeMap<NodeId, PeerRaftStatus>, local: MemberId) -> Quorum {
    let logs = nodes.iter().filter(|(_, status)| status.has_log);
    let Some((&node, newest)) = logs.max_by_key(|(_, status)| status.last) else {
        return Quorum::None;
    };
    let is_majority = |qualifies: fn(&PeerRaftStatus) -> bool| {
        is_quorum(&newest.voters, |voter| {
            status_of(nodes, voter).is_some_and(qualifies)
        })
    };
    let is_one_of_two = matches!(&newest.voters[..], [voters] if voters.len() == 2 && voters.contains(&local))
        && status_of(nodes, local).is_some_and(|status| status.has_log);
    match newest.last.filter(|_| !newest.voters.is_empty()) {
        Some(_) if is_majority(|status| status.can_vote) => Quorum::Write,
        Some(last) if is_one_of_two || is_majority(|status| status.has_log) => {
            Quorum::Read { node, last }
        }
        _ => Quorum::None,
    }
}

async fn read_local_image(
    config: &ClusterStateConfig,
    cipher: &StateCipher,
) -> Result<(StateImage, MemberId), Error> {
    let records =
        read_only_records(&config.drives, cipher, config.recorded_position().sequence).await?;
    let installation = Installation::read(&records)?;
    if installation.is_rejoining || !installation.has_log {
        return Err(Error::TooFewDrives);
    }
    let member = installation
        .member(config.node)
        .ok_or(Error::TooFewDrives)?;
    let mirror = Mirror::without_drives(cipher.clone());
    offload(decoded_len(&mirror, &records), move || {
        let (log, machine) = open(mirror, &records)?;
        Ok((machine.preview(&log), member))
    })
    .await
}

impl ClusterState {
    /// Opens the cluster state without writing to the drives. A single node is then read-only.
    ///
    /// # Errors
    ///
    /// [`Error::TooFewDrives`] if there are no peers and fewer than half of the drives are intact.
    pub fn open_detached(
        config: ClusterStateConfig,
    ) -> BoxFuture<'static, Result<Arc<Self>, Error>> {
        Box::pin(async move {
            let cipher = config.cipher.clone();
            let (image, member) = match read_local_image(&config, &cipher).await {
                Err(error @ Error::TooNew(_)) => return Err(error),
                Err(error) if config.nodes.len() <= 1 => return Err(error),
                local => local.ok().unzip(),
            };
            let detached = DetachedState {
                image,
                member,
                leader: Mutex::default(),
                voters: Mutex::default(),
            };
            let mirror = Mirror::without_drives(cipher);
            let cluster_state = Self::start(config, mirror, Records::new(), Some(detached)).await?;
            if cluster_state.is_single_node() && !cluster_state.try_read_only().await {
                cluster_state.close().await;
                return Err(Error::TooFewDrives);
            }
            Ok(cluster_state)
        })
    }

    /// Whether this node was opened by [`ClusterState::open_detached`].
    pub fn is_detached(&self) -> bool {
        self.detached.is_some()
    }

    /// Whether this node serves a fixed state and rejects all changes.
    pub fn is_read_only(&self) -> bool {
        self.read_only_at.get().is_some()
    }

    /// Whether too few of this node's drives are writable for it to act as a Raft voter.
    pub fn lacks_drives(&self) -> bool {
        self.machine.lacks_drives()
    }

    /// Returns the state after the whole local log, including entries not known to be committed.
    pub fn logged_state(&self) -> State {
        self.logged_image().state
    }

    /// Becomes read-only if a majority of the voters can read their logs but cannot elect a
    /// leader for lack of drives. Returns whether it did.
    pub fn try_read_only(&self) -> BoxFuture<'_, bool> {
        Box::pin(async move {
            let Quorum::Read { node, last } = classify(&self.survey().await, self.member) else {
                return false;
            };
            let image = if node == self.node {
                Some(self.logged_image())
            } else {
                self.fetch_image(node, ImageKind::WholeLog).await
            };
            let is_usable = |image: &StateImage| {
                let secret = self.machine.view.check_secret(image.state.secret.version);
                image.last == Some(last) && image.state.root.is_some() && secret.is_ok()
            };
            let Some(image) = image.filter(is_usable) else {
                return false;
            };
            self.read_only_at.get_or_init(|| last);
            self.machine.adopt(image);
            *self.last_synced_at.lock() = Instant::now();
            true
        })
    }

    /// Returns whether a read-only node must restart because the state can change again.
    pub fn is_read_only_over(&self) -> BoxFuture<'_, bool> {
        Box::pin(async move {
            let Some(served) = self.read_only_at.get() else {
                return false;
            };
            match classify(&self.survey().await, self.member) {
                Quorum::Read { last, .. } => last > *served,
                Quorum::Write => true,
                Quorum::None => false,
            }
        })
    }

    /// Whether so many voters have lost their Raft records that only a forced recovery, or the
    /// return of their drives, can restore the quorum. Nodes that do not respond count as intact.
    pub fn needs_recovery(&self) -> BoxFuture<'_, bool> {
        Box::pin(async move {
            let nodes = self.survey().await;
            let may_vote = |voter: MemberId| {
                let status = nodes.get(&voter.node());
                status.is_none_or(|status| status.member == voter || !status.has_log)
            };
            let newest = nodes.values().max_by_key(|status| status.last);
            newest.is_some_and(|status| {
                !status.voters.is_empty() && !is_quorum(&status.voters, may_vote)
            })
        })
    }

    /// The barrier of a read-only node: checks that a majority has no later entry.
    pub(crate) async fn confirm_unchanged(&self) -> Result<(), Error> {
        let now = Instant::now();
        match classify(&self.survey().await, self.member) {
            Quorum::Read { last, .. } if Some(&last) <= self.read_only_at.get() => {
                *self.last_synced_at.lock() = now;
                Ok(())
            }
            _ => Err(Error::NoMajority),
        }
    }

    /// Collects the Raft status of this node and of every peer that responds.
    pub(crate) async fn survey(&self) -> BTreeMap<NodeId, PeerRaftStatus> {
        let mut peers: Vec<NodeId> = self.nodes().keys().copied().collect();
        peers.retain(|node| *node != self.node);
        let mut nodes = query_raft_status(
            Arc::clone(&self.raw_transport),
            &peers,
            self.scaled(SURVEY_TIMEOUT),
        )
        .await;
        nodes.insert(self.node, self.status());
        nodes
    }

    fn logged_image(&self) -> StateImage {
        match &self.detached {
            Some(detached) => detached.image.clone().unwrap_or_default(),
            None => self.machine.preview(&self.log),
        }
    }

    /// Encodes [`Self::logged_image`] once for all chunks. The result is kept even if the request
    /// times out meanwhile, so that a retry succeeds whatever the size.
    async fn encode_logged_image(&self) -> Result<Option<EncodedSnapshot>, Error> {
        let mut cached = Arc::clone(&self.encoded_log).lock_owned().await;
        let image = self.logged_image();
        if cached
            .as_ref()
            .is_some_and(|cached| cached.meta.last_log_id == image.last)
        {
            return Ok(cached.clone());
        }
        let encoded = spawn_blocking(move || {
            *cached = Some(EncodedSnapshot::build(&image)?);
            Ok(cached.clone())
        });
        encoded.await.map_err(Error::snapshot)?
    }

    /// Handles [`RaftRequest::Image`].
    pub(crate) async fn image_chunk(
        &self,
        kind: ImageKind,
        offset: usize,
    ) -> Result<FetchImageResponse, Error> {
        let stored = match kind {
            ImageKind::Snapshot => self.machine.snapshot(),
            ImageKind::WholeLog => self.encode_logged_image().await?,
        };
        let stored = stored.ok_or(Error::Rejected("this node has no snapshot"))?;
        let rest = stored.image.get(offset..).unwrap_or_default();
        Ok(FetchImageResponse {
            id: stored.checksum,
            index: stored.meta.last_log_id.map_or(0, |last| last.index),
            data: rest[..rest.len().min(CHUNK_LEN)].to_vec().into(),
        })
    }

    /// Downloads an image. A snapshot is skipped unless it is ahead of this node's view.
    async fn fetch_image(&self, node: NodeId, kind: ImageKind) -> Option<StateImage> {
        let client = self.client(node);
        let mut bytes = Vec::new();
        let mut id = None;
        loop {
            let request = RaftRequest::Image(kind, bytes.len());
            let RaftResponse::Image(chunk) = client.call(&request, CHUNK_TIMEOUT).await.ok()?
            else {
                return None;
            };
            let is_behind = chunk.index <= *self.watch_applied().borrow();
            if *id.get_or_insert_with(|| chunk.id.clone()) != chunk.id
                || matches!(kind, ImageKind::Snapshot) && is_behind
            {
                return None;
            }
            bytes.extend_from_slice(&chunk.data);
            if chunk.data.len() < CHUNK_LEN {
                let image = offload(json_len(&bytes), move || decode(&bytes)).await;
                let view = &self.machine.view;
                return image.inspect_err(|error| view.report_too_new(error)).ok();
            }
        }
    }
}

/// Keeps the view of a detached node current until the handle is dropped.
///
/// A barrier fetches missing log entries. If it fails, the peers may have compacted them.
pub(crate) async fn follow_peers(cluster_state: Weak<ClusterState>) {
    let mut is_current = false;
    while let Some(cluster_state) = cluster_state.upgrade() {
        cluster_state.count_clocks();
        let nodes = cluster_state.survey().await;
        let newest = nodes
            .iter()
            .max_by_key(|(_, status)| (status.last, status.is_leader(), status.can_vote));
        if let Some(((&node, status), detached)) = newest.zip(cluster_state.detached.as_ref()) {
            let leaders = nodes.iter().filter(|(_, status)| status.is_leader());
            *detached.leader.lock() = leaders
                .max_by_key(|(_, status)| status.last)
                .map(|(id, _)| *id);
            detached.voters.lock().clone_from(&status.voters);
            if !is_current
                && classify(&nodes, cluster_state.member) == Quorum::Write
                && let Some(image) = cluster_state.fetch_image(node, ImageKind::Snapshot).await
            {
                cluster_state.machine.adopt(image);
            }
        }
        is_current = cluster_state.barrier().await.is_ok();
        drop(cluster_state);
        sleep(POLL_INTERVAL).await;
    }
}
