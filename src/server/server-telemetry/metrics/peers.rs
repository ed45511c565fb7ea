//! Metrics of the connections between nodes.

use std::collections::BTreeMap;
use std::time::Duration;

use prometheus::proto::MetricType::GAUGE;

use crate::metrics::page::{Page, sample};

/// This node's connections to the other nodes.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct PeerSnapshot {
    /// The totals of incoming and outgoing connections.
    pub traffic: rpc::Traffic,
    /// The duration of the last status poll by address, or `None` if it failed.
    pub round_trips: BTreeMap<String, Option<Duration>>,
}

impl PeerSnapshot {
    pub(super) fn write(&self, page: &mut Page) {
        let traffic = self.traffic;
        let errors = traffic.connect_failures + traffic.disconnects;
        for (suffix, help, value) in [
            (
                "sent_bytes",
                "Bytes sent to other nodes.",
                traffic.sent_bytes,
            ),
            (
                "received_bytes",
                "Bytes received from other nodes.",
                traffic.received_bytes,
            ),
            (
                "dial_errors",
                "Failed attempts to connect to another node.",
                traffic.connect_failures,
            ),
            (
                "errors_total",
                "Failed attempts to connect, and lost connections.",
                errors,
            ),
        ] {
            page.counter(&format!("minio_inter_node_traffic_{suffix}"), help, value);
        }
        let peers = || self.round_trips.iter();
        let samples =
            peers().map(|(peer, time)| sample(&[("peer", peer)], u8::from(time.is_some()).into()));
        let help = "1 if another node responded to this node's last status poll.";
        page.family("sarsen_peer_reachable", GAUGE, help, samples);
        let samples = peers()
            .filter_map(|(peer, time)| Some(sample(&[("peer", peer)], (*time)?.as_secs_f64())));
        let help = "Duration of the last status poll of another node.";
        page.family("sarsen_peer_round_trip_seconds", GAUGE, help, samples);
    }
}
