//! `admin trace` and `admin logs`: stream trace events and logs from the nodes.

use std::fmt::Write;
use std::time::Duration;

use clap::{Args, Subcommand};
use http::{Method, StatusCode};
use serde_json::{Value, json};

use crate::admin::{AdminRequest, array_items, str_field};
use crate::commands::find;
use crate::compare::glob_matches;
use crate::error::Error;
use crate::output::format_size;
use crate::session::Session;

/// The trace types of `mc`. Not every server emits all of them.
const CALL_TYPES: [&str; 13] = [
    "s3",
    "internal",
    "storage",
    "os",
    "scanner",
    "healing",
    "bootstrap",
    "ilm",
    "batch-keyrotation",
    "decommission",
    "formatting",
    "kms",
    "rebalance",
];

/// Arguments of `admin trace`.
#[derive(Args)]
pub(crate) struct TraceArgs {
    /// Server alias.
    alias: String,
    /// Include request and response headers.
    #[arg(short, long)]
    verbose: bool,
    /// Trace all call types, not only S3 requests.
    #[arg(short, long)]
    all: bool,
    /// Call types to trace: s3 covers client requests, internal covers health probes.
    #[arg(long, value_name = "KIND", value_parser = CALL_TYPES, value_delimiter = ',')]
    call: Vec<String>,
    /// Show only failed calls.
    #[arg(short, long)]
    errors: bool,
    /// Show only calls that take at least TIME, such as 5ms.
    #[arg(long, visible_alias = "response-duration", value_name = "TIME", value_parser = parse_threshold)]
    response_threshold: Option<Duration>,
    #[command(flatten)]
    filter: TraceFilter,
}

/// Subcommands of `admin scanner`.
#[derive(Subcommand)]
pub(crate) enum ScannerCommand {
    /// Trace scanner activity. Same as `admin trace --call scanner`.
    Trace(TraceArgs),
}

impl ScannerCommand {
    pub(crate) async fn run(self, session: &Session) -> Result<(), Error> {
        let Self::Trace(mut trace) = self;
        trace.call.push("scanner".to_owned());
        trace.run(session).await
    }
}

/// Trace filters that the client applies.
#[derive(Args, Default)]
struct TraceFilter {
    /// Filter by path, such as `photos/2026/*`.
    #[arg(long, value_name = "PATTERN")]
    path: Vec<String>,
    /// Filter by HTTP status code.
    #[arg(long, value_name = "STATUS")]
    status_code: Vec<u64>,
    /// Filter by HTTP method.
    #[arg(long, value_name = "METHOD")]
    method: Vec<String>,
    /// Filter by operation name, such as `s3.Put*`.
    #[arg(long, value_name = "PATTERN")]
    funcname: Vec<String>,
    /// Filter by node name.
    #[arg(long, value_name = "PATTERN")]
    node: Vec<String>,
    /// Filter by request header, such as `User-Agent: *rclone*`.
    #[arg(long, value_name = "PATTERN")]
    request_header: Vec<String>,
    /// Filter by query parameter, such as `prefix=photos*`.
    #[arg(long, value_name = "PATTERN")]
    request_query: Vec<String>,
    /// Show only requests larger than --filter-size.
    #[arg(long, requires = "filter_size", group = "sized")]
    filter_request: bool,
    /// Show only responses larger than --filter-size.
    #[arg(long, requires = "filter_size", group = "sized")]
    filter_response: bool,
    /// Threshold for --filter-request or --filter-response, such as 1MiB.
    #[arg(long, value_name = "SIZE", value_parser = find::parse_size, requires = "sized")]
    filter_size: Option<u64>,
}

fn parse_threshold(text: &str) -> Result<Duration, String> {
    types::parse_duration(text).ok_or_else(|| "expected a duration such as 5ms or 1.5s".to_owned())
}

impl TraceFilter {
    fn matches(&self, event: &Value) -> bool {
        let matches_any = |patterns: &[String], text: &str| {
            patterns.is_empty() || patterns.iter().any(|pattern| glob_matches(pattern, text))
        };
        let request = &event["http"]["request"];
        let status = event["http"]["response"]["statuscode"].as_u64();
        let is_method = |method: &String| method.eq_ignore_ascii_case(str_field(request, "method"));
        let has_header = |pattern: &String| {
            let mut headers = request["headers"].as_object().into_iter().flatten();
            headers.any(|(name, values)| {
                let line = |value| format!("{name}: {value}").to_lowercase();
                array_items(values)
                    .filter_map(Value::as_str)
                    .any(|value| glob_matches(&pattern.to_lowercase(), &line(value)))
            })
        };
        let is_large = |name: &str| event["http"]["stats"][name].as_u64() > self.filter_size;
        (self.request_header.is_empty() || self.request_header.iter().any(has_header))
            && str_field(request, "rawquery")
                .split('&')
                .any(|pair| matches_any(&self.request_query, pair))
            && (!self.filter_request || is_large("inputbytes"))
            && (!self.filter_response || is_large("outputbytes"))
            && matches_any(&self.path, str_field(event, "path").trim_start_matches('/'))
            && matches_any(&self.funcname, str_field(event, "funcname"))
            && matches_any(&self.node, str_field(event, "nodename"))
            && (self.method.is_empty() || self.method.iter().any(is_method))
            && (self.status_code.is_empty()
                || status.is_some_and(|status| self.status_code.contains(&status)))
    }
}

