//! `ilm rule`: manages a bucket's lifecycle rules.

mod document;
mod dry_run;
mod flags;
mod table;

use std::io::stdin;

use clap::{Args, Subcommand};
use http::Method;
use s3_client::{ApiRequest, S3Client};
use serde_json::{Value, json};

use self::flags::RuleFlags;
use super::minio_features::TierCommand;
use crate::error::Error;
use crate::session::Session;

/// Subcommands of `ilm`. Older versions of `mc` omit the word `rule`.
#[derive(Subcommand)]
#[command(mut_subcommands = hide_legacy)]
pub(crate) enum IlmCommand {
    /// Manage the rules that expire objects.
    #[command(subcommand)]
    Rule(RuleCommand),
    /// Show the remote tiers of a MinIO server. Sarsen has none.
    #[command(subcommand)]
    Tier(TierCommand),
    #[command(flatten)]
    Legacy(RuleCommand),
}

/// Subcommands of `ilm rule`.
#[derive(Subcommand)]
pub(crate) enum RuleCommand {
    /// Add a rule.
    Add(AddArgs),
    /// Change a rule.
    Edit(EditArgs),
    /// List the rules.
    #[command(visible_alias = "ls")]
    List(ListArgs),
    /// Remove a rule, or all rules.
    #[command(visible_alias = "rm")]
    Remove(RemoveArgs),
    /// Print the rules as JSON.
    Export {
        /// ALIAS/BUCKET.
        path: String,
    },
    /// Replace all rules with the JSON document on standard input.
    Import(Target),
}

/// The bucket whose rules are changed.
#[derive(Args)]
pub(crate) struct Target {
    /// Show what the given rules would delete now, and save nothing.
    #[arg(long)]
    dry_run: bool,
    /// ALIAS/BUCKET.
    path: String,
}

/// Arguments of `ilm rule add`.
#[derive(Args)]
pub(crate) struct AddArgs {
    /// Name of the rule (default: a random one).
    #[arg(long)]
    id: Option<String>,
    /// Add the rule without enabling it.
    #[arg(long)]
    disable: bool,
    #[command(flatten)]
    flags: RuleFlags,
    #[command(flatten)]
    target: Target,
}

/// Arguments of `ilm rule edit`.
#[derive(Args)]
pub(crate) struct EditArgs {
    /// Name of the rule.
    #[arg(long)]
    id: String,
    /// Disable the rule.
    #[arg(long, conflicts_with = "enable")]
    disable: bool,
    /// Enable the rule.
    #[arg(long)]
    enable: bool,
    #[command(flatten)]
    flags: RuleFlags,
    #[command(flatten)]
    target: Target,
}

/// Arguments of `ilm rule list`.
#[derive(Args)]
pub(crate) struct ListArgs {
    /// Only list rules that expire something.
    #[arg(long, conflicts_with = "transition")]
    expiry: bool,
    /// Only list rules with transitions.
    #[arg(long)]
    transition: bool,
    /// ALIAS/BUCKET.
    path: String,
}

/// Arguments of `ilm rule remove`.
#[derive(Args)]
pub(crate) struct RemoveArgs {
    /// Name of the rule.
    #[arg(long, required_unless_present = "all", conflicts_with = "all")]
    id: Option<String>,
    /// Remove all rules. Requires --force.
    #[arg(long, requires = "force")]
    all: bool,
    /// Confirm --all.
    #[arg(long)]
    force: bool,
    /// ALIAS/BUCKET.
    path: String,
}

fn hide_legacy(command: clap::Command) -> clap::Command {
    let is_legacy = RuleCommand::has_subcommand(command.get_name());
    command.hide(is_legacy)
}

impl IlmCommand {
    pub(crate) async fn run(self, session: &Session) -> Result<(), Error> {
        let command = match self {
            Self::Rule(command) | Self::Legacy(command) => command,
            Self::Tier(command) => return command.run(session).await,
        };
        match command {
            RuleCommand::Add(add) => add.run(session).await,
            RuleCommand::Edit(edit) => edit.run(session).await,
            RuleCommand::List(list) => list.run(session).await,
            RuleCommand::Remove(remove) => remove.run(session).await,
            RuleCommand::Export { path } => {
                let (client, remote) = session.resolve_bucket(&path)?;
                let config = json!({ "Rules": fetch_rules(&client, &remote.bucket).await? });
                let record = json!({ "target": path, "config": config });
                session.output.print(record, config)
            }
            RuleCommand::Import(target) => import(&target, session).await,
        }
    }
}

impl AddArgs {
    async fn run(self, session: &Session) -> Result<(), Error> {
        let path = &self.target.path;
        let (client, remote) = session.resolve_bucket(path)?;
        let id = self.id.map_or_else(random_id, Ok)?;
        let mut rule = json!({ "ID": id, "Status": status(!self.disable) });
        self.flags.apply(&mut rule, &remote.key)?;
        if self.target.dry_run {
            return dry_run::run(session, path, &[rule]).await;
        }
        let mut rules = match fetch_rules(&client, &remote.bucket).await {
            Err(error) if error.code() == "NoSuchLifecycleConfiguration" => Vec::new(),
            rules => rules?,
        };
        rules.push(rule);
        save_rules(session, &client, &remote.bucket, &rules).await?;
        let line = format!("Lifecycle configuration rule added with ID `{id}` to {path}.");
        session
            .output
            .print(json!({ "target": path, "id": id }), line)
    }
}

