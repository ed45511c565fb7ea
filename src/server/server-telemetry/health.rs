//! The health probes under `/minio/health/`.

use types::Geometry;

/// A probe, from its path and query.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub enum Probe {
    /// `live`: is the process responding?
    Live,
    /// `ready`: would this node serve the next request?
    Ready,
    /// `cluster`: can every set be written?
    Write,
    /// `cluster?maintenance=true`: could every set be read and written without this node's drives?
    Maintenance,
    /// `cluster/read`: can every set be read?
    Read,
}

impl Probe {
    /// Parses a probe URL. Returns `None` for other paths.
    pub fn parse(path: &str, query: Option<&str>) -> Option<Self> {
        let maintenance = || {
            query
                .unwrap_or_default()
                .split('&')
                .any(|pair| pair == "maintenance=true")
        };
        match path.strip_prefix("/minio/health/")? {
            "live" => Some(Self::Live),
            "ready" => Some(Self::Ready),
            "cluster" if maintenance() => Some(Self::Maintenance),
            "cluster" => Some(Self::Write),
            "cluster/read" => Some(Self::Read),
            _ => None,
        }
    }
}

/// The lifecycle phase of a node.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub enum Phase {
    /// Opening drives, replaying logs or applying the setup file.
    Starting,
    /// Serving requests.
    Serving,
    /// Running, but failing its [`SelfCheck`](crate::self_check::SelfCheck).
    Faulty,
    /// Finishing in-flight requests before shutdown, or drained by an operator.
    Draining,
}

/// The current drive counts of an erasure set, which is one row of the layout.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub struct SetHealth {
    /// The set number by which MinIO's metrics name one of its drives.
    pub id: u16,
    /// The geometry of the standard storage class when all drives are online.
    pub geometry: Geometry,
    /// Online drives, including local ones.
    pub online: usize,
    /// Online drives of this node.
    pub local: usize,
    /// Online drives that are being rebuilt.
    pub healing: usize,
    /// The rebuilding drives of this node.
    pub local_healing: usize,
    /// Online drives that reject all writes, including deletes.
    pub read_only: usize,
    /// The read-only drives of this node.
    pub local_read_only: usize,
    /// Online drives that have no space for new objects.
    pub full: usize,
    /// The full drives of this node.
    pub local_full: usize,
}

impl SetHealth {
    /// Returns the health of a set that has no drive online.
    pub fn offline(id: u16, geometry: Geometry) -> Self {
        Self {
            id,
            geometry,
            online: 0,
            local: 0,
            healing: 0,
            local_healing: 0,
            read_only: 0,
            local_read_only: 0,
            full: 0,
            local_full: 0,
        }
    }

    /// Returns whether all drives are online, and none is being rebuilt.
    pub fn is_complete(&self) -> bool {
        self.quorum_drives() == self.geometry.drives()
    }

    /// Returns the write quorum with `online` drives. Parity increases while drives are offline.
    pub(crate) fn write_quorum(&self, online: usize) -> usize {
        let down = self.geometry.drives().saturating_sub(online);
        self.geometry.degraded(down).write_quorum()
    }

    /// Returns the number of drives that a read needs for both record quorum and data shards.
    pub fn read_quorum(&self) -> usize {
        self.geometry.read_quorum().max(self.geometry.data())
    }

    /// Returns whether all objects are readable. Rebuilding drives do not count, as they may lack
    /// any shard.
    pub fn is_readable(&self) -> bool {
        self.quorum_drives() >= self.read_quorum()
    }

    /// Returns whether the set is writable. Rebuilding drives accept writes, but do not count for
    /// reading the previous version.
    pub fn is_writable(&self) -> bool {
        let writable = self.online.saturating_sub(self.read_only + self.full);
        writable >= self.write_quorum(writable)
            && self.quorum_drives() >= self.geometry.read_quorum()
    }

    /// How many more drives may fail before reads do. `None` if reads already fail.
    pub fn read_tolerance(&self) -> Option<usize> {
        self.quorum_drives().checked_sub(self.read_quorum())
    }

    /// How many more drives may fail before writes do. `None` if writes already fail.
    pub fn write_tolerance(&self) -> Option<usize> {
        let survives = |failed: &usize| {
            Self {
                online: self.online - failed,
                ..*self
            }
            .is_writable()
        };
        (0..self.online).take_while(survives).last()
    }

    /// Returns whether the set can serve at least the objects that are new or already rebuilt.
    fn can_serve(&self) -> bool {
        self.online >= self.read_quorum() && self.quorum_drives() >= self.geometry.read_quorum()
    }

