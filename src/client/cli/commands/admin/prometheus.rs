//! `admin prometheus`: generates scrape configurations and prints metrics.

use std::time::Duration;

use clap::{Args, Subcommand, ValueEnum};
use http::{HeaderValue, Method};
use jsonwebtoken::{Algorithm, EncodingKey, Header};
use s3_client::{ApiRequest, now};
use serde_json::{Map, Value, json};

use crate::commands::admin::operations::value_name;
use crate::config::Alias;
use crate::error::Error;
use crate::session::Session;

/// Lifetime of a token in a generated configuration. It is long so that it never needs renewal.
const SCRAPE_TOKEN_TTL: Duration = Duration::from_secs(100 * 365 * 86_400);
/// Lifetime of a token for a single request, with room for clock skew.
const ONE_SHOT_TOKEN_TTL: Duration = Duration::from_secs(900);

/// Subcommands of `admin prometheus`.
#[derive(Subcommand)]
pub(crate) enum PrometheusCommand {
    /// Print a Prometheus scrape configuration with a bearer token signed by the alias's
    /// credentials.
    Generate {
        #[command(flatten)]
        args: MetricsArgs,
        /// Omit the token, for servers with public metrics.
        #[arg(long)]
        public: bool,
    },
    /// Print metrics in the Prometheus text format.
    Metrics(MetricsArgs),
}

/// Selects a metrics endpoint.
#[derive(Args)]
pub(crate) struct MetricsArgs {
    /// Server alias.
    alias: String,
    /// The metric group. By default, `cluster` in version 2 and all groups in version 3.
    metrics: Option<MetricGroup>,
    /// The version of the metrics API.
    #[arg(long, default_value = "v2", value_parser = ["v2", "v3"])]
    api_version: String,
    /// Select the metrics of one bucket. Only for the version 3 groups `api` and `replication`.
    #[arg(long)]
    bucket: Option<String>,
}

impl MetricsArgs {
    fn path(&self) -> Result<String, Error> {
        use MetricGroup::{Api, Bucket, Cluster, Node, Replication, Resource};
        let version = &self.api_version;
        let is_v3 = self.api_version == "v3";
        let group = self.metrics.as_ref().map(value_name).unwrap_or_default();
        match (is_v3, self.metrics, &self.bucket) {
            (true, Some(Api | Replication), Some(bucket)) => {
                Ok(format!("minio/metrics/v3/bucket/{group}/{bucket}"))
            }
            (_, _, Some(_)) => Err(Error::Usage(
                "--bucket needs --api-version v3 and the group api or replication".to_owned(),
            )),
            (false, None, None) => Ok("minio/v2/metrics/cluster".to_owned()),
            (true, None, None) => Ok("minio/metrics/v3".to_owned()),
            (false, Some(Cluster | Node | Bucket | Resource), None) => {
                Ok(format!("minio/v2/metrics/{group}"))
            }
            (false, Some(_), None) | (true, Some(Node | Bucket | Resource), None) => {
                Err(Error::Usage(format!(
                    "metrics API {version} has no group {group}; change --api-version"
                )))
            }
            (true, Some(_), None) => Ok(format!("minio/metrics/v3/{group}")),
        }
    }
}

/// The metric groups of API versions 2 and 3.
#[derive(Debug, Clone, Copy, PartialEq, Eq, ValueEnum)]
pub(crate) enum MetricGroup {
    /// Cluster-wide metrics.
    Cluster,
    /// Metrics of the node that serves the request.
    Node,
    /// Per-bucket metrics.
    Bucket,
    /// Host resource metrics.
    Resource,
    /// S3 requests (version 3).
    Api,
    /// Drives, CPU, memory, network and the process (version 3).
    System,
    /// Audit targets (version 3).
    Audit,
    /// Lifecycle rules (version 3).
    Ilm,
    /// Log webhooks (version 3).
    Logger,
    /// Bucket usage counting (version 3).
    Scanner,
    /// MinIO's Go runtime (version 3). Empty in Sarsen.
    Debug,
    /// Bucket notifications (version 3). Empty in Sarsen.
    Notification,
    /// Replication (version 3). Needs --bucket.
    Replication,
}

