//! `admin group`: manages IAM groups.

use admin_types::iam::{GroupInfo, UpdateGroupRequest};
use admin_types::routes::parameters::AccountStatus;
use admin_types::routes::{GetGroup, ListGroups, SetGroupStatus, UpdateGroup};
use clap::{Args, Subcommand};
use s3_client::S3Client;
use serde_json::json;

use crate::error::Error;
use crate::output::{Output, one_line};
use crate::session::Session;

/// Subcommands of `admin group`.
#[derive(Subcommand)]
pub(crate) enum GroupCommand {
    /// Add users to a group, creating the group if needed.
    Add {
        #[command(flatten)]
        group: GroupArgs,
        /// Users to add.
        #[arg(value_name = "USER", required = true)]
        members: Vec<String>,
    },
    /// Remove users from a group, or remove an empty group.
    #[command(visible_alias = "rm")]
    Remove {
        #[command(flatten)]
        group: GroupArgs,
        /// Users to remove. If omitted, the group itself is removed.
        #[arg(value_name = "USER")]
        members: Vec<String>,
    },
    /// Show a group's status, policies and members.
    Info(GroupArgs),
    /// List all groups.
    #[command(visible_alias = "ls")]
    List {
        /// Server alias.
        alias: String,
    },
    /// Enable a group.
    Enable(GroupArgs),
    /// Disable a group, so that its policies no longer apply to its members.
    Disable(GroupArgs),
}

/// Identifies a group.
#[derive(Args)]
pub(crate) struct GroupArgs {
    /// Server alias.
    alias: String,
    /// Group name.
    #[arg(value_name = "GROUP")]
    name: String,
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
                let (groups, _) = client.call(ListGroups).document().await?;
                if groups.is_empty() {
                    session
                        .output
                        .print(json!({ "groups": groups }), "There are no groups.")
                } else {
                    session
                        .output
                        .print(json!({ "groups": groups }), groups.join("\n"))?;
                    warn_of_disabled(session, &client, &groups).await;
                    Ok(())
                }
            }
            Self::Enable(group) => set_status(session, &group, AccountStatus::Enabled).await,
            Self::Disable(group) => set_status(session, &group, AccountStatus::Disabled).await,
        }
    }
}

/// Names the disabled groups on standard error, because scripts read the list as bare names.
async fn warn_of_disabled(session: &Session, client: &S3Client, groups: &[String]) {
    if session.output.json {
        return;
    }
    for name in groups {
        // Listing groups does not imply the permission to read them.
        let Ok(info) = get_group(client, name).await else {
            return;
        };
        if info.status == AccountStatus::Disabled.as_str() {
            let warning = format!("the group `{}` is disabled", one_line(name));
            Output::print_warning(&session.program, &warning);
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
    let document = UpdateGroupRequest {
        group: name.clone(),
        members: Some(members.iter().cloned().collect()),
        group_status: "enabled".to_owned(),
        is_remove: remove,
    };
    client.call_with(UpdateGroup, &document).await?;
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

async fn set_status(
    session: &Session,
    group: &GroupArgs,
    status: AccountStatus,
) -> Result<(), Error> {
    let client = session.client(&session.parse_remote(&group.alias)?.alias)?;
    let name = &group.name;
    let group = name.clone();
    client.call(SetGroupStatus { group, status }).await?;
    let status = status.as_str();
    let record = json!({ "groupName": name, "groupStatus": status });
    session
        .output
        .print(record, format!("The group `{name}` is {status}."))
}

async fn get_group(client: &S3Client, name: &str) -> Result<GroupInfo, Error> {
    let group = name.to_owned();
    Ok(client.call(GetGroup { group }).document().await?.0)
}

/// Returns the names of the policies attached to a group.
pub(crate) async fn policies(client: &S3Client, name: &str) -> Result<Vec<String>, Error> {
    let policies = get_group(client, name).await?.policy;
    let policies = policies.split(',').filter(|policy| !policy.is_empty());
    Ok(policies.map(str::to_owned).collect())
}
