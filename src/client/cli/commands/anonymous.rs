//! `anonymous`: manages unauthenticated access through bucket policies.

use std::path::PathBuf;

use clap::{Args, Subcommand, ValueEnum};
use http::Method;
use s3_client::{AnonymousAccess, ApiRequest, S3Client};
use serde_json::{Value, json};

use super::admin::policies::read_policy;
use super::bucket_access::has_acls;
use crate::error::Error;
use crate::list::Depth;
use crate::location::{Location, RemotePath};
use crate::session::Session;

/// Arguments of `anonymous`.
#[derive(Args)]
pub(crate) struct AnonymousArgs {
    #[command(subcommand)]
    command: AnonymousCommand,
    /// With `links`, include objects in subfolders.
    #[arg(short, long, global = true)]
    recursive: bool,
}

/// Subcommands of `anonymous`.
#[derive(Subcommand)]
enum AnonymousCommand {
    /// Set the anonymous permission of a bucket or folder, replacing the previous one.
    Set {
        /// Permission to grant.
        #[arg(ignore_case = true)]
        permission: Permission,
        /// ALIAS/BUCKET, or ALIAS/BUCKET/FOLDER.
        path: String,
    },
    /// Set the policy of a bucket.
    SetJson {
        /// JSON policy file.
        file: PathBuf,
        /// ALIAS/BUCKET.
        path: String,
    },
    /// Show the anonymous permission of a bucket or folder.
    Get {
        /// ALIAS/BUCKET, or ALIAS/BUCKET/FOLDER.
        path: String,
    },
    /// Print the policy of a bucket.
    GetJson {
        /// ALIAS/BUCKET.
        path: String,
    },
    /// List a bucket's anonymous permissions by prefix.
    #[command(visible_alias = "ls")]
    List {
        /// ALIAS/BUCKET.
        path: String,
    },
    /// Print the URLs of objects that anonymous users can download.
    Links {
        /// ALIAS/BUCKET, or ALIAS/BUCKET/FOLDER.
        path: String,
    },
}

/// The access granted to anonymous users.
#[derive(Debug, Clone, Copy, PartialEq, Eq, ValueEnum)]
pub(crate) enum Permission {
    /// No anonymous access.
    #[value(alias = "none")]
    Private,
    /// List and download objects.
    #[value(alias = "readonly")]
    Download,
    /// Upload and delete objects.
    #[value(alias = "writeonly")]
    Upload,
    /// List, download, upload and delete objects.
    #[value(alias = "readwrite")]
    Public,
}

impl Permission {
    fn name(self) -> &'static str {
        match self {
            Self::Private => "private",
            Self::Download => "download",
            Self::Upload => "upload",
            Self::Public => "public",
        }
    }

    fn allows_read(self) -> bool {
        matches!(self, Self::Download | Self::Public)
    }

    fn allows_write(self) -> bool {
        matches!(self, Self::Upload | Self::Public)
    }
}

impl AnonymousArgs {
    pub(crate) async fn run(self, session: &Session) -> Result<(), Error> {
        match (self.recursive, self.command) {
            (false, command) => command.run(session, Depth::Shallow).await,
            (true, command @ AnonymousCommand::Links { .. }) => {
                command.run(session, Depth::Recursive).await
            }
            (true, _) => Err(Error::Usage(
                "--recursive only applies to `links`".to_owned(),
            )),
        }
    }
}

