//! Converts metric families to the names and labels of an endpoint, and encodes them as text.

use prometheus::TextEncoder;
use prometheus::core::Collector;
use prometheus::proto::MetricType::{self, COUNTER, GAUGE};
use prometheus::proto::{LabelPair, Metric, MetricFamily};

use crate::endpoint::{Endpoint, Scope};
use crate::list::{Description, ListFormat};
use crate::sample::{Labels, Value, label, labels, sample};
use crate::{v1, v3};

/// Builds a metrics response. Every sample gets a `server` label.
///
/// Each family must be written once. It is omitted if it has no samples, or if the endpoint's
/// version lacks it. It is encoded at once, because its text is much smaller than its samples.
#[derive(Debug)]
pub struct Page {
    endpoint: Endpoint,
    server: LabelPair,
    text: String,
    /// Replaces `text` if the page only describes its families.
    list: Option<(ListFormat, Vec<Description>)>,
    /// Whether the reader has no token. The name of a local user is also an access key.
    pub hides_users: bool,
}

impl Page {
    /// Creates an empty page of the node with the address `server`.
    pub fn new(endpoint: Endpoint, server: &str) -> Self {
        Self {
            endpoint,
            server: label("server", server),
            text: String::new(),
            list: None,
            hides_users: false,
        }
    }

    /// Makes the page describe the families that have samples, instead of showing the samples.
    pub fn describe_as(&mut self, format: ListFormat) {
        self.list = Some((format, Vec::new()));
    }

    /// Returns whether metrics of these scopes belong on the page. Writers ask before they write.
    pub fn covers(&self, scopes: &[Scope]) -> bool {
        match self.endpoint {
            Endpoint::UnknownGroup => false,
            Endpoint::V2(scope) => scopes.contains(&scope),
            _ => !self.is_per_bucket() || scopes.contains(&Scope::Bucket),
        }
    }

    /// Returns whether the page is only about buckets, unlike one that combines all scopes.
    pub fn is_per_bucket(&self) -> bool {
        match &self.endpoint {
            Endpoint::V3(selection) => selection.is_per_bucket(),
            endpoint => *endpoint == Endpoint::V2(Scope::Bucket),
        }
    }

    /// Returns the only bucket to report, if the path names one.
    pub fn bucket(&self) -> Option<&str> {
        match &self.endpoint {
            Endpoint::V3(selection) => selection.bucket.as_deref(),
            _ => None,
        }
    }

    /// Returns whether the page has the names of version 1.
    pub fn is_v1(&self) -> bool {
        self.endpoint == Endpoint::V1
    }

    /// Returns whether the page has the names of version 3.
    pub fn is_v3(&self) -> bool {
        matches!(self.endpoint, Endpoint::V3(_))
    }

    /// Returns the label value for an S3 operation, which version 2 writes in lower case.
    pub fn operation_label(&self, operation: &str) -> String {
        if self.is_v3() {
            operation.to_owned()
        } else {
            operation.to_ascii_lowercase()
        }
    }

    /// Adds a counter with a single sample.
    pub fn counter(&mut self, name: &str, help: &str, value: impl Value) {
        self.single(name, COUNTER, help, value.into_number());
    }

    /// Adds a gauge with a single sample.
    pub fn gauge(&mut self, name: &str, help: &str, value: impl Value) {
        self.single(name, GAUGE, help, value.into_number());
    }

