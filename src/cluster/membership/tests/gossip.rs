//! Tests of gossip over an in-memory network with partitions and message loss, in virtual time.

use std::collections::{BTreeMap, BTreeSet};
use std::net::Ipv6Addr;
use std::sync::Arc;
use std::time::Duration;

use bytes::Bytes;
use membership::{GossipOutbox, Member, Membership, NodeDriveStatus, NodeStatus};
use metrics_page::{Endpoint, Page, Scope};
use parking_lot::Mutex;
use tokio::time::{Instant, advance, sleep, timeout};
use types::{NodeId, StartId};

#[derive(Default)]
struct Network {
    nodes: Mutex<BTreeMap<NodeId, Arc<Membership>>>,
    cut: Mutex<BTreeSet<(NodeId, NodeId)>>,
    /// Drops one in this many messages; 0 drops none.
    drop_one_in: Mutex<u64>,
    sent: Mutex<u64>,
}

/// The sender of one node.
struct Link {
    from: NodeId,
    network: Arc<Network>,
}

impl GossipOutbox for Link {
    fn send(&self, to: NodeId, message: Bytes) {
        let mut sent = self.network.sent.lock();
        *sent += 1;
        // Hash the counter, so that losses do not align with the gossip rounds.
        let hash = sent.wrapping_mul(0x9e37_79b9_7f4a_7c15) >> 33;
        drop(sent);
        let drop_one_in = *self.network.drop_one_in.lock();
        let lost = drop_one_in > 0 && hash.is_multiple_of(drop_one_in);
        if lost || self.network.cut.lock().contains(&(self.from, to)) {
            return;
        }
        let node = self.network.nodes.lock().get(&to).cloned();
        if let Some(node) = node {
            node.receive(self.from, message);
        }
    }
}

impl Network {
    fn start(self: &Arc<Self>, node: u64, start: u64, nodes: u64) -> Arc<Membership> {
        let link = Link {
            from: NodeId::new(node),
            network: Arc::clone(self),
        };
        let members = Membership::start(
            NodeId::new(node),
            StartId::new(start),
            "ring".to_owned(),
            (1..=nodes).map(NodeId::new).collect(),
            Arc::new(link),
        );
        let members = members.expect("gossip starts");
        self.nodes
            .lock()
            .insert(NodeId::new(node), Arc::clone(&members));
        members
    }

    /// Starts all nodes, each with incarnation `100 * node`, and waits until they see each other.
    async fn cluster(self: &Arc<Self>, nodes: u64) -> Vec<Arc<Membership>> {
        let mut all = Vec::new();
        for node in 1..=nodes {
            all.push(self.start(node, 100 * node, nodes));
        }
        let ids: Vec<u64> = (1..=nodes).collect();
        for members in &all {
            wait_for_view(members, 2_000, |view| alive(view) == ids).await;
        }
        all
    }

    fn stop(&self, node: u64) {
        let members = self.nodes.lock().remove(&NodeId::new(node));
        members.expect("node is running").stop();
    }

    fn cut(&self, node: u64, others: impl Iterator<Item = u64>) {
        let node = NodeId::new(node);
        let pairs = others
            .map(NodeId::new)
            .flat_map(|other| [(node, other), (other, node)]);
        self.cut.lock().extend(pairs);
    }
}

fn alive(view: &[Member]) -> Vec<u64> {
    let alive = view.iter().filter(|member| member.alive);
    alive.map(|member| member.node.as_u64()).collect()
}

/// Waits until the view satisfies a condition, and returns the elapsed time.
async fn wait_for_view(
    members: &Membership,
    timeout_ms: u64,
    condition: impl Fn(&[Member]) -> bool,
) -> Duration {
    let started = Instant::now();
    let mut changes = members.changes();
    let wait = async {
        while !condition(&members.view()) {
            changes.changed().await.expect("sender is alive");
        }
    };
    let waited = timeout(Duration::from_millis(timeout_ms), wait).await;
    assert!(
        waited.is_ok(),
        "not within {timeout_ms} ms: {:?}",
        members.view()
    );
    started.elapsed()
}

