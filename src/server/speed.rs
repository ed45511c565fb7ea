//! How fast objects, drives and the network are: measured on all nodes at once, and under whatever load there is.

mod drives;
mod network;
mod objects;

use std::collections::BTreeMap;
use std::sync::Arc;
use std::time::Duration;

use admin::{FileCourse, Measure};
use bytes::Bytes;
use futures_util::future::{join, join_all};
use serde::de::DeserializeOwned;
use serde::{Deserialize, Serialize};
use serde_json::{Value, json};
use tokio::sync::mpsc;
use types::NodeId;

use crate::operator::Request;
use crate::this_node::ThisNode;

/// How much longer than it should a node may take: what was begun is finished.
const OVERTIME: Duration = Duration::from_secs(60);

/// What one node does for a measurement.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
pub(crate) enum Leg {
    /// To write or read objects.
    Objects(objects::Lap),
    /// To write and read a file on each of its drives.
    Drives(FileCourse),
    /// To have all others send it bytes, for so long.
    Receive(Duration),
    /// To send so many of them.
    Send(usize),
}

/// Does it on this node. The answer is a document, or the bytes that were asked for.
pub(crate) async fn run(node: &ThisNode, leg: Leg) -> Result<Vec<u8>, String> {
    let written = match leg {
        Leg::Objects(lap) => {
            // Its bucket was only just made.
            node.ledger
                .barrier()
                .await
                .map_err(|error| error.to_string())?;
            serde_json::to_vec(&objects::run(&node.store, node.formed.me, &lap).await?)
        }
        Leg::Drives(files) => serde_json::to_vec(&drives::run(&node.formed, &files).await),
        Leg::Receive(time) => serde_json::to_vec(&network::receive(node, time).await),
        Leg::Send(len) => return network::send(len),
    };
    written.map_err(|error| error.to_string())
}

/// What it takes to have all nodes do something at once.
pub(crate) struct Race {
    pub(crate) node: Arc<ThisNode>,
    /// Where clients reach each of them.
    pub(crate) nodes: BTreeMap<NodeId, String>,
}

impl Race {
    /// Measures, and tells what came of it.
    pub(crate) async fn run(&self, what: Measure, tell: &mpsc::Sender<Bytes>) {
        match what {
            Measure::Objects(course) => objects::measure(self, course, tell).await,
            Measure::Drives(files) => drives::measure(self, files, tell).await,
            Measure::Network(time) => network::measure(self, time, tell).await,
        }
    }

    /// Has all nodes do this at the same time, for about so long.
    async fn all<T: DeserializeOwned>(
        &self,
        time: Duration,
        leg: impl Fn(&NodeId) -> Leg,
    ) -> BTreeMap<NodeId, Result<T, String>> {
        let me = &self.node.formed.me;
        let read = |told: Result<Vec<u8>, String>| -> Result<T, String> {
            serde_json::from_slice(&told?).map_err(|error| error.to_string())
        };
        let others = self.nodes.keys().filter(|node| *node != me);
        let others = others.map(|node| {
            let request = Request::Race(leg(node));
            async move {
                let told = match &self.node.colleagues {
                    Some(colleagues) => {
                        colleagues
                            .ask_within(*node, &request, time + OVERTIME)
                            .await
                    }
                    None => Err("nobody knows how to reach it".to_owned()),
                };
                (*node, told)
            }
        });
        let (own, others) = join(run(&self.node, leg(me)), join_all(others)).await;
        let all = others.into_iter().chain([(*me, own)]);
        all.map(|(node, told)| (node, read(told))).collect()
    }
}

/// Whether somebody still wants to hear it.
async fn say(tell: &mpsc::Sender<Bytes>, what: Value) -> bool {
    tell.send((what.to_string() + "\n").into()).await.is_ok()
}

/// So much in a second.
fn per_second(amount: u64, took: Duration) -> u64 {
    let each = u128::from(amount) * 1_000_000 / took.as_micros().max(1);
    u64::try_from(each).unwrap_or(u64::MAX)
}

fn error(why: &str) -> Value {
    json!({ "error": why })
}
