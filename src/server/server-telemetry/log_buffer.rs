//! Buffers and broadcasts log lines at `INFO` and above for admin clients and webhooks.

use std::collections::VecDeque;
use std::fmt::{self, Write};
use std::sync::Arc;
use std::time::{Duration, Instant};

use admin_types::diagnostics::LogEntry;
use iam::span_request_id;
use parking_lot::Mutex;
use s3_types::iso8601;
use server_host::clock_ms;
use tracing::field::{Field, Visit};
use tracing::{Event, Level, Subscriber};
use tracing_subscriber::Layer;
use tracing_subscriber::layer::Context;
use tracing_subscriber::registry::LookupSpan;
use types::Timestamp;

use crate::broadcast::{Broadcaster, Subscription};
use crate::log_writer::LogWriter;
use crate::node_context::NodeContext;
use crate::storage_trace::TraceEvent;
use crate::stream_request::TraceKind;

/// The number of recent lines retained for new subscribers.
const CAPACITY: usize = 1000;
/// The start of the messages that a node repeats while its startup is blocked.
const WAIT_PREFIX: &str = "waiting ";
/// The fields of those messages that anonymous clients may see: counts and node addresses.
const PUBLIC_FIELDS: [&str; 5] = [
    "responding",
    "needed",
    "unreachable",
    "hosts",
    "waiting_for",
];
/// How long such a message stays current unless it is repeated.
const WAIT_REASON_TTL: Duration = Duration::from_secs(60);

/// The most recent log lines, and the subscribers to new ones.
pub struct LogBuffer {
    /// The queue for standard error.
    pub writer: Arc<LogWriter>,
    lines: Mutex<VecDeque<Arc<LogLine>>>,
    wait_reason: Mutex<Option<(Instant, String)>>,
    broadcaster: Arc<Broadcaster<Arc<LogLine>>>,
}

/// One line of a log.
#[derive(Debug)]
pub struct LogLine {
    time: Timestamp,
    level: Level,
    target: &'static str,
    text: String,
}

impl LogBuffer {
    /// Creates an empty buffer.
    pub fn new() -> Arc<Self> {
        Arc::new(Self {
            writer: Arc::default(),
            lines: Mutex::default(),
            wait_reason: Mutex::default(),
            broadcaster: Broadcaster::new(),
        })
    }

    /// Returns up to `last` recent lines and a subscription, with no gap or overlap between them.
    pub fn subscribe(&self, last: usize) -> (Vec<Arc<LogLine>>, Subscription<Arc<LogLine>>) {
        let lines = self.lines.lock();
        let skip = lines.len().saturating_sub(last);
        let last = lines.iter().skip(skip).cloned().collect();
        (last, self.broadcaster.subscribe())
    }

    /// Returns what startup is waiting for, in a form that anonymous clients may see.
    pub(crate) fn wait_reason(&self) -> Option<String> {
        let (logged, reason) = self.wait_reason.lock().clone()?;
        (logged.elapsed() < WAIT_REASON_TTL).then_some(reason)
    }

    fn write(&self, line: LogLine) {
        let line = Arc::new(line);
        let mut lines = self.lines.lock();
        if lines.len() == CAPACITY {
            lines.pop_front();
        }
        lines.push_back(Arc::clone(&line));
        self.broadcaster.publish(line);
    }
}

/// Maps log targets (module paths) to trace kinds. The first matching prefix wins. The last two
/// cover all `server-*` and `node-*` crates.
const TRACE_KINDS: [(&str, Option<TraceKind>); 13] = [
    ("kms", Some(TraceKind::Kms)),
    ("maintenance::rewrap", Some(TraceKind::Kms)),
    ("maintenance::relocation", Some(TraceKind::Rebalance)),
    ("store::relocation", Some(TraceKind::Rebalance)),
    ("store::store::relocator", Some(TraceKind::Rebalance)),
    ("maintenance::layout_agent", Some(TraceKind::Rebalance)),
    ("node_drives::activation", Some(TraceKind::Healing)),
    ("server_node::rebuild", Some(TraceKind::Healing)),
    ("server_telemetry::request_log", None),
    ("admin::router", None),
    ("admin", Some(TraceKind::Bootstrap)),
    ("server", Some(TraceKind::Bootstrap)),
    ("node_", Some(TraceKind::Bootstrap)),
];

impl LogLine {
    /// Converts the line to a trace event, if its target is traced.
    pub fn to_trace_event(&self) -> Option<TraceEvent> {
        Some(TraceEvent {
            kind: TRACE_KINDS
                .iter()
                .find(|(prefix, _)| self.target.starts_with(prefix))?
                .1?,
            name: self.target,
            path: String::new(),
            time: self.time,
            duration: Duration::ZERO,
            outcome: if self.level == Level::INFO {
                Ok(self.text.clone())
            } else {
                Err(self.text.clone())
            },
        })
    }

