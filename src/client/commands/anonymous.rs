//! `anonymous`: what anybody may do with a bucket, without any key.

use std::fs;
use std::path::PathBuf;

use clap::{Args, Subcommand, ValueEnum};
use http::Method;
use serde_json::{Value, json};

use crate::admin::items;
use crate::ask::Ask;
use crate::error::Error;
use crate::list::Depth;
use crate::place::{Place, Remote};
use crate::server::Server;
use crate::session::Session;

/// Says what anybody may do.
#[derive(Args)]
pub(crate) struct Anonymous {
    #[command(subcommand)]
    word: Word,
    /// For `links`: also of what is in folders.
    #[arg(short, long, global = true)]
    recursive: bool,
}

/// What is done about it.
#[derive(Subcommand)]
enum Word {
    /// Let anybody do this with a bucket or folder, and nothing else.
    Set {
        /// What.
        permission: Permission,
        /// ALIAS/BUCKET, or ALIAS/BUCKET/FOLDER.
        path: String,
    },
    /// Set the policy of a bucket.
    SetJson {
        /// A file.
        file: PathBuf,
        /// ALIAS/BUCKET.
        path: String,
    },
    /// Say what anybody may do.
    Get {
        /// ALIAS/BUCKET, or ALIAS/BUCKET/FOLDER.
        path: String,
    },
    /// Print the policy of a bucket.
    GetJson {
        /// ALIAS/BUCKET.
        path: String,
    },
    /// Say of which folders of a bucket anybody may do what.
    #[command(visible_alias = "ls")]
    List {
        /// ALIAS/BUCKET.
        path: String,
    },
    /// Print the URL of each object, for anybody who may fetch it.
    Links {
        /// ALIAS/BUCKET, or ALIAS/BUCKET/FOLDER.
        path: String,
    },
}

/// What anybody may do.
#[derive(Debug, Clone, Copy, PartialEq, Eq, ValueEnum)]
pub(crate) enum Permission {
    /// Nothing.
    #[value(alias = "none")]
    Private,
    /// List and fetch.
    #[value(alias = "readonly")]
    Download,
    /// Make objects.
    #[value(alias = "writeonly")]
    Upload,
    /// All of it.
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

    fn reads(self) -> bool {
        matches!(self, Self::Download | Self::Public)
    }

    fn writes(self) -> bool {
        matches!(self, Self::Upload | Self::Public)
    }
}

impl Anonymous {
    pub(crate) async fn run(self, session: &Session) -> Result<(), Error> {
        match (self.recursive, self.word) {
            (false, word) => word.run(session, Depth::Folder).await,
            (true, word @ Word::Links { .. }) => word.run(session, Depth::Everything).await,
            (true, _) => Err(Error::Usage("--recursive is for `links`".to_owned())),
        }
    }
}

impl Word {
    async fn run(self, session: &Session, depth: Depth) -> Result<(), Error> {
        let (Self::Set { path, .. }
        | Self::SetJson { path, .. }
        | Self::Get { path }
        | Self::GetJson { path }
        | Self::List { path }
        | Self::Links { path }) = &self;
        let (server, at) = session.in_bucket(path)?;
        let told = |operation: &str, permission: &str, line: String| {
            let record =
                json!({ "operation": operation, "bucket": path, "permission": permission });
            session
                .say
                .tell(record, format!("Access permission for `{path}` is {line}"))
        };
        match &self {
            Self::Set { permission, .. } => {
                let policy = with(policy(&server, &at.bucket).await?, &at, *permission);
                put(&server, &at.bucket, &policy).await?;
                // Folders below it may be open still.
                let name = summary(&policy, &at);
                told("set", name, format!("set to `{name}`"))
            }
            Self::SetJson { file, .. } => {
                let text = fs::read_to_string(file).map_err(Error::file(file))?;
                let policy = serde_json::from_str(&text).map_err(|error| {
                    Error::Usage(format!("`{}` is no policy: {error}", file.display()))
                })?;
                put(&server, &at.bucket, &policy).await?;
                told(
                    "set-json",
                    "custom",
                    format!("set from `{}`", file.display()),
                )
            }
            Self::Get { .. } | Self::GetJson { .. } => {
                let policy = policy(&server, &at.bucket).await?;
                let name = summary(&policy, &at);
                let (operation, line) = match self {
                    Self::Get { .. } => {
                        ("get", format!("Access permission for `{path}` is `{name}`"))
                    }
                    _ => ("get-json", format!("{policy:#}")),
                };
                let record = json!({ "operation": operation, "bucket": path, "permission": name, "anonymous": policy });
                session.say.tell(record, line)
            }
            Self::List { .. } => list(session, &policy(&server, &at.bucket).await?, &at),
            Self::Links { .. } => links(session, &server, &at, depth).await,
        }
    }
}