#[tokio::test(start_paused = true)]
async fn status_reaches_all_nodes() {
    let network = Arc::new(Network::default());
    let all = network.cluster(5).await;
    let status = NodeStatus {
        version: "1.0.0".to_owned(),
        format_levels: Some(1..=2),
        ready: true,
        drives: vec![NodeDriveStatus::default(); 100],
        ..NodeStatus::default()
    };
    all[2].publish(&status);
    for members in &all {
        wait_for_view(members, 1_000, |view| view[2].status == status).await;
        let levels = members.format_levels().into_values();
        assert_eq!(
            Vec::from_iter(levels.map(|range| range.into_inner())),
            [(1, 2)]
        );
        assert_eq!(members.rejected_messages(), 0);
    }
    let fewer = NodeStatus {
        drives: Vec::new(),
        ..status
    };
    all[2].publish(&fewer);
    wait_for_view(&all[4], 1_000, |view| view[2].status == fewer).await;
}

#[tokio::test(start_paused = true)]
async fn dead_node_is_detected_within_1500_ms() {
    for nodes in [2, 5, 16] {
        let network = Arc::new(Network::default());
        let all = network.cluster(nodes).await;
        sleep(Duration::from_secs(10)).await;
        let started = Instant::now();
        network.stop(2);
        for members in all.iter().filter(|members| !Arc::ptr_eq(members, &all[1])) {
            wait_for_view(members, 1_500, |view| !view[1].alive).await;
            let others = nodes as usize - 1;
            assert_eq!(alive(&members.view()).len(), others);
        }
        assert!(started.elapsed() <= Duration::from_millis(1_500));
    }
}

#[tokio::test(start_paused = true)]
async fn restarted_node_has_new_incarnation() {
    let network = Arc::new(Network::default());
    let all = network.cluster(5).await;
    network.stop(3);
    let restarted = network.start(3, 7, 5);
    for members in all.iter().filter(|members| !Arc::ptr_eq(members, &all[2])) {
        let new = |view: &[Member]| view[2].alive && view[2].incarnation == StartId::new(7);
        wait_for_view(members, 1_000, new).await;
    }
    wait_for_view(&restarted, 1_000, |view| alive(view) == [1, 2, 3, 4, 5]).await;
    assert_eq!(restarted.view()[2].incarnation, StartId::new(7));
}

#[tokio::test(start_paused = true)]
async fn node_rejoins_after_long_partition() {
    let network = Arc::new(Network::default());
    let all = network.cluster(5).await;
    let status = NodeStatus {
        applied_index: 9,
        ..NodeStatus::default()
    };
    all[0].publish(&status);
    network.cut(1, 2..=5);
    wait_for_view(&all[0], 1_500, |view| alive(view) == [1]).await;
    wait_for_view(&all[1], 1_500, |view| alive(view) == [2, 3, 4, 5]).await;
    // Longer than the state of a dead process is kept.
    sleep(Duration::from_secs(200)).await;
    assert_eq!(all[1].view().len(), 5, "dead nodes must stay in the view");
    network.cut.lock().clear();
    for members in &all {
        let back = |view: &[Member]| alive(view) == [1, 2, 3, 4, 5] && view[0].status == status;
        wait_for_view(members, 3_000, back).await;
    }
}

#[tokio::test(start_paused = true)]
async fn message_loss_and_stalls_cause_no_false_failures() {
    let network = Arc::new(Network::default());
    let all = network.cluster(5).await;
    let before: Vec<u64> = all
        .iter()
        .map(|members| *members.changes().borrow())
        .collect();
    *network.drop_one_in.lock() = 3;
    sleep(Duration::from_secs(120)).await;
    for _ in 0..10 {
        advance(Duration::from_secs(5)).await;
        sleep(Duration::from_millis(700)).await;
    }
    let after: Vec<u64> = all
        .iter()
        .map(|members| *members.changes().borrow())
        .collect();
    assert_eq!(before, after, "a live node was considered dead");
}

