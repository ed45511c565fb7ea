//! Streams traces, logs and bucket events from all nodes to a client.
//!
//! The node that serves the client long-polls its peers. A peer buffers events between polls, and
//! unsubscribes when the polls stop.

use std::collections::{BTreeMap, BTreeSet};
use std::future::ready;
use std::sync::Arc;
use std::time::Duration;

use admin_types::diagnostics::LogEntry;
use admission::AdmissionControl;
use bytes::Bytes;
use futures_util::future::BoxFuture;
use futures_util::stream::{self, BoxStream, StreamExt};
use notify::Notifier;
use parking_lot::Mutex as SyncMutex;
use proto::Convert;
use proto::admin::PollEventsRequest;
use serde::Serialize;
use server_config::Config;
use server_host::certs::trust::client_config;
use server_telemetry::broadcast::{BroadcastItem, Subscription};
use server_telemetry::log_buffer::LogBuffer;
use server_telemetry::node_context::NodeContext;
use server_telemetry::request_log::RequestSinks;
use server_telemetry::storage_trace::{TraceChannel, TraceEvent};
use server_telemetry::stream_request::{StreamRequest, TraceKind};
use store::Store;
use tokio::sync::{Mutex, mpsc, watch};
use tokio::time::{Instant, sleep, timeout};
use types::NodeId;

use crate::node_admin_client::NodeAdminClient;

/// Capacity of the queue to the client. Beyond it, the subscriptions lag and may drop events.
const LINES_MAX: usize = 64;
/// The same for bucket events. An item can be a peer's whole batch, and any user may listen.
const LISTEN_LINES_MAX: usize = 1;
/// How long a poll waits for an event before it returns an empty batch.
const LONG_POLL_TIMEOUT: Duration = Duration::from_secs(2);
/// Approximate size limit of a poll response, in bytes.
const BATCH_LEN: usize = 512 * 1024;
/// The same for bucket events. The client's node holds one batch per stream and peer.
const LISTEN_BATCH_LEN: usize = 64 * 1024;
/// How long a peer's feed is retained without a poll.
const REMOTE_FEED_TTL: Duration = Duration::from_secs(15);
/// Delay after a failed poll.
const RETRY_DELAY: Duration = Duration::from_secs(1);

/// This node's sources of traces, log lines and bucket events.
pub struct EventSources {
    /// The node's address and deployment.
    pub node_info: NodeContext,
    /// The receivers of request records.
    pub sinks: Arc<RequestSinks>,
    /// The source of bucket events.
    pub notifier: Arc<Notifier>,
    /// Charges buffered events to their listeners.
    pub admission: Arc<AdmissionControl>,
    pub(crate) log_buffer: Arc<LogBuffer>,
    /// Drive traces and heal traces, in that order. They are separate so that frequent drive events
    /// cannot displace heal events.
    pub(crate) traces: [TraceChannel; 2],
    /// The feeds that peers are polling, by the IDs that they chose.
    pub(crate) remote_feeds: SyncMutex<BTreeMap<u64, RemoteFeed>>,
}

/// A feed that a peer polls.
pub(crate) struct RemoteFeed {
    feed: Arc<Mutex<Feed>>,
    last_poll: Instant,
}

/// A stream of JSON lines for one subscriber. Waiting for a line is cancel-safe.
type Feed = BoxStream<'static, Bytes>;

/// Serializes an admin document as one line of a streaming response.
pub fn json_line(document: &impl Serialize) -> Bytes {
    // Admin documents have no map keys or values that JSON cannot represent.
    (serde_json::to_string(document).unwrap_or_default() + "\n").into()
}

/// Streams `backlog` and then live events, skipping those for which `render` returns `None`.
fn event_stream<T: Clone + Send + 'static>(
    events: (Vec<T>, Subscription<T>),
    render: impl Fn(T) -> Option<Bytes> + Send + 'static,
) -> BoxStream<'static, BroadcastItem<Bytes>> {
    let (backlog, subscription) = events;
    let later = stream::unfold(subscription, |mut subscription| async move {
        Some((subscription.next().await, subscription))
    });
    let all = stream::iter(backlog).map(BroadcastItem::Event).chain(later);
    all.filter_map(move |received| {
        ready(match received {
            BroadcastItem::Event(event) => render(event).map(BroadcastItem::Event),
            BroadcastItem::Missed(count) => Some(BroadcastItem::Missed(count)),
        })
    })
    .boxed()
}

impl EventSources {
    /// Applies the settings of the audit, log and notification targets.
    pub fn configure(&self, store: &Arc<Store>, config: &Config) {
        if let Err(error) = self.sinks.audit.reconfigure(&config.webhooks) {
            tracing::error!(%error, "failed to configure a webhook");
        }
        let ca_paths = config.webhooks.ca_paths.clone();
        let tls = move || client_config(&ca_paths);
        self.notifier
            .configure(store, config.region.as_deref(), &config.notify_targets, tls);
    }

