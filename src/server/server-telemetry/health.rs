//! The health probes under `/minio/health/`.

use health::{Health, StopBlocker, WriteBlocker};

/// A probe, from its path and query.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub enum Probe {
    /// `live`: is the process responding?
    Live,
    /// `ready`: would this node serve the next request?
    Ready,
    /// `ready?root=true`: would it serve root? This passes on a replaced primary, which a restart
    /// would not repair.
    ReadyForRoot,
    /// `cluster`: can every set be written?
    Write,
    /// `cluster?maintenance=true`: could everything be read and written without this node?
    Maintenance,
    /// `cluster/read`: can every object be read?
    Read,
}

impl Probe {
    /// Parses a probe URL. Returns `None` for other paths.
    pub fn parse(path: &str, query: Option<&str>) -> Option<Self> {
        let has = |wanted: &str| {
            query
                .unwrap_or_default()
                .split('&')
                .any(|pair| pair == wanted)
        };
        match path.strip_prefix("/minio/health/")? {
            "live" => Some(Self::Live),
            "ready" if has("root=true") => Some(Self::ReadyForRoot),
            "ready" => Some(Self::Ready),
            "cluster" if has("maintenance=true") => Some(Self::Maintenance),
            "cluster" => Some(Self::Write),
            "cluster/read" => Some(Self::Read),
            _ => None,
        }
    }
}

/// The lifecycle phase of a node.
#[derive(Debug, Clone, Copy, Default, PartialEq, Eq)]
pub enum Phase {
    /// Opening drives, replaying logs or applying the setup file.
    #[default]
    Starting,
    /// Serving requests.
    Serving,
    /// Running, but failing its [`SelfCheck`](crate::self_check::SelfCheck).
    Faulty,
    /// Finishing in-flight requests before shutdown, or drained by an operator.
    Draining,
}

/// What the probes and metrics of a node report. The default is that of a starting node.
#[derive(Debug, Clone, Default, PartialEq, Eq)]
pub struct HealthView {
    /// The node's lifecycle phase.
    pub phase: Phase,
    /// The health of the deployment.
    pub cluster: Health,
    /// Whether the storage classes are the default ones.
    pub default_classes: bool,
}

/// The response to a probe, which has no body.
#[derive(Debug, Clone, PartialEq, Eq)]
pub(crate) struct ProbeResponse {
    /// The HTTP status.
    pub(crate) status: u16,
    /// Headers, names in lower case.
    pub(crate) headers: Vec<(&'static str, String)>,
}

/// Computes the response to a probe. Only [`Probe::Maintenance`] uses `stop_blocker`.
pub(crate) fn evaluate(
    probe: Probe,
    view: &HealthView,
    stop_blocker: Option<StopBlocker>,
) -> ProbeResponse {
    let health = &view.cluster;
    if view.phase == Phase::Starting || health.sets.is_empty() {
        return ProbeResponse {
            status: if probe == Probe::Live { 200 } else { 503 },
            headers: vec![("x-minio-server-status", "offline".to_owned())],
        };
    }
    if health.is_replaced && matches!(probe, Probe::Ready | Probe::Read) {
        return ProbeResponse {
            status: 503,
            headers: vec![("x-sarsen-write-error", WriteBlocker::Replaced.to_string())],
        };
    }
    let (passes, failure_status) = match probe {
        Probe::Live => (true, 503),
        Probe::Ready | Probe::ReadyForRoot => {
            (view.phase == Phase::Serving && health.can_serve, 503)
        }
        Probe::Read => (health.is_readable, 503),
        Probe::Write => (health.is_writable(), 503),
        Probe::Maintenance => (stop_blocker.is_none(), 412),
    };
    let weakest = health.weakest_set();
    let mut headers = Vec::new();
    let mut add = |name, value: &dyn ToString| headers.push((name, value.to_string()));
    match probe {
        Probe::Live | Probe::Ready | Probe::ReadyForRoot => {}
        Probe::Read => add("x-minio-read-quorum", &weakest.read_quorum),
        Probe::Write | Probe::Maintenance => {
            add("x-minio-write-quorum", &weakest.write_quorum);
            add("x-minio-storage-class-defaults", &view.default_classes);
            if health.healing_drives > 0 {
                add("x-minio-healing-drives", &health.healing_drives);
            }
            if let Some(blocker) = health.write_blocker {
                add("x-sarsen-write-error", &blocker);
            }
            if let Some(blocker) = stop_blocker {
                add("x-sarsen-stop-error", &blocker);
            }
        }
    }
    ProbeResponse {
        status: if passes { 200 } else { failure_status },
        headers,
    }
}

#[cfg(test)]
mod tests {
    use health::SetHealth;

    use super::*;

    fn view(change: fn(&mut HealthView)) -> HealthView {
        let set = SetHealth {
            read_quorum: 12,
            write_quorum: 16,
            ..SetHealth::default()
        };
        let mut view = HealthView {
            phase: Phase::Serving,
            cluster: Health {
                sets: [(0, set)].into(),
                can_serve: true,
                is_readable: true,
                ..Health::default()
            },
            default_classes: true,
        };
        change(&mut view);
        view
    }

    #[test]
    fn probe_status_follows_phase_and_health() {
        let statuses = |change: fn(&mut HealthView)| {
            [Probe::Live, Probe::Ready, Probe::Write, Probe::Read]
                .map(|probe| evaluate(probe, &view(change), None).status)
        };
        let starting = [200, 503, 503, 503];
        assert_eq!(statuses(|view| view.phase = Phase::Starting), starting);
        assert_eq!(statuses(|view| view.cluster.sets.clear()), starting);
        assert_eq!(statuses(|_| ()), [200; 4]);
        let unready = [200, 503, 200, 200];
        assert_eq!(statuses(|view| view.phase = Phase::Faulty), unready);
        assert_eq!(statuses(|view| view.phase = Phase::Draining), unready);
        assert_eq!(statuses(|view| view.cluster.can_serve = false), unready);
        assert_eq!(
            statuses(|view| view.cluster.write_blocker = Some(WriteBlocker::DrivesFull)),
            [200, 200, 503, 200]
        );
        assert_eq!(
            statuses(|view| view.cluster.is_readable = false),
            [200, 200, 200, 503]
        );
    }

    #[test]
    fn reports_quorums_and_causes_in_headers() {
        let view = view(|view| view.cluster.healing_drives = 2);
        assert_eq!(evaluate(Probe::Maintenance, &view, None).status, 200);
        let refused = evaluate(Probe::Maintenance, &view, Some(StopBlocker::Reads));
        let expected = [
            ("x-minio-write-quorum", "16"),
            ("x-minio-storage-class-defaults", "true"),
            ("x-minio-healing-drives", "2"),
            ("x-sarsen-stop-error", "some objects would be unreadable"),
        ];
        assert_eq!(refused.status, 412);
        assert_eq!(
            refused.headers,
            expected.map(|(name, value)| (name, value.to_owned()))
        );
        let headers = evaluate(Probe::Read, &view, None).headers;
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
}
