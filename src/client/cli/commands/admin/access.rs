//! `admin whoami`, `admin access` and `admin policy validate`: questions about permissions.

use std::path::{Path, PathBuf};

use admin_types::access::{
    AccessCheck, AccessCheckRequest, ExplainRequest, Explanation, LocationAccess, StatementOutcome,
    UserAccess,
};
use admin_types::routes::{
    CheckAccess, DescribeCaller, ExplainAccess, ListBucketAccess, ValidatePolicy,
};
use clap::{Args, Subcommand};
use serde_json::json;

use crate::error::Error;
use crate::location::RemotePath;
use crate::session::Session;

const TRUNCATED_NOTE: &str = "Further entries are omitted.";
const ACL_NOTE: &str = "ACLs are enabled: objects with the ACL public-read are public too.";

/// Arguments of `admin whoami`.
#[derive(Args)]
pub(crate) struct WhoamiArgs {
    /// Server alias.
    alias: String,
}

/// Arguments of `admin policy validate`.
#[derive(Args)]
pub(crate) struct ValidateArgs {
    /// ALIAS for an identity policy, or ALIAS/BUCKET for a bucket policy.
    path: String,
    /// JSON policy file.
    file: PathBuf,
}

/// Subcommands of `admin access`.
#[derive(Subcommand)]
pub(crate) enum AccessCommand {
    /// Show which policy statement allows or denies a request.
    Explain(ExplainArgs),
    /// Show which of the given actions you may perform.
    Check {
        /// ALIAS, ALIAS/BUCKET or ALIAS/BUCKET/KEY.
        path: String,
        /// Actions such as s3:GetObject.
        #[arg(value_name = "ACTION", required = true)]
        actions: Vec<String>,
    },
    /// List the users who can access a bucket.
    #[command(visible_alias = "ls")]
    List {
        /// ALIAS/BUCKET.
        path: String,
    },
}

/// Arguments of `admin access explain`.
#[derive(Args)]
pub(crate) struct ExplainArgs {
    /// ALIAS, ALIAS/BUCKET or ALIAS/BUCKET/KEY. For a listing, the key is the prefix.
    path: String,
    /// An action such as s3:GetObject.
    action: String,
    /// The user or access key that sends the request. The default is the alias's.
    #[arg(short, long, conflicts_with = "anonymous")]
    user: Option<String>,
    /// Explain an unsigned request.
    #[arg(long)]
    anonymous: bool,
    /// Set a condition key, as in aws:SourceIp=10.0.0.1.
    #[arg(long, value_name = "KEY=VALUE", value_parser = parse_pair)]
    context: Vec<(String, String)>,
    /// Use a file in place of the user's policy NAME, or as an additional policy.
    #[arg(long, value_name = "NAME=FILE", value_parser = parse_pair)]
    draft: Vec<(String, String)>,
    /// Use a file in place of the bucket policy.
    #[arg(long, value_name = "FILE")]
    bucket_draft: Option<PathBuf>,
}

impl WhoamiArgs {
    pub(crate) async fn run(self, session: &Session) -> Result<(), Error> {
        let client = session.client(&session.parse_remote(&self.alias)?.alias)?;
        let (caller, json) = client.call(DescribeCaller).document().await?;
        let mut fields = vec![
            ("User:", format!("{} ({})", caller.user, caller.provider)),
            ("Access key:", caller.access_key),
            ("Expires:", caller.expiration.unwrap_or_default()),
            ("Groups:", caller.groups.join(", ")),
            ("Policies:", caller.policies.join(", ")),
        ];
        fields.retain(|(_, value)| !value.is_empty());
        fields.extend(
            caller
                .locations
                .iter()
                .map(|location| ("Access:", describe_location(location))),
        );
        let mut lines = Vec::from_iter(
            fields
                .iter()
                .map(|(name, value)| format!("{name:12}{value}")),
        );
        lines.extend(
            caller
                .locations_truncated
                .then(|| TRUNCATED_NOTE.to_owned()),
        );
        session.output.print(json, lines.join("\n"))
    }
}

impl ValidateArgs {
    pub(crate) async fn run(self, session: &Session) -> Result<(), Error> {
        let path = session.parse_remote(&self.path)?;
        let client = session.client(&path.alias)?;
        let request = ValidatePolicy {
            bucket: Some(path.bucket),
        };
        let text = read_policy(&self.file)?;
        let (result, json) = client.call_raw(request, text.into()).document().await?;
        let line = match result.error {
            Some(error) => return Err(Error::Usage(format!("{}: {error}", self.file.display()))),
            None if result.public => "The policy is valid. It grants public access.",
            None => "The policy is valid.",
        };
        session.output.print(json, line)
    }
}

impl AccessCommand {
    pub(crate) async fn run(self, session: &Session) -> Result<(), Error> {
        match self {
            Self::Explain(args) => args.run(session).await,
            Self::Check { path, actions } => {
                check(session, &session.parse_remote(&path)?, &actions).await
            }
            Self::List { path } => list(session, &session.parse_remote(&path)?).await,
        }
    }
}