impl AnonymousCommand {
    async fn run(self, session: &Session, depth: Depth) -> Result<(), Error> {
        let (Self::Set { path, .. }
        | Self::SetJson { path, .. }
        | Self::Get { path }
        | Self::GetJson { path }
        | Self::List { path }
        | Self::Links { path }) = &self;
        let (client, target) = session.resolve_bucket(path)?;
        let report = |operation: &str, permission: &str, line: String| {
            let record =
                json!({ "operation": operation, "bucket": path, "permission": permission });
            session
                .output
                .print(record, format!("Access permission for `{path}` is {line}"))
        };
        match &self {
            Self::Set { permission, .. } => {
                let policy = with_permission(
                    get_policy(&client, &target.bucket).await?,
                    &target,
                    *permission,
                );
                put_policy(&client, &target.bucket, &policy).await?;
                check_not_overridden(&policy, &target, *permission)?;
                // Report the resulting state, since subfolders may still be public.
                let name = permission_name(&policy, &target);
                warn_about_acls(session, path, *permission).await;
                report("set", name, format!("set to `{name}`"))
            }
            Self::SetJson { file, .. } => {
                let policy = read_policy(file)?;
                put_policy(&client, &target.bucket, &policy).await?;
                report(
                    "set-json",
                    "custom",
                    format!("set from `{}`", file.display()),
                )
            }
            Self::Get { .. } | Self::GetJson { .. } => {
                let policy = get_policy(&client, &target.bucket).await?;
                let name = permission_name(&policy, &target);
                let (operation, line) = match self {
                    Self::Get { .. } => {
                        warn_about_acls(session, path, granted_permission(&policy, &target)).await;
                        ("get", format!("Access permission for `{path}` is `{name}`"))
                    }
                    _ => ("get-json", format!("{policy:#}")),
                };
                let record = json!({ "operation": operation, "bucket": path, "permission": name, "anonymous": policy });
                session.output.print(record, line)
            }
            Self::List { .. } => list(
                session,
                &get_policy(&client, &target.bucket).await?,
                &target,
            ),
            Self::Links { .. } => print_public_urls(session, &client, &target, depth).await,
        }
    }
}

/// Fails if the rule of a shorter prefix still grants what `permission` withholds from `target`.
fn check_not_overridden(
    policy: &Value,
    target: &RemotePath,
    permission: Permission,
) -> Result<(), Error> {
    for key in public_prefixes(policy, &target.bucket) {
        let parent = RemotePath {
            key,
            ..target.clone()
        };
        let granted = granted_permission(policy, &parent);
        let grants_more = granted.allows_read() && !permission.allows_read()
            || granted.allows_write() && !permission.allows_write();
        if grants_more && target.key.starts_with(&parent.key) {
            return Err(Error::Usage(format!(
                "`{target}` stays public, because `{parent}` is set to `{}`: set that to \
                 `private`, and then open the prefixes that need it",
                granted.name()
            )));
        }
    }
    Ok(())
}

/// Warns if ACLs can allow the downloads that the policy's `permission` does not.
async fn warn_about_acls(session: &Session, path: &str, permission: Permission) {
    if !permission.allows_read() && has_acls(session, path).await {
        session.warn(
            "The bucket has ACLs enabled, which can keep objects public. To disable them, run \
             `ownership set ALIAS/BUCKET BucketOwnerEnforced`.",
        );
    }
}

fn list(session: &Session, policy: &Value, target: &RemotePath) -> Result<(), Error> {
    for key in public_prefixes(policy, &target.bucket) {
        let name = format!("{}/{key}*", target.bucket);
        let permission = rule_name(permission_name(
            policy,
            &RemotePath {
                key,
                ..target.clone()
            },
        ));
        let record = json!({ "resource": name, "allow": permission });
        session
            .output
            .print(record, format!("{name} => {permission}"))?;
    }
    Ok(())
}

/// Returns the name of the anonymous permission, or `custom` if none is granted but the policy has
/// other statements.
pub(crate) fn permission_name(policy: &Value, target: &RemotePath) -> &'static str {
    match granted_permission(policy, target) {
        Permission::Private if policy["Statement"] != json!([]) => "custom",
        permission => permission.name(),
    }
}

/// Converts a permission name to the one that `mc` uses in listings.
pub(crate) fn rule_name(summary: &str) -> &str {
    match summary {
        "private" => "none",
        "download" => "readonly",
        "upload" => "writeonly",
        "public" => "readwrite",
        other => other,
    }
}

