//! `admin policy`.

use std::collections::BTreeMap;
use std::fs;
use std::path::PathBuf;

use clap::{Args, Subcommand};
use http::Method;
use serde::Deserialize;
use serde_json::{Value, json};

use crate::admin::AdminRequest;
use crate::error::Error;
use crate::session::Session;

/// What is done about policies.
#[derive(Subcommand)]
pub(crate) enum PolicyCommand {
    /// Make a policy, or replace one for all who have it.
    #[command(alias = "add")]
    Create {
        #[command(flatten)]
        policy: PolicyArgs,
        /// A file of JSON.
        file: PathBuf,
    },
    /// Remove a policy that nobody has.
    #[command(visible_alias = "rm")]
    Remove(PolicyArgs),
    /// List all policies.
    #[command(visible_alias = "ls")]
    List {
        /// The server.
        alias: String,
    },
    /// Print a policy.
    Info {
        #[command(flatten)]
        policy: PolicyArgs,
        /// Write it to a file, too.
        #[arg(short = 'f', long, value_name = "FILE")]
        policy_file: Option<PathBuf>,
    },
    /// Give policies to a user or group, beside those that they have.
    Attach(AttachmentArgs),
    /// Take policies away from a user or group.
    Detach(AttachmentArgs),
    /// Say who has which policies.
    Entities(EntitiesArgs),
    /// Give policies to a user or group, instead of those that they have: `set ALIAS readwrite user=ann`.
    Set(LegacyAttachmentArgs),
    /// The old word for `detach`.
    #[command(hide = true)]
    Unset(LegacyAttachmentArgs),
    /// The old word for `attach`.
    #[command(hide = true)]
    Update(LegacyAttachmentArgs),
}

/// One policy.
#[derive(Args)]
pub(crate) struct PolicyArgs {
    /// The server.
    alias: String,
    /// The policy.
    #[arg(value_name = "POLICY")]
    name: String,
}

/// Policies, and whose they are to be.
#[derive(Args)]
pub(crate) struct AttachmentArgs {
    /// The server.
    alias: String,
    /// The policies.
    #[arg(value_name = "POLICY", required = true, value_delimiter = ',')]
    policies: Vec<String>,
    /// A user.
    #[arg(
        short,
        long,
        required_unless_present = "group",
        conflicts_with = "group"
    )]
    user: Option<String>,
    /// A group.
    #[arg(short, long)]
    group: Option<String>,
}

/// Whose policies are asked for; without any names: everybody's.
#[derive(Args)]
pub(crate) struct EntitiesArgs {
    /// The server.
    alias: String,
    /// Of this user.
    #[arg(short, long)]
    user: Vec<String>,
    /// Of this group.
    #[arg(short, long)]
    group: Vec<String>,
    /// Who has this one.
    #[arg(short, long)]
    policy: Vec<String>,
}

/// The same as it was written before.
#[derive(Args)]
pub(crate) struct LegacyAttachmentArgs {
    /// The server.
    alias: String,
    /// The policies, and last user=NAME or group=NAME.
    #[arg(value_name = "POLICY", required = true)]
    words: Vec<String>,
}

impl LegacyAttachmentArgs {
    /// In the new way.
    fn into_attachment(mut self) -> Result<AttachmentArgs, Error> {
        let principal = self.words.pop().unwrap_or_default();
        let (user, group) = match principal.split_once('=') {
            Some(("user", name)) if !name.is_empty() => (Some(name.to_owned()), None),
            Some(("group", name)) if !name.is_empty() => (None, Some(name.to_owned())),
            _ => {
                return Err(Error::Usage(format!(
                    "`{principal}`: the last word must be user=NAME or group=NAME"
                )));
            }
        };
        let policies: Vec<String> = self
            .words
            .iter()
            .flat_map(|word| word.split(','))
            .map(str::to_owned)
            .collect();
        match policies.is_empty() {
            true => Err(Error::Usage(
                "no policy is named: write POLICY user=NAME".to_owned(),
            )),
            false => Ok(AttachmentArgs {
                alias: self.alias,
                policies,
                user,
                group,
            }),
        }
    }
}

impl AttachmentArgs {
    /// `user` or `group`, and the name.
    fn principal(&self) -> (&'static str, &str) {
        match (&self.user, &self.group) {
            (Some(user), _) => ("user", user),
            (None, group) => ("group", group.as_deref().unwrap_or_default()),
        }
    }
}

