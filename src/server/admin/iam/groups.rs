//! Handlers for IAM groups.

use admin_types::iam::GroupInfo;
use admin_types::routes;
use admin_types::routes::parameters::{AccountStatus, Realm};
use auth::Action;
use cluster_state::{IdentityChange, Subject};
use s3_types::{ErrorCode, S3Error};

use crate::context::AdminContext;
use crate::handler::Handler;
use crate::handler::access::{Access, Caller};
use crate::iam::policies::check_name;
use crate::iam::realm_of;
use crate::iam::users::status_label;
use crate::response::format_time;

impl Handler for routes::UpdateGroup {
    /// Adds users to a group or removes them. Removing an empty list of users deletes the group.
    async fn handle(self, ctx: &AdminContext) -> Result<(), S3Error> {
        let request = Self::read_body(ctx).await?;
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
        if !request.is_remove && !users.iter().all(|name| realm_of(name) == Realm::Builtin) {
            return Err(ErrorCode::XMinioAdminNoSuchUser.into());
        }
        ctx.change_iam(if !request.is_remove {
            IdentityChange::AddGroupMembers { group, users }
        } else if users.is_empty() {
            IdentityChange::RemoveGroup { name: group }
        } else {
            IdentityChange::RemoveGroupMembers { group, users }
        })
        .await
    }
}

impl Handler for routes::SetGroupStatus {
    fn refine(&self, _: &Caller<'_>, access: &mut Access) {
        access.select(match self.status {
            AccountStatus::Enabled => Action::EnableGroup,
            AccountStatus::Disabled => Action::DisableGroup,
        });
    }

    async fn handle(self, ctx: &AdminContext) -> Result<(), S3Error> {
        let name = self.group;
        let enabled = self.status == AccountStatus::Enabled;
        ctx.change_iam(IdentityChange::EnableGroup { name, enabled })
            .await
    }
}

impl Handler for routes::GetGroup {
    async fn handle(self, ctx: &AdminContext) -> Result<GroupInfo, S3Error> {
        let name = self.group.as_str();
        ctx.report_revision(Subject::Group(name));
        let identities = &ctx.state.identities;
        let group = identities.groups.get(name);
        let group = group.ok_or(ErrorCode::XMinioAdminNoSuchGroup)?;
        let policies = group.policies.iter().map(String::as_str);
        Ok(GroupInfo {
            name: name.to_owned(),
            status: status_label(group.enabled),
            members: identities.members(name).map(str::to_owned).collect(),
            policy: policies.collect::<Vec<_>>().join(","),
            updated_at: format_time(group.changed_ms),
        })
    }
}

impl Handler for routes::ListGroups {
    async fn handle(self, ctx: &AdminContext) -> Result<Vec<String>, S3Error> {
        Ok(ctx.state.identities.groups.keys().cloned().collect())
    }
}
