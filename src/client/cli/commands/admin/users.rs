//! `admin user`: manages IAM users.

use std::collections::{BTreeMap, BTreeSet};

use admin_types::iam::{AddUserRequest, AddUserScope, PolicyInfo, UserInfo};
use admin_types::routes::parameters::{AccountStatus, SessionRealm};
use admin_types::routes::{AddUser, GetPolicy, GetUser, ListUsers, RemoveUser, SetUserStatus};
use auth::SecretKey;
use clap::{Args, Subcommand};
use s3_client::S3Client;
use serde_json::{Value, json};

use crate::commands::admin::{groups, key_info, keys};
use crate::error::Error;
use crate::input;
use crate::session::Session;

/// Subcommands of `admin user`.
#[derive(Subcommand)]
pub(crate) enum UserCommand {
    /// Create a user, or change an existing user's secret key, which ends their sessions.
    Add {
        /// Server alias.
        alias: String,
        /// User name, which is also the access key. Read from standard input if omitted.
        name: Option<String>,
        /// Secret key. If omitted, it is read from a pipe; without input within 3 seconds, one is
        /// generated and printed.
        secret: Option<String>,
        /// Only change the secret key: do not create the user, and do not enable a disabled one.
        #[arg(long)]
        only_secret: bool,
    },
    /// Remove users and their service accounts.
    #[command(visible_alias = "rm")]
    Remove(UsersArgs),
    /// Enable users.
    Enable(UsersArgs),
    /// Disable users and their service accounts.
    Disable(UsersArgs),
    /// List all users.
    #[command(visible_alias = "ls")]
    List {
        /// Server alias.
        alias: String,
    },
    /// Show a user's status, policies and groups.
    Info {
        /// Server alias.
        alias: String,
        /// User name.
        name: String,
    },
    /// Manage service accounts; see `admin accesskey`.
    #[command(subcommand)]
    Svcacct(keys::AccessKeyCommand),
    /// Print the policies of a user and their groups, merged into one document.
    Policy {
        /// Server alias.
        alias: String,
        /// User name.
        name: String,
    },
    /// Inspect temporary (STS) credentials.
    #[command(subcommand)]
    Sts(StsCommand),
}

/// Subcommands of `admin user sts`.
#[derive(Subcommand)]
pub(crate) enum StsCommand {
    /// Show the details of a temporary access key.
    Info(key_info::KeyInfoArgs),
}

/// Identifies one or more users.
#[derive(Args)]
pub(crate) struct UsersArgs {
    /// Server alias.
    alias: String,
    /// User names.
    #[arg(value_name = "NAME", required = true)]
    names: Vec<String>,
}

impl UserCommand {
    pub(crate) async fn run(self, session: &Session) -> Result<(), Error> {
        match self {
            Self::Add {
                alias,
                name,
                secret,
                only_secret,
            } => {
                let name = name.map_or_else(|| input::read_secret("Access key: "), Ok)?;
                add(session, &alias, &name, secret, only_secret).await
            }
            Self::Policy { alias, name } => print_merged_policy(session, &alias, &name).await,
            Self::Sts(StsCommand::Info(info)) => {
                info.run(session, key_info::KeyKind::Session).await
            }
            Self::Svcacct(keys::AccessKeyCommand::Info(info)) => {
                info.run(session, key_info::KeyKind::ServiceAccount).await
            }
            Self::Svcacct(keys::AccessKeyCommand::List(list)) => list.run_flat(session).await,
            Self::Remove(users) => change_users(session, &users, None).await,
            Self::Enable(users) => {
                change_users(session, &users, Some(AccountStatus::Enabled)).await
            }
            Self::Disable(users) => {
                change_users(session, &users, Some(AccountStatus::Disabled)).await
            }
            Self::List { alias } => list(session, &alias).await,
            Self::Info { alias, name } => info(session, &alias, &name).await,
            Self::Svcacct(command) => command.run(session, SessionRealm::Builtin).await,
        }
    }
}

/// Sets the status of each user, or removes them for `None`. Stops at the first error.
async fn change_users(
    session: &Session,
    users: &UsersArgs,
    status: Option<AccountStatus>,
) -> Result<(), Error> {
    let action = match status {
        Some(AccountStatus::Enabled) => "Enabled",
        Some(AccountStatus::Disabled) => "Disabled",
        None => "Removed",
    };
    let client = session.client(&session.parse_remote(&users.alias)?.alias)?;
    let change = async |name: &str| {
        let access_key = name.to_owned();
        match status {
            Some(status) => client.call(SetUserStatus { access_key, status }).await?,
            None => client.call(RemoveUser { access_key }).await?,
        }
        let record = json!({ "accessKey": name, "userStatus": action.to_lowercase() });
        session
            .output
            .print(record, format!("{action} user `{name}` successfully."))
    };
    session.for_each(&users.names, change).await
}

