//! `admin policy`: manages IAM policies and their attachments.

use std::collections::BTreeMap;
use std::fs;
use std::path::{Path, PathBuf};

use admin_types::iam::{PolicyAttachmentRequest, PolicyAttachmentResponse, PolicyEntities};
use admin_types::routes::parameters::Realm;
use admin_types::routes::{
    AddPolicy, AttachPolicies, DetachPolicies, GetPolicy, ListPolicies, ListPolicyEntities,
    RemovePolicy, SetPolicies,
};
use clap::{Args, Subcommand};
use serde_json::{Value, json};

use crate::commands::admin::access::ValidateArgs;
use crate::error::Error;
use crate::session::Session;

/// Subcommands of `admin policy`.
#[derive(Subcommand)]
pub(crate) enum PolicyCommand {
    /// Create a policy, or replace an existing one wherever it is attached.
    #[command(alias = "add")]
    Create {
        #[command(flatten)]
        policy: PolicyArgs,
        /// JSON policy file.
        file: PathBuf,
    },
    /// Check a policy file without storing it.
    Validate(ValidateArgs),
    /// Remove a policy that is not attached to any user or group.
    #[command(visible_alias = "rm")]
    Remove(PolicyArgs),
    /// List all policies.
    #[command(visible_alias = "ls")]
    List {
        /// Server alias.
        alias: String,
    },
    /// Print a policy.
    Info {
        #[command(flatten)]
        policy: PolicyArgs,
        /// Also write the policy to this file.
        #[arg(short = 'f', long, value_name = "FILE")]
        policy_file: Option<PathBuf>,
    },
    /// Attach policies to a user or group.
    Attach(AttachmentArgs),
    /// Detach policies from a user or group.
    Detach(AttachmentArgs),
    /// List policy attachments.
    Entities(EntitiesArgs),
    /// Replace the policies of a user or group: `set ALIAS readwrite user=ann`.
    Set(LegacyAttachmentArgs),
    /// Legacy form of `detach`.
    #[command(hide = true)]
    Unset(LegacyAttachmentArgs),
    /// Legacy form of `attach`.
    #[command(hide = true)]
    Update(LegacyAttachmentArgs),
}

/// Identifies a policy.
#[derive(Args)]
pub(crate) struct PolicyArgs {
    /// Server alias.
    alias: String,
    /// Policy name.
    #[arg(value_name = "POLICY")]
    name: String,
}

/// Policies and the user or group to attach them to or detach them from.
#[derive(Args)]
pub(crate) struct AttachmentArgs {
    /// Server alias.
    alias: String,
    /// Policy names.
    #[arg(value_name = "POLICY", required = true, value_delimiter = ',')]
    policies: Vec<String>,
    /// Target user.
    #[arg(
        short,
        long,
        required_unless_present = "group",
        conflicts_with = "group"
    )]
    user: Option<String>,
    /// Target group.
    #[arg(short, long)]
    group: Option<String>,
}

/// Filters for `entities`. Without any, all attachments are listed.
#[derive(Args)]
pub(crate) struct EntitiesArgs {
    /// Server alias.
    alias: String,
    /// Show the policies of this user.
    #[arg(short, long)]
    user: Vec<String>,
    /// Show the policies of this group.
    #[arg(short, long)]
    group: Vec<String>,
    /// Show the users and groups that have this policy.
    #[arg(short, long)]
    policy: Vec<String>,
}

/// The legacy positional form of `AttachmentArgs`.
#[derive(Args)]
pub(crate) struct LegacyAttachmentArgs {
    /// Server alias.
    alias: String,
    /// Policy names, followed by user=NAME or group=NAME.
    #[arg(value_name = "POLICY", required = true)]
    words: Vec<String>,
}