    /// Whether the set could be read and written without this node.
    fn serves_without_node(&self) -> bool {
        let rest = Self {
            online: self.online.saturating_sub(self.local),
            healing: self.healing.saturating_sub(self.local_healing),
            read_only: self.read_only.saturating_sub(self.local_read_only),
            // A set that is already full must allow the rolling restart that adds capacity.
            full: if self.is_writable() {
                self.full.saturating_sub(self.local_full)
            } else {
                0
            },
            ..*self
        };
        rest.is_readable() && rest.is_writable()
    }

    fn quorum_drives(&self) -> usize {
        self.online.saturating_sub(self.healing)
    }
}

/// How the Raft majority affects writes. Raft grants the leases, so drive counts alone do not
/// determine availability.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub enum RaftMargin {
    /// A majority of the voters is alive even without this node.
    Spare,
    /// The majority depends on this node, or is lost while all leaseholders are still alive.
    Minimal,
    /// Some slots have no live leaseholder, and there is no majority to reassign them.
    Lost,
}

impl RaftMargin {
    /// Classifies the margin. `live` counts the live voters, and `live_peers` those other than this
    /// node.
    pub fn classify(voters: usize, live: usize, live_peers: usize, all_leased: bool) -> Self {
        if 2 * live_peers > voters {
            Self::Spare
        } else if all_leased || 2 * live > voters {
            Self::Minimal
        } else {
            Self::Lost
        }
    }
}

/// Why writes through a node fail.
#[derive(Debug, Clone, Copy, PartialEq, Eq, thiserror::Error)]
pub enum WriteBlocker {
    /// An operator froze the service.
    #[error("the service is frozen; run `sarsen admin service unfreeze`")]
    Frozen,
    /// This node's cluster state is too stale to authorize requests.
    #[error("this node is cut off from the cluster")]
    Isolated,
    /// An erasure set has too few writable drives.
    #[error("an erasure set has no write quorum")]
    NoWriteQuorum,
    /// An erasure set has too few drives with free space.
    #[error("too many drives of an erasure set are full")]
    DrivesFull,
    /// Raft cannot commit, so leases cannot be reassigned.
    #[error("the cluster state has no Raft quorum")]
    NoRaftQuorum,
    /// Uploads are encrypted by default, and the master key is unavailable.
    #[error("the default encryption key is unavailable")]
    KeyUnavailable,
}

/// A node's view of its own health and that of the erasure sets.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct HealthView {
    /// The node's lifecycle phase.
    pub phase: Phase,
    /// The rows that may hold keys, ordered by ID; none while drives are not open. A row appears
    /// under the ID of each of its drives, and equal entries appear once.
    pub sets: Vec<SetHealth>,
    /// The number of online drives on which any slot is being rebuilt.
    pub healing_drives: usize,
    /// Whether the Raft majority would survive without this node.
    pub raft_margin: RaftMargin,
    /// A condition of this node that blocks writes whatever the state of the sets.
    pub blocker: Option<WriteBlocker>,
    /// Whether the storage classes are the default ones.
    pub default_classes: bool,
}

impl HealthView {
    fn is_ready(&self) -> bool {
        self.phase == Phase::Serving && self.sets.iter().all(SetHealth::can_serve)
    }

    /// Whether every key can be written.
    pub fn is_writable(&self) -> bool {
        self.write_blocker().is_none()
    }

    /// Returns why some or all writes fail, if they do.
    pub fn write_blocker(&self) -> Option<WriteBlocker> {
        let cause = |set: &SetHealth| {
            if (SetHealth { full: 0, ..*set }).is_writable() {
                WriteBlocker::DrivesFull
            } else {
                WriteBlocker::NoWriteQuorum
            }
        };
        let sets = self.sets.iter().find(|set| !set.is_writable()).map(cause);
        let leases = (self.raft_margin == RaftMargin::Lost).then_some(WriteBlocker::NoRaftQuorum);
        sets.or(self.blocker).or(leases)
    }

    /// Whether this node holds or rejects all S3 requests, including reads.
    pub fn blocks_requests(&self) -> bool {
        matches!(
            self.blocker,
            Some(WriteBlocker::Frozen | WriteBlocker::Isolated)
        )
    }

    /// Returns whether every set could be read and written without the node whose drives are
    /// counted as local.
    pub fn sets_serve_without_node(&self) -> bool {
        self.sets.iter().all(SetHealth::serves_without_node)
    }

    /// Returns whether enough drives remain without the node whose drives are counted as local.
    ///
    /// Read-only drives count as available: they may belong to other stopping nodes, which must not
    /// wait for each other.
    pub fn can_spare_node(&self) -> bool {
        let enough = |set: &SetHealth| {
            SetHealth {
                read_only: 0,
                full: 0,
                ..*set
            }
            .serves_without_node()
        };
        self.sets.iter().all(enough)
    }
}

