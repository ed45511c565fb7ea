//! Describes cluster state changes for the server log and the audit log.
//!
//! Commands hold secrets, so each description selects its fields.

use std::collections::BTreeSet;

use admin_types::jobs::ControlChange;
use cluster_state::{
    AssignMode, BucketSetting, BulkChange, Command, IdentityChange, JobsChange, PolicyTarget,
    ReplicationChange, SettingsChange, State,
};
use settings::Settings;

/// Describes a command whose subject can come from the request body, which is never logged.
pub(super) fn describe(command: &Command, before: &State) -> Option<String> {
    let limit =
        |value: Option<u64>| value.map_or_else(|| "none".to_owned(), |value| value.to_string());
    Some(match command {
        Command::ForBucket { command, .. } => describe(command, before)?,
        Command::Identity { change, .. } => describe_identity(change)?,
        Command::IdentityBatch { changes, .. } => {
            let described = Vec::from_iter(changes.iter().filter_map(describe_identity));
            (!described.is_empty()).then(|| described.join("; "))?
        }
        Command::Settings {
            change: SettingsChange::Set(revision),
            ..
        } => {
            let old = Settings::from_stored(&before.settings.current.text);
            let lines = Settings::from_stored(&revision.text).describe_changes(&old);
            (!lines.is_empty()).then(|| format!("set {}", lines.join(", ")))?
        }
        Command::BulkJob { id, change, .. } => match &**change {
            BulkChange::Start { request, .. } => format!(
                "start bulk job {id:016x} in bucket {}: {} on {:?}",
                request.bucket,
                serde_json::to_string(&request.action).ok()?,
                request.paths
            ),
            _ => return None,
        },
        Command::Jobs(JobsChange::Control(change)) => describe_job_control(*change),
        Command::SetBucketQuota { name, quota } => {
            format!("set quota of bucket {name}: size={}", limit(*quota))
        }
        Command::SetTagQuota { tag, quota } => {
            let [size, objects] = [quota.size, quota.objects].map(|it| limit(it.map(u64::from)));
            format!("set quota of tag {tag}: size={size} objects={objects}")
        }
        Command::SetBucketSetting { name, setting } => match setting {
            BucketSetting::Quota { bytes, objects } => {
                let (bytes, objects) = (limit(*bytes), limit(*objects));
                format!("set quota of bucket {name}: size={bytes} objects={objects}")
            }
            BucketSetting::Replication(ReplicationChange::SetTarget { config, .. }) => {
                format!(
                    "set remote target of bucket {name}: {}/{}",
                    config.endpoint, config.bucket
                )
            }
            _ => return None,
        },
        Command::SetRateLimit {
            name,
            limit: Some(limit),
            ..
        } => format!(
            "set rate limit of {name}: {}",
            serde_json::to_string(limit).ok()?
        ),
        _ => return None,
    })
}

fn describe_job_control(change: ControlChange) -> String {
    let value =
        |percent: Option<u32>| percent.map_or_else(|| "default".to_owned(), |it| format!("{it}%"));
    match change {
        ControlChange::Pause { job } => format!("pause job {job}"),
        ControlChange::Resume { job } => format!("resume job {job}"),
        ControlChange::Speed { job, percent } => {
            format!("set speed of job {job}: {}", value(percent))
        }
        ControlChange::Budget { percent } => format!("set budget of jobs: {}", value(percent)),
    }
}

fn describe_identity(change: &IdentityChange) -> Option<String> {
    Some(match change {
        IdentityChange::SetUser {
            credential,
            enabled,
        } => format!("set user {}: enabled={enabled}", credential.access_key),
        IdentityChange::SetSecret { credential } => {
            format!("set secret key of user {}", credential.access_key)
        }
        IdentityChange::SetServiceAccount { key, .. } => format!(
            "set access key {} of {}: enabled={}",
            key.credential.access_key,
            key.owner.as_deref().unwrap_or("root"),
            key.enabled
        ),
        IdentityChange::SetPolicy { name, .. } => format!("set policy {name}"),
        IdentityChange::AssignPolicies {
            target,
            mode,
            policies,
        } => {
            let verb = match mode {
                AssignMode::Replace => "set policies of",
                AssignMode::Attach => "attach policies to",
                AssignMode::Detach => "detach policies from",
            };
            match target {
                PolicyTarget::User(name) => format!("{verb} user {name}: {}", join(policies)),
                PolicyTarget::Group(name) => format!("{verb} group {name}: {}", join(policies)),
            }
        }
        IdentityChange::AddGroupMembers { group, users } => {
            format!("add to group {group}: {}", join(users))
        }
        IdentityChange::RemoveGroupMembers { group, users } => {
            format!("remove from group {group}: {}", join(users))
        }
        IdentityChange::BindIssuer { provider, issuer } => {
            format!("set issuer of {provider} to {issuer}, and remove its former users")
        }
        IdentityChange::ConfirmIssuer { provider, issuer } => {
            format!("set issuer of {provider} to {issuer}, and keep its users")
        }
        IdentityChange::RemoveGroup { name } => format!("remove group {name}"),
        _ => return None,
    })
}

fn join(names: &BTreeSet<String>) -> String {
    Vec::from_iter(names.iter().map(String::as_str)).join(", ")
}