    fn feed(&self, filter: &StreamRequest) -> Feed {
        let node_info = self.node_info.clone();
        let events = match filter {
            StreamRequest::Trace { kinds, .. } => self.trace(filter, kinds),
            StreamRequest::Listen(request) => {
                return self
                    .notifier
                    .listeners()
                    .subscribe(request.clone(), &self.admission);
            }
            StreamRequest::Logs { last, .. } => {
                event_stream(self.log_buffer.subscribe(*last), move |line| {
                    Some(json_line(&line.to_log_entry(&node_info)))
                })
            }
        };
        let node_info = self.node_info.clone();
        let is_trace = matches!(filter, StreamRequest::Trace { .. });
        let events = events.map(move |received| match received {
            BroadcastItem::Event(event) => event,
            BroadcastItem::Missed(count) => {
                let reason = format!(
                    "dropped {count} events of this node because the client read too slowly"
                );
                if is_trace {
                    json_line(&node_info.notice(&reason))
                } else {
                    json_line(&LogEntry {
                        node: node_info.node.clone(),
                        level: "WARN".to_owned(),
                        message: reason.clone(),
                        console_msg: reason,
                        ..LogEntry::default()
                    })
                }
            }
        });
        events.boxed()
    }

    /// Subscribes only to the sources of `kinds`, because tracing slows down the traced operations.
    fn trace(
        &self,
        filter: &StreamRequest,
        kinds: &BTreeSet<TraceKind>,
    ) -> BoxStream<'static, BroadcastItem<Bytes>> {
        let any = |some: &[TraceKind]| some.iter().any(|kind| kinds.contains(kind));
        let wanted = filter.clone();
        let node = self.node_info.node.clone();
        let render = move |event: &TraceEvent| {
            matches_filter(&wanted, event.kind, event.outcome.is_err(), event.duration)
                .then(|| json_line(&event.to_trace(&node)))
        };
        let mut all = Vec::new();
        if any(&[TraceKind::S3, TraceKind::Internal]) {
            let filter = filter.clone();
            let node_info = self.node_info.clone();
            all.push(event_stream(
                (Vec::new(), self.sinks.trace.subscribe()),
                move |event| {
                    matches_filter(&filter, event.kind(), event.has_failed(), event.duration())
                        .then(|| json_line(&event.to_trace(&node_info)))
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
        // Clients can subscribe only after startup, so startup events are replayed.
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

    /// Returns the lines since a peer's previous poll. The first poll creates the feed.
    pub fn poll_feed<'a>(
        self: &'a Arc<Self>,
        feed_id: u64,
        filter: &'a StreamRequest,
    ) -> BoxFuture<'a, Vec<u8>> {
        Box::pin(async move {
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
            let mut batch = Vec::new();
            let mut wait = LONG_POLL_TIMEOUT;
            let len_max = match filter {
                StreamRequest::Listen(_) => LISTEN_BATCH_LEN,
                _ => BATCH_LEN,
            };
            while batch.len() < len_max {
                let Ok(Some(line)) = timeout(wait, feed.next()).await else {
                    break;
                };
                batch.extend_from_slice(&line);
                wait = Duration::ZERO;
            }
            batch
        })
    }

    /// Removes a feed once it is no longer polled.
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

/// Streams events from the selected nodes until the receiver is dropped or this node stops.
pub fn stream_events(
    filter: &StreamRequest,
    sources: &Arc<EventSources>,
    admin_client: &NodeAdminClient,
    nodes: &BTreeMap<NodeId, String>,
    draining: &watch::Receiver<bool>,
) -> mpsc::Receiver<Bytes> {
    let (sender, lines) = mpsc::channel(match filter {
        StreamRequest::Listen(_) => LISTEN_LINES_MAX,
        _ => LINES_MAX,
    });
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
    let feed_id = getrandom::u64().unwrap_or_default();
    let peers = nodes.iter();
    let peers =
        peers.filter(|(node, address)| **node != admin_client.node_id() && is_wanted(address));
    for (node, _) in peers {
        let node = *node;
        let admin_client = admin_client.clone();
        let sender = sender.clone();
        let request = PollEventsRequest {
            feed_id,
            filter: filter.to_proto(),
        };
        spawn_until_closed(draining, sender.clone(), async move {
            loop {
                match admin_client.call(node, request.clone()).await {
                    Ok(batch) if batch.lines.is_empty() => {}
                    Ok(batch) => drop(sender.send(batch.lines).await),
                    Err(_) => sleep(RETRY_DELAY).await,
                }
            }
        });
    }
    lines
}

/// Runs `work` until the receiver is dropped or this node starts draining.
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
