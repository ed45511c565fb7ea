//! Converts metric families to the names and labels of an endpoint, and encodes them as text.

use std::collections::BTreeSet;

use prometheus::TextEncoder;
use prometheus::core::Collector;
use prometheus::proto::{Counter, Gauge, LabelPair, Metric, MetricFamily, MetricType};

use crate::metrics::v3;

/// Builds a metrics response. Every sample gets a `server` label.
///
/// Each family is encoded when it is added, because its text is much smaller than its samples.
#[derive(Debug)]
pub(crate) struct Page {
    text: String,
    server: LabelPair,
    /// The requested path, if this is a version 3 page.
    v3_path: Option<&'static str>,
    /// The version 3 families so far. Version 2 has some on several pages.
    v3_written: BTreeSet<String>,
}

impl Page {
    /// Creates a page. With a `v3_path`, it converts metrics to version 3 and keeps only those
    /// below that path.
    pub(crate) fn new(server: &str, v3_path: Option<&'static str>) -> Self {
        Self {
            text: String::new(),
            server: label("server", server),
            v3_path,
            v3_written: BTreeSet::new(),
        }
    }

    pub(crate) fn is_v3(&self) -> bool {
        self.v3_path.is_some()
    }

    /// Returns the label value for an S3 operation, which version 2 writes in lower case.
    pub(crate) fn operation_label(&self, operation: &str) -> String {
        match self.is_v3() {
            true => operation.to_owned(),
            false => operation.to_ascii_lowercase(),
        }
    }

    /// Adds a family, unless it has no samples.
    pub(crate) fn family(
        &mut self,
        name: &str,
        kind: MetricType,
        help: &str,
        samples: impl IntoIterator<Item = Metric>,
    ) {
        let name = match self.v3_path {
            Some(path) => v3::rename(name, path).filter(|it| self.v3_written.insert(it.clone())),
            None => Some(name.to_owned()),
        };
        let Some(name) = name else { return };
        let mut family = MetricFamily::default();
        for mut sample in samples {
            let mut labels = sample.take_label();
            if self.is_v3() {
                v3::relabel(&name, &mut labels);
            }
            labels.push(self.server.clone());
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

    /// Adds the current values of a collector.
    pub(crate) fn collect(&mut self, collector: &dyn Collector) {
        for mut family in collector.collect() {
            let (kind, samples) = (family.get_field_type(), family.take_metric());
            self.family(family.name(), kind, family.help(), samples);
        }
    }

    /// Adds a counter with a single sample.
    pub(crate) fn counter(&mut self, name: &str, help: &str, value: u64) {
        self.family(name, MetricType::COUNTER, help, [sample(&[], value as f64)]);
    }

    /// Adds a gauge with a single sample.
    pub(crate) fn gauge(&mut self, name: &str, help: &str, value: impl Into<u64>) {
        let samples = [sample(&[], value.into() as f64)];
        self.family(name, MetricType::GAUGE, help, samples);
    }

    pub(crate) fn into_text(self) -> String {
        self.text
    }
}

/// Creates a sample that suits both a counter and a gauge family.
pub(super) fn sample(labels: &[(&str, &str)], value: f64) -> Metric {
    let (mut counter, mut gauge) = (Counter::default(), Gauge::default());
    counter.set_value(value);
    gauge.set_value(value);
    let mut sample = Metric::from_gauge(gauge);
    sample.set_counter(counter);
    sample.set_label(labels.iter().map(|it| label(it.0, it.1)).collect());
    sample
}

/// Creates a label.
pub(super) fn label(name: &str, value: &str) -> LabelPair {
    let mut label = LabelPair::default();
    label.set_name(name.to_owned());
    label.set_value(value.to_owned());
    label
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn labels_are_escaped() {
        let mut page = Page::new("a:1", None);
        let samples = [sample(&[("drive", "/a\"\\\n")], 3.0)];
        page.family("x_total", MetricType::COUNTER, "Help.", samples);
        let expected = "# HELP x_total Help.\n# TYPE x_total counter\n\
                        x_total{drive=\"/a\\\"\\\\\\n\",server=\"a:1\"} 3\n";
        assert_eq!(page.into_text(), expected);
    }

    #[test]
    fn large_integers_have_no_exponent_and_empty_families_are_omitted() {
        let mut page = Page::new("a:1", None);
        page.family("empty", MetricType::GAUGE, "Help.", []);
        page.gauge("x", "Help.", 1_u64 << 53);
        let expected = "# HELP x Help.\n# TYPE x gauge\nx{server=\"a:1\"} 9007199254740992\n";
        assert_eq!(page.into_text(), expected);
    }
}
