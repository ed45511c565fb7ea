//! `admin trace` and `admin logs`: stream trace events and logs from the nodes.

use std::collections::BTreeSet;
use std::fmt::Write;
use std::time::Duration;

use admin_types::diagnostics::{HttpTrace, LogEntry, TraceEntry};
use admin_types::routes::{StreamLogs, StreamTrace};
use clap::{Args, Subcommand};
use http::StatusCode;
use s3_client::parse_document;
use serde_json::{Value, json};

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
    fn matches(&self, event: &TraceEntry) -> bool {
        let matches_any = |patterns: &[String], text: &str| {
            patterns.is_empty() || patterns.iter().any(|pattern| glob_matches(pattern, text))
        };
        let no_http = HttpTrace::default();
        let http = event.http.as_ref().unwrap_or(&no_http);
        let request = &http.request;
        let status = http.response.statuscode.map(u64::from);
        let is_method = |method: &String| method.eq_ignore_ascii_case(&request.method);
        let has_header = |pattern: &String| {
            request.headers.iter().any(|(name, values)| {
                let line = |value| format!("{name}: {value}").to_lowercase();
                values
                    .iter()
                    .any(|value| glob_matches(&pattern.to_lowercase(), &line(value)))
            })
        };
        let is_large = |bytes: u64| Some(bytes) > self.filter_size;
        (self.request_header.is_empty() || self.request_header.iter().any(has_header))
            && request
                .rawquery
                .split('&')
                .any(|pair| matches_any(&self.request_query, pair))
            && (!self.filter_request || is_large(http.stats.inputbytes))
            && (!self.filter_response || is_large(http.stats.outputbytes))
            && matches_any(&self.path, event.path.trim_start_matches('/'))
            && matches_any(&self.funcname, &event.funcname)
            && matches_any(&self.node, &event.nodename)
            && (self.method.is_empty() || self.method.iter().any(is_method))
            && (self.status_code.is_empty()
                || status.is_some_and(|status| self.status_code.contains(&status)))
    }
}

impl TraceArgs {
    pub(crate) async fn run(self, session: &Session) -> Result<(), Error> {
        let client = session.client(&session.parse_remote(&self.alias)?.alias)?;
        let mut kinds: BTreeSet<String> = match (self.all, self.call.is_empty()) {
            (true, _) => CALL_TYPES.iter().map(|call| (*call).to_owned()).collect(),
            (false, true) => ["s3".to_owned()].into(),
            (false, false) => self.call.iter().cloned().collect(),
        };
        // Older servers support only `all`, not individual call types.
        kinds.extend(self.all.then(|| "all".to_owned()));
        let request = StreamTrace {
            errors_only: self.errors,
            threshold: None,
            kinds,
        };
        // The row would send fractions of a second.
        let threshold = self
            .response_threshold
            .map(|time| format!("{}ns", time.as_nanos()));
        let call = client
            .call(request)
            .or_query("threshold", threshold.as_deref());
        let call = call.or_query("all", "false").or_query("err", "false");
        let mut events = call.lines().await?;
        while let Some(json) = events.next().await? {
            let event = parse_document("trace", &json)?;
            if !self.filter.matches(&event) {
                continue;
            }
            if self.verbose {
                session.output.print(json, format_verbose(&event))?;
            } else {
                session
                    .output
                    .print(event_record(&event), format_short(&event))?;
            }
        }
        Ok(())
    }
}

/// Converts an event to `mc`'s JSON format.
fn event_record(event: &TraceEntry) -> Value {
    let http = event.http.as_ref();
    let first_byte = http.map(|http| http.stats.timetofirstbyte);
    json!({
        "host": event.nodename,
        "time": event.time,
        "client": http.map(|http| &http.request.client),
        "callStats": {
            "rx": http.map(|http| http.stats.inputbytes),
            "tx": http.map(|http| http.stats.outputbytes),
            "duration": event.dur,
            "timeToFirstByte": first_byte,
        },
        "api": event.funcname,
        "path": event.path,
        "query": http.map_or("", |http| &http.request.rawquery),
        "statusCode": http.and_then(|http| http.response.statuscode),
        "statusMsg": http.map_or("", status_text),
        "duration": event.dur,
        "message": event.msg,
        "error": event.error.as_deref().unwrap_or_default(),
        "type": event_type(event),
        "size": event.bytes.unwrap_or(0),
        "timeToFirstByte": first_byte,
        "extra": event.custom,
    })
}