fn list(session: &Session, policy: &Value, at: &Remote) -> Result<(), Error> {
    for key in folders(policy, &at.bucket) {
        let name = format!("{}/{key}*", at.bucket);
        let permission = rule(summary(policy, &Remote { key, ..at.clone() }));
        let record = json!({ "resource": name, "allow": permission });
        session
            .say
            .tell(record, format!("{name} => {permission}"))?;
    }
    Ok(())
}

/// What anybody may do, in one word.
pub(crate) fn summary(policy: &Value, at: &Remote) -> &'static str {
    match permission(policy, at) {
        Permission::Private if policy["Statement"] != json!([]) => "custom",
        permission => permission.name(),
    }
}

/// What `mc` calls that in lists.
pub(crate) fn rule(summary: &str) -> &str {
    match summary {
        "private" => "none",
        "download" => "readonly",
        "upload" => "writeonly",
        "public" => "readwrite",
        other => other,
    }
}

async fn links(session: &Session, server: &Server, at: &Remote, depth: Depth) -> Result<(), Error> {
    let policy = policy(server, &at.bucket).await?;
    let open = folders(&policy, &at.bucket)
        .into_iter()
        .map(|key| Remote { key, ..at.clone() });
    let open: Vec<Remote> = open
        .filter(|folder| permission(&policy, folder).reads())
        .collect();
    let mut list = session.list(&Place::Remote(at.clone()), depth)?;
    while let Some(found) = list.next().await? {
        let key = at.join(&found.name).key;
        if open.iter().any(|folder| key.starts_with(&folder.key)) {
            let url = server.url_of(&at.bucket, &key);
            session.say.tell(json!({ "url": url }), &url)?;
        }
    }
    Ok(())
}

/// The policy of a bucket; one without statements if it has none.
pub(crate) async fn policy(server: &Server, bucket: &str) -> Result<Value, Error> {
    let ask = Ask::new(Method::GET, bucket, "").query("policy", "");
    match server.ask(&ask).await {
        Ok(reply) => {
            serde_json::from_slice(&reply.body).map_err(|_| Error::Unclear(bucket.to_owned()))
        }
        Err(error) if error.code() == "NoSuchBucketPolicy" => {
            Ok(json!({ "Version": "2012-10-17", "Statement": [] }))
        }
        Err(error) => Err(error),
    }
}

async fn put(server: &Server, bucket: &str, policy: &Value) -> Result<(), Error> {
    let empty = policy["Statement"].as_array().is_some_and(Vec::is_empty);
    let method = if empty { Method::DELETE } else { Method::PUT };
    let mut ask = Ask::new(method, bucket, "").query("policy", "");
    if !empty {
        ask = ask.body(policy.to_string()).summed();
    }
    server.ask(&ask).await.map(drop)
}

/// The name that policies have for all objects whose keys begin so.
fn objects(of: &Remote) -> String {
    format!("arn:aws:s3:::{}/{}*", of.bucket, of.key)
}

/// One value, or a list of one.
fn is_only(value: &Value, wanted: &str) -> bool {
    match value {
        Value::Array(values) => values.len() == 1 && values[0] == wanted,
        value => value == wanted,
    }
}

/// One value, or a list that has it.
fn has(value: &Value, wanted: &str) -> bool {
    value == wanted || items(value).any(|one| one == wanted)
}

/// Takes a value out of a list that has others, too.
fn leave_out(statement: &mut Value, path: &str, unwanted: &str) {
    if let Some(Value::Array(values)) = statement.pointer_mut(path)
        && values.iter().any(|value| value != unwanted)
    {
        values.retain(|value| value != unwanted);
    }
}

fn is_for_anybody(statement: &Value) -> bool {
    let principal = &statement["Principal"];
    statement["Effect"] == "Allow" && (principal == "*" || is_only(&principal["AWS"], "*"))
}