impl LegacyAttachmentArgs {
    /// Parses the positional arguments.
    fn into_attachment(mut self) -> Result<AttachmentArgs, Error> {
        let principal = self.words.pop().unwrap_or_default();
        let (user, group) = match principal.split_once('=') {
            Some(("user", name)) if !name.is_empty() => (Some(name.to_owned()), None),
            Some(("group", name)) if !name.is_empty() => (None, Some(name.to_owned())),
            _ => {
                return Err(Error::Usage(format!(
                    "`{principal}`: the last argument must be user=NAME or group=NAME"
                )));
            }
        };
        let policies: Vec<String> = self
            .words
            .iter()
            .flat_map(|word| word.split(','))
            .map(str::to_owned)
            .collect();
        if policies.is_empty() {
            Err(Error::Usage(
                "no policy specified: use POLICY user=NAME".to_owned(),
            ))
        } else {
            Ok(AttachmentArgs {
                alias: self.alias,
                policies,
                user,
                group,
            })
        }
    }
}

impl AttachmentArgs {
    /// Returns the principal's type (`user` or `group`) and name.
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
            Self::Validate(args) => args.run(session).await,
            Self::Remove(policy) => {
                let client = session.client(&session.parse_remote(&policy.alias)?.alias)?;
                let name = policy.name.clone();
                client.call(RemovePolicy { name }).await?;
                let line = format!("Removed policy `{}` successfully.", policy.name);
                session.output.print(policy_record(&policy.name), line)
            }
            Self::List { alias } => {
                let client = session.client(&session.parse_remote(&alias)?.alias)?;
                let policies: BTreeMap<String, Value> =
                    client.call(ListPolicies::default()).read_as().await?;
                policies
                    .keys()
                    .try_for_each(|name| session.output.print(policy_record(name), name))
            }
            Self::Info {
                policy,
                policy_file,
            } => info(session, &policy, policy_file).await,
            Self::Attach(to) => update_attachments(session, &to, Realm::Builtin, "attach").await,
            Self::Detach(from) => {
                update_attachments(session, &from, Realm::Builtin, "detach").await
            }
            Self::Update(legacy) => {
                update_attachments(
                    session,
                    &legacy.into_attachment()?,
                    Realm::Builtin,
                    "attach",
                )
                .await
            }
            Self::Unset(legacy) => {
                update_attachments(
                    session,
                    &legacy.into_attachment()?,
                    Realm::Builtin,
                    "detach",
                )
                .await
            }
            Self::Set(legacy) => set(session, &legacy.into_attachment()?).await,
            Self::Entities(args) => list_entities(session, args, Realm::Builtin).await,
        }
    }
}

/// Builds `mc`'s JSON record for a policy, without the policy document.
fn policy_record(name: &str) -> Value {
    json!({ "policy": name, "policyInfo": { "PolicyName": "", "Policy": null }, "isGroup": false })
}

/// Reads a JSON policy file, and returns it in the standard spelling.
pub(crate) fn read_policy(file: &Path) -> Result<Value, Error> {
    let text = support::read_text_file(file).map_err(Error::file(file))?;
    let invalid = |reason: String| {
        Error::Usage(format!(
            "`{}` is not a valid policy: {reason}",
            file.display()
        ))
    };
    let text = auth::standardize_policy(&text).map_err(|error| invalid(error.to_string()))?;
    serde_json::from_str(&text).map_err(|error| invalid(error.to_string()))
}

async fn create(session: &Session, policy: &PolicyArgs, file: &Path) -> Result<(), Error> {
    let client = session.client(&session.parse_remote(&policy.alias)?.alias)?;
    let document = read_policy(file)?;
    let request = AddPolicy {
        name: policy.name.clone(),
    };
    client
        .call_raw(request, document.to_string().into())
        .await?;
    let line = format!("Created policy `{}` successfully.", policy.name);
    session.output.print(policy_record(&policy.name), line)
}

async fn info(session: &Session, policy: &PolicyArgs, file: Option<PathBuf>) -> Result<(), Error> {
    let client = session.client(&session.parse_remote(&policy.alias)?.alias)?;
    let request = GetPolicy {
        name: policy.name.clone(),
        with_dates: true,
    };
    let response = client.call(request).await?;
    let text = format!("{:#}", response["Policy"]);
    if let Some(file) = file {
        fs::write(&file, &text).map_err(Error::file(&file))?;
    }
    session.output.print(
        json!({ "policy": policy.name, "policyInfo": response, "isGroup": false }),
        text,
    )
}