/// The response to a probe, which has no body.
#[derive(Debug, Clone, PartialEq, Eq)]
pub(crate) struct ProbeResponse {
    /// The HTTP status.
    pub(crate) status: u16,
    /// Headers, names in lower case.
    pub(crate) headers: Vec<(&'static str, String)>,
}

/// Computes the response to a probe.
pub(crate) fn evaluate(probe: Probe, view: &HealthView) -> ProbeResponse {
    let up = view.phase != Phase::Starting && !view.sets.is_empty();
    if !up {
        let status = if probe == Probe::Live { 200 } else { 503 };
        return ProbeResponse {
            status,
            headers: vec![("x-minio-server-status", "offline".to_owned())],
        };
    }
    let max_quorum = |quorum: &dyn Fn(&SetHealth) -> usize| {
        view.sets.iter().map(quorum).max().unwrap_or(0).to_string()
    };
    let all = |predicate: fn(&SetHealth) -> bool| view.sets.iter().all(predicate);
    match probe {
        Probe::Live => status_response(true, 503),
        Probe::Ready => status_response(view.is_ready(), 503),
        Probe::Read => {
            let mut response =
                status_response(all(SetHealth::is_readable) && !view.blocks_requests(), 503);
            response
                .headers
                .push(("x-minio-read-quorum", max_quorum(&SetHealth::read_quorum)));
            response
        }
        Probe::Write => with_write_headers(status_response(view.is_writable(), 503), view),
        Probe::Maintenance => {
            let is_spare = view.raft_margin == RaftMargin::Spare && view.sets_serve_without_node();
            with_write_headers(status_response(is_spare, 412), view)
        }
    }
}

fn status_response(healthy: bool, failure_status: u16) -> ProbeResponse {
    ProbeResponse {
        status: if healthy { 200 } else { failure_status },
        headers: Vec::new(),
    }
}

fn with_write_headers(mut response: ProbeResponse, view: &HealthView) -> ProbeResponse {
    let quorum = view
        .sets
        .iter()
        .map(|set| set.write_quorum(set.online))
        .max()
        .unwrap_or(0);
    let healing = view.healing_drives;
    response
        .headers
        .push(("x-minio-write-quorum", quorum.to_string()));
    response.headers.push((
        "x-minio-storage-class-defaults",
        view.default_classes.to_string(),
    ));
    if let Some(blocker) = view.write_blocker() {
        response
            .headers
            .push(("x-sarsen-write-error", blocker.to_string()));
    }
    if healing > 0 {
        response
            .headers
            .push(("x-minio-healing-drives", healing.to_string()));
    }
    response
}

#[cfg(test)]
mod tests {
    use super::*;

    fn set(data: u8, parity: u8, online: usize, local: usize) -> SetHealth {
        SetHealth {
            id: 0,
            geometry: Geometry::new(data, parity).unwrap(),
            online,
            local,
            healing: 0,
            local_healing: 0,
            read_only: 0,
            local_read_only: 0,
            full: 0,
            local_full: 0,
        }
    }

    fn view(phase: Phase, sets: Vec<SetHealth>) -> HealthView {
        HealthView {
            phase,
            healing_drives: sets.iter().map(|set| set.healing).sum(),
            sets,
            raft_margin: RaftMargin::Spare,
            blocker: None,
            default_classes: true,
        }
    }

    fn statuses(view: &HealthView) -> [u16; 5] {
        [
            Probe::Live,
            Probe::Ready,
            Probe::Write,
            Probe::Maintenance,
            Probe::Read,
        ]
        .map(|probe| evaluate(probe, view).status)
    }

    #[test]
    fn write_probe_fails_when_leases_cannot_be_reassigned() {
        let probe_statuses = |live, live_peers, all_leased| {
            let view = HealthView {
                raft_margin: RaftMargin::classify(7, live, live_peers, all_leased),
                ..view(Phase::Serving, vec![set(8, 4, 12, 1)])
            };
            [Probe::Write, Probe::Maintenance].map(|probe| evaluate(probe, &view).status)
        };
        assert_eq!(probe_statuses(5, 4, false), [200, 200]);
        assert_eq!(probe_statuses(4, 3, false), [200, 412]);
        assert_eq!(probe_statuses(3, 3, true), [200, 412]);
        assert_eq!(probe_statuses(3, 3, false), [503, 412]);
    }

