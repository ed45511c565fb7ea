//! What this node logs, for those who follow it from afar. Lines for debugging stay where they are.

use std::collections::VecDeque;
use std::fmt::{self, Write};
use std::sync::Arc;
use std::time::Duration;

use access::request_of;
use admin::Traced;
use parking_lot::Mutex;
use s3wire::iso8601;
use serde_json::{Value, json};
use tracing::field::{Field, Visit};
use tracing::{Event, Level, Subscriber};
use tracing_subscriber::Layer;
use tracing_subscriber::layer::Context;
use tracing_subscriber::registry::LookupSpan;
use types::Timestamp;

use crate::cluster::clock_ms;
use crate::ears::{Ear, Ears};
use crate::steps::Step;
use crate::witness::Scene;

/// How many lines are kept for those who come later.
const KEPT_MAX: usize = 1000;

/// The last lines of this node's log, and whoever listens to the next ones.
pub(crate) struct Journal {
    kept: Mutex<VecDeque<Arc<Line>>>,
    ears: Arc<Ears<Arc<Line>>>,
}

/// One line of a log.
#[derive(Debug)]
pub(crate) struct Line {
    at: Timestamp,
    level: Level,
    target: &'static str,
    text: String,
}

impl Journal {
    pub(crate) fn new() -> Arc<Self> {
        Arc::new(Self {
            kept: Mutex::default(),
            ears: Ears::new(),
        })
    }

    /// The last lines, and those that come. None is missed in between, and none is told twice.
    pub(crate) fn listen(&self, last: usize) -> (Vec<Arc<Line>>, Ear<Arc<Line>>) {
        let kept = self.kept.lock();
        let skip = kept.len().saturating_sub(last);
        let last = kept.iter().skip(skip).cloned().collect();
        (last, self.ears.listen())
    }

    fn write(&self, line: Line) {
        let line = Arc::new(line);
        let mut kept = self.kept.lock();
        if kept.len() == KEPT_MAX {
            kept.pop_front();
        }
        kept.push_back(Arc::clone(&line));
        self.ears.tell(line);
    }
}

/// Whose lines are in traces, too, and as what. The first that fits counts.
const TRACED: [(&str, Option<Traced>); 7] = [
    ("kms", Some(Traced::Keys)),
    ("upkeep::rewrap", Some(Traced::Keys)),
    ("store::relocate", Some(Traced::Moves)),
    ("server::homes", Some(Traced::Moves)),
    ("server::rebuild", Some(Traced::Healing)),
    ("server::witness", None),
    ("server", Some(Traced::Start)),
];

impl Line {
    /// What it is in a trace, if anything.
    pub(crate) fn to_step(&self) -> Option<Step> {
        Some(Step {
            kind: TRACED
                .iter()
                .find(|(room, _)| self.target.starts_with(room))?
                .1?,
            name: self.target,
            path: String::new(),
            at: self.at,
            took: Duration::ZERO,
            outcome: if self.level == Level::INFO {
                Ok(self.text.clone())
            } else {
                Err(self.text.clone())
            },
        })
    }

    /// As clients of MinIO's logs read it; `mc` prints only what names its deployment.
    pub(crate) fn to_json(&self, scene: &Scene) -> Value {
        let at = iso8601(self.at);
        json!({
            "deploymentid": scene.deployment,
            "node": scene.node,
            "level": self.level.as_str(),
            "time": at,
            "message": self.text,
            "ConsoleMsg": format!("{at} {:>5} {}: {}", self.level.as_str(), self.target, self.text),
        })
    }
}

/// Writes a journal whenever something is logged.
pub(crate) struct Scribe(pub(crate) Arc<Journal>);

impl<S: Subscriber + for<'a> LookupSpan<'a>> Layer<S> for Scribe {
    fn on_event(&self, event: &Event<'_>, context: Context<'_, S>) {
        let meta = event.metadata();
        // To tell such lines would make more of them, for ever.
        if *meta.level() > Level::INFO {
            return;
        }
        let mut text = Text::default();
        event.record(&mut text);
        if let Some(id) = context.event_span(event).as_ref().and_then(request_of) {
            let _ = write!(text.fields, " request_id={id}");
        }
        self.0.write(Line {
            at: Timestamp::from_millis(clock_ms()),
            level: *meta.level(),
            target: meta.target(),
            text: text.message + &text.fields,
        });
    }
}

/// What an event says: its message, and then its fields.
#[derive(Default)]
struct Text {
    message: String,
    fields: String,
}

impl Visit for Text {
    fn record_str(&mut self, field: &Field, value: &str) {
        match field.name() {
            "message" => self.message.push_str(value),
            _ => self.record_debug(field, &value),
        }
    }

    fn record_debug(&mut self, field: &Field, value: &dyn fmt::Debug) {
        // To write to a string cannot fail.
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
    use crate::ears::Heard;

    #[tokio::test]
    async fn who_comes_later_hears_the_last_lines_first() {
        let journal = Journal::new();
        let scribe = registry().with(Scribe(Arc::clone(&journal)));
        let _logging = tracing::subscriber::set_default(scribe);
        for number in 0..KEPT_MAX + 5 {
            tracing::info!(number, name = "a", "a line");
        }
        let (last, mut ear) = journal.listen(2);
        let text = |line: &Line| line.text.clone();
        let last: Vec<String> = last.iter().map(|line| text(line)).collect();
        let newest = KEPT_MAX + 4;
        let expected =
            [newest - 1, newest].map(|number| format!("a line number={number} name=\"a\""));
        assert_eq!(last, expected);
        assert_eq!(journal.kept.lock().len(), KEPT_MAX);
        tracing::warn!("more");
        let Heard::Event(line) = ear.next().await else {
            panic!("one line was told")
        };
        assert_eq!((line.level, text(&line).as_str()), (Level::WARN, "more"));
        let request = access::request_span(types::RequestId::new(0xab));
        request.in_scope(|| tracing::warn!("refused"));
        let (last, _) = journal.listen(1);
        assert_eq!(text(&last[0]), "refused request_id=00000000000000AB");
    }
}