impl PolicyCommand {
    pub(crate) async fn run(self, session: &Session) -> Result<(), Error> {
        match self {
            Self::Create { policy, file } => create(session, &policy, &file).await,
            Self::Remove(policy) => {
                let client = session.client(&session.parse_remote(&policy.alias)?.alias)?;
                let remove = AdminRequest::new(&client, Method::DELETE, "remove-canned-policy");
                remove.query("name", &policy.name).send().await?;
                let line = format!("Removed policy `{}` successfully.", policy.name);
                session.output.print(policy_record(&policy.name), line)
            }
            Self::List { alias } => {
                let client = session.client(&session.parse_remote(&alias)?.alias)?;
                let policies: BTreeMap<String, Value> =
                    AdminRequest::new(&client, Method::GET, "list-canned-policies")
                        .read_json()
                        .await?;
                policies
                    .keys()
                    .try_for_each(|name| session.output.print(policy_record(name), name))
            }
            Self::Info {
                policy,
                policy_file,
            } => info(session, &policy, policy_file).await,
            Self::Attach(to) => update_attachments(session, &to, "builtin", "attach").await,
            Self::Detach(from) => update_attachments(session, &from, "builtin", "detach").await,
            Self::Update(legacy) => {
                update_attachments(session, &legacy.into_attachment()?, "builtin", "attach").await
            }
            Self::Unset(legacy) => {
                update_attachments(session, &legacy.into_attachment()?, "builtin", "detach").await
            }
            Self::Set(legacy) => set(session, &legacy.into_attachment()?).await,
            Self::Entities(args) => list_entities(session, args, "builtin").await,
        }
    }
}

/// A policy of which only the name is told, in the fields of `mc`.
fn policy_record(name: &str) -> Value {
    json!({ "policy": name, "policyInfo": { "PolicyName": "", "Policy": null }, "isGroup": false })
}

async fn create(session: &Session, policy: &PolicyArgs, file: &PathBuf) -> Result<(), Error> {
    let client = session.client(&session.parse_remote(&policy.alias)?.alias)?;
    let text = fs::read_to_string(file).map_err(Error::file(file))?;
    let document: Value = serde_json::from_str(&text)
        .map_err(|error| Error::Usage(format!("`{}` is no policy: {error}", file.display())))?;
    let create =
        AdminRequest::new(&client, Method::PUT, "add-canned-policy").query("name", &policy.name);
    create.json(&document).send().await?;
    let line = format!("Created policy `{}` successfully.", policy.name);
    session.output.print(policy_record(&policy.name), line)
}

async fn info(session: &Session, policy: &PolicyArgs, file: Option<PathBuf>) -> Result<(), Error> {
    let client = session.client(&session.parse_remote(&policy.alias)?.alias)?;
    let request =
        AdminRequest::new(&client, Method::GET, "info-canned-policy").query("name", &policy.name);
    let response: Value = request.query("v", "2").read_json().await?;
    let text = format!("{:#}", response["Policy"]);
    if let Some(file) = file {
        fs::write(&file, &text).map_err(Error::file(&file))?;
    }
    session.output.print(
        json!({ "policy": policy.name, "policyInfo": response, "isGroup": false }),
        text,
    )
}

#[derive(Default, Deserialize)]
#[serde(rename_all = "camelCase", default)]
struct AttachmentResponse {
    policies_attached: Vec<String>,
    policies_detached: Vec<String>,
}

/// Changes the policies of somebody, whom a realm knows: `builtin` or `ldap`.
pub(crate) async fn update_attachments(
    session: &Session,
    attachment: &AttachmentArgs,
    idp: &str,
    operation: &str,
) -> Result<(), Error> {
    let client = session.client(&session.parse_remote(&attachment.alias)?.alias)?;
    let (kind, name) = attachment.principal();
    let document = json!({ "policies": attachment.policies, kind: name });
    let request = AdminRequest::new(
        &client,
        Method::POST,
        &format!("idp/{idp}/policy/{operation}"),
    );
    let changed = match request
        .encrypted_json(&document)?
        .read_encrypted_json()
        .await
    {
        // Scripts that set a deployment up are run again and again.
        Err(error) if error.code() == "XMinioAdminPolicyChangeAlreadyApplied" => {
            AttachmentResponse::default()
        }
        changed => changed?,
    };
    let (changed, verb, preposition) = match operation {
        "attach" => (changed.policies_attached, "Attached", "To"),
        _ => (changed.policies_detached, "Detached", "From"),
    };
    // A server that does not say did as it was asked.
    let names = if changed.is_empty() {
        &attachment.policies
    } else {
        &changed
    };
    let record = json!({ format!("policies{verb}"): names, kind: name });
    let kind = if kind == "user" { "User" } else { "Group" };
    session.output.print(
        record,
        format!(
            "{verb} Policies: [{}]\n{preposition} {kind}: {name}",
            names.join(" ")
        ),
    )
}

