//! `batch`: jobs that a deployment does by itself.

use std::path::PathBuf;
use std::time::Duration;

use clap::{Args, Subcommand};
use http::Method;
use indicatif::ProgressBar;
use serde_json::{Value, json};
use tokio::time::sleep;

use crate::admin::Admin;
use crate::error::Error;
use crate::server::Server;
use crate::session::Session;

const ASK_EVERY: Duration = Duration::from_millis(300);
const KEYROTATE: &str = "\
keyrotate:
  apiVersion: v1
  bucket: BUCKET
  prefix: ''
  encryption:
    type: sse-s3 # or sse-kms, with:
    # key: NAME
  flags:
    filter: # all that is named must hold
      # newerThan: 7d
      # olderThan: 12h
      # createdAfter: 2026-01-01
      # createdBefore: 2026-12-24T18:00:00Z
      # tags: [{key: project, value: 'apollo*'}]
      # metadata: [{key: content-type, value: 'image/*'}]
      # kmskey: OLD-NAME";

/// What is done about jobs.
#[derive(Subcommand)]
pub(crate) enum Word {
    /// Print a definition to begin with.
    Generate {
        /// The server.
        alias: String,
        /// The type of job.
        #[arg(value_name = "TYPE", value_parser = ["keyrotate"])]
        _kind: String,
    },
    /// Start a job.
    Start {
        /// The server.
        alias: String,
        /// Its definition, in YAML.
        file: PathBuf,
    },
    /// List the latest jobs.
    #[command(alias = "ls")]
    List {
        /// The server.
        alias: String,
        /// Only those of this type.
        #[arg(long = "type", value_name = "TYPE")]
        kind: Option<String>,
    },
    /// Follow a job to its end.
    Status(Named),
    /// Print the definition of a job.
    Describe(Named),
    /// End a job where it is.
    Cancel(Named),
}

/// Which job.
#[derive(Args)]
pub(crate) struct Named {
    /// The server.
    alias: String,
    /// The job.
    id: String,
}

impl Word {
    pub(crate) async fn run(self, session: &Session) -> Result<(), Error> {
        let alias = match &self {
            Self::Generate { alias, .. } | Self::Start { alias, .. } | Self::List { alias, .. } => {
                alias
            }
            Self::Status(job) | Self::Describe(job) | Self::Cancel(job) => &job.alias,
        };
        let (server, say) = (session.server(&session.remote(alias)?.alias)?, session.say);
        let ask = |method, path| Admin::new(&server, method, path);
        let line = |job: &Value| {
            ["id", "type", "user", "started"]
                .map(|name| job[name].as_str().unwrap_or_default())
                .join("  ")
        };
        match self {
            Self::Generate { .. } => say.line(KEYROTATE),
            Self::Start { file, .. } => {
                let definition = std::fs::read(&file).map_err(Error::file(&file))?;
                let job: Value = ask(Method::POST, "start-job")
                    .file(definition)
                    .read()
                    .await?;
                say.tell(json!({ "result": job }), line(&job))
            }
            Self::List { kind, .. } => {
                let list =
                    ask(Method::GET, "list-jobs").query("jobType", &kind.unwrap_or_default());
                let told: Value = list.read().await?;
                let lines: Vec<String> = told["jobs"]
                    .as_array()
                    .into_iter()
                    .flatten()
                    .map(line)
                    .collect();
                say.tell(told, lines.join("\n"))
            }
            Self::Status(Named { id, .. }) => follow(session, &server, &id).await,
            Self::Describe(Named { id, .. }) => {
                let text = ask(Method::GET, "describe-job")
                    .query("jobId", &id)
                    .archive()
                    .await?;
                say.line(String::from_utf8_lossy(&text).trim_end())
            }
            Self::Cancel(Named { id, .. }) => {
                ask(Method::DELETE, "cancel-job")
                    .query("id", &id)
                    .done()
                    .await?;
                say.tell(json!({ "job-id": id }), format!("Cancelled `{id}`."))
            }
        }
    }
}

/// Waits for the end of a job, and fails if it did not do everything.
pub(crate) async fn follow(session: &Session, server: &Server, id: &str) -> Result<(), Error> {
    let bar = match session.say.shows_progress() {
        true => ProgressBar::new_spinner(),
        false => ProgressBar::hidden(),
    };
    let (metric, mut report) = loop {
        let ask = Admin::new(server, Method::GET, "status-job").query("jobId", id);
        let told: Value = ask.read().await?;
        let metric = told
            .get("LastMetric")
            .ok_or_else(|| Error::Unclear(id.to_owned()))?;
        let [done, failed] = ["objects", "objectsFailed"].map(|name| &metric["rotation"][name]);
        let line = format!("{id}: {done} re-wrapped, {failed} failed");
        if metric["complete"] == true || metric["failed"] == true {
            break (metric.clone(), line);
        }
        match metric["rotation"]["lastError"].as_str() {
            Some(why) => bar.set_message(format!("{line}; {why}")),
            None => bar.set_message(line),
        }
        sleep(ASK_EVERY).await;
    };
    bar.finish_and_clear();
    for (key, count) in metric["rotation"]["keysInUse"]
        .as_object()
        .into_iter()
        .flatten()
    {
        report += &format!("\n  {key} is needed by {count}");
    }
    session.say.tell(json!({ "metric": metric }), report)?;
    if metric["complete"] == true {
        return Ok(());
    }
    let why = metric["rotation"]["lastError"]
        .as_str()
        .unwrap_or("it was cancelled");
    Err(Error::Usage(format!(
        "keep the old keys, `{id}` did not do everything: {why}"
    )))
}
