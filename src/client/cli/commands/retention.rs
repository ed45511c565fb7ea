//! `retention`: manages the retention of object versions, and the default retention of buckets.

use clap::{Args, Subcommand};
use http::Method;
use s3_client::{ApiRequest, now};
use s3_types::{iso8601, object_lock_configuration, parse_object_lock, parse_retention};
use serde_json::json;
use types::{DefaultRetention, ObjectLockConfig, Retention, RetentionMode, RetentionPeriod};

use crate::commands::selection::{Selected, SelectionArgs};
use crate::error::Error;
use crate::location::RemotePath;
use crate::output::format_time;
use crate::session::Session;

/// The error code for a version that has no retention, or no legal hold status.
pub(super) const NOT_SET: &str = "NoSuchObjectLockConfiguration";

/// Subcommands of `retention`.
#[derive(Subcommand)]
pub(crate) enum RetentionCommand {
    /// Protect object versions from deletion for a period.
    Set {
        /// governance or compliance. No one can shorten or remove a compliance retention.
        #[arg(value_parser = parse_mode)]
        mode: RetentionMode,
        /// The period, in days or years, such as 30d or 1y.
        #[arg(value_name = "VALIDITY", value_parser = parse_period)]
        period: RetentionPeriod,
        /// Allow shortening a governance retention, or changing its mode.
        #[arg(long, conflicts_with = "default")]
        bypass: bool,
        #[command(flatten)]
        args: RetentionTargetArgs,
    },
    /// Remove a governance retention, bypassing it.
    Clear(RetentionTargetArgs),
    /// Show the retention.
    Info(RetentionTargetArgs),
}

/// Selects the bucket or objects to operate on.
#[derive(Args)]
pub(crate) struct RetentionTargetArgs {
    /// Apply to the bucket's default retention. Setting it enables object lock permanently.
    #[arg(long, conflicts_with_all = ["recursive", "versions", "rewind", "version_id"])]
    default: bool,
    #[command(flatten)]
    selection: SelectionArgs,
    /// ALIAS/BUCKET, or ALIAS/BUCKET/KEY.
    #[arg(value_name = "PATH")]
    path: String,
}

pub(super) fn parse_mode(text: &str) -> Result<RetentionMode, &'static str> {
    RetentionMode::parse(&text.to_ascii_uppercase()).ok_or("expected governance or compliance")
}

pub(super) fn parse_period(text: &str) -> Result<RetentionPeriod, &'static str> {
    RetentionPeriod::parse(text)
        .ok_or("expected days or years, such as 30d or 1y, and at most 100 years")
}

impl RetentionCommand {
    pub(crate) async fn run(self, session: &Session) -> Result<(), Error> {
        let (Self::Set { args, .. } | Self::Clear(args) | Self::Info(args)) = &self;
        let (_, target) = session.resolve_bucket(&args.path)?;
        if args.default && !target.key.is_empty() {
            let message = format!("--default applies to a bucket, and `{target}` is not one");
            return Err(Error::Usage(message));
        }
        let is_bulk = args.selection.is_bulk();
        let shows_bucket = matches!(self, Self::Info(_)) && target.key.is_empty() && !is_bulk;
        if args.default || shows_bucket {
            return self.apply_to_bucket(session, &target).await;
        }
        let start = now();
        let apply = async |selected: &Selected| match self {
            Self::Set {
                mode,
                period,
                bypass,
                ..
            } => {
                let until = period.end(start);
                change(session, selected, Some(Retention { mode, until }), bypass).await
            }
            Self::Clear(_) => change(session, selected, None, true).await,
            Self::Info(_) => show(session, selected, is_bulk).await,
        };
        args.selection.for_each_object(session, target, apply).await
    }

