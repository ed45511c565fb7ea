//! What happens on all nodes, for one who follows it.
//!
//! A node hears of others by asking them again and again: what they have to tell waits there for a moment, and whoever is not
//! asked any more stops to listen.

use std::collections::{BTreeMap, BTreeSet};
use std::future::ready;
use std::sync::Arc;
use std::time::Duration;

use admin_api::{StreamRequest, TraceKind};
use bytes::Bytes;
use futures_util::stream::{self, BoxStream, StreamExt};
use parking_lot::Mutex as SyncMutex;
use serde_json::{Value, json};
use tokio::sync::{Mutex, mpsc, watch};
use tokio::time::{Instant, sleep, timeout};
use types::NodeId;

use crate::broadcast::{Received, Subscription};
use crate::log_buffer::LogBuffer;
use crate::node_admin::NodeRequest;
use crate::node_admin_client::NodeAdminClient;
use crate::request_log::{NodeContext, RequestSinks};
use crate::storage_trace::{TraceChannel, TraceEvent};

/// How many lines may wait for a client that reads slowly, before it misses some.
const LINES_MAX: usize = 64;
/// How long a node may have nothing to tell until it says so.
const LONG_POLL_TIMEOUT: Duration = Duration::from_secs(2);
/// How many bytes of lines travel at once, about.
const BATCH_LEN: usize = 512 * 1024;
/// How long a node listens on behalf of another one that does not ask any more.
const REMOTE_FEED_TTL: Duration = Duration::from_secs(15);
/// How long to leave a node alone that does not answer.
const RETRY_DELAY: Duration = Duration::from_secs(1);

/// What can be followed on this node.
pub(crate) struct EventSources {
    pub(crate) node_info: NodeContext,
    pub(crate) sinks: Arc<RequestSinks>,
    pub(crate) log_buffer: Arc<LogBuffer>,
    /// Those of drives, and those of heal.
    traces: [TraceChannel; 2],
    /// On behalf of other nodes, by the numbers that they gave.
    remote_feeds: SyncMutex<BTreeMap<u64, RemoteFeed>>,
}

/// An ear that is lent to another node.
struct RemoteFeed {
    feed: Arc<Mutex<Feed>>,
    last_poll: Instant,
}

/// What one listener hears of this node, as lines of JSON. To give up waiting for one loses none.
type Feed = BoxStream<'static, Bytes>;

/// What an ear hears, after some events of before, as far as `tell` has something to say of it.
fn event_stream<T: Clone + Send + 'static>(
    (backlog, subscription): (Vec<T>, Subscription<T>),
    render: impl Fn(T) -> Option<Value> + Send + 'static,
) -> BoxStream<'static, Received<Value>> {
    let later = stream::unfold(subscription, |mut subscription| async move {
        Some((subscription.next().await, subscription))
    });
    let all = stream::iter(backlog).map(Received::Event).chain(later);
    all.filter_map(move |received| {
        ready(match received {
            Received::Event(event) => render(event).map(Received::Event),
            Received::Missed(count) => Some(Received::Missed(count)),
        })
    })
    .boxed()
}

impl EventSources {
    pub(crate) fn new(
        node_info: NodeContext,
        sinks: Arc<RequestSinks>,
        log_buffer: Arc<LogBuffer>,
        traces: [TraceChannel; 2],
    ) -> Arc<Self> {
        Arc::new(Self {
            node_info,
            sinks,
            log_buffer,
            traces,
            remote_feeds: SyncMutex::default(),
        })
    }

    fn feed(&self, filter: &StreamRequest) -> Feed {
        let node_info = self.node_info.clone();
        let events = match filter {
            StreamRequest::Trace { kinds, .. } => self.trace(filter, kinds),
            StreamRequest::Logs { last, .. } => {
                event_stream(self.log_buffer.subscribe(*last), move |line| {
                    Some(line.to_json(&node_info))
                })
            }
        };
        let (node_info, is_trace) = (
            self.node_info.clone(),
            matches!(filter, StreamRequest::Trace { .. }),
        );
        let events = events.map(move |received| match received {
            Received::Event(event) => event,
            Received::Missed(count) => {
                let reason = format!("{count} events of this node were left out: they came faster than they were read");
                match is_trace {
                    true => node_info.notice(&reason),
                    false => json!({ "node": node_info.node, "level": "WARN", "message": reason, "ConsoleMsg": reason }),
                }
            }
        });
        events
            .map(|event| (event.to_string() + "\n").into())
            .boxed()
    }

