//! Handlers for IAM groups.

use admin_types::iam::{GroupInfo, UpdateGroupRequest};
use auth::Action;
use cluster_state::IdentityChange;
use s3_types::{ErrorCode, S3Error};

use crate::context::AdminContext;
use crate::iam::policies::check_name;
use crate::iam::users::status_label;
use crate::iam::{AccountStatus, Realm};
use crate::response::{AdminResponse, empty_response, format_time, json_response};

/// Adds users to a group or removes them. Removing an empty list of users deletes the group.
pub(crate) async fn update(ctx: &AdminContext) -> Result<AdminResponse, S3Error> {
    let request: UpdateGroupRequest = ctx.json_body()?;
    ctx.authorize(if request.is_remove {
        Action::RemoveUserFromGroup
    } else {
        Action::AddUserToGroup
    })?;
    let group = request.group;
    let users = request.members.unwrap_or_default();
    check_name(&group)?;
    if group.is_empty() {
        return Err(ErrorCode::XMinioAdminInvalidArgument.into());
    }
    // A group cannot be created disabled: it would be enabled until a second request.
    let is_enabled = ctx
        .state
        .identities
        .groups
        .get(&group)
        .is_none_or(|group| group.enabled);
    if is_enabled && !request.is_remove && request.group_status == "disabled" {
        let message = "Adding members cannot disable a group. Use `admin group disable` first.";
        return Err(S3Error::new(ErrorCode::XMinioAdminInvalidArgument, message));
    }
    // The LDAP server manages the group memberships of its users.
    if !request.is_remove && !users.iter().all(|name| Realm::Builtin.contains(name)) {
        return Err(ErrorCode::XMinioAdminNoSuchUser.into());
    }
    ctx.change_iam(if !request.is_remove {
        IdentityChange::AddGroupMembers { group, users }
    } else if users.is_empty() {
        IdentityChange::RemoveGroup { name: group }
    } else {
        IdentityChange::RemoveGroupMembers { group, users }
    })
    .await?;
    Ok(empty_response())
}

pub(crate) async fn set_status(
    name: String,
    new_status: AccountStatus,
    ctx: &AdminContext,
) -> Result<AdminResponse, S3Error> {
    let enabled = new_status == AccountStatus::Enabled;
    ctx.change_iam(IdentityChange::EnableGroup { name, enabled })
        .await?;
    Ok(empty_response())
}

pub(crate) fn info(name: &str, ctx: &AdminContext) -> Result<AdminResponse, S3Error> {
    let identities = &ctx.state.identities;
    let group = identities.groups.get(name);
    let group = group.ok_or(ErrorCode::XMinioAdminNoSuchGroup)?;
    let policies = group.policies.iter().map(String::as_str);
    json_response(&GroupInfo {
        name: name.to_owned(),
        status: status_label(group.enabled),
        members: identities.members(name).map(str::to_owned).collect(),
        policy: policies.collect::<Vec<_>>().join(","),
        updated_at: format_time(group.changed_ms),
    })
}

pub(crate) fn list(ctx: &AdminContext) -> Result<AdminResponse, S3Error> {
    json_response(&ctx.state.identities.groups.keys().collect::<Vec<_>>())
}