    async fn apply_to_bucket(&self, session: &Session, target: &RemotePath) -> Result<(), Error> {
        let client = session.client(&target.alias)?;
        let request = |method| ApiRequest::new(method, &target.bucket, "").query("object-lock", "");
        let (op, default_retention) = match *self {
            Self::Set { mode, period, .. } => ("set", Some(DefaultRetention { mode, period })),
            // Clearing reads first, so that it cannot enable object lock.
            Self::Clear(_) | Self::Info(_) => {
                let response = client.send(&request(Method::GET)).await?;
                let config = parse_object_lock(&response.body);
                let config = config.map_err(|_| Error::InvalidResponse(target.to_string()))?;
                match self {
                    Self::Info(_) => ("info", config.default_retention),
                    _ => ("clear", None),
                }
            }
        };
        if !matches!(self, Self::Info(_)) {
            let document = object_lock_configuration(ObjectLockConfig { default_retention });
            let request = request(Method::PUT).body(document).with_content_md5();
            client.send(&request).await?;
        }
        let mode = default_retention.map_or("", |retention| retention.mode.as_str());
        let validity = match default_retention.map(|retention| retention.period) {
            Some(RetentionPeriod::Days(days)) => format!("{days}DAYS"),
            Some(RetentionPeriod::Years(years)) => format!("{years}YEARS"),
            None => "0".to_owned(),
        };
        let line = match (self, default_retention) {
            (_, Some(_)) => format!("Object locking '{mode}' is configured for {validity}."),
            (Self::Clear(_), None) => "Object lock configuration cleared successfully.".to_owned(),
            (_, None) => "Object locking is enabled, without a default retention.".to_owned(),
        };
        let record = json!({ "op": op, "enabled": "Enabled", "mode": mode, "validity": validity });
        session.output.print(record, line)
    }
}

async fn change(
    session: &Session,
    selected: &Selected,
    retention: Option<Retention>,
    bypass: bool,
) -> Result<(), Error> {
    let request = selected.request(Method::PUT, "retention");
    let request = request
        .bypass_governance(bypass)
        .body(s3_types::retention(retention));
    let client = session.client(&selected.path.alias)?;
    client.send(&request.with_content_md5()).await?;
    let (op, done) = match retention {
        Some(_) => ("set", "set"),
        None => ("clear", "cleared"),
    };
    let path = selected.path.to_string();
    let mode = retention.map(|retention| retention.mode);
    let name = selected.quote(&path);
    let record = json!({
        "op": op, "mode": mode.map_or("", RetentionMode::as_str), "validity": "", "urlpath": path,
        "versionID": selected.version_id(), "error": null,
    });
    let line = format!("Object retention successfully {done} for {name}.");
    session.output.print(record, line)
}

async fn show(session: &Session, selected: &Selected, is_bulk: bool) -> Result<(), Error> {
    let client = session.client(&selected.path.alias)?;
    let path = selected.path.to_string();
    let retention = match client
        .send(&selected.request(Method::GET, "retention"))
        .await
    {
        Err(error) if error.code() == NOT_SET => None,
        response => {
            parse_retention(&response?.body).map_err(|_| Error::InvalidResponse(path.clone()))?
        }
    };
    let mode = retention.map(|retention| retention.mode.as_str());
    let mut status = mode.unwrap_or("NO RETENTION").to_owned();
    match retention {
        Some(retention) if retention.until <= now() => status += " EXPIRED",
        Some(retention) if !is_bulk => {
            status += &format!(", until {}", format_time(retention.until))
        }
        _ => {}
    }
    let line = match (is_bulk, &selected.version) {
        (true, _) => format!("[{status:^20}]  {}", selected.columns(&path)),
        (false, None) => format!("Name    : {path}\nMode    : {status}"),
        (false, Some(id)) => format!("Name    : {path}\nVersion : {id}\nMode    : {status}"),
    };
    // `mc` prints Go's zero time if there is no retention.
    let until = retention.map_or("0001-01-01T00:00:00Z".to_owned(), |retention| {
        iso8601(retention.until)
    });
    let record = json!({
        "mode": mode.unwrap_or_default(), "until": until, "urlpath": path,
        "versionID": selected.version_id(), "error": null,
    });
    session.output.print(record, line)
}
