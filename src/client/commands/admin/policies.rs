//! `admin policy`.

use std::collections::BTreeMap;
use std::fs;
use std::path::PathBuf;

use clap::{Args, Subcommand};
use http::Method;
use serde::Deserialize;
use serde_json::{Value, json};

use crate::admin::Admin;
use crate::error::Error;
use crate::session::Session;

/// What is done about policies.
#[derive(Subcommand)]
pub(crate) enum Word {
    /// Make a policy, or replace one for all who have it.
    #[command(alias = "add")]
    Create {
        #[command(flatten)]
        policy: Policy,
        /// A file of JSON.
        file: PathBuf,
    },
    /// Remove a policy that nobody has.
    #[command(visible_alias = "rm")]
    Remove(Policy),
    /// List all policies.
    #[command(visible_alias = "ls")]
    List {
        /// The server.
        alias: String,
    },
    /// Print a policy.
    Info {
        #[command(flatten)]
        policy: Policy,
        /// Write it to a file, too.
        #[arg(short = 'f', long, value_name = "FILE")]
        policy_file: Option<PathBuf>,
    },
    /// Give policies to a user or group, beside those that they have.
    Attach(Association),
    /// Take policies away from a user or group.
    Detach(Association),
    /// Say who has which policies.
    Entities(Entities),
    /// Give policies to a user or group, instead of those that they have: `set ALIAS readwrite user=ann`.
    Set(OldAssociation),
    /// The old word for `detach`.
    #[command(hide = true)]
    Unset(OldAssociation),
    /// The old word for `attach`.
    #[command(hide = true)]
    Update(OldAssociation),
}

/// One policy.
#[derive(Args)]
pub(crate) struct Policy {
    /// The server.
    alias: String,
    /// The policy.
    #[arg(value_name = "POLICY")]
    name: String,
}

