//! `watch`: prints events as they happen, through MinIO's listen API.

use clap::Args;
use http::Method;
use s3_client::ApiRequest;
use serde_json::{Value, json};

use crate::commands::event::EventGroup;
use crate::error::Error;
use crate::output::format_size;
use crate::session::Session;

/// The interval between the server's keep-alives, in seconds.
const PING_SECONDS: &str = "10";

/// Arguments of `watch`.
#[derive(Args)]
pub(crate) struct WatchArgs {
    /// ALIAS, ALIAS/BUCKET or ALIAS/BUCKET/PREFIX.
    path: String,
    /// Kinds of events, separated by commas.
    #[arg(long, value_delimiter = ',', default_value = "put,delete,get")]
    events: Vec<EventGroup>,
    /// Only keys with this prefix.
    #[arg(long, default_value = "", hide_default_value = true)]
    prefix: String,
    /// Only keys with this suffix.
    #[arg(long, default_value = "", hide_default_value = true)]
    suffix: String,
    /// Ignored: keys at any depth are always included.
    #[arg(long = "recursive")]
    _recursive: bool,
}

impl WatchArgs {
    /// Runs until it is interrupted. Reconnects when the server ends the stream.
    pub(crate) async fn run(self, session: &Session) -> Result<(), Error> {
        let remote = session.parse_remote(&self.path)?;
        let client = session.client(&remote.alias)?;
        let mut request = ApiRequest::new(Method::GET, &remote.bucket, "")
            .query("ping", PING_SECONDS)
            .query("prefix", &format!("{}{}", remote.key, self.prefix))
            .query("suffix", &self.suffix);
        for name in self.events.iter().flat_map(|group| group.event_names()) {
            request = request.query("events", name);
        }
        loop {
            let mut lines = client.send_streaming(&request).await?;
            while let Some(line) = lines.next().await? {
                for record in line["Records"].as_array().into_iter().flatten() {
                    print_record(session, &client.url(), record)?;
                }
            }
            tokio::time::sleep(super::WATCH_INTERVAL).await;
        }
    }
}

fn print_record(session: &Session, endpoint: &str, record: &Value) -> Result<(), Error> {
    let text = |pointer| {
        record
            .pointer(pointer)
            .and_then(Value::as_str)
            .unwrap_or("")
    };
    let time = text("/eventTime");
    let name = text("/eventName");
    let key = text("/s3/object/key");
    let mut path = format!("{endpoint}/{}", text("/s3/bucket/name"));
    if !key.is_empty() {
        path = format!("{path}/{key}");
    }
    let size = record["s3"]["object"]["size"].as_u64().unwrap_or(0);
    let shown_size = if name.starts_with("s3:ObjectCreated:") {
        format_size(size)
    } else {
        String::new()
    };
    let record = json!({
        "events": { "time": time, "size": size, "path": path, "type": name },
        "source": { "host": text("/source/host"), "userAgent": text("/source/userAgent") },
    });
    let line = format!("[{time}] {shown_size:>6} {name} {path}");
    session.output.print(record, line)
}