    /// Returns a writer of families that have one sample for each of `items`.
    pub fn rows<T, L: Fn(&T) -> Labels>(
        &mut self,
        items: impl IntoIterator<Item = T>,
        labels: L,
    ) -> Rows<'_, T, L> {
        Rows {
            page: self,
            items: items.into_iter().collect(),
            labels,
        }
    }

    /// Adds the current values of a collector.
    pub fn collect(&mut self, collector: &dyn Collector) {
        for description in collector.desc() {
            self.collect_as(&description.fq_name, &description.help, collector);
        }
    }

    /// Adds the current values of a collector of one family, under another name.
    pub fn collect_as(&mut self, name: &str, help: &str, collector: &dyn Collector) {
        for mut family in collector.collect() {
            let kind = family.get_field_type();
            self.family(name, kind, help, &mut family.take_metric().into_iter());
        }
    }

    /// Returns the value of the sample with exactly these labels besides `server`, for tests.
    pub fn value(&self, name: &str, labels: &[(&str, &str)]) -> Option<f64> {
        let labels = labels
            .iter()
            .map(|(name, text)| format!("{name}=\"{text}\","));
        let (labels, server) = (String::from_iter(labels), self.server.value());
        let series = format!("{name}{{{labels}server=\"{server}\"}} ");
        let mut lines = self.text.lines();
        lines.find_map(|line| line.strip_prefix(&series)?.parse().ok())
    }

    /// Returns the media type and the body of the response.
    pub fn finish(self) -> (&'static str, String) {
        match self.list {
            Some((format, metrics)) => (format.content_type(), format.encode(&metrics)),
            None => ("text/plain; version=0.0.4; charset=utf-8", self.text),
        }
    }

    fn single(&mut self, name: &str, kind: MetricType, help: &str, value: Option<f64>) {
        let only = value.map(|value| sample(labels(&[]), value));
        self.family(name, kind, help, &mut only.into_iter());
    }

    fn family(
        &mut self,
        name: &str,
        kind: MetricType,
        help: &str,
        samples: &mut dyn Iterator<Item = Metric>,
    ) {
        let name = match &self.endpoint {
            Endpoint::V1 => v1::rename(name).map(str::to_owned),
            Endpoint::V2(_) => Some(name.to_owned()),
            Endpoint::V3(selection) => v3::rename(name, selection.path),
            Endpoint::UnknownGroup => None,
        };
        let Some(name) = name else {
            return;
        };
        let mut family = MetricFamily::default();
        for mut sample in samples {
            let mut labels = sample.take_label();
            match self.endpoint {
                Endpoint::V1 => v1::relabel(&mut labels),
                Endpoint::V3(_) => v3::relabel(&name, &mut labels),
                Endpoint::V2(_) | Endpoint::UnknownGroup => {}
            }
            labels.push(self.server.clone());
            if let Some((_, descriptions)) = &mut self.list {
                descriptions.push(Description {
                    name,
                    kind: if kind == COUNTER { "counter" } else { "gauge" },
                    help: help.to_owned(),
                    labels: labels.iter().map(|label| label.name().to_owned()).collect(),
                });
                return;
            }
            sample.set_label(labels);
            family.mut_metric().push(sample);
        }
        family.set_name(name);
        family.set_field_type(kind);
        family.set_help(help.to_owned());
        if !family.get_metric().is_empty() {
            let encoded = TextEncoder.encode_utf8(&[family], &mut self.text);
            encoded.expect("the family has a name and samples");
        }
    }
}

/// Writes families that have one sample for each item, such as each drive.
pub struct Rows<'a, T, L> {
    page: &'a mut Page,
    items: Vec<T>,
    labels: L,
}

impl<T, L: Fn(&T) -> Labels> Rows<'_, T, L> {
    /// Adds a counter.
    pub fn counter<V: Value>(&mut self, name: &str, help: &str, value: impl Fn(&T) -> V) {
        self.family(name, COUNTER, help, &|item| value(item).into_number());
    }

    /// Adds a gauge.
    pub fn gauge<V: Value>(&mut self, name: &str, help: &str, value: impl Fn(&T) -> V) {
        self.family(name, GAUGE, help, &|item| value(item).into_number());
    }

    fn family(
        &mut self,
        name: &str,
        kind: MetricType,
        help: &str,
        value: &dyn Fn(&T) -> Option<f64>,
    ) {
        let to_sample = |item: &T| value(item).map(|value| sample((self.labels)(item), value));
        let mut samples = self.items.iter().filter_map(to_sample);
        self.page.family(name, kind, help, &mut samples);
    }
}
