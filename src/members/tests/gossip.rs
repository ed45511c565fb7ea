//! Nodes in one process, joined by a network whose links can be cut. Time is virtual: it goes on
//! when nobody has anything to do.

use std::collections::{BTreeMap, BTreeSet};
use std::sync::Arc;
use std::time::Duration;

use bytes::Bytes;
use chitchat::{ChitchatId, Serializable};
use members::{DriveFact, Facts, Member, Members, Post};
use parking_lot::Mutex;
use tokio::time::{Instant, advance, sleep, timeout};
use types::{NodeId, StartId};

#[derive(Default)]
struct Network {
    nodes: Mutex<BTreeMap<NodeId, Arc<Members>>>,
    cut: Mutex<BTreeSet<(NodeId, NodeId)>>,
    /// Of so many messages one is lost; 0 loses none.
    lose_one_of: Mutex<u64>,
    sent: Mutex<u64>,
}

/// One node's way into the network.
struct Link {
    from: NodeId,
    network: Arc<Network>,
}

impl Post for Link {
    fn send(&self, to: NodeId, message: Bytes) {
        let mut sent = self.network.sent.lock();
        *sent += 1;
        // Multiplied, so that losses do not fall into step with the rounds.
        let lot = sent.wrapping_mul(0x9e37_79b9_7f4a_7c15) >> 33;
        drop(sent);
        let lose_one_of = *self.network.lose_one_of.lock();
        let lost = lose_one_of > 0 && lot.is_multiple_of(lose_one_of);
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
    async fn start(self: &Arc<Self>, node: u64, start: u64, nodes: u64) -> Arc<Members> {
        let link = Link {
            from: NodeId::new(node),
            network: Arc::clone(self),
        };
        let members = Members::start(
            NodeId::new(node),
            StartId::new(start),
            "ring".to_owned(),
            (1..=nodes).map(NodeId::new).collect(),
            Arc::new(link),
        );
        let members = members.await.expect("gossip starts");
        self.nodes
            .lock()
            .insert(NodeId::new(node), Arc::clone(&members));
        members
    }

    /// All nodes of a cluster, each started as process `100 * node`, once they know each other.
    async fn cluster(self: &Arc<Self>, nodes: u64) -> Vec<Arc<Members>> {
        let mut all = Vec::new();
        for node in 1..=nodes {
            all.push(self.start(node, 100 * node, nodes).await);
        }
        let ids: Vec<u64> = (1..=nodes).collect();
        for members in &all {
            until(members, 2_000, |view| alive(view) == ids).await;
        }
        all
    }

    async fn stop(&self, node: u64) {
        let members = self.nodes.lock().remove(&NodeId::new(node));
        members.expect("it runs").stop().await;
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

/// Waits for a view, and says how long that took.
async fn until(members: &Members, within_ms: u64, sees: impl Fn(&[Member]) -> bool) -> Duration {
    let began = Instant::now();
    let mut changes = members.changes();
    let wait = async {
        while !sees(&members.view()) {
            changes.changed().await.expect("members are there");
        }
    };
    let waited = timeout(Duration::from_millis(within_ms), wait).await;
    assert!(
        waited.is_ok(),
        "not within {within_ms} ms: {:?}",
        members.view()
    );
    began.elapsed()
}

#[tokio::test(start_paused = true)]
async fn all_see_all_and_what_they_say() {
    let network = Arc::new(Network::default());
    let all = network.cluster(5).await;
    let facts = Facts {
        version: "1.0.0".to_owned(),
        serves: true,
        drives: vec![DriveFact::default(); 100],
        ..Facts::default()
    };
    all[2].publish(&facts);
    for members in &all {
        until(members, 1_000, |view| view[2].facts == facts).await;
        assert_eq!(members.refused(), 0);
    }
    let fewer = Facts {
        drives: Vec::new(),
        ..facts
    };
    all[2].publish(&fewer);
    until(&all[4], 1_000, |view| view[2].facts == fewer).await;
}

#[tokio::test(start_paused = true)]
async fn the_dead_are_noticed_within_a_second_and_a_half() {
    for nodes in [2, 5, 16] {
        let network = Arc::new(Network::default());
        let all = network.cluster(nodes).await;
        sleep(Duration::from_secs(10)).await;
        let began = Instant::now();
        network.stop(2).await;
        for members in all.iter().filter(|members| !Arc::ptr_eq(members, &all[1])) {
            until(members, 1_500, |view| !view[1].alive).await;
            let others = nodes as usize - 1;
            assert_eq!(alive(&members.view()).len(), others);
        }
        assert!(began.elapsed() <= Duration::from_millis(1_500));
    }
}

#[tokio::test(start_paused = true)]
async fn a_node_that_started_again_is_another_process() {
    let network = Arc::new(Network::default());
    let all = network.cluster(5).await;
    network.stop(3).await;
    let again = network.start(3, 7, 5).await;
    for members in all.iter().filter(|members| !Arc::ptr_eq(members, &all[2])) {
        let new = |view: &[Member]| view[2].alive && view[2].start == StartId::new(7);
        until(members, 1_000, new).await;
    }
    until(&again, 1_000, |view| alive(view) == [1, 2, 3, 4, 5]).await;
    assert_eq!(again.view()[2].start, StartId::new(7));
}

#[tokio::test(start_paused = true)]
async fn a_node_that_was_cut_off_for_long_comes_back() {
    let network = Arc::new(Network::default());
    let all = network.cluster(5).await;
    let facts = Facts {
        applied: 9,
        ..Facts::default()
    };
    all[0].publish(&facts);
    network.cut(1, 2..=5);
    until(&all[0], 1_500, |view| alive(view) == [1]).await;
    until(&all[1], 1_500, |view| alive(view) == [2, 3, 4, 5]).await;
    // Longer than anybody remembers the dead.
    sleep(Duration::from_secs(200)).await;
    assert_eq!(all[1].view().len(), 5, "they stay in the view");
    network.cut.lock().clear();
    for members in &all {
        let back = |view: &[Member]| alive(view) == [1, 2, 3, 4, 5] && view[0].facts == facts;
        until(members, 3_000, back).await;
    }
}

#[tokio::test(start_paused = true)]
async fn lost_messages_and_a_stall_make_nobody_look_dead() {
    let network = Arc::new(Network::default());
    let all = network.cluster(5).await;
    let before: Vec<u64> = all
        .iter()
        .map(|members| *members.changes().borrow())
        .collect();
    *network.lose_one_of.lock() = 3;
    sleep(Duration::from_secs(120)).await;
    for _ in 0..10 {
        advance(Duration::from_secs(5)).await;
        sleep(Duration::from_millis(700)).await;
    }
    let after: Vec<u64> = all
        .iter()
        .map(|members| *members.changes().borrow())
        .collect();
    assert_eq!(before, after, "somebody looked dead for a while");
}

#[tokio::test(start_paused = true)]
async fn a_talk_without_news_takes_two_messages() {
    let network = Arc::new(Network::default());
    let _all = network.cluster(2).await;
    sleep(Duration::from_millis(1_050)).await;
    *network.sent.lock() = 0;
    sleep(Duration::from_secs(1)).await;
    assert_eq!(*network.sent.lock(), 2 * 2 * 10, "each begins ten a second");
}

fn process(node: u64, start: u64) -> ChitchatId {
    let address = format!("[fd00::{node:x}]:1").parse().expect("an address");
    ChitchatId::new(node.to_string(), start, address)
}

/// An answer with a digest, and an empty delta.
fn digest(processes: impl IntoIterator<Item = ChitchatId>, heartbeat: u64) -> Bytes {
    let (mut entries, mut count) = (Vec::new(), 0_u16);
    for process in processes {
        process.serialize(&mut entries);
        entries.extend([heartbeat, 0, 0].into_iter().flat_map(u64::to_le_bytes));
        count += 1;
    }
    let head = [0x53, 0xb0, 0, 1];
    [&head[..], &count.to_le_bytes(), &entries, &[0]]
        .concat()
        .into()
}

/// A message that tells what a process said, and up to which version it deleted keys.
fn delta(process: ChitchatId, deleted: u64, said: &[Vec<u8>]) -> Bytes {
    let mut delta = vec![0];
    process.serialize(&mut delta);
    delta.extend([deleted, 0].into_iter().flat_map(u64::to_le_bytes));
    delta.extend(said.concat());
    [&[0x53, 0xb0, 0, 2][..], &block(2, &delta), &[0]]
        .concat()
        .into()
}

fn block(tag: u8, bytes: &[u8]) -> Vec<u8> {
    let len = u16::try_from(bytes.len()).expect("a short block");
    [&[tag][..], &len.to_le_bytes(), bytes].concat()
}

fn value(key: &str, value: &str, version: u64) -> Vec<u8> {
    let mut said = vec![1];
    key.to_owned().serialize(&mut said);
    value.to_owned().serialize(&mut said);
    [&said[..], &version.to_le_bytes(), &[0]].concat()
}

fn newest(version: u64) -> Vec<u8> {
    [&[2][..], &version.to_le_bytes()].concat()
}

#[tokio::test(start_paused = true)]
async fn what_is_made_up_about_a_node_is_outbid() {
    let network = Arc::new(Network::default());
    let all = network.cluster(4).await;
    let facts = Facts {
        applied: 9,
        ..Facts::default()
    };
    all[1].publish(&facts);
    until(&all[0], 1_000, |view| view[1].facts == facts).await;
    let liar = NodeId::new(4);
    let everybody = (1..=4).map(|node| process(node, 100 * node));
    all[0].receive(liar, digest(everybody, 1 << 40));
    all[0].receive(
        liar,
        delta(process(2, 200), 0, &[value("node", "{}", 1 << 40)]),
    );
    until(&all[0], 1_000, |view| view[1].facts != facts).await;
    for _ in 0..50 {
        sleep(Duration::from_millis(100)).await;
        assert!(all.iter().all(|members| members.living().count() == 4));
    }
    assert!(all.iter().all(|members| members.view()[1].facts == facts));
}

#[tokio::test(start_paused = true)]
async fn a_crowd_of_processes_that_never_were_ends_no_gossip() {
    let network = Arc::new(Network::default());
    let all = network.cluster(3).await;
    for (members, first) in all.iter().zip([1000, 2000, 3000]) {
        let crowd = (first..first + 500).map(|start| process(3, start));
        members.receive(NodeId::new(3), digest(crowd, 1));
    }
    sleep(Duration::from_secs(2)).await;
    for members in &all {
        assert!(!members.has_ended());
        assert_eq!(alive(&members.view()), [1, 2, 3]);
    }
    assert!(all.iter().any(|members| members.refused() > 0));
    // Nobody takes a new process while the crowd is remembered.
    network.stop(2).await;
    network.start(2, 7, 3).await;
    let new = |view: &[Member]| view[1].alive && view[1].start == StartId::new(7);
    until(&all[0], 200_000, new).await;
}

#[tokio::test(start_paused = true)]
async fn what_is_no_gossip_of_this_cluster_is_refused_and_counted() {
    let network = Arc::new(Network::default());
    let members = network.start(1, 100, 2).await;
    let (friend, stranger) = (NodeId::new(2), NodeId::new(3));
    // Magic number, version, kind (an empty delta), end of it.
    let good = Bytes::from_static(&[0x53, 0xb0, 0, 2, 0]);
    let foreign = b"\x53\xb0\0\0\0\0\x05\0other";
    let misnamed = ChitchatId {
        node_id: "x".repeat(40_000).into(),
        ..process(2, 7)
    };
    // A block of a few bytes that are 63,000.
    let packed = zstd::bulk::compress(&newest(5).repeat(7000), 0).unwrap();
    let bomb = [&good[..4], &block(1, &packed).repeat(100), &[0]].concat();
    members.receive(friend, good.clone());
    members.receive(friend, digest([process(2, 7)], 5));
    members.receive(friend, delta(process(2, 7), 0, &[value("a", "b", 5)]));
    assert_eq!(members.refused(), 0);
    let bad = [
        (stranger, good.clone()),
        (friend, Bytes::new()),
        (friend, Bytes::from_static(b"GET / HTTP/1.1\r\n\r\n")),
        (friend, Bytes::from_static(foreign)),
        (friend, good.slice(..4)),
        (friend, digest([process(2, 7)], u64::MAX)),
        (friend, digest([misnamed], 5)),
        (friend, delta(process(1, 100), 0, &[newest(u64::MAX)])),
        (friend, delta(process(1, 100), 9, &[])),
        (
            friend,
            delta(process(1, 100), 0, &[value("a", "b", 9), newest(8)]),
        ),
        (friend, bomb.into()),
        (friend, [&good[..], b"x"].concat().into()),
        (friend, [&good[..], &[0; 64 << 10]].concat().into()),
    ];
    let mut refused = 0;
    for (from, message) in bad {
        members.receive(from, message);
        refused += 1;
        assert_eq!(members.refused(), refused);
    }
    assert!(!members.has_ended());
    members.stop().await;
    tokio::time::sleep(Duration::from_secs(1)).await;
    assert!(members.has_ended());
    let stranger = Link {
        from: stranger,
        network,
    };
    let nodes = vec![NodeId::new(1)];
    let start = Members::start(
        NodeId::new(3),
        StartId::new(1),
        String::new(),
        nodes,
        Arc::new(stranger),
    );
    assert!(start.await.is_err());
}