async fn print_public_urls(
    session: &Session,
    client: &S3Client,
    target: &RemotePath,
    depth: Depth,
) -> Result<(), Error> {
    let policy = get_policy(client, &target.bucket).await?;
    let public = public_prefixes(&policy, &target.bucket)
        .into_iter()
        .map(|key| RemotePath {
            key,
            ..target.clone()
        });
    let public: Vec<RemotePath> = public
        .filter(|folder| granted_permission(&policy, folder).allows_read())
        .collect();
    let mut list = session.list(&Location::Remote(target.clone()), depth)?;
    while let Some(entry) = list.next().await? {
        let key = target.join(&entry.name).key;
        if public.iter().any(|folder| key.starts_with(&folder.key)) {
            let url = client.object_url(&target.bucket, &key);
            session.output.print(json!({ "url": url }), &url)?;
        }
    }
    Ok(())
}

/// Fetches the bucket policy, or returns an empty policy if there is none.
pub(crate) async fn get_policy(client: &S3Client, bucket: &str) -> Result<Value, Error> {
    let request = ApiRequest::new(Method::GET, bucket, "").query("policy", "");
    match client.send(&request).await {
        Ok(response) => serde_json::from_slice(&response.body)
            .map_err(|_| Error::InvalidResponse(bucket.to_owned())),
        Err(error) if error.code() == "NoSuchBucketPolicy" => {
            Ok(json!({ "Version": "2012-10-17", "Statement": [] }))
        }
        Err(error) => Err(error.into()),
    }
}

async fn put_policy(client: &S3Client, bucket: &str, policy: &Value) -> Result<(), Error> {
    let empty = policy["Statement"].as_array().is_some_and(Vec::is_empty);
    let method = if empty { Method::DELETE } else { Method::PUT };
    let mut request = ApiRequest::new(method, bucket, "").query("policy", "");
    if !empty {
        request = request.body(policy.to_string()).with_content_md5();
    }
    Ok(client.send(&request).await.map(drop)?)
}

/// Returns the ARN that matches all objects under `target`.
fn objects_arn(target: &RemotePath) -> String {
    format!("arn:aws:s3:::{}/{}*", target.bucket, target.key)
}

/// Returns the items of a policy element, in which a single value stands for a list of one.
fn as_list(value: &Value) -> &[Value] {
    match value {
        Value::Null => &[],
        Value::Array(values) => values,
        value => std::slice::from_ref(value),
    }
}

/// Returns whether `value` is `expected` or a list of only that element.
fn is_only(value: &Value, expected: &str) -> bool {
    matches!(as_list(value), [only] if only == expected)
}

/// Returns whether `value` is `expected` or a list that contains it.
fn contains_value(value: &Value, expected: &str) -> bool {
    as_list(value).iter().any(|item| item == expected)
}

/// Removes `unwanted` from the list at the JSON pointer `path`, unless that would empty the list.
fn remove_from_list(statement: &mut Value, path: &str, unwanted: &str) {
    if let Some(Value::Array(values)) = statement.pointer_mut(path)
        && values.iter().any(|value| value != unwanted)
    {
        values.retain(|value| value != unwanted);
    }
}

fn is_public_allow(statement: &Value) -> bool {
    let principal = &statement["Principal"];
    statement["Effect"] == "Allow" && (principal == "*" || is_only(&principal["AWS"], "*"))
}

/// Replaces the anonymous permission for `target`, leaving the rest of the policy unchanged.
fn with_permission(mut policy: Value, target: &RemotePath, permission: Permission) -> Value {
    let objects = objects_arn(target);
    let bucket = format!("arn:aws:s3:::{}", target.bucket);
    let condition = match target.key.as_str() {
        "" => Value::Null,
        prefix => json!({ "StringEquals": { "s3:prefix": [prefix] } }),
    };
    let is_replaced = |statement: &Value| {
        let matches_bucket =
            is_only(&statement["Resource"], &bucket) && statement["Condition"] == condition;
        let resources = &statement["Resource"];
        let matches_objects = contains_value(resources, &objects)
            && as_list(resources)
                .iter()
                .all(|arn| *arn == objects || *arn == bucket);
        is_public_allow(statement) && (matches_bucket || matches_objects)
    };
    let mut statements = as_list(&policy["Statement"]).to_vec();
    statements.retain(|statement| !is_replaced(statement));
    // `mc` merges the statements of folders that have the same permission.
    for statement in statements.iter_mut().filter(|item| is_public_allow(item)) {
        remove_from_list(statement, "/Resource", &objects);
        remove_from_list(statement, "/Condition/StringEquals/s3:prefix", &target.key);
    }
    let access = AnonymousAccess {
        read: permission.allows_read(),
        write: permission.allows_write(),
    };
    statements.extend(access.statements(&target.bucket, &target.key));
    policy["Statement"] = statements.into();
    policy
}

