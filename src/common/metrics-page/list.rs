//! Describes metrics in the formats of MinIO's `?list`.

use serde_json::{Value, json};

/// The format of a list of metric descriptions.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub enum ListFormat {
    /// A table.
    Markdown,
    /// An array of objects.
    Json,
}

#[derive(Debug)]
pub(crate) struct Description {
    pub(crate) name: String,
    pub(crate) kind: &'static str,
    pub(crate) help: String,
    pub(crate) labels: Vec<String>,
}

impl ListFormat {
    /// Returns the media type.
    pub fn content_type(self) -> &'static str {
        match self {
            Self::Markdown => "text/plain",
            Self::Json => "application/json",
        }
    }

    pub(crate) fn encode(self, metrics: &[Description]) -> String {
        let to_json = |metric: &Description| {
            json!({
                "name": metric.name,
                "help": metric.help,
                "type": metric.kind,
                "labels": metric.labels,
            })
        };
        let to_row = |metric: &Description| {
            let (name, kind, help) = (&metric.name, metric.kind, &metric.help);
            let labels = metric.labels.join(",");
            format!("| `{name}` | `{kind}` | {help} | `{labels}` |\n")
        };
        match self {
            Self::Json => metrics.iter().map(to_json).collect::<Value>().to_string(),
            Self::Markdown => {
                let rows: String = metrics.iter().map(to_row).collect();
                format!("| Name | Type | Help | Labels |\n| ---- | ---- | ---- | ------ |\n{rows}")
            }
        }
    }
}