#[tokio::test(start_paused = true)]
async fn idle_node_sends_one_message_per_round_and_three_peers() {
    for (nodes, per_round) in [(2, 1), (4, 1), (7, 2)] {
        let network = Arc::new(Network::default());
        let _all = network.cluster(nodes).await;
        sleep(Duration::from_millis(1_050)).await;
        *network.sent.lock() = 0;
        sleep(Duration::from_secs(10)).await;
        let sent = *network.sent.lock();
        let expected = nodes * per_round * 100;
        // Partners are random in larger clusters, so a heartbeat is sometimes late.
        assert!(
            sent <= expected * 11 / 10,
            "{sent} messages on {nodes} nodes"
        );
    }
}

/// Omitting messages must not shift the detection. A partitioned node trusts its bucket state for
/// as long as the lower bound.
#[tokio::test(start_paused = true)]
async fn detection_takes_about_one_second_at_any_phase_of_the_rounds() {
    for phase in 0..10 {
        let network = Arc::new(Network::default());
        let mut all = Vec::new();
        for node in 1..=4 {
            all.push(network.start(node, node, 4));
            sleep(Duration::from_millis(7 + 13 * phase * node % 100)).await;
        }
        sleep(Duration::from_millis(2_000 + 33 * phase)).await;
        network.stop(2);
        let elapsed = wait_for_view(&all[0], 1_400, |view| !view[1].alive).await;
        assert!(elapsed >= Duration::from_millis(900), "{elapsed:?}");
        for members in &all {
            members.stop();
        }
    }
}

fn string(text: &str) -> Vec<u8> {
    block(0, text.as_bytes()).split_off(1)
}

fn process(node: u64, start: u64) -> Vec<u8> {
    named_process(&node.to_string(), node, start)
}

fn named_process(name: &str, node: u64, start: u64) -> Vec<u8> {
    let address: Ipv6Addr = format!("fd00::{node:x}").parse().expect("an address");
    let address = [&[6][..], &address.octets(), &[1, 0]].concat();
    [string(name), start.to_le_bytes().into(), address].concat()
}

/// Builds a SYN-ACK with a digest and an empty delta.
fn digest(processes: impl IntoIterator<Item = Vec<u8>>, heartbeat: u64) -> Bytes {
    let mut entries = Vec::new();
    let mut count = 0_u16;
    for process in processes {
        entries.extend(process);
        entries.extend([heartbeat, 0, 0].into_iter().flat_map(u64::to_le_bytes));
        count += 1;
    }
    let header = [0x53, 0xb0, 0, 1];
    [&header[..], &count.to_le_bytes(), &entries, &[0]]
        .concat()
        .into()
}

/// Builds an ACK with the delta of one process, whose keys are deleted up to version `deleted`.
fn delta(process: Vec<u8>, deleted: u64, ops: &[Vec<u8>]) -> Bytes {
    let mut delta = vec![0];
    delta.extend(process);
    delta.extend([deleted, 0].into_iter().flat_map(u64::to_le_bytes));
    delta.extend(ops.concat());
    [&[0x53, 0xb0, 0, 2][..], &block(2, &delta), &[0]]
        .concat()
        .into()
}

fn block(tag: u8, bytes: &[u8]) -> Vec<u8> {
    let len = u16::try_from(bytes.len()).expect("a short block");
    [&[tag][..], &len.to_le_bytes(), bytes].concat()
}

fn value(key: &str, value: &str, version: u64) -> Vec<u8> {
    let ops = [vec![1], string(key), string(value)].concat();
    [&ops[..], &version.to_le_bytes(), &[0]].concat()
}

fn max_version(version: u64) -> Vec<u8> {
    [&[2][..], &version.to_le_bytes()].concat()
}

#[tokio::test(start_paused = true)]
async fn node_overrides_forged_gossip_about_itself() {
    let network = Arc::new(Network::default());
    let all = network.cluster(4).await;
    let status = NodeStatus {
        applied_index: 9,
        ..NodeStatus::default()
    };
    all[1].publish(&status);
    wait_for_view(&all[0], 1_000, |view| view[1].status == status).await;
    let forger = NodeId::new(4);
    let processes = (1..=4).map(|node| process(node, 100 * node));
    all[0].receive(forger, digest(processes, 1 << 40));
    all[0].receive(
        forger,
        delta(process(2, 200), 0, &[value("node", "{}", 1 << 40)]),
    );
    wait_for_view(&all[0], 1_000, |view| view[1].status != status).await;
    for _ in 0..50 {
        sleep(Duration::from_millis(100)).await;
        assert!(
            all.iter()
                .all(|members| members.live_members().count() == 4)
        );
    }
    assert!(all.iter().all(|members| members.view()[1].status == status));
}