    /// Listens only where these kinds are to be heard: to tell has its cost.
    fn trace(
        &self,
        filter: &StreamRequest,
        kinds: &BTreeSet<TraceKind>,
    ) -> BoxStream<'static, Received<Value>> {
        let any = |some: &[TraceKind]| some.iter().any(|kind| kinds.contains(kind));
        let (wanted, node) = (filter.clone(), self.node_info.node.clone());
        let render = move |event: &TraceEvent| {
            matches_filter(&wanted, event.kind, event.outcome.is_err(), event.duration)
                .then(|| event.to_trace(&node))
        };
        let mut all = Vec::new();
        if any(&[TraceKind::S3, TraceKind::Internal]) {
            let (filter, node_info) = (filter.clone(), self.node_info.clone());
            all.push(event_stream(
                (Vec::new(), self.sinks.trace.subscribe()),
                move |it| {
                    matches_filter(&filter, it.kind(), it.has_failed(), it.duration())
                        .then(|| it.to_trace(&node_info))
                },
            ));
        }
        let enabled = [
            any(&[TraceKind::Storage]),
            any(&[TraceKind::Scanner, TraceKind::Healing]),
        ];
        for (traces, _) in self
            .traces
            .iter()
            .zip(enabled)
            .filter(|(_, is_wanted)| *is_wanted)
        {
            let render = render.clone();
            all.push(event_stream(
                (Vec::new(), traces.subscribe()),
                move |event| render(&event),
            ));
        }
        // Nobody can listen to a start before it is over.
        let backlog = if kinds.iter().eq(&[TraceKind::Bootstrap]) {
            usize::MAX
        } else {
            0
        };
        all.push(event_stream(
            self.log_buffer.subscribe(backlog),
            move |line| render(&line.to_trace_event()?),
        ));
        stream::select_all(all).boxed()
    }

    /// What another node's listener heard here since it was asked for last.
    pub(crate) async fn poll_feed(
        self: &Arc<Self>,
        feed_id: u64,
        filter: &StreamRequest,
    ) -> Vec<u8> {
        let feed = {
            let mut remote = self.remote_feeds.lock();
            let remote = remote.entry(feed_id).or_insert_with(|| {
                tokio::spawn(Arc::clone(self).expire_feed(feed_id));
                RemoteFeed {
                    feed: Arc::new(Mutex::new(self.feed(filter))),
                    last_poll: Instant::now(),
                }
            });
            remote.last_poll = Instant::now();
            Arc::clone(&remote.feed)
        };
        let mut feed = feed.lock().await;
        let (mut batch, mut wait) = (Vec::new(), LONG_POLL_TIMEOUT);
        while batch.len() < BATCH_LEN {
            let Ok(Some(line)) = timeout(wait, feed.next()).await else {
                break;
            };
            batch.extend_from_slice(&line);
            wait = Duration::ZERO;
        }
        batch
    }

    /// Stops to listen once nobody asks any more.
    async fn expire_feed(self: Arc<Self>, feed_id: u64) {
        let is_wanted = |remote: &RemoteFeed| remote.last_poll.elapsed() < REMOTE_FEED_TTL;
        while self
            .remote_feeds
            .lock()
            .get(&feed_id)
            .is_some_and(is_wanted)
        {
            sleep(REMOTE_FEED_TTL).await;
        }
        self.remote_feeds.lock().remove(&feed_id);
    }
}

fn matches_filter(
    filter: &StreamRequest,
    kind: TraceKind,
    has_failed: bool,
    duration: Duration,
) -> bool {
    matches!(filter, StreamRequest::Trace { kinds, errors_only, min_duration }
        if kinds.contains(&kind) && (has_failed || !errors_only) && duration >= *min_duration)
}

/// Follows all nodes that are wanted until nobody takes the lines any more, or this node stops.
pub(crate) fn stream_events(
    filter: &StreamRequest,
    sources: &Arc<EventSources>,
    admin_client: Option<&NodeAdminClient>,
    nodes: &BTreeMap<NodeId, String>,
    draining: &watch::Receiver<bool>,
) -> mpsc::Receiver<Bytes> {
    let (sender, lines) = mpsc::channel(LINES_MAX);
    let is_wanted = |address: &str| match filter {
        StreamRequest::Logs {
            node: Some(node), ..
        } => node == address,
        _ => true,
    };
    if is_wanted(&sources.node_info.node) {
        let mut feed = sources.feed(filter);
        let sender = sender.clone();
        spawn_until_closed(draining, sender.clone(), async move {
            while let Some(line) = feed.next().await
                && sender.send(line).await.is_ok()
            {}
        });
    }
    let Some(admin_client) = admin_client else {
        return lines;
    };
    let feed_id = getrandom::u64().unwrap_or_default();
    let peers = nodes.iter();
    let peers =
        peers.filter(|(node, address)| **node != admin_client.node_id() && is_wanted(address));
    for (node, _) in peers {
        let (node, admin_client, sender) = (*node, admin_client.clone(), sender.clone());
        let request = NodeRequest::PollEvents(feed_id, filter.clone());
        spawn_until_closed(draining, sender.clone(), async move {
            loop {
                match admin_client.call(node, &request).await {
                    Ok(batch) if batch.is_empty() => {}
                    Ok(batch) => drop(sender.send(batch.into()).await),
                    Err(_) => sleep(RETRY_DELAY).await,
                }
            }
        });
    }
    lines
}

/// Goes on as long as somebody takes lines, and this node serves.
fn spawn_until_closed(
    draining: &watch::Receiver<bool>,
    sender: mpsc::Sender<Bytes>,
    work: impl Future<Output = ()> + Send + 'static,
) {
    let mut draining = draining.clone();
    tokio::spawn(async move {
        tokio::select! {
            () = work => {}
            () = sender.closed() => {}
            _ = draining.wait_for(|draining| *draining) => {}
        }
    });
}