impl TraceArgs {
    pub(crate) async fn run(self, session: &Session) -> Result<(), Error> {
        let client = session.client(&session.parse_remote(&self.alias)?.alias)?;
        let mut request = AdminRequest::new(&client, Method::GET, "trace");
        let calls = match (self.all, self.call.is_empty()) {
            (true, _) => CALL_TYPES.iter().map(|call| (*call).to_owned()).collect(),
            (false, true) => vec!["s3".to_owned()],
            (false, false) => self.call.clone(),
        };
        for call in &calls {
            request = request.query(call, "true");
        }
        // Older servers support only `all`, not individual call types.
        request = request.query("all", if self.all { "true" } else { "false" });
        request = request.query("err", if self.errors { "true" } else { "false" });
        if let Some(threshold) = self.response_threshold {
            request = request.query("threshold", &format!("{}ns", threshold.as_nanos()));
        }
        let mut events = request.stream_json().await?;
        while let Some(event) = events.next().await? {
            if !self.filter.matches(&event) {
                continue;
            }
            match self.verbose {
                true => session
                    .output
                    .print(event.clone(), format_verbose(&event))?,
                false => session
                    .output
                    .print(event_record(&event), format_short(&event))?,
            }
        }
        Ok(())
    }
}

/// Converts an event to `mc`'s JSON format.
fn event_record(event: &Value) -> Value {
    let (request, response) = (&event["http"]["request"], &event["http"]["response"]);
    let stats = &event["http"]["stats"];
    json!({
        "host": event["nodename"],
        "time": event["time"],
        "client": request["client"],
        "callStats": {
            "rx": stats["inputbytes"],
            "tx": stats["outputbytes"],
            "duration": event["dur"],
            "timeToFirstByte": stats["timetofirstbyte"],
        },
        "api": event["funcname"],
        "path": event["path"],
        "query": str_field(request, "rawquery"),
        "statusCode": response["statuscode"],
        "statusMsg": if response.is_null() { "" } else { status_text(response) },
        "duration": event["dur"],
        "message": event["msg"],
        "error": str_field(event, "error"),
        "type": event_type(event),
        "size": event["bytes"].as_u64().unwrap_or(0),
        "timeToFirstByte": stats["timetofirstbyte"],
        "extra": event["custom"],
    })
}

/// Returns `mc`'s name for the event type, such as `S3` for `s3.PutObject`.
fn event_type(event: &Value) -> &'static str {
    match str_field(event, "funcname").split('.').next() {
        Some("s3") => "S3",
        Some("os") => "OS",
        Some("storage") => "Storage",
        Some("scanner") => "Scanner",
        Some("heal") => "Healing",
        _ => "Internal",
    }
}

fn status_text(response: &Value) -> &'static str {
    let status = response["statuscode"].as_u64();
    let status = status.and_then(|status| u16::try_from(status).ok());
    let status = status.and_then(|status| StatusCode::from_u16(status).ok());
    let text = status.and_then(|status| status.canonical_reason());
    text.unwrap_or("Client Closed Request")
}

fn duration_field(value: &Value, name: &str) -> Duration {
    Duration::from_nanos(value[name].as_u64().unwrap_or(0))
}

/// Formats an event as one line.
fn format_short(event: &Value) -> String {
    let (request, response) = (&event["http"]["request"], &event["http"]["response"]);
    let stats = &event["http"]["stats"];
    if request.is_null() {
        let text = |name| str_field(event, name);
        let elapsed = Some(duration_field(event, "dur")).filter(|elapsed| !elapsed.is_zero());
        let elapsed = elapsed
            .map(|elapsed| format!("{elapsed:.3?}"))
            .unwrap_or_default();
        let mut parts = ["time", "funcname", "nodename", "path"].map(text).to_vec();
        parts.extend([&elapsed, text("msg"), text("error")]);
        parts.retain(|part| !part.is_empty());
        return parts.join(" ");
    }
    let bytes = |name: &str| format_size(stats[name].as_u64().unwrap_or(0));
    let query = match str_field(request, "rawquery") {
        "" => String::new(),
        query => format!("?{query}"),
    };
    format!(
        "{} [{} {}] {} {}{}{query} {}  {:.3?} ⇣ {:.3?} ↑ {} ↓ {}",
        str_field(event, "time"),
        response["statuscode"],
        status_text(response),
        str_field(event, "funcname"),
        str_field(event, "nodename"),
        str_field(event, "path"),
        str_field(request, "client"),
        duration_field(event, "dur"),
        duration_field(stats, "timetofirstbyte"),
        bytes("inputbytes"),
        bytes("outputbytes"),
    )
}