impl EditArgs {
    async fn run(self, session: &Session) -> Result<(), Error> {
        let id = &self.id;
        let path = &self.target.path;
        let (client, remote) = session.resolve_bucket(path)?;
        let mut rules = fetch_rules(&client, &remote.bucket).await?;
        let rule = rules.iter_mut().find(|rule| rule["ID"] == **id);
        let rule = rule.ok_or_else(|| unknown_rule(id))?;
        if self.enable || self.disable {
            rule["Status"] = status(self.enable).into();
        }
        self.flags.apply(rule, &remote.key)?;
        if self.target.dry_run {
            return dry_run::run(session, path, std::slice::from_ref(rule)).await;
        }
        save_rules(session, &client, &remote.bucket, &rules).await?;
        let line = format!("Lifecycle configuration rule with ID `{id}` modified to {path}.");
        session
            .output
            .print(json!({ "target": path, "id": id }), line)
    }
}

impl ListArgs {
    async fn run(self, session: &Session) -> Result<(), Error> {
        let (client, remote) = session.resolve_bucket(&self.path)?;
        let mut rules = fetch_rules(&client, &remote.bucket).await?;
        let has_action = |rule: &Value, suffix: &str| {
            let mut names = rule.as_object().into_iter().flatten();
            names.any(|(name, _)| name.ends_with(suffix))
        };
        rules.retain(|rule| !self.expiry || has_action(rule, "Expiration"));
        rules.retain(|rule| !self.transition || has_action(rule, "Transition"));
        let text = table::format_rules(&rules);
        let record = json!({ "target": self.path, "config": { "Rules": rules } });
        session.output.print(record, text)
    }
}

impl RemoveArgs {
    async fn run(self, session: &Session) -> Result<(), Error> {
        let path = &self.path;
        let (client, remote) = session.resolve_bucket(path)?;
        let (rules, line) = match &self.id {
            None => (Vec::new(), format!("Rules for `{path}` removed.")),
            Some(id) => {
                let mut rules = fetch_rules(&client, &remote.bucket).await?;
                let index = rules.iter().position(|rule| rule["ID"] == **id);
                rules.remove(index.ok_or_else(|| unknown_rule(id))?);
                (rules, format!("Rule ID `{id}` from target {path} removed."))
            }
        };
        save_rules(session, &client, &remote.bucket, &rules).await?;
        let record = json!({ "id": self.id.unwrap_or_default(), "target": path, "all": self.all });
        session.output.print(record, line)
    }
}

async fn import(target: &Target, session: &Session) -> Result<(), Error> {
    let path = &target.path;
    let (client, remote) = session.resolve_bucket(path)?;
    if !remote.key.is_empty() {
        let message = "imported rules apply to the whole bucket; remove the prefix from the path";
        return Err(Error::Usage(message.to_owned()));
    }
    let text = support::read_text(stdin()).map_err(Error::Input)?;
    let rules = &document::parse_rules(&text)?;
    if target.dry_run {
        return dry_run::run(session, path, rules).await;
    }
    save_rules(session, &client, &remote.bucket, rules).await?;
    let line = format!("Lifecycle configuration imported successfully to `{path}`.");
    session.output.print(json!({ "target": path }), line)
}

async fn fetch_rules(client: &S3Client, bucket: &str) -> Result<Vec<Value>, Error> {
    let request = ApiRequest::new(Method::GET, bucket, "").query("lifecycle", "");
    let response = client.send(&request).await?;
    Ok(document::rules_from_xml(
        &response.parse_xml(document::ROOT)?,
    ))
}

/// Replaces the rules. A configuration cannot be empty, so it is deleted instead.
async fn save_rules(
    session: &Session,
    client: &S3Client,
    bucket: &str,
    rules: &[Value],
) -> Result<(), Error> {
    let request = |method| ApiRequest::new(method, bucket, "").query("lifecycle", "");
    let request = match rules {
        [] => request(Method::DELETE),
        _ => request(Method::PUT)
            .body(document::rules_to_xml(rules)?)
            .with_content_md5(),
    };
    session.send_and_warn(client, &request).await
}

fn status(is_enabled: bool) -> &'static str {
    if is_enabled { "Enabled" } else { "Disabled" }
}

pub(super) fn random_id() -> Result<String, Error> {
    let mut bytes = [0; 10];
    getrandom::fill(&mut bytes).map_err(|error| std::io::Error::other(error.to_string()))?;
    Ok(hex::encode(bytes))
}

fn unknown_rule(id: &str) -> Error {
    Error::Usage(format!(
        "the bucket has no lifecycle rule `{id}`; use `ilm rule ls` to list them"
    ))
}

/// Returns the date and the rule ID in an `x-amz-expiration` header.
pub(crate) fn parse_expiration(header: &str) -> Option<(types::Timestamp, String)> {
    let field = |name: &str| Some(header.split_once(name)?.1.split_once('"')?.0);
    let date = s3_types::parse_http_date(field("expiry-date=\"")?)?;
    let id = field("rule-id=\"")?;
    Some((
        date,
        auth::url_decode(&id.replace('+', "%2B")).unwrap_or_else(|| id.to_owned()),
    ))
}