/// The policy with this permission for these objects, and all else as it was.
fn with(mut policy: Value, of: &Remote, permission: Permission) -> Value {
    let (objects, bucket) = (objects(of), format!("arn:aws:s3:::{}", of.bucket));
    let condition = match of.key.as_str() {
        "" => Value::Null,
        prefix => json!({ "StringEquals": { "s3:prefix": [prefix] } }),
    };
    let ours = |statement: &Value| {
        let of_bucket =
            is_only(&statement["Resource"], &bucket) && statement["Condition"] == condition;
        is_for_anybody(statement) && (of_bucket || is_only(&statement["Resource"], &objects))
    };
    let mut statements: Vec<Value> = policy["Statement"].as_array().cloned().unwrap_or_default();
    statements.retain(|statement| !ours(statement));
    // `mc` joins the statements of folders that have the same permission.
    for statement in statements.iter_mut().filter(|one| is_for_anybody(one)) {
        leave_out(statement, "/Resource", &objects);
        leave_out(statement, "/Condition/StringEquals/s3:prefix", &of.key);
    }
    let allow = |actions: Vec<&str>, resource: &str| json!({ "Effect": "Allow", "Principal": { "AWS": ["*"] }, "Action": actions, "Resource": [resource] });
    let chosen = |always: &[&'static str],
                  reading: &[&'static str],
                  writing: &[&'static str]|
     -> Vec<&'static str> {
        let reading = if permission.reads() { reading } else { &[] };
        let writing = if permission.writes() { writing } else { &[] };
        [always, reading, writing].concat()
    };
    if permission != Permission::Private {
        if condition.is_null() {
            let actions = chosen(
                &["s3:GetBucketLocation"],
                &["s3:ListBucket"],
                &["s3:ListBucketMultipartUploads"],
            );
            statements.push(allow(actions, &bucket));
        } else if permission.reads() {
            // Other servers refuse this condition for the other two.
            let mut listing = allow(vec!["s3:ListBucket"], &bucket);
            listing["Condition"] = condition.clone();
            statements.push(listing);
        }
        let writing = [
            "s3:PutObject",
            "s3:DeleteObject",
            "s3:AbortMultipartUpload",
            "s3:ListMultipartUploadParts",
        ];
        statements.push(allow(chosen(&[], &["s3:GetObject"], &writing), &objects));
    }
    policy["Statement"] = statements.into();
    policy
}

/// What anybody may do with these objects, by the statements about them alone.
fn permission(policy: &Value, of: &Remote) -> Permission {
    let objects = objects(of);
    let statements = policy["Statement"].as_array().into_iter().flatten();
    let about =
        |statement: &&Value| is_for_anybody(statement) && has(&statement["Resource"], &objects);
    let (mut reads, mut writes) = (false, false);
    for statement in statements.filter(about) {
        let allows =
            |wanted| has(&statement["Action"], wanted) || has(&statement["Action"], "s3:*");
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

/// The beginnings of keys about which there are statements for anybody.
fn folders(policy: &Value, bucket: &str) -> Vec<String> {
    let statements = policy["Statement"].as_array().into_iter().flatten();
    let resources = statements
        .filter(|statement| is_for_anybody(statement))
        .flat_map(|statement| match &statement["Resource"] {
            Value::Array(resources) => resources.clone(),
            resource => vec![resource.clone()],
        });
    let start = format!("arn:aws:s3:::{bucket}/");
    let folder = |resource: Value| {
        Some(
            resource
                .as_str()?
                .strip_prefix(&start)?
                .strip_suffix('*')?
                .to_owned(),
        )
    };
    resources.filter_map(folder).collect()
}

#[cfg(test)]
mod tests {
    use super::*;

    fn at(key: &str) -> Remote {
        Remote {
            alias: "a".to_owned(),
            bucket: "b".to_owned(),
            key: key.to_owned(),
        }
    }

    #[test]
    fn a_permission_replaces_its_like_and_leaves_the_rest() {
        let other = json!({ "Effect": "Deny", "Principal": "*", "Action": "s3:*", "Resource": "arn:aws:s3:::b/secret/*" });
        let mut policy = json!({ "Version": "2012-10-17", "Statement": [other] });
        for wanted in [Permission::Public, Permission::Upload, Permission::Download] {
            policy = with(policy, &at(""), wanted);
            assert_eq!(permission(&policy, &at("")), wanted);
            assert_eq!(policy["Statement"].as_array().unwrap().len(), 3);
        }
        policy = with(policy, &at("in/"), Permission::Upload);
        assert_eq!(
            (
                permission(&policy, &at("")),
                permission(&policy, &at("in/"))
            ),
            (Permission::Download, Permission::Upload)
        );
        assert_eq!(folders(&policy, "b"), ["", "in/"]);
        for place in ["", "in/"] {
            policy = with(policy, &at(place), Permission::Private);
            assert_eq!(permission(&policy, &at(place)), Permission::Private);
        }
        assert_eq!(policy["Statement"], json!([other]));
    }
}