/// Generates a random secret key.
pub(crate) fn generate_secret() -> Result<String, Error> {
    let mut random = [0; 40];
    getrandom::fill(&mut random).map_err(|error| std::io::Error::other(error.to_string()))?;
    Ok(SecretKey::from_random(&random).reveal().to_owned())
}

async fn add(
    session: &Session,
    alias: &str,
    name: &str,
    secret: Option<String>,
    only_secret: bool,
) -> Result<(), Error> {
    let client = session.client(&session.parse_remote(alias)?.alias)?;
    let secret = match secret {
        None => input::read_piped_line().await?,
        given => given,
    };
    let (secret, generated) = match secret {
        Some(secret) => (secret, None),
        None => {
            let secret = generate_secret()?;
            (secret.clone(), Some(secret))
        }
    };
    let document = AddUserRequest {
        secret_key: secret.clone(),
        policy: String::new(),
        status: "enabled".to_owned(),
        only: only_secret.then_some(AddUserScope::SecretKey),
    };
    // The response is the same for a new and an existing user. Not every caller may look one up.
    let access_key = name.to_owned();
    let lookup = client.call(GetUser {
        access_key: access_key.clone(),
    });
    let exists = !only_secret && lookup.send().await.is_ok();
    client.call_with(AddUser { access_key }, &document).await?;
    let mut record = json!({ "accessKey": name, "secretKey": secret });
    let message = if only_secret {
        format!("Changed the secret key of `{name}`.")
    } else {
        record["userStatus"] = "enabled".into();
        if exists {
            format!("Updated the existing user `{name}`. A new secret key ends their sessions.")
        } else {
            format!("Added user `{name}` successfully.")
        }
    };
    // The text output shows only a generated secret, which cannot be retrieved later.
    let generated = generated
        .map(|secret| format!("\nSecret Key: {secret}"))
        .unwrap_or_default();
    session.output.print(record, message + &generated)
}

async fn list(session: &Session, alias: &str) -> Result<(), Error> {
    let client = session.client(&session.parse_remote(alias)?.alias)?;
    let (users, _) = client.call(ListUsers::default()).document().await?;
    let mut groups = BTreeMap::new();
    for (name, user) in users {
        let line = format!("{:<10} {name:<21} {}", status_text(&user), user.policy_name);
        let record = user_record(&client, &name, &user, &mut groups).await;
        session.output.print(record, line.trim_end())?;
    }
    Ok(())
}

async fn get_user(client: &S3Client, name: &str) -> Result<UserInfo, Error> {
    let access_key = name.to_owned();
    Ok(client.call(GetUser { access_key }).document().await?.0)
}

async fn print_merged_policy(session: &Session, alias: &str, name: &str) -> Result<(), Error> {
    let client = session.client(&session.parse_remote(alias)?.alias)?;
    let user = get_user(&client, name).await?;
    let mut names: BTreeSet<String> = user
        .policy_name
        .split_terminator(',')
        .map(str::to_owned)
        .collect();
    for group in &user.member_of {
        names.extend(groups::policies(&client, group).await?);
    }
    let mut statements = Vec::new();
    for name in names {
        let request = GetPolicy {
            name,
            with_dates: true,
        };
        let response: PolicyInfo = client.call(request).read_as().await?;
        match &response.policy["Statement"] {
            Value::Array(list) => statements.extend_from_slice(list),
            statement => statements.push(statement.clone()),
        }
    }
    session
        .output
        .print_line(json!({ "Version": "2012-10-17", "Statement": statements }))
}

async fn info(session: &Session, alias: &str, name: &str) -> Result<(), Error> {
    let client = session.client(&session.parse_remote(alias)?.alias)?;
    let user = get_user(&client, name).await?;
    let mut line = format!(
        "AccessKey: {name}\nStatus: {}\nPolicyName: {}\nMemberOf: [{}]",
        status_text(&user),
        user.policy_name,
        user.member_of.join(" ")
    );
    if let Some(reason) = &user.suspension {
        line.extend(["\nReason: ", reason]);
    }
    let record = user_record(&client, name, &user, &mut BTreeMap::new()).await;
    session.output.print(record, line)
}

fn status_text(user: &UserInfo) -> &str {
    if user.suspension.is_some() {
        "suspended"
    } else {
        &user.status
    }
}

/// Builds a user's JSON record. `groups` caches group policies across calls.
async fn user_record(
    client: &S3Client,
    name: &str,
    user: &UserInfo,
    groups: &mut BTreeMap<String, Value>,
) -> Value {
    let mut member_of = Vec::new();
    for group in &user.member_of {
        if !groups.contains_key(group) {
            // The caller may have permission to view users but not groups.
            let policies = groups::policies(client, group).await.unwrap_or_default();
            groups.insert(
                group.clone(),
                json!({ "name": group, "policies": policies }),
            );
        }
        member_of.extend(groups.get(group).cloned());
    }
    json!({ "accessKey": name, "policyName": user.policy_name, "userStatus": status_text(user), "memberOf": member_of })
}