#[tokio::test(start_paused = true)]
async fn flood_of_forged_processes_does_not_stop_gossip() {
    let network = Arc::new(Network::default());
    let all = network.cluster(3).await;
    for (members, first) in all.iter().zip([1000, 2000, 3000]) {
        let forged = (first..first + 500).map(|start| process(3, start));
        members.receive(NodeId::new(3), digest(forged, 1));
    }
    sleep(Duration::from_secs(2)).await;
    for members in &all {
        assert!(!members.has_stopped());
        assert_eq!(alive(&members.view()), [1, 2, 3]);
    }
    assert!(all.iter().any(|members| members.rejected_messages() > 0));
    // New processes are accepted only after the forged ones expire.
    network.stop(2);
    network.start(2, 7, 3);
    let new = |view: &[Member]| view[1].alive && view[1].incarnation == StartId::new(7);
    wait_for_view(&all[0], 200_000, new).await;
}

#[tokio::test(start_paused = true)]
async fn invalid_messages_are_rejected_and_counted() {
    let network = Arc::new(Network::default());
    let members = network.start(1, 100, 2);
    let known_node = NodeId::new(2);
    let unknown_node = NodeId::new(3);
    // Magic number, version, kind (ACK) and an empty delta.
    let good = Bytes::from_static(&[0x53, 0xb0, 0, 2, 0]);
    let foreign = b"\x53\xb0\0\0\0\0\x05\0other";
    let misnamed = named_process(&"x".repeat(40_000), 2, 7);
    // A few bytes that decompress to 63,000.
    let compressed = zstd::bulk::compress(&max_version(5).repeat(7000), 0).unwrap();
    let start = delta(process(2, 7), 0, &[]);
    let start = &start[..start.len() - 1];
    let bomb = |blocks| [start, &block(1, &compressed).repeat(blocks), &[0]].concat();
    members.receive(known_node, bomb(1).into());
    members.receive(known_node, good.clone());
    members.receive(known_node, digest([process(2, 7)], 5));
    members.receive(known_node, delta(process(2, 7), 0, &[value("a", "b", 5)]));
    assert_eq!(members.rejected_messages(), 0);
    let bad = [
        (unknown_node, good.clone()),
        (known_node, Bytes::new()),
        (known_node, Bytes::from_static(b"GET / HTTP/1.1\r\n\r\n")),
        (known_node, Bytes::from_static(foreign)),
        (known_node, good.slice(..4)),
        (known_node, digest([process(2, 7)], u64::MAX)),
        (known_node, digest([misnamed], 5)),
        (
            known_node,
            delta(process(1, 100), 0, &[max_version(u64::MAX)]),
        ),
        (known_node, delta(process(1, 100), 9, &[])),
        (
            known_node,
            delta(process(1, 100), 0, &[value("a", "b", 9), max_version(8)]),
        ),
        (known_node, bomb(100).into()),
        (known_node, [&good[..], b"x"].concat().into()),
        (known_node, [&good[..], &[0; 64 << 10]].concat().into()),
    ];
    let mut rejected = 0;
    for (from, message) in bad {
        members.receive(from, message);
        rejected += 1;
        assert_eq!(members.rejected_messages(), rejected);
    }
    let mut page = Page::new(Endpoint::V2(Scope::Node), "a:1");
    members.write_metrics(&mut page);
    let reported = page.value("sarsen_gossip_rejected_total", &[]);
    assert_eq!(reported, Some(rejected as f64));
    assert!(!members.has_stopped());
    members.stop();
    tokio::time::sleep(Duration::from_secs(1)).await;
    assert!(members.has_stopped());
    let unknown_node = Link {
        from: unknown_node,
        network,
    };
    let nodes = vec![NodeId::new(1)];
    let start = Membership::start(
        NodeId::new(3),
        StartId::new(1),
        String::new(),
        nodes,
        Arc::new(unknown_node),
    );
    assert!(start.is_err());
}