/// Returns the anonymous permission granted by statements that name exactly this prefix.
fn granted_permission(policy: &Value, target: &RemotePath) -> Permission {
    let objects = objects_arn(target);
    let statements = as_list(&policy["Statement"]).iter();
    let applies = |statement: &&Value| {
        is_public_allow(statement) && contains_value(&statement["Resource"], &objects)
    };
    let mut reads = false;
    let mut writes = false;
    for statement in statements.filter(applies) {
        let allows = |expected| {
            contains_value(&statement["Action"], expected)
                || contains_value(&statement["Action"], "s3:*")
        };
        reads |= allows("s3:GetObject");
        writes |= allows("s3:PutObject");
    }
    match (reads, writes) {
        (true, true) => Permission::Public,
        (true, false) => Permission::Download,
        (false, true) => Permission::Upload,
        (false, false) => Permission::Private,
    }
}

/// Returns the key prefixes that anonymous `Allow` statements refer to.
fn public_prefixes(policy: &Value, bucket: &str) -> Vec<String> {
    let statements = as_list(&policy["Statement"]).iter();
    let resources = statements
        .filter(|statement| is_public_allow(statement))
        .flat_map(|statement| as_list(&statement["Resource"]));
    let arn_prefix = format!("arn:aws:s3:::{bucket}/");
    let folder = |resource: &Value| {
        Some(
            resource
                .as_str()?
                .strip_prefix(&arn_prefix)?
                .strip_suffix('*')?
                .to_owned(),
        )
    };
    resources.filter_map(folder).collect()
}

#[cfg(test)]
mod tests {
    use super::*;

    fn remote(key: &str) -> RemotePath {
        RemotePath {
            alias: "a".to_owned(),
            bucket: "b".to_owned(),
            key: key.to_owned(),
        }
    }

    #[test]
    fn setting_permission_preserves_unrelated_statements() {
        let other = json!({ "Effect": "Deny", "Principal": "*", "Action": "s3:*", "Resource": "arn:aws:s3:::b/secret/*" });
        let mut policy = json!({ "Version": "2012-10-17", "Statement": [other] });
        for expected in [Permission::Public, Permission::Upload, Permission::Download] {
            policy = with_permission(policy, &remote(""), expected);
            assert_eq!(granted_permission(&policy, &remote("")), expected);
            assert_eq!(policy["Statement"].as_array().unwrap().len(), 3);
        }
        policy = with_permission(policy, &remote("in/"), Permission::Upload);
        assert_eq!(
            (
                granted_permission(&policy, &remote("")),
                granted_permission(&policy, &remote("in/"))
            ),
            (Permission::Download, Permission::Upload)
        );
        assert_eq!(public_prefixes(&policy, "b"), ["", "in/"]);
        for prefix in ["", "in/"] {
            policy = with_permission(policy, &remote(prefix), Permission::Private);
            assert_eq!(
                granted_permission(&policy, &remote(prefix)),
                Permission::Private
            );
        }
        assert_eq!(policy["Statement"], json!([other]));
    }

    #[test]
    fn single_statement_is_treated_as_list() {
        let statement = |effect: &str| json!({ "Effect": effect, "Principal": "*", "Action": "s3:*", "Resource": "arn:aws:s3:::b/in/*" });
        let deny = json!({ "Statement": statement("Deny") });
        let updated = with_permission(deny, &remote(""), Permission::Download);
        assert_eq!(updated["Statement"][0], statement("Deny"));
        let allow = json!({ "Statement": statement("Allow") });
        assert_eq!(permission_name(&allow, &remote("in/")), "public");
        assert_eq!(public_prefixes(&allow, "b"), ["in/"]);
    }
}