/// Policies, and whose they are to be.
#[derive(Args)]
pub(crate) struct Association {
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
pub(crate) struct Entities {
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
pub(crate) struct OldAssociation {
    /// The server.
    alias: String,
    /// The policies, and last user=NAME or group=NAME.
    #[arg(value_name = "POLICY", required = true)]
    words: Vec<String>,
}

impl OldAssociation {
    /// In the new way.
    fn read(mut self) -> Result<Association, Error> {
        let whose = self.words.pop().unwrap_or_default();
        let (user, group) = match whose.split_once('=') {
            Some(("user", name)) if !name.is_empty() => (Some(name.to_owned()), None),
            Some(("group", name)) if !name.is_empty() => (None, Some(name.to_owned())),
            _ => {
                return Err(Error::Usage(format!(
                    "`{whose}`: the last word must be user=NAME or group=NAME"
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
            false => Ok(Association {
                alias: self.alias,
                policies,
                user,
                group,
            }),
        }
    }
}

impl Association {
    /// `user` or `group`, and the name.
    fn holder(&self) -> (&'static str, &str) {
        match (&self.user, &self.group) {
            (Some(user), _) => ("user", user),
            (None, group) => ("group", group.as_deref().unwrap_or_default()),
        }
    }
}

impl Word {
    pub(crate) async fn run(self, session: &Session) -> Result<(), Error> {
        match self {
            Self::Create { policy, file } => create(session, &policy, &file).await,
            Self::Remove(policy) => {
                let server = session.server(&session.remote(&policy.alias)?.alias)?;
                let remove = Admin::new(&server, Method::DELETE, "remove-canned-policy");
                remove.query("name", &policy.name).done().await?;
                let line = format!("Removed policy `{}` successfully.", policy.name);
                session.say.tell(record(&policy.name), line)
            }
            Self::List { alias } => {
                let server = session.server(&session.remote(&alias)?.alias)?;
                let policies: BTreeMap<String, Value> =
                    Admin::new(&server, Method::GET, "list-canned-policies")
                        .read()
                        .await?;
                policies
                    .keys()
                    .try_for_each(|name| session.say.tell(record(name), name))
            }
            Self::Info {
                policy,
                policy_file,
            } => info(session, &policy, policy_file).await,
            Self::Attach(to) => associate(session, &to, "builtin", "attach").await,
            Self::Detach(from) => associate(session, &from, "builtin", "detach").await,
            Self::Update(old) => associate(session, &old.read()?, "builtin", "attach").await,
            Self::Unset(old) => associate(session, &old.read()?, "builtin", "detach").await,
            Self::Set(old) => set(session, &old.read()?).await,
            Self::Entities(of) => entities(session, of, "builtin").await,
        }
    }
}

/// A policy of which only the name is told, in the fields of `mc`.
fn record(name: &str) -> Value {
    json!({ "policy": name, "policyInfo": { "PolicyName": "", "Policy": null }, "isGroup": false })
}

async fn create(session: &Session, policy: &Policy, file: &PathBuf) -> Result<(), Error> {
    let server = session.server(&session.remote(&policy.alias)?.alias)?;
    let text = fs::read_to_string(file).map_err(Error::file(file))?;
    let document: Value = serde_json::from_str(&text)
        .map_err(|error| Error::Usage(format!("`{}` is no policy: {error}", file.display())))?;
    let create = Admin::new(&server, Method::PUT, "add-canned-policy").query("name", &policy.name);
    create.document(&document).done().await?;
    let line = format!("Created policy `{}` successfully.", policy.name);
    session.say.tell(record(&policy.name), line)
}

async fn info(session: &Session, policy: &Policy, file: Option<PathBuf>) -> Result<(), Error> {
    let server = session.server(&session.remote(&policy.alias)?.alias)?;
    let ask = Admin::new(&server, Method::GET, "info-canned-policy").query("name", &policy.name);
    let known: Value = ask.query("v", "2").read().await?;
    let text = format!("{:#}", known["Policy"]);
    if let Some(file) = file {
        fs::write(&file, &text).map_err(Error::file(&file))?;
    }
    session.say.tell(
        json!({ "policy": policy.name, "policyInfo": known, "isGroup": false }),
        text,
    )
}

#[derive(Default, Deserialize)]
#[serde(rename_all = "camelCase", default)]
struct Associated {
    policies_attached: Vec<String>,
    policies_detached: Vec<String>,
}

/// Changes the policies of somebody, whom a realm knows: `builtin` or `ldap`.
pub(crate) async fn associate(
    session: &Session,
    association: &Association,
    realm: &str,
    how: &str,
) -> Result<(), Error> {
    let server = session.server(&session.remote(&association.alias)?.alias)?;
    let (kind, name) = association.holder();
    let document = json!({ "policies": association.policies, kind: name });
    let change = Admin::new(&server, Method::POST, &format!("idp/{realm}/policy/{how}"));
    let done = match change.secret(&document)?.read_secret().await {
        // Scripts that set a deployment up are run again and again.
        Err(error) if error.code() == "XMinioAdminPolicyChangeAlreadyApplied" => {
            Associated::default()
        }
        done => done?,
    };
    let (done, verb, whose) = match how {
        "attach" => (done.policies_attached, "Attached", "To"),
        _ => (done.policies_detached, "Detached", "From"),
    };
    // A server that does not say did as it was asked.
    let names = if done.is_empty() {
        &association.policies
    } else {
        &done
    };
    let record = json!({ format!("policies{verb}"): names, kind: name });
    let kind = if kind == "user" { "User" } else { "Group" };
    session.say.tell(
        record,
        format!(
            "{verb} Policies: [{}]\n{whose} {kind}: {name}",
            names.join(" ")
        ),
    )
}

async fn set(session: &Session, association: &Association) -> Result<(), Error> {
    let server = session.server(&session.remote(&association.alias)?.alias)?;
    let (kind, name) = association.holder();
    let policies = association.policies.join(",");
    let set =
        Admin::new(&server, Method::PUT, "set-user-or-group-policy").query("policyName", &policies);
    let is_group = if kind == "group" { "true" } else { "false" };
    set.query("userOrGroup", name)
        .query("isGroup", is_group)
        .done()
        .await?;
    let record = json!({ "policy": policies, "userOrGroup": name, "isGroup": kind == "group" });
    session.say.tell(
        record,
        format!("Policy `{policies}` is set on {kind} `{name}`"),
    )
}

/// Says who has which policies, of those whom a realm knows.
pub(crate) async fn entities(session: &Session, of: Entities, realm: &str) -> Result<(), Error> {
    let server = session.server(&session.remote(&of.alias)?.alias)?;
    let path = format!("idp/{realm}/policy-entities");
    let mut ask = Admin::new(&server, Method::GET, &path);
    let asked = [
        ("user", of.user),
        ("group", of.group),
        ("policy", of.policy),
    ];
    for (kind, names) in &asked {
        for name in names {
            ask = ask.query(kind, name);
        }
    }
    let known: Value = ask.read_secret().await?;
    let mut lines = vec![format!(
        "Query time: {}",
        known["timestamp"].as_str().unwrap_or_default()
    )];
    let names = |of: &Value| -> Vec<String> {
        let names = of.as_array().into_iter().flatten();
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
        let mappings = known[mappings]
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
        .say
        .tell(json!({ "result": known }), lines.join("\n"))
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn the_old_way_names_the_holder_last() {
        let read = |words: &[&str]| {
            let words = words.iter().map(|word| (*word).to_owned()).collect();
            OldAssociation {
                alias: "a".to_owned(),
                words,
            }
            .read()
        };
        for bad in [
            &["readwrite"][..],
            &["readwrite", "ann"],
            &["readwrite", "user="],
            &["user=ann"],
        ] {
            assert!(read(bad).is_err(), "{bad:?}");
        }
        let read = read(&["readwrite,diagnostics", "group=staff"])
            .ok()
            .unwrap();
        assert_eq!(read.holder(), ("group", "staff"));
        assert_eq!(read.policies, ["readwrite", "diagnostics"]);
    }
}