async fn set(session: &Session, attachment: &AttachmentArgs) -> Result<(), Error> {
    let client = session.client(&session.parse_remote(&attachment.alias)?.alias)?;
    let (kind, name) = attachment.principal();
    let policies = attachment.policies.join(",");
    let set = AdminRequest::new(&client, Method::PUT, "set-user-or-group-policy")
        .query("policyName", &policies);
    let is_group = if kind == "group" { "true" } else { "false" };
    set.query("userOrGroup", name)
        .query("isGroup", is_group)
        .send()
        .await?;
    let record = json!({ "policy": policies, "userOrGroup": name, "isGroup": kind == "group" });
    session.output.print(
        record,
        format!("Policy `{policies}` is set on {kind} `{name}`"),
    )
}

/// Says who has which policies, of those whom a realm knows.
pub(crate) async fn list_entities(
    session: &Session,
    args: EntitiesArgs,
    idp: &str,
) -> Result<(), Error> {
    let client = session.client(&session.parse_remote(&args.alias)?.alias)?;
    let path = format!("idp/{idp}/policy-entities");
    let mut request = AdminRequest::new(&client, Method::GET, &path);
    let filters = [
        ("user", args.user),
        ("group", args.group),
        ("policy", args.policy),
    ];
    for (kind, names) in &filters {
        for name in names {
            request = request.query(kind, name);
        }
    }
    let response: Value = request.read_encrypted_json().await?;
    let mut lines = vec![format!(
        "Query time: {}",
        response["timestamp"].as_str().unwrap_or_default()
    )];
    let names = |args: &Value| -> Vec<String> {
        let names = args.as_array().into_iter().flatten();
        names
            .filter_map(|name| name.as_str().map(|name| format!("      {name}")))
            .collect()
    };
    for (mappings, title, key, parts) in [
        (
            "policyMappings",
            "Policy -> Entity",
            "policy",
            &[("users", "User Mappings:"), ("groups", "Group Mappings:")][..],
        ),
        (
            "userMappings",
            "User -> Policy",
            "user",
            &[("policies", "")][..],
        ),
        (
            "groupMappings",
            "Group -> Policy",
            "group",
            &[("policies", "")][..],
        ),
    ] {
        let mappings = response[mappings]
            .as_array()
            .filter(|mappings| !mappings.is_empty());
        if mappings.is_some() {
            lines.push(format!("  {title} Mappings:"));
        }
        for mapping in mappings.into_iter().flatten() {
            let kind = title.split(' ').next().unwrap_or_default();
            lines.push(format!(
                "    {kind}: {}",
                mapping[key].as_str().unwrap_or_default()
            ));
            for (part, title) in parts {
                let names = names(&mapping[part]);
                if !names.is_empty() && !title.is_empty() {
                    lines.push(format!("      {title}"));
                }
                lines.extend(names);
            }
        }
    }
    session
        .output
        .print(json!({ "result": response }), lines.join("\n"))
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn legacy_syntax_takes_principal_last() {
        let parse = |words: &[&str]| {
            let words = words.iter().map(|word| (*word).to_owned()).collect();
            LegacyAttachmentArgs {
                alias: "a".to_owned(),
                words,
            }
            .into_attachment()
        };
        for bad in [
            &["readwrite"][..],
            &["readwrite", "ann"],
            &["readwrite", "user="],
            &["user=ann"],
        ] {
            assert!(parse(bad).is_err(), "{bad:?}");
        }
        let parse = parse(&["readwrite,diagnostics", "group=staff"])
            .ok()
            .unwrap();
        assert_eq!(parse.principal(), ("group", "staff"));
        assert_eq!(parse.policies, ["readwrite", "diagnostics"]);
    }
}