/// Attaches or detaches policies. `idp` is `builtin` or `ldap`.
pub(crate) async fn update_attachments(
    session: &Session,
    attachment: &AttachmentArgs,
    realm: Realm,
    operation: &str,
) -> Result<(), Error> {
    let client = session.client(&session.parse_remote(&attachment.alias)?.alias)?;
    let (kind, name) = attachment.principal();
    let document = PolicyAttachmentRequest {
        policies: attachment.policies.iter().cloned().collect(),
        user: attachment.user.clone().unwrap_or_default(),
        group: attachment.group.clone().unwrap_or_default(),
    };
    let call = match operation {
        "attach" => client.call_with(AttachPolicies { realm }, &document),
        _ => client.call_with(DetachPolicies { realm }, &document),
    };
    let changed = match call.await {
        // Treat this as success, so that provisioning scripts can be rerun.
        Err(error) if error.code() == "XMinioAdminPolicyChangeAlreadyApplied" => {
            PolicyAttachmentResponse::default()
        }
        changed => changed?,
    };
    let (changed, verb, preposition) = match operation {
        "attach" => (changed.policies_attached, "Attached", "To"),
        _ => (changed.policies_detached, "Detached", "From"),
    };
    // If the server does not list the changes, report the requested ones.
    let changed = changed.filter(|names| !names.is_empty());
    let names = changed.as_ref().unwrap_or(&attachment.policies);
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
    let request = SetPolicies {
        name: name.to_owned(),
        is_group: kind == "group",
        ..Default::default()
    };
    // The row would sort the list.
    let call = client.call(request).without(&["policyName"]);
    call.or_query("policyName", policies.as_str()).await?;
    let record = json!({ "policy": policies, "userOrGroup": name, "isGroup": kind == "group" });
    session.output.print(
        record,
        format!("Policy `{policies}` is set on {kind} `{name}`"),
    )
}

/// Prints the policy attachments of the users and groups of `idp`.
pub(crate) async fn list_entities(
    session: &Session,
    args: EntitiesArgs,
    realm: Realm,
) -> Result<(), Error> {
    let client = session.client(&session.parse_remote(&args.alias)?.alias)?;
    let request = ListPolicyEntities {
        realm,
        users: args.user.into_iter().collect(),
        groups: args.group.into_iter().collect(),
        policies: args.policy.into_iter().collect(),
    };
    let (entities, json) = client.call(request).document().await?;
    session
        .output
        .print(json!({ "result": json }), format_entities(&entities))
}

fn format_entities(entities: &PolicyEntities) -> String {
    let list = |names: &[String]| -> String {
        let lines = names.iter().map(|name| format!("\n      {name}"));
        lines.collect()
    };
    let mut text = format!("Query time: {}", entities.timestamp);
    if !entities.policy_mappings.is_empty() {
        text += "\n  Policy -> Entity Mappings:";
    }
    for mapping in &entities.policy_mappings {
        text += &format!("\n    Policy: {}", mapping.policy);
        for (kind, names) in [("User", &mapping.users), ("Group", &mapping.groups)] {
            if !names.is_empty() {
                text += &format!("\n      {kind} Mappings:{}", list(names));
            }
        }
    }
    if !entities.user_mappings.is_empty() {
        text += "\n  User -> Policy Mappings:";
    }
    for mapping in &entities.user_mappings {
        text += &format!("\n    User: {}{}", mapping.user, list(&mapping.policies));
    }
    if !entities.group_mappings.is_empty() {
        text += "\n  Group -> Policy Mappings:";
    }
    for mapping in &entities.group_mappings {
        text += &format!("\n    Group: {}{}", mapping.group, list(&mapping.policies));
    }
    text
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
        let args = parse(&["readwrite,diagnostics", "group=staff"])
            .ok()
            .unwrap();
        assert_eq!(args.principal(), ("group", "staff"));
        assert_eq!(args.policies, ["readwrite", "diagnostics"]);
    }
}