    /// Formats the line as a MinIO log entry. `mc` prints only entries that have a deployment ID.
    pub fn to_log_entry(&self, node_info: &NodeContext) -> LogEntry {
        let time = iso8601(self.time);
        let level = self.level.as_str();
        LogEntry {
            deploymentid: Some(node_info.deployment.clone()),
            node: node_info.node.clone(),
            level: level.to_owned(),
            message: self.text.clone(),
            console_msg: format!("{time} {level:>5} {}: {}", self.target, self.text),
            time: Some(time),
        }
    }
}

/// A `tracing` layer that writes events to a [`LogBuffer`].
pub(crate) struct LogBufferLayer(pub(crate) Arc<LogBuffer>);

impl<S: Subscriber + for<'a> LookupSpan<'a>> Layer<S> for LogBufferLayer {
    fn on_event(&self, event: &Event<'_>, context: Context<'_, S>) {
        let meta = event.metadata();
        // Streaming a debug line would log more debug lines, in an endless loop.
        if *meta.level() > Level::INFO {
            return;
        }
        let mut text = TextVisitor::default();
        event.record(&mut text);
        if text.message.starts_with(WAIT_PREFIX) {
            let reason = format!("{}{}", text.message, text.public_fields);
            *self.0.wait_reason.lock() = Some((Instant::now(), reason));
        }
        if let Some(id) = context.event_span(event).as_ref().and_then(span_request_id) {
            let _ = write!(text.fields, " request_id={id}");
        }
        self.0.write(LogLine {
            time: Timestamp::from_millis(clock_ms()),
            level: *meta.level(),
            target: meta.target(),
            text: text.message + &text.fields,
        });
    }
}

/// Formats an event's message and fields.
#[derive(Default)]
struct TextVisitor {
    message: String,
    fields: String,
    public_fields: String,
}

impl Visit for TextVisitor {
    fn record_str(&mut self, field: &Field, value: &str) {
        match field.name() {
            "message" => self.message.push_str(value),
            _ => self.record_debug(field, &value),
        }
    }

    fn record_debug(&mut self, field: &Field, value: &dyn fmt::Debug) {
        if PUBLIC_FIELDS.contains(&field.name()) {
            let value = format!("{value:?}").replace('"', "");
            if !value.is_empty() {
                self.public_fields
                    .extend(["; ", &field.name().replace('_', " "), ": ", &value]);
            }
        }
        // Writing to a `String` cannot fail.
        let _ = match field.name() {
            "message" => write!(self.message, "{value:?}"),
            name => write!(self.fields, " {name}={value:?}"),
        };
    }
}

#[cfg(test)]
mod tests {
    use tracing_subscriber::layer::SubscriberExt;
    use tracing_subscriber::registry;

    use super::*;
    use crate::broadcast::BroadcastItem;

    #[test]
    fn wait_reason_has_only_public_fields() {
        let log_buffer = LogBuffer::new();
        let subscriber = registry().with(LogBufferLayer(Arc::clone(&log_buffer)));
        let _logging = tracing::subscriber::set_default(subscriber);
        tracing::warn!(error = "private", unreachable = "b:1", "waiting for nodes");
        tracing::warn!("another line");
        assert_eq!(
            log_buffer.wait_reason().unwrap(),
            "waiting for nodes; unreachable: b:1"
        );
    }

    #[tokio::test]
    async fn new_subscriber_gets_recent_lines_then_live_ones() {
        let log_buffer = LogBuffer::new();
        let subscriber = registry().with(LogBufferLayer(Arc::clone(&log_buffer)));
        let _logging = tracing::subscriber::set_default(subscriber);
        for number in 0..CAPACITY + 5 {
            tracing::info!(number, name = "a", "a line");
        }
        let (last, mut subscription) = log_buffer.subscribe(2);
        let text = |line: &LogLine| line.text.clone();
        let last: Vec<String> = last.iter().map(|line| text(line)).collect();
        let newest = CAPACITY + 4;
        let expected =
            [newest - 1, newest].map(|number| format!("a line number={number} name=\"a\""));
        assert_eq!(last, expected);
        assert_eq!(log_buffer.lines.lock().len(), CAPACITY);
        tracing::warn!("more");
        let BroadcastItem::Event(line) = subscription.next().await else {
            panic!("expected a log line")
        };
        assert_eq!((line.level, text(&line).as_str()), (Level::WARN, "more"));
        let request = iam::request_span(types::RequestId::new(0xab));
        request.in_scope(|| tracing::warn!("refused"));
        let (last, _) = log_buffer.subscribe(1);
        assert_eq!(text(&last[0]), "refused request_id=00000000000000AB");
    }
}
