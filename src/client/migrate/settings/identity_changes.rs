//! Changes the target's users, groups, policies and access keys.

use std::collections::{BTreeMap, BTreeSet};
use std::io::{Cursor, Write};

use admin_types::access_keys::UpdateServiceAccountRequest;
use admin_types::iam::UpdateGroupRequest;
use admin_types::iam_archive::IamImportReport;
use admin_types::routes::parameters::AccountStatus;
use admin_types::routes::{
    ImportIamWithReport, RemovePolicy, RemoveServiceAccount, RemoveUser, SetGroupStatus,
    SetUserStatus, UpdateGroup, UpdateServiceAccount,
};
use auth::built_in;
use s3_client::{Error, Pending, S3Client, ServerKind};
use serde_json::{Value, json};
use zip::ZipWriter;
use zip::result::ZipResult;
use zip::write::SimpleFileOptions;

use super::identity::{IdentityKind, ROOT, members, status};
use super::{Entry, Setting, Snapshot, is_rejection};
use crate::context::Context;
use crate::report::FindingKind;

/// An identity and its new value, or `None` to remove it.
pub(super) type Change<'a> = (IdentityKind, &'a str, Option<&'a Entry>);

/// Removes the users and keys that the source lacks. Returns those that the target keeps.
pub(super) async fn remove_credentials(
    context: &Context,
    changes: &[Change<'_>],
) -> Result<Vec<String>, Error> {
    let mut kept = Vec::new();
    for &(kind, name, entry) in changes {
        if entry.is_none() && matches!(kind, IdentityKind::AccessKey | IdentityKind::User) {
            let request = remove(&context.target, kind, name);
            kept.extend(send(context, kind, name, request).await?);
        }
    }
    Ok(kept)
}

/// Imports the other changes, and reports those that the target rejects. `before` holds the
/// target's settings. Returns whether it has accepted everything.
pub(super) async fn import(
    context: &Context,
    changes: &[Change<'_>],
    before: &Snapshot,
) -> Result<bool, Error> {
    let removed_users = BTreeSet::from_iter(changes.iter().filter_map(|(kind, name, entry)| {
        (*kind == IdentityKind::User && entry.is_none()).then_some(*name)
    }));
    let mut files = BTreeMap::<String, Value>::new();
    for &(kind, name, entry) in changes {
        let old = || before.json(&Setting::Identity(kind, name.to_owned()));
        let mut value = match (entry, kind) {
            (Some(entry), _) => serde_json::from_str(&entry.document).unwrap_or_default(),
            (None, IdentityKind::UserMapping) if removed_users.contains(name) => continue,
            (None, _) if kind.is_mapping() => json!({ "policy": "" }),
            (None, IdentityKind::Group) => json!({ "status": status(&old()) }),
            // It may be attached, which prevents its removal.
            (None, IdentityKind::Policy) => match built_in(name) {
                Some(text) => serde_json::from_str(text).unwrap_or_default(),
                None => continue,
            },
            (None, _) => continue,
        };
        match kind {
            IdentityKind::Group => {
                value["removedMembers"] = json!(&members(&old()) - &members(&value))
            }
            IdentityKind::AccessKey => {
                value["accessKey"] = name.into();
                if value["parent"] == ROOT {
                    value["parent"] = context.target_root.as_str().into();
                }
            }
            _ => {}
        }
        files.entry(kind.file()).or_default()[name] = value;
    }
    // MinIO only notes those LDAP groups of a key's parent that have policies already.
    let is_minio = context.copier.target_kind == ServerKind::Minio;
    let keys = is_minio.then(|| files.remove_entry(&IdentityKind::AccessKey.file()));
    let mut is_accepted = true;
    for files in [files, BTreeMap::from_iter(keys.flatten())] {
        if !files.is_empty() {
            is_accepted &= import_files(context, &files).await?;
        }
    }
    Ok(is_accepted)
}

/// Makes the changes that an import cannot, given the target's settings `after` it. Returns whether
/// there were any.
pub(super) async fn complete(
    context: &Context,
    changes: &[Change<'_>],
    after: &Snapshot,
    is_accepted: bool,
) -> Result<bool, Error> {
    let client = &*context.target;
    // MinIO's import only adds members, and enables every key and group.
    let is_minio = context.copier.target_kind == ServerKind::Minio;
    let mut requests = Vec::new();
    for &(kind, name, entry) in changes {
        let setting = Setting::Identity(kind, name.to_owned());
        if after.value(&setting).is_none() {
            continue;
        }
        let stored = after.json(&setting);
        let document = entry.map_or("", |entry| &entry.document);
        let wanted: Value = serde_json::from_str(document).unwrap_or_default();
        let has_other_status = is_minio && entry.is_some() && status(&stored) != status(&wanted);
        let mut add = |request| requests.push((kind, name, request));
        match kind {
            IdentityKind::Group => {
                let left = &members(&stored) - &members(&wanted);
                // Leaving a group with a Deny must wait for the rest of a rejected import.
                if !left.is_empty() && is_accepted {
                    add(leave_group(client, name, left));
                }
                if has_other_status {
                    let status = match status(&wanted) {
                        "disabled" => AccountStatus::Disabled,
                        _ => AccountStatus::Enabled,
                    };
                    let group = name.to_owned();
                    add(client.call(SetGroupStatus { group, status }).send());
                }
            }
            IdentityKind::AccessKey if has_other_status && status(&wanted) == "disabled" => {
                let access_key = name.to_owned();
                let mut update = UpdateServiceAccountRequest::default();
                update.attributes.status = Some("off".to_owned());
                add(client
                    .call_with(UpdateServiceAccount { access_key }, &update)
                    .send());
            }
            _ => {}
        }
        if entry.is_none() && matches!(kind, IdentityKind::Group | IdentityKind::Policy) {
            add(remove(client, kind, name));
        }
    }
    let has_requests = !requests.is_empty();
    for (kind, name, request) in requests {
        send(context, kind, name, request).await?;
    }
    Ok(has_requests)
}

/// Disables `users` and removes `keys`. Returns those for which the target rejects that.
pub(super) async fn shut_out(
    context: &Context,
    users: &BTreeSet<String>,
    keys: &BTreeSet<String>,
) -> Result<Vec<String>, Error> {
    let client = &*context.target;
    let mut left = Vec::new();
    for name in users {
        let (access_key, status) = (name.clone(), AccountStatus::Disabled);
        let request = client.call(SetUserStatus { access_key, status }).send();
        left.extend(send(context, IdentityKind::User, name, request).await?);
        let message = "is disabled on the target, where a rejected change leaves it more access";
        let subject = Setting::Identity(IdentityKind::User, name.clone());
        context
            .reporter
            .report(FindingKind::Failure, subject, message);
    }
    for name in keys {
        let request = remove(client, IdentityKind::AccessKey, name);
        left.extend(send(context, IdentityKind::AccessKey, name, request).await?);
    }
    Ok(left)
}

/// Sends a request about one identity. If it is rejected, reports that and returns the identity.
async fn send(
    context: &Context,
    kind: IdentityKind,
    name: &str,
    request: Pending<'_>,
) -> Result<Option<String>, Error> {
    match request.await {
        Err(error) if error.code().starts_with("XMinioAdminNoSuch") => Ok(None),
        Err(error) if is_rejection(&error) => {
            let subject = Setting::Identity(kind, name.to_owned()).to_string();
            context
                .reporter
                .report(FindingKind::Failure, &subject, error);
            Ok(Some(subject))
        }
        result => result.map(|()| None),
    }
}

/// Imports an archive with these files, and reports what the target rejects. Returns whether it has
/// accepted everything.
pub(crate) async fn import_files(
    context: &Context,
    files: &BTreeMap<String, Value>,
) -> Result<bool, Error> {
    let pack = || -> ZipResult<Vec<u8>> {
        let mut archive = ZipWriter::new(Cursor::new(Vec::new()));
        for (name, entries) in files {
            archive.start_file(name, SimpleFileOptions::default())?;
            archive.write_all(entries.to_string().as_bytes())?;
        }
        Ok(archive.finish()?.into_inner())
    };
    let archive = pack().map_err(|error| Error::Source(error.into()))?;
    let call = context.target.call_raw(ImportIamWithReport, archive);
    let reporter = &context.reporter;
    let response: Value = match call.read_as().await {
        Err(error) if is_rejection(&error) => {
            reporter.report(FindingKind::Failure, "identities", error);
            return Ok(false);
        }
        response => response?,
    };
    // MinIO's report has another form. The verification finds what it has left out.
    let report: IamImportReport = serde_json::from_value(response).unwrap_or_default();
    for (kind, failures) in &report.failed {
        for failure in failures {
            let subject = format!("{} ({kind})", failure.name);
            reporter.report(FindingKind::Failure, subject, &failure.message);
        }
    }
    Ok(report.failed.is_empty())
}

/// Builds the request that removes `members` from a group, or the empty group if there are none.
fn leave_group<'a>(client: &'a S3Client, group: &str, members: BTreeSet<String>) -> Pending<'a> {
    let body = UpdateGroupRequest {
        group: group.to_owned(),
        members: Some(members),
        is_remove: true,
        ..UpdateGroupRequest::default()
    };
    client.call_with(UpdateGroup, &body).send()
}

fn remove<'a>(client: &'a S3Client, kind: IdentityKind, name: &str) -> Pending<'a> {
    let name = name.to_owned();
    match kind {
        IdentityKind::Group => leave_group(client, &name, BTreeSet::new()),
        IdentityKind::User => client.call(RemoveUser { access_key: name }).send(),
        IdentityKind::Policy => client.call(RemovePolicy { name }).send(),
        _ => client
            .call(RemoveServiceAccount { access_key: name })
            .send(),
    }
}
