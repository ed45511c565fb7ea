//! `admin group`.

use clap::{Args, Subcommand};
use http::Method;
use serde::Deserialize;
use serde_json::json;

use crate::admin::AdminRequest;
use crate::error::Error;
use crate::s3_client::S3Client;
use crate::session::Session;

/// What is done about groups.
#[derive(Subcommand)]
pub(crate) enum GroupCommand {
    /// Make users members of a group, which is made if it is not there.
    Add {
        #[command(flatten)]
        group: GroupArgs,
        /// The users.
        #[arg(value_name = "USER", required = true)]
        members: Vec<String>,
    },
    /// Take users out of a group, or remove one that is empty.
    #[command(visible_alias = "rm")]
    Remove {
        #[command(flatten)]
        group: GroupArgs,
        /// The users; without any, the group itself goes.
        #[arg(value_name = "USER")]
        members: Vec<String>,
    },
    /// Say what is known of a group.
    Info(GroupArgs),
    /// List all groups.
    #[command(visible_alias = "ls")]
    List {
        /// The server.
        alias: String,
    },
    /// Give members the policies of a group again.
    Enable(GroupArgs),
    /// Give members the policies of a group no more.
    Disable(GroupArgs),
}

/// One group.
#[derive(Args)]
pub(crate) struct GroupArgs {
    /// The server.
    alias: String,
    /// The group.
    #[arg(value_name = "GROUP")]
    name: String,
}

#[derive(Deserialize)]
struct GroupInfo {
    #[serde(default)]
    status: String,
    #[serde(default)]
    members: Vec<String>,
    #[serde(default)]
    policy: String,
}

impl GroupCommand {
    pub(crate) async fn run(self, session: &Session) -> Result<(), Error> {
        match self {
            Self::Add { group, members } => update_members(session, &group, &members, false).await,
            Self::Remove { group, members } => {
                update_members(session, &group, &members, true).await
            }
            Self::Info(group) => {
                let client = session.client(&session.parse_remote(&group.alias)?.alias)?;
                let info = get_group(&client, &group.name).await?;
                let record = json!({
                    "groupName": group.name, "groupStatus": info.status, "members": info.members, "groupPolicy": info.policy,
                });
                let line = format!(
                    "Group: {}\nStatus: {}\nPolicy: {}\nMembers: {}",
                    group.name,
                    info.status,
                    info.policy,
                    info.members.join(",")
                );
                session.output.print(record, line)
            }
            Self::List { alias } => {
                let client = session.client(&session.parse_remote(&alias)?.alias)?;
                let groups: Option<Vec<String>> = AdminRequest::new(&client, Method::GET, "groups")
                    .read_json()
                    .await?;
                let groups = groups.unwrap_or_default();
                match groups.is_empty() {
                    true => session
                        .output
                        .print(json!({ "groups": groups }), "There are no groups."),
                    false => session
                        .output
                        .print(json!({ "groups": groups }), groups.join("\n")),
                }
            }
            Self::Enable(group) => set_status(session, &group, "enabled").await,
            Self::Disable(group) => set_status(session, &group, "disabled").await,
        }
    }
}

async fn update_members(
    session: &Session,
    group: &GroupArgs,
    members: &[String],
    remove: bool,
) -> Result<(), Error> {
    let client = session.client(&session.parse_remote(&group.alias)?.alias)?;
    let name = &group.name;
    let document =
        json!({ "group": name, "members": members, "groupStatus": "enabled", "isRemove": remove });
    AdminRequest::new(&client, Method::PUT, "update-group-members")
        .json(&document)
        .send()
        .await?;
    let names = members.join(",");
    let line = match (remove, members.is_empty()) {
        (false, _) => format!("Added members `{names}` to group `{name}` successfully."),
        (true, false) => format!("Removed members `{names}` from group `{name}` successfully."),
        (true, true) => format!("Removed group `{name}` successfully."),
    };
    session
        .output
        .print(json!({ "groupName": name, "members": members }), line)
}

async fn set_status(session: &Session, group: &GroupArgs, status: &str) -> Result<(), Error> {
    let client = session.client(&session.parse_remote(&group.alias)?.alias)?;
    let name = &group.name;
    let request = AdminRequest::new(&client, Method::PUT, "set-group-status");
    request
        .query("group", name)
        .query("status", status)
        .send()
        .await?;
    let record = json!({ "groupName": name, "groupStatus": status });
    session
        .output
        .print(record, format!("The group `{name}` is {status}."))
}

async fn get_group(client: &S3Client, name: &str) -> Result<GroupInfo, Error> {
    AdminRequest::new(client, Method::GET, "group")
        .query("group", name)
        .read_json()
        .await
}

/// The policies that a group has.
pub(crate) async fn policies(client: &S3Client, name: &str) -> Result<Vec<String>, Error> {
    let policies = get_group(client, name).await?.policy;
    let policies = policies.split(',').filter(|policy| !policy.is_empty());
    Ok(policies.map(str::to_owned).collect())
}
