//! The labels and the value of a sample.

use prometheus::proto::{Counter, Gauge, LabelPair, Metric};

/// The labels of a sample, in the order in which they are written.
#[derive(Debug)]
pub struct Labels(Vec<LabelPair>);

/// Creates labels from their names and values.
pub fn labels(pairs: &[(&str, &str)]) -> Labels {
    Labels(pairs.iter().map(|pair| label(pair.0, pair.1)).collect())
}

pub(crate) fn label(name: &str, value: &str) -> LabelPair {
    let mut label = LabelPair::default();
    label.set_name(name.to_owned());
    label.set_value(value.to_owned());
    label
}

/// Creates a sample that suits both a counter and a gauge family.
pub(crate) fn sample(labels: Labels, value: f64) -> Metric {
    let mut counter = Counter::default();
    let mut gauge = Gauge::default();
    counter.set_value(value);
    gauge.set_value(value);
    let mut sample = Metric::from_gauge(gauge);
    sample.set_counter(counter);
    sample.set_label(labels.0);
    sample
}

/// The value of a sample. `true` is written as 1, and `None` omits the sample.
pub trait Value {
    /// Returns the number to write, if any.
    fn into_number(self) -> Option<f64>;
}

impl Value for f64 {
    fn into_number(self) -> Option<f64> {
        Some(self)
    }
}

impl Value for u64 {
    fn into_number(self) -> Option<f64> {
        Some(self as f64)
    }
}

impl Value for usize {
    fn into_number(self) -> Option<f64> {
        Some(self as f64)
    }
}

impl Value for bool {
    fn into_number(self) -> Option<f64> {
        Some(self.into())
    }
}

impl<V: Value> Value for Option<V> {
    fn into_number(self) -> Option<f64> {
        self?.into_number()
    }
}