/// Formats an event with its request and response headers.
fn format_verbose(event: &Value) -> String {
    let mut lines = format_short(event);
    for (side, mark) in [("request", '>'), ("response", '<')] {
        let headers = event["http"][side]["headers"].as_object();
        for (name, values) in headers.into_iter().flatten() {
            for value in values.as_array().into_iter().flatten() {
                let value = value.as_str().unwrap_or_default();
                // Writing to a `String` cannot fail.
                let _ = write!(lines, "\n{mark} {name}: {value}");
            }
        }
    }
    lines + "\n"
}

/// Arguments of `admin logs`.
#[derive(Args)]
pub(crate) struct LogsArgs {
    /// Server alias.
    alias: String,
    /// Show only the node with this address.
    node: Option<String>,
    /// Number of recent lines to show first, per node.
    #[arg(short, long, default_value_t = 10)]
    last: usize,
    /// Log type to show (MinIO only). Sarsen always shows all lines.
    #[arg(short = 't', long = "type", value_parser = ["minio", "application", "all"], default_value = "all")]
    kind: String,
}

impl LogsArgs {
    pub(crate) async fn run(self, session: &Session) -> Result<(), Error> {
        let client = session.client(&session.parse_remote(&self.alias)?.alias)?;
        let mut request = AdminRequest::new(&client, Method::GET, "log")
            .query("limit", &self.last.to_string())
            .query("logType", &self.kind);
        if let Some(node) = &self.node {
            request = request.query("node", node);
        }
        let mut lines = request.stream_json().await?;
        while let Some(line) = lines.next().await? {
            let message = match str_field(&line, "ConsoleMsg") {
                "" => str_field(&line, "message"),
                message => message,
            };
            let message = format!("{} {}", str_field(&line, "node"), message.trim_end());
            session.output.print(line, message)?;
        }
        Ok(())
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    fn event() -> Value {
        json!({
            "nodename": "node1:9000", "funcname": "s3.PutObject", "time": "T", "path": "/photos/a", "dur": 1_500_000, "error": "",
            "http": {
                "request": { "method": "PUT", "rawquery": "partNumber=1", "client": "::1", "headers": { "Host": ["h"] } },
                "response": { "statuscode": 200, "headers": { "Etag": ["e"] } },
                "stats": { "inputbytes": 2048, "outputbytes": 0, "timetofirstbyte": 1_000_000 },
            },
        })
    }

    #[test]
    fn formats_events_in_short_and_verbose_form() {
        let line = "T [200 OK] s3.PutObject node1:9000/photos/a?partNumber=1 ::1  1.500ms ⇣ 1.000ms ↑ 2KiB ↓ 0B";
        assert_eq!(format_short(&event()), line);
        assert_eq!(
            format_verbose(&event()),
            format!("{line}\n> Host: h\n< Etag: e\n")
        );
        let notice =
            json!({ "time": "T", "funcname": "trace.Notice", "nodename": "n", "msg": "m" });
        assert_eq!(format_short(&notice), "T trace.Notice n m");
        let heal = json!({ "time": "T", "path": "b/k", "dur": 2000, "error": "e" });
        assert_eq!(format_short(&heal), "T b/k 2.000µs e");
        assert_eq!(event_record(&event())["statusMsg"], "OK");
    }

    #[test]
    fn filter_selects_matching_events() {
        let filter = |configure: fn(&mut TraceFilter)| {
            let mut filter = TraceFilter::default();
            configure(&mut filter);
            filter.matches(&event())
        };
        assert!(filter(|_| {}));
        assert!(filter(
            |filter| filter.request_header = vec!["host: *".to_owned()]
        ));
        assert!(!filter(
            |filter| filter.request_header = vec!["Host: x".to_owned()]
        ));
        assert!(filter(
            |filter| filter.request_query = vec!["partNumber=*".to_owned()]
        ));
        assert!(!filter(
            |filter| filter.request_query = vec!["prefix=*".to_owned()]
        ));
        assert!(filter(|filter| (
            filter.filter_request,
            filter.filter_size
        ) = (true, Some(2047))));
        assert!(!filter(|filter| (
            filter.filter_response,
            filter.filter_size
        ) = (true, Some(0))));
        assert!(filter(
            |filter| filter.path = vec!["x/*".to_owned(), "photos/*".to_owned()]
        ));
        assert!(!filter(|filter| filter.path = vec!["x/*".to_owned()]));
        assert!(filter(|filter| filter.method = vec!["put".to_owned()]));
        assert!(!filter(|filter| filter.status_code = vec![404]));
        assert!(!filter(
            |filter| filter.funcname = vec!["s3.Get*".to_owned()]
        ));
        assert!(!filter(|filter| filter.node = vec!["node2*".to_owned()]));
    }
}
