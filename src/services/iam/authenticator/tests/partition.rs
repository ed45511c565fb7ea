//! Tests of authentication on a partitioned node.

use std::collections::BTreeMap;
use std::sync::atomic::{AtomicBool, Ordering};

use cluster_state::{RaftTransport, RaftTransportError, TransportFuture};
use parking_lot::Mutex;
use tokio::time::{sleep, timeout};
use types::NodeId;

use super::*;

const STALENESS_MAX: Duration = Duration::from_secs(3);
const TIMEOUT: Duration = Duration::from_secs(30);

/// A network of three nodes, in which node 1 can be partitioned.
#[derive(Default)]
struct Net {
    nodes: Mutex<BTreeMap<u64, Arc<ClusterState>>>,
    partitioned: AtomicBool,
}

struct TestTransport(Arc<Net>, u64);

impl RaftTransport for TestTransport {
    fn call(&self, to: NodeId, request: proto::raft::Request, within: Duration) -> TransportFuture {
        let net = Arc::clone(&self.0);
        let (from, to) = (self.1, to.as_u64());
        Box::pin(async move {
            let unreachable = |reason: &str| RaftTransportError::Unreachable(reason.to_owned());
            if net.partitioned.load(Ordering::SeqCst) && (from == 1 || to == 1) {
                sleep(within).await;
                return Err(unreachable("partitioned"));
            }
            let cluster_state = net.nodes.lock().get(&to).cloned();
            let cluster_state = cluster_state.ok_or_else(|| unreachable("node is down"))?;
            let response = timeout(
                within,
                cluster_state.handle_request(NodeId::new(from), request),
            )
            .await;
            let response =
                response.map_err(|_| RaftTransportError::NoResponse("timed out".to_owned()))?;
            response.map_err(|error| unreachable(&error.to_string()))
        })
    }
}

async fn start_cluster(net: &Arc<Net>) {
    let secret = ClusterSecret::generate().unwrap();
    for node in 1..=3 {
        let config = ClusterStateConfig {
            nodes: (1..=3)
                .map(|node| (NodeId::new(node), Default::default()))
                .collect(),
            transport: Arc::new(TestTransport(Arc::clone(net), node)),
            ..ClusterStateConfig::single_node(
                vec![drive(u16::try_from(node).unwrap())],
                secret.clone(),
                NodeId::new(node),
            )
        };
        let cluster_state = ClusterState::open(config).await.unwrap();
        net.nodes.lock().insert(node, cluster_state);
    }
    let nodes: Vec<Arc<ClusterState>> = net.nodes.lock().values().cloned().collect();
    for cluster_state in nodes {
        cluster_state.wait_ready(TIMEOUT).await.unwrap();
    }
}

#[tokio::test]
async fn partitioned_node_serves_until_staleness_limit() {
    let net = Arc::new(Net::default());
    start_cluster(&net).await;
    let cluster_state = |node| Arc::clone(&net.nodes.lock()[&node]);
    create_users(&cluster_state(2)).await;
    let lenient = Iam::new(cluster_state(1), None);
    let strict = Iam::new(cluster_state(1), Some(STALENESS_MAX));
    assert!(authorize_list_buckets(&strict, "eve", NOW).await.is_ok());

    net.partitioned.store(true, Ordering::SeqCst);
    assert!(
        authorize_list_buckets(&strict, "eve", NOW).await.is_ok(),
        "the state is still fresh"
    );
    let remove = IdentityChange::RemoveUser {
        name: "eve".to_owned(),
    };
    change(&Iam::new(cluster_state(2), None), remove).await;
    sleep(STALENESS_MAX + Duration::from_secs(1)).await;
    for name in ["eve", "root"] {
        let result = authorize_list_buckets(&strict, name, NOW).await;
        assert_eq!(result, Err(ErrorCode::ServiceUnavailable), "{name}");
        assert!(
            authorize_list_buckets(&lenient, name, NOW).await.is_ok(),
            "{name}"
        );
    }

    net.partitioned.store(false, Ordering::SeqCst);
    let recovered = async {
        while authorize_list_buckets(&strict, "root", NOW).await.is_err() {
            sleep(Duration::from_millis(20)).await;
        }
    };
    timeout(TIMEOUT, recovered).await.unwrap();
    let removed = authorize_list_buckets(&strict, "eve", NOW).await;
    assert_eq!(
        removed,
        Err(ErrorCode::InvalidAccessKeyId),
        "missed changes must be applied before requests are served"
    );
}