/// Returns `mc`'s name for the event type, such as `S3` for `s3.PutObject`.
fn event_type(event: &TraceEntry) -> &'static str {
    match event.funcname.split('.').next() {
        Some("s3") => "S3",
        Some("os") => "OS",
        Some("storage") => "Storage",
        Some("scanner") => "Scanner",
        Some("heal") => "Healing",
        _ => "Internal",
    }
}

fn status_text(http: &HttpTrace) -> &'static str {
    let status = http.response.statuscode;
    let status = status.and_then(|status| StatusCode::from_u16(status).ok());
    let text = status.and_then(|status| status.canonical_reason());
    text.unwrap_or("Client Closed Request")
}

/// Formats an event as one line.
fn format_short(event: &TraceEntry) -> String {
    let time = &event.time;
    let function = &event.funcname;
    let node = &event.nodename;
    let path = &event.path;
    let elapsed = Duration::from_nanos(event.dur);
    let Some(http) = &event.http else {
        let elapsed = (!elapsed.is_zero()).then(|| format!("{elapsed:.3?}"));
        let mut parts = [time, function, node, path].map(String::as_str).to_vec();
        let details = elapsed.iter().chain(event.msg.iter().flatten());
        parts.extend(details.chain(&event.error).map(String::as_str));
        parts.retain(|part| !part.is_empty());
        return parts.join(" ");
    };
    let query = match http.request.rawquery.as_str() {
        "" => String::new(),
        query => format!("?{query}"),
    };
    format!(
        "{time} [{} {}] {function} {node}{path}{query} {}  {elapsed:.3?} ⇣ {:.3?} ↑ {} ↓ {}",
        http.response.statuscode.unwrap_or(0),
        status_text(http),
        http.request.client,
        Duration::from_nanos(http.stats.timetofirstbyte),
        format_size(http.stats.inputbytes),
        format_size(http.stats.outputbytes),
    )
}

/// Formats an event with its request and response headers.
fn format_verbose(event: &TraceEntry) -> String {
    let mut lines = format_short(event);
    let Some(http) = &event.http else {
        return lines + "\n";
    };
    for (headers, mark) in [(&http.request.headers, '>'), (&http.response.headers, '<')] {
        for (name, values) in headers {
            for value in values {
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
        let request = StreamLogs {
            node: self.node,
            limit: Some(self.last as u64),
        };
        let call = client.call(request).or_query("logType", self.kind.as_str());
        let mut lines = call.lines().await?;
        while let Some(line) = lines.next().await? {
            let entry: LogEntry = parse_document("log", &line)?;
            let message = match entry.console_msg.as_str() {
                "" => &entry.message,
                message => message,
            };
            let message = format!("{} {}", entry.node, message.trim_end());
            session.output.print(line, message)?;
        }
        Ok(())
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    fn parse(json: Value) -> TraceEntry {
        parse_document("trace", &json).unwrap()
    }

    fn event() -> TraceEntry {
        parse(json!({
            "nodename": "node1:9000", "funcname": "s3.PutObject", "time": "T", "path": "/photos/a", "dur": 1_500_000, "error": "",
            "http": {
                "request": { "method": "PUT", "rawquery": "partNumber=1", "client": "::1", "headers": { "Host": ["h"] } },
                "response": { "statuscode": 200, "headers": { "Etag": ["e"] } },
                "stats": { "inputbytes": 2048, "outputbytes": 0, "timetofirstbyte": 1_000_000 },
            },
        }))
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
        assert_eq!(format_short(&parse(notice)), "T trace.Notice n m");
        let heal = json!({ "time": "T", "path": "b/k", "dur": 2000, "error": "e" });
        assert_eq!(format_short(&parse(heal)), "T b/k 2.000µs e");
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
        assert!(filter(|filter| {
            filter.filter_request = true;
            filter.filter_size = Some(2047);
        }));
        assert!(!filter(|filter| {
            filter.filter_response = true;
            filter.filter_size = Some(0);
        }));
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
