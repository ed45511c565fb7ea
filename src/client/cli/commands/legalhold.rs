//! `legalhold`: manages legal holds on object versions.

use clap::{Args, Subcommand};
use http::Method;
use s3_types::{legal_hold, legal_hold_name, parse_legal_hold};
use serde_json::json;

use crate::commands::retention::NOT_SET;
use crate::commands::selection::{Selected, SelectionArgs};
use crate::error::Error;
use crate::location::Location;
use crate::session::Session;

/// Subcommands of `legalhold`.
#[derive(Subcommand)]
pub(crate) enum LegalHoldCommand {
    /// Protect object versions from deletion until the hold is cleared.
    Set(LegalHoldArgs),
    /// Lift the legal hold.
    Clear(LegalHoldArgs),
    /// Show the legal hold status.
    Info(LegalHoldArgs),
}

/// Selects the objects to operate on.
#[derive(Args)]
pub(crate) struct LegalHoldArgs {
    #[command(flatten)]
    selection: SelectionArgs,
    /// ALIAS/BUCKET/KEY.
    #[arg(value_name = "PATH")]
    path: String,
}

impl LegalHoldCommand {
    pub(crate) async fn run(self, session: &Session) -> Result<(), Error> {
        let (Self::Set(args) | Self::Clear(args) | Self::Info(args)) = &self;
        let (_, target) = session.resolve_bucket(&args.path)?;
        let apply = async |selected: &Selected| self.apply(session, selected).await;
        args.selection.for_each_object(session, target, apply).await
    }

    async fn apply(&self, session: &Session, selected: &Selected) -> Result<(), Error> {
        let client = session.client(&selected.path.alias)?;
        let key = &selected.path.key;
        let (status, line) = if let Self::Info(_) = self {
            let invalid = |_| Error::InvalidResponse(selected.path.to_string());
            let is_on = match client
                .send(&selected.request(Method::GET, "legal-hold"))
                .await
            {
                Err(error) if error.code() == NOT_SET => None,
                response => Some(parse_legal_hold(&response?.body).map_err(invalid)?),
            };
            let status = is_on.map(legal_hold_name);
            let label = status.unwrap_or("Not set");
            (status, format!("[{label:^10}]  {}", selected.columns(key)))
        } else {
            let is_on = matches!(self, Self::Set(_));
            let request = selected.request(Method::PUT, "legal-hold");
            let request = request.body(legal_hold(is_on)).with_content_md5();
            client.send(&request).await?;
            let done = if is_on { "set" } else { "cleared" };
            let name = selected.quote(key);
            let line = format!("Object legal hold successfully {done} for {name}.");
            (Some(legal_hold_name(is_on)), line)
        };
        let url = session.url(&Location::Remote(selected.path.clone()))?;
        let record = json!({
            "legalhold": status.unwrap_or_default(), "urlpath": url, "key": key,
            "versionID": selected.version_id(),
        });
        session.output.print(record, line)
    }
}