impl PrometheusCommand {
    pub(crate) async fn run(self, session: &Session) -> Result<(), Error> {
        let (Self::Generate { args, .. } | Self::Metrics(args)) = &self;
        let alias = session.parse_remote(&args.alias)?.alias;
        let entry = session.config.alias(&alias).unwrap_or_default();
        let path = args.path()?;
        let Self::Generate { public, .. } = self else {
            return print_metrics(session, &alias, &entry, &path).await;
        };
        let (scheme, host) = entry.url.split_once("://").unwrap_or(("http", &entry.url));
        let job = match (args.metrics, args.api_version.as_str()) {
            (None, _) | (Some(MetricGroup::Cluster), "v2") => "minio-job".to_owned(),
            (Some(group), _) => format!("minio-job-{}", value_name(&group)),
        };
        let mut record = json!({ "jobName": job, "metricsPath": format!("/{path}"), "scheme": scheme, "staticConfigs": [{ "targets": [host] }] });
        let mut bearer = String::new();
        if !public {
            session.client(&alias)?.require_secret()?;
            let token = bearer_token(&entry, SCRAPE_TOKEN_TTL).ok_or_else(|| {
                Error::Usage(format!(
                    "the alias `{alias}` has no secret key: run `alias set`"
                ))
            })?;
            bearer = format!("\n  bearer_token: {token}");
            record["bearerToken"] = token.into();
        }
        let text = format!(
            "scrape_configs:\n- job_name: {job}{bearer}\n  metrics_path: /{path}\n  scheme: {scheme}\n  static_configs:\n  - targets: ['{host}']"
        );
        session.output.print(record, text)
    }
}

async fn print_metrics(
    session: &Session,
    alias: &str,
    entry: &Alias,
    path: &str,
) -> Result<(), Error> {
    // Use an anonymous client, because signing would overwrite the `Authorization` header.
    let client = session.new_client(alias, &Alias::new(&entry.url, "", ""))?;
    let mut request = ApiRequest::service(Method::GET, path);
    if let Some(token) = bearer_token(entry, ONE_SHOT_TOKEN_TTL) {
        let bearer = HeaderValue::from_str(&format!("Bearer {token}"));
        let bearer = bearer.expect("a JWT contains only base64url characters and dots");
        request = request.header("authorization", bearer);
    }
    let response = client.send(&request).await?;
    let page = String::from_utf8_lossy(&response.body);
    let families = page.split("# HELP ").filter_map(parse_family);
    session.output.print(families.collect(), page.trim_end())
}

/// Converts one metric family from the text format to `mc`'s JSON format.
fn parse_family(text: &str) -> Option<Value> {
    let mut lines = text.lines();
    let (name, help) = lines.next()?.split_once(' ')?;
    let kind = lines.next()?.rsplit(' ').next()?.to_uppercase();
    let sample = |line: &str| {
        let (series, value) = line.rsplit_once(' ')?;
        let (name, labels) = series.split_once('{').unwrap_or((series, ""));
        let labels = labels
            .trim_end_matches("\"}")
            .split("\",")
            .filter_map(|label| label.split_once("=\""));
        let labels: Map<String, Value> = labels
            .map(|(name, value)| (name.into(), value.into()))
            .collect();
        Some(json!({ "name": name, "labels": labels, "value": value }))
    };
    let samples: Value = lines.filter_map(sample).collect();
    Some(json!({ "name": name, "help": help, "type": kind, "metrics": samples }))
}

/// Creates a JWT (RFC 7519) signed with the alias's secret key. Returns `None` if it has none.
fn bearer_token(alias: &Alias, lifetime: Duration) -> Option<String> {
    let expires = now().as_secs() + lifetime.as_secs();
    let claims = json!({ "exp": expires, "sub": alias.access_key, "iss": "prometheus" });
    let key = EncodingKey::from_secret(alias.secret_key.as_bytes()).ok()?;
    jsonwebtoken::encode(&Header::new(Algorithm::HS512), &claims, &key).ok()
}
