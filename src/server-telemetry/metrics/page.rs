//! Prometheus text, format 0.0.4.

use std::collections::BTreeSet;
use std::fmt::{Display, Write};

use crate::metrics::v3;

/// Builds a metrics response one family at a time. Every sample gets a `server` label.
#[derive(Debug)]
pub(crate) struct Page {
    text: String,
    server: String,
    /// The requested path, if this is a version 3 page.
    v3_path: Option<&'static str>,
    /// The version 3 name of the current family; `None` if the family is skipped.
    v3_name: Option<String>,
    /// The version 3 families so far. Version 2 has some on several pages.
    v3_written: BTreeSet<String>,
}

/// The type of a metric family.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub(crate) enum Kind {
    Counter,
    Gauge,
}

impl Page {
    pub(crate) fn new(server: &str) -> Self {
        Self {
            text: String::new(),
            server: server.to_owned(),
            v3_path: None,
            v3_name: None,
            v3_written: BTreeSet::new(),
        }
    }

    /// Creates a page that converts metrics to version 3 and keeps only those below `path`.
    pub(crate) fn v3(server: &str, path: &'static str) -> Self {
        Self {
            v3_path: Some(path),
            ..Self::new(server)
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

    /// Begins a family; its samples must follow.
    pub(crate) fn family(&mut self, name: &str, kind: Kind, help: &str) {
        if let Some(path) = self.v3_path {
            self.v3_name =
                v3::rename(name, path).filter(|name| self.v3_written.insert(name.clone()));
            if self.v3_name.is_none() {
                return;
            }
        }
        let name = self.v3_name.as_deref().unwrap_or(name);
        let kind = match kind {
            Kind::Counter => "counter",
            Kind::Gauge => "gauge",
        };
        self.text
            .push_str(&format!("# HELP {name} {help}\n# TYPE {name} {kind}\n"));
    }

    /// Adds a sample with `labels` and the `server` label.
    pub(crate) fn sample(&mut self, name: &str, labels: &[(&str, &str)], value: impl Display) {
        if !self.is_v3() {
            self.write_sample(name, labels, &value);
        } else if let Some(name) = self.v3_name.clone() {
            self.write_sample(&name, &v3::relabel(&name, labels), &value);
        }
    }

    fn write_sample(&mut self, name: &str, labels: &[(&str, &str)], value: &dyn Display) {
        self.text.push_str(name);
        let mut separator = '{';
        for (label, text) in labels
            .iter()
            .copied()
            .chain([("server", self.server.as_str())])
        {
            self.text.push(separator);
            separator = ',';
            self.text.push_str(label);
            self.text.push_str("=\"");
            for c in text.chars() {
                match c {
                    '\\' => self.text.push_str("\\\\"),
                    '"' => self.text.push_str("\\\""),
                    '\n' => self.text.push_str("\\n"),
                    other => self.text.push(other),
                }
            }
            self.text.push('"');
        }
        writeln!(self.text, "}} {value}").expect("writing to a String cannot fail");
    }

    /// Adds a family with a single sample.
    pub(crate) fn single(&mut self, name: &str, kind: Kind, help: &str, value: impl Display) {
        self.family(name, kind, help);
        self.sample(name, &[], value);
    }

    pub(crate) fn into_text(self) -> String {
        self.text
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn labels_are_escaped() {
        let mut page = Page::new("a:1");
        page.family("x_total", Kind::Counter, "Help.");
        page.sample("x_total", &[("drive", "/a\"\\\n")], 3);
        let expected = "# HELP x_total Help.\n# TYPE x_total counter\n\
                        x_total{drive=\"/a\\\"\\\\\\n\",server=\"a:1\"} 3\n";
        assert_eq!(page.into_text(), expected);
    }
}