    #[test]
    fn probe_status_follows_phase_and_online_drives() {
        let four = |online| vec![set(2, 2, online, online)];
        // live, ready, write, maintenance, read
        let table = [
            (view(Phase::Starting, vec![]), [200, 503, 503, 503, 503]),
            (view(Phase::Starting, four(4)), [200, 503, 503, 503, 503]),
            (view(Phase::Serving, vec![]), [200, 503, 503, 503, 503]),
            (view(Phase::Serving, four(4)), [200, 200, 200, 412, 200]),
            (view(Phase::Serving, four(3)), [200, 200, 200, 412, 200]),
            (view(Phase::Serving, four(2)), [200, 200, 503, 412, 200]),
            (view(Phase::Serving, four(1)), [200, 503, 503, 412, 503]),
            (view(Phase::Faulty, four(4)), [200, 503, 200, 412, 200]),
            (view(Phase::Draining, four(4)), [200, 503, 200, 412, 200]),
            (
                view(Phase::Serving, vec![set(12, 4, 16, 4)]),
                [200, 200, 200, 200, 200],
            ),
            (
                view(Phase::Serving, vec![set(12, 4, 12, 4)]),
                [200, 200, 200, 412, 200],
            ),
            (
                view(Phase::Serving, vec![set(12, 4, 16, 4), set(2, 2, 1, 0)]),
                [200, 503, 503, 412, 503],
            ),
            (
                view(Phase::Serving, vec![set(1, 0, 1, 1)]),
                [200, 200, 200, 412, 200],
            ),
        ];
        for (view, expected) in table {
            assert_eq!(statuses(&view), expected, "{view:?}");
        }
    }

    #[test]
    fn full_drives_fail_the_write_probe_but_allow_rolling_restarts() {
        let with = |full, local_full| {
            let set = SetHealth {
                full,
                local_full,
                ..set(2, 2, 4, 1)
            };
            statuses(&view(Phase::Serving, vec![set]))
        };
        assert_eq!(with(1, 0), [200, 200, 200, 412, 200]);
        assert_eq!(with(1, 1), [200, 200, 200, 200, 200]);
        assert_eq!(with(2, 0), [200, 200, 503, 200, 200]);
    }

    #[test]
    fn reports_quorums_in_headers() {
        let mut degraded = set(12, 4, 12, 4);
        degraded.healing = 2;
        let view = view(Phase::Serving, vec![degraded]);
        let headers = evaluate(Probe::Write, &view).headers;
        assert!(headers.contains(&("x-minio-write-quorum", "9".to_owned())));
        assert!(headers.contains(&("x-minio-healing-drives", "2".to_owned())));
        assert!(headers.contains(&("x-minio-storage-class-defaults", "true".to_owned())));
        let headers = evaluate(Probe::Read, &view).headers;
        assert_eq!(headers, [("x-minio-read-quorum", "12".to_owned())]);
    }

    #[test]
    fn parses_only_known_probe_paths() {
        let table = [
            ("/minio/health/live", None, Some(Probe::Live)),
            ("/minio/health/ready", Some("x"), Some(Probe::Ready)),
            (
                "/minio/health/cluster",
                Some("deployment-type=vmware"),
                Some(Probe::Write),
            ),
            (
                "/minio/health/cluster",
                Some("a=b&maintenance=true"),
                Some(Probe::Maintenance),
            ),
            (
                "/minio/health/cluster",
                Some("maintenance=false"),
                Some(Probe::Write),
            ),
            ("/minio/health/cluster/read", None, Some(Probe::Read)),
            ("/minio/health", None, None),
            ("/minio/health/", None, None),
            ("/minio/health/live/", None, None),
            ("/x/minio/health/live", None, None),
        ];
        for (path, query, expected) in table {
            assert_eq!(Probe::parse(path, query), expected, "{path}?{query:?}");
        }
    }

    #[test]
    fn read_only_drives_do_not_count_toward_write_quorum() {
        let with = |read_only, local_read_only| {
            let set = SetHealth {
                read_only,
                local_read_only,
                ..set(2, 2, 4, 1)
            };
            statuses(&view(Phase::Serving, vec![set]))
        };
        assert_eq!(with(1, 0), [200, 200, 200, 412, 200], "another node's");
        assert_eq!(with(1, 1), [200, 200, 200, 200, 200], "this node's");
        assert_eq!(with(2, 1), [200, 200, 503, 412, 200]);
    }

    #[test]
    fn maintenance_probe_fails_if_local_shards_are_needed() {
        let with = |online, healing, local_healing| {
            let set = SetHealth {
                healing,
                local_healing,
                ..set(12, 4, online, 4)
            };
            statuses(&view(Phase::Serving, vec![set]))
        };
        assert_eq!(with(16, 4, 0), [200, 200, 200, 412, 200], "peer rebuilds");
        assert_eq!(with(16, 4, 4), [200, 200, 200, 200, 200], "node rebuilds");
        assert_eq!(with(15, 0, 0), [200, 200, 200, 412, 200], "drive offline");
        assert_eq!(with(12, 4, 0), [200, 200, 200, 412, 503], "too few shards");
        assert_eq!(with(12, 5, 0), [200, 503, 503, 412, 503], "no read quorum");
    }
}
