//! `admin user`.

use std::collections::{BTreeMap, BTreeSet};

use auth::SecretKey;
use clap::{Args, Subcommand};
use http::Method;
use serde::Deserialize;
use serde_json::{Value, json};

use crate::admin::Admin;
use crate::commands::admin::{groups, key_info, keys};
use crate::error::Error;
use crate::input;
use crate::server::Server;
use crate::session::Session;

/// What is done about users.
#[derive(Subcommand)]
pub(crate) enum Word {
    /// Make a user, or give one another secret key.
    Add {
        /// The server.
        alias: String,
        /// The name, which is the access key. Without it, a line of the standard input.
        name: Option<String>,
        /// Without it, a line that is piped in; if none comes in 3 seconds, a strong one is made and printed.
        secret: Option<String>,
    },
    /// Remove users, with the access keys of their programs.
    #[command(visible_alias = "rm")]
    Remove(Users),
    /// Let users sign again.
    Enable(Users),
    /// Refuse users, and their programs.
    Disable(Users),
    /// List all users.
    #[command(visible_alias = "ls")]
    List {
        /// The server.
        alias: String,
    },
    /// Say what is known of a user.
    Info {
        /// The server.
        alias: String,
        /// The user.
        name: String,
    },
    /// Access keys of programs; see `admin accesskey`.
    #[command(subcommand)]
    Svcacct(keys::Word),
    /// Print all that the policies of a user and of their groups say, as one.
    Policy {
        /// The server.
        alias: String,
        /// The user.
        name: String,
    },
    /// Temporary access keys.
    #[command(subcommand)]
    Sts(Sts),
}

/// What is done about temporary access keys.
#[derive(Subcommand)]
pub(crate) enum Sts {
    /// Say what is known of one.
    Info(key_info::Info),
}

/// Some users.
#[derive(Args)]
pub(crate) struct Users {
    /// The server.
    alias: String,
    /// Their names.
    #[arg(value_name = "NAME", required = true)]
    names: Vec<String>,
}

#[derive(Default, Deserialize)]
#[serde(rename_all = "camelCase", default)]
struct User {
    policy_name: String,
    status: String,
    member_of: Vec<String>,
}

impl Word {
    pub(crate) async fn run(self, session: &Session) -> Result<(), Error> {
        match self {
            Self::Add {
                alias,
                name,
                secret,
            } => {
                let name = name.map_or_else(|| input::line("Access key: "), Ok)?;
                add(session, &alias, &name, secret).await
            }
            Self::Policy { alias, name } => policy(session, &alias, &name).await,
            Self::Sts(Sts::Info(info)) => info.run(session, key_info::OF_SESSION).await,
            Self::Svcacct(keys::Word::Info(info)) => info.run(session, key_info::OF_PROGRAM).await,
            Self::Svcacct(keys::Word::List(list)) => list.run_flat(session).await,
            Self::Remove(users) => each(session, &users, remove, "Removed", "removed").await,
            Self::Enable(users) => each(session, &users, enable, "Enabled", "enabled").await,
            Self::Disable(users) => each(session, &users, disable, "Disabled", "disabled").await,
            Self::List { alias } => list(session, &alias).await,
            Self::Info { alias, name } => info(session, &alias, &name).await,
            Self::Svcacct(word) => word.run(session, "builtin").await,
        }
    }
}

fn remove<'a>(server: &'a Server, name: &str) -> Admin<'a> {
    Admin::new(server, Method::DELETE, "remove-user").query("accessKey", name)
}

fn enable<'a>(server: &'a Server, name: &str) -> Admin<'a> {
    let change = Admin::new(server, Method::PUT, "set-user-status");
    change.query("accessKey", name).query("status", "enabled")
}

fn disable<'a>(server: &'a Server, name: &str) -> Admin<'a> {
    let change = Admin::new(server, Method::PUT, "set-user-status");
    change.query("accessKey", name).query("status", "disabled")
}

/// Does the same to each.
async fn each(
    session: &Session,
    users: &Users,
    change: for<'a> fn(&'a Server, &str) -> Admin<'a>,
    done: &str,
    status: &str,
) -> Result<(), Error> {
    let server = session.server(&session.remote(&users.alias)?.alias)?;
    for name in &users.names {
        change(&server, name).done().await?;
        let record = json!({ "accessKey": name, "userStatus": status });
        session
            .say
            .tell(record, format!("{done} user `{name}` successfully."))?;
    }
    Ok(())
}