impl ExplainArgs {
    async fn run(self, session: &Session) -> Result<(), Error> {
        let path = session.parse_remote(&self.path)?;
        let mut body = ExplainRequest {
            check: build_check(&path, &self.action),
            user: self.user,
            anonymous: self.anonymous,
            draft_bucket_policy: self.bucket_draft.as_deref().map(read_policy).transpose()?,
            ..ExplainRequest::default()
        };
        for (key, value) in self.context {
            body.check.context.entry(key).or_default().push(value);
        }
        for (name, file) in self.draft {
            body.draft_policies
                .insert(name, read_policy(Path::new(&file))?);
        }
        let client = session.client(&path.alias)?;
        let (explanation, json) = client.call_with(ExplainAccess, &body).document().await?;
        session
            .output
            .print(json, describe_explanation(explanation))
    }
}

async fn check(session: &Session, path: &RemotePath, actions: &[String]) -> Result<(), Error> {
    let client = session.client(&path.alias)?;
    let checks = actions
        .iter()
        .map(|action| build_check(path, action))
        .collect();
    let body = AccessCheckRequest { checks };
    let response = client.call_with(CheckAccess, &body).await?;
    for (action, allowed) in actions.iter().zip(response.allowed) {
        let line = format!("{action}: {}", if allowed { "allowed" } else { "denied" });
        session
            .output
            .print(json!({ "action": action, "allowed": allowed }), line)?;
    }
    Ok(())
}

async fn list(session: &Session, path: &RemotePath) -> Result<(), Error> {
    let client = session.client(&path.alias)?;
    let bucket = path.bucket.clone();
    let (list, json) = client.call(ListBucketAccess { bucket }).document().await?;
    let mut lines = vec![format!("{:20} ACCESS", "USER")];
    for entry in &list.entries {
        let user = entry.user.as_deref().unwrap_or("(anonymous)");
        lines.push(format!("{user:20} {}", describe_entry(entry)));
    }
    lines.extend(list.has_acls.then(|| ACL_NOTE.to_owned()));
    lines.extend(list.truncated.then(|| TRUNCATED_NOTE.to_owned()));
    session.output.print(json, lines.join("\n"))
}

fn build_check(path: &RemotePath, action: &str) -> AccessCheck {
    AccessCheck {
        action: action.to_owned(),
        bucket: Some(path.bucket.clone()),
        key: Some(path.key.clone()),
        ..AccessCheck::default()
    }
}

fn describe_explanation(explanation: Explanation) -> String {
    let mut lines = vec![explanation.summary];
    for statement in &explanation.statements {
        let outcome = match statement.outcome {
            StatementOutcome::Matched => "matches",
            StatementOutcome::Condition => "a condition is false",
            StatementOutcome::Resource => "the resource differs",
            StatementOutcome::Principal => "the principal differs",
            StatementOutcome::Action => continue,
        };
        lines.push(format!(
            "  {:5} {}: {outcome}",
            statement.effect,
            statement.label()
        ));
        lines.extend(statement.failed_conditions.iter().map(|condition| {
            format!(
                "        {} {} {:?}; the request has {:?}",
                condition.key, condition.operator, condition.expected, condition.actual
            )
        }));
    }
    lines.join("\n")
}

fn permissions(access: &LocationAccess) -> [(bool, &'static str); 4] {
    [
        (access.list, "list"),
        (access.read, "read"),
        (access.write, "write"),
        (access.delete, "delete"),
    ]
}

fn describe_entry(entry: &UserAccess) -> String {
    let describe = |(is_allowed, name): (bool, &str)| {
        let is_in = |names: &[String]| names.iter().any(|other| other == name);
        match (is_in(&entry.conditional), is_in(&entry.partial)) {
            (true, _) => Some(format!("{name} under conditions")),
            (false, true) => Some(format!("{name} with exceptions")),
            (false, false) => is_allowed.then(|| name.to_owned()),
        }
    };
    let access = &entry.access;
    let mut allowed = Vec::from_iter(permissions(access).into_iter().filter_map(describe));
    if allowed.is_empty() {
        allowed.push("no access".to_owned());
    }
    let keys = entry.pattern.as_ref().unwrap_or(&access.prefix);
    format!(
        "{}/{} ({})",
        access.bucket,
        keys.escape_debug(),
        allowed.join(", ")
    )
}

fn describe_location(access: &LocationAccess) -> String {
    let all = permissions(access);
    let allowed = Vec::from_iter(
        all.iter()
            .filter_map(|(allowed, name)| allowed.then_some(*name)),
    );
    format!(
        "{}/{} ({})",
        access.bucket,
        access.prefix.escape_debug(),
        allowed.join(", ")
    )
}

fn read_policy(file: &Path) -> Result<String, Error> {
    support::read_text_file(file)
        .map_err(|error| Error::Usage(format!("cannot read {}: {error}", file.display())))
}

fn parse_pair(text: &str) -> Result<(String, String), &'static str> {
    let (name, value) = text.split_once('=').ok_or("expected NAME=VALUE")?;
    Ok((name.to_owned(), value.to_owned()))
}