/// One that nobody guesses.
pub(crate) fn strong_secret() -> Result<String, Error> {
    let mut random = [0; 40];
    getrandom::fill(&mut random).map_err(|error| std::io::Error::other(error.to_string()))?;
    Ok(SecretKey::of_random(&random).reveal().to_owned())
}

async fn add(
    session: &Session,
    alias: &str,
    name: &str,
    secret: Option<String>,
) -> Result<(), Error> {
    let server = session.server(&session.remote(alias)?.alias)?;
    let secret = match secret {
        None => input::piped().await?,
        given => given,
    };
    let (secret, made) = match secret {
        Some(secret) => (secret, None),
        None => {
            let secret = strong_secret()?;
            (secret.clone(), Some(secret))
        }
    };
    let document = json!({ "secretKey": secret, "status": "enabled" });
    let add = Admin::new(&server, Method::PUT, "add-user").query("accessKey", name);
    add.secret(&document)?.done().await?;
    let record = json!({ "accessKey": name, "secretKey": secret, "userStatus": "enabled" });
    // A secret that somebody typed is theirs; one that was made is printed this one time.
    let made = made
        .map(|secret| format!("\nSecret Key: {secret}"))
        .unwrap_or_default();
    session
        .say
        .tell(record, format!("Added user `{name}` successfully.{made}"))
}

async fn list(session: &Session, alias: &str) -> Result<(), Error> {
    let server = session.server(&session.remote(alias)?.alias)?;
    let users: BTreeMap<String, User> = Admin::new(&server, Method::GET, "list-users")
        .read_secret()
        .await?;
    let mut groups = BTreeMap::new();
    for (name, user) in users {
        let line = format!("{:<10} {name:<21} {}", user.status, user.policy_name);
        let record = record(&server, &name, &user, &mut groups).await;
        session.say.tell(record, line.trim_end())?;
    }
    Ok(())
}

async fn find(server: &Server, name: &str) -> Result<User, Error> {
    let ask = Admin::new(server, Method::GET, "user-info");
    ask.query("accessKey", name).read().await
}

async fn policy(session: &Session, alias: &str, name: &str) -> Result<(), Error> {
    let server = session.server(&session.remote(alias)?.alias)?;
    let user = find(&server, name).await?;
    let mut names: BTreeSet<String> = user
        .policy_name
        .split_terminator(',')
        .map(str::to_owned)
        .collect();
    for group in &user.member_of {
        names.extend(groups::policies(&server, group).await?);
    }
    let mut statements = Vec::new();
    for name in &names {
        let ask = Admin::new(&server, Method::GET, "info-canned-policy").query("name", name);
        let known: Value = ask.query("v", "2").read().await?;
        match &known["Policy"]["Statement"] {
            Value::Array(several) => statements.extend_from_slice(several),
            one => statements.push(one.clone()),
        }
    }
    session
        .say
        .line(json!({ "Version": "2012-10-17", "Statement": statements }))
}

async fn info(session: &Session, alias: &str, name: &str) -> Result<(), Error> {
    let server = session.server(&session.remote(alias)?.alias)?;
    let user = find(&server, name).await?;
    let line = format!(
        "AccessKey: {name}\nStatus: {}\nPolicyName: {}\nMemberOf: [{}]",
        user.status,
        user.policy_name,
        user.member_of.join(" ")
    );
    let record = record(&server, name, &user, &mut BTreeMap::new()).await;
    session.say.tell(record, line)
}

/// For programs. `groups` keeps the policies of those that were asked for already.
async fn record(
    server: &Server,
    name: &str,
    user: &User,
    groups: &mut BTreeMap<String, Value>,
) -> Value {
    let mut member_of = Vec::new();
    for group in &user.member_of {
        if !groups.contains_key(group) {
            // Whoever may see users need not see groups.
            let policies = groups::policies(server, group).await.unwrap_or_default();
            groups.insert(
                group.clone(),
                json!({ "name": group, "policies": policies }),
            );
        }
        member_of.extend(groups.get(group).cloned());
    }
    json!({ "accessKey": name, "policyName": user.policy_name, "userStatus": user.status, "memberOf": member_of })
}
