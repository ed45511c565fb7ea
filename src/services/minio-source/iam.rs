//! Converts the files in `.minio.sys/config/iam` to the archive of `export-iam`.

mod credentials;

use std::collections::{BTreeMap, BTreeSet};
use std::io::{self, Cursor, Write};

use admin_types::iam_archive::{ExportedServiceAccount, GroupEntry, MappingEntry, archive_path};
use auth::{BUILT_IN, SecretKey, Statements, deny_all_policy};
use futures_util::{StreamExt, stream};
use s3_types::{ErrorCode, S3Error};
use serde::Deserialize;
use serde::de::DeserializeOwned;
use serde_json::{Value, json};
use zip::ZipWriter;
use zip::write::SimpleFileOptions;

use crate::error::{Error, Obstacle, UNKNOWN_FORMAT};
use crate::response::{Reply, ok};
use crate::source::Source;

const DIRECTORY: &str = "config/iam/";
/// How many files are read concurrently.
const CONCURRENT_READS: usize = 16;
/// The policy that denies everything in place of a lost list of attached policies.
const LOST_POLICIES: &str = "lost-policies";
/// The group of all users, and its policy, which deny what the groups with lost members did.
const LOST_GROUPS: &str = "lost-groups";

/// The role of a file.
#[derive(Clone, Copy, PartialEq, Eq)]
enum Kind {
    Policy,
    User,
    Group,
    ServiceAccount,
    /// The policies of a user or group, and the file of the archive that has them.
    Mapping(&'static str),
    /// Temporary credentials, which MinIO does not export.
    Session,
    Format,
    Unknown,
    /// An unreadable entry that may be a directory with any of the others.
    Directory,
}

const USER_MAPPINGS: &str = "user_mappings";
const GROUP_MAPPINGS: &str = "group_mappings";
const EXTERNAL_MAPPINGS: &str = "stsuser_mappings";

/// The start and the end of each kind's path. Between them is a name, which may have slashes.
const PATHS: [(&str, &str, Kind); 9] = [
    ("policies/", "/policy.json", Kind::Policy),
    ("users/", "/identity.json", Kind::User),
    ("groups/", "/members.json", Kind::Group),
    ("service-accounts/", "/identity.json", Kind::ServiceAccount),
    ("policydb/users/", ".json", Kind::Mapping(USER_MAPPINGS)),
    ("policydb/groups/", ".json", Kind::Mapping(GROUP_MAPPINGS)),
    (
        "policydb/sts-users/",
        ".json",
        Kind::Mapping(EXTERNAL_MAPPINGS),
    ),
    ("sts/", "", Kind::Session),
    ("format.json", "", Kind::Format),
];

fn classify(path: &str) -> (Kind, &str) {
    let matching = |(start, end, kind): (&str, &str, Kind)| {
        Some((kind, path.strip_prefix(start)?.strip_suffix(end)?))
    };
    let found = PATHS.into_iter().find_map(matching);
    found.unwrap_or((Kind::Unknown, path))
}

/// The identities of a deployment, with a substitute for each file that is an obstacle.
#[derive(Default)]
pub(crate) struct Identities {
    policies: BTreeMap<String, Value>,
    users: BTreeMap<String, Value>,
    groups: BTreeMap<String, GroupEntry>,
    service_accounts: BTreeMap<String, ExportedServiceAccount>,
    /// By file of the archive, and name.
    mappings: BTreeMap<&'static str, BTreeMap<String, MappingEntry>>,
    lost_groups: BTreeSet<String>,
    has_lost_directory: bool,
    pub(crate) obstacles: Vec<Obstacle>,
}

/// The field that the files of users, groups and mappings have in common.
#[derive(Deserialize)]
struct Versioned {
    version: u32,
}

impl Identities {
    fn new() -> Self {
        // MinIO stores a built-in policy only if it was replaced.
        let policies = BUILT_IN.map(|(name, text)| (name.to_owned(), to_value(text)));
        Self {
            policies: policies.into(),
            ..Self::default()
        }
    }

    /// Adds a file, or the reason why it is unreadable. `path` is relative to [`DIRECTORY`].
    fn add(&mut self, path: &str, file: Result<&[u8], String>, root_password: &SecretKey) {
        let (kind, name) = match (classify(path), &file) {
            ((Kind::Unknown, name), Err(_)) => (Kind::Directory, name),
            (known, _) => known,
        };
        if let Err(cause) = file.and_then(|file| self.parse(kind, name, file, root_password)) {
            let effect = self.substitute(kind, name);
            self.obstacles.push(Obstacle::new(
                format_args!("identity file {path}"),
                format_args!("{cause}. If you accept that, {effect}"),
            ));
        }
    }

    fn parse(
        &mut self,
        kind: Kind,
        name: &str,
        file: &[u8],
        root_password: &SecretKey,
    ) -> Result<(), String> {
        let key = name.to_owned();
        if kind != Kind::Policy && from_json::<Versioned>(file)?.version > 1 {
            return Err(UNKNOWN_FORMAT.to_owned());
        }
        match kind {
            Kind::Policy => drop(self.policies.insert(key, parse_policy(file)?)),
            Kind::User => {
                let user = credentials::parse_user(name, file)?;
                self.users.extend(user.map(|user| (key, user)));
            }
            Kind::ServiceAccount => {
                let account = credentials::parse_service_account(name, file, root_password)?;
                self.service_accounts
                    .extend(account.map(|account| (key, account)));
            }
            Kind::Group => {
                let group: GroupEntry = from_json(file)?;
                if !matches!(group.status.as_str(), "enabled" | "disabled") {
                    return Err(UNKNOWN_FORMAT.to_owned());
                }
                self.groups.insert(key, group);
            }
            Kind::Mapping(list) => {
                self.attach(list, name, &from_json::<MappingEntry>(file)?.policy)
            }
            Kind::Session | Kind::Format => {}
            Kind::Unknown | Kind::Directory => return Err(UNKNOWN_FORMAT.to_owned()),
        }
        Ok(())
    }

    /// Replaces a lost file with something that grants no more, and describes the effect.
    fn substitute(&mut self, kind: Kind, name: &str) -> String {
        let deny_all = to_value(&deny_all_policy());
        match kind {
            Kind::Policy => {
                self.policies.insert(name.to_owned(), deny_all);
                "the policy denies everything until you replace it".to_owned()
            }
            Kind::Mapping(list) => {
                self.policies.insert(LOST_POLICIES.to_owned(), deny_all);
                self.attach(list, name, LOST_POLICIES);
                format!("the policy `{LOST_POLICIES}` denies everything until you detach it")
            }
            Kind::Group => {
                self.lost_groups.insert(name.to_owned());
                format!(
                    "the group is lost, and what it denied is denied to all users until you remove \
                     the group `{LOST_GROUPS}`"
                )
            }
            Kind::Directory => {
                self.has_lost_directory = true;
                "no policy is attached to any user or group".to_owned()
            }
            _ => "it is not imported".to_owned(),
        }
    }

    fn attach(&mut self, list: &'static str, name: &str, policies: &str) {
        let mapping = MappingEntry {
            policy: policies.to_owned(),
            ..MappingEntry::default()
        };
        let mappings = self.mappings.entry(list).or_default();
        mappings.insert(name.to_owned(), mapping);
    }

    /// Applies the Deny statements of the lost groups to all users, since any may have been a member.
    fn replace_lost_groups(&mut self) {
        let mut denials = Statements::default();
        let mappings = self.mappings.entry(GROUP_MAPPINGS).or_default();
        for mapping in self
            .lost_groups
            .iter()
            .filter_map(|name| mappings.remove(name))
        {
            let names = mapping.policy.split(',');
            for policy in names.filter_map(|name| self.policies.get(name.trim())) {
                denials.extend(Statements::of(&policy.to_string()).denials());
            }
        }
        if let Some(document) = denials.to_document() {
            let group = GroupEntry {
                status: "enabled".to_owned(),
                members: Some(self.users.keys().cloned().collect()),
                ..GroupEntry::default()
            };
            self.groups.insert(LOST_GROUPS.to_owned(), group);
            self.policies
                .insert(LOST_GROUPS.to_owned(), to_value(&document));
            self.attach(GROUP_MAPPINGS, LOST_GROUPS, LOST_GROUPS);
        }
    }

    fn to_archive(&self) -> io::Result<Vec<u8>> {
        let files = [
            ("policies", json!(self.policies)),
            ("users", json!(self.users)),
            ("groups", json!(self.groups)),
            ("svcaccts", json!(self.service_accounts)),
        ];
        let mappings = self.mappings.iter().map(|(name, all)| (*name, json!(all)));
        let mut archive = ZipWriter::new(Cursor::new(Vec::new()));
        for (name, entries) in files.into_iter().chain(mappings) {
            archive.start_file(archive_path(name), SimpleFileOptions::default())?;
            archive.write_all(entries.to_string().as_bytes())?;
        }
        Ok(archive.finish()?.into_inner())
    }
}

fn from_json<T: DeserializeOwned>(file: &[u8]) -> Result<T, String> {
    serde_json::from_slice(file).map_err(|_| UNKNOWN_FORMAT.to_owned())
}

/// Parses a policy that this program has rendered.
fn to_value(document: &str) -> Value {
    serde_json::from_str(document).unwrap_or_default()
}

/// Old releases stored the document without the envelope that has its times.
fn parse_policy(file: &[u8]) -> Result<Value, String> {
    let mut policy: Value = from_json(file)?;
    if policy["Version"] == 1 {
        policy = policy["Policy"].take();
    }
    match policy.get("Statement") {
        Some(_) => Ok(policy),
        None => Err(UNKNOWN_FORMAT.to_owned()),
    }
}

impl Source {
    pub(crate) async fn export_iam(&self) -> Result<Reply, S3Error> {
        let identities = self.identities().await?;
        self.require_accepted(&identities.obstacles)?;
        let failed = |error: io::Error| S3Error::new(ErrorCode::InternalError, error.to_string());
        Ok(ok(identities.to_archive().map_err(failed)?))
    }

    pub(crate) async fn identities(&self) -> Result<&Identities, Error> {
        let cell = &self.0.identities;
        cell.get_or_try_init(|| self.read_identities()).await
    }

    async fn read_identities(&self) -> Result<Identities, Error> {
        let mut paths = Vec::new();
        let mut walk = self.0.deployment.walk(".minio.sys", DIRECTORY, "");
        while let Some(object) = walk.next().await? {
            let path = object.key.strip_prefix(DIRECTORY).unwrap_or(&object.key);
            if classify(path).0 != Kind::Session {
                paths.push((path.to_owned(), object.obstacle));
            }
        }
        let read = |(path, obstacle): (String, Option<minio_drives::Obstacle>)| async move {
            let file = match obstacle {
                Some(cause) => Err(cause.to_string()),
                None => self.read_system_file(&format!("{DIRECTORY}{path}")).await?,
            };
            let is_gone = || "it is listed, but cannot be found".to_owned();
            Ok::<_, Error>((path, file.and_then(|file| file.ok_or_else(is_gone))))
        };
        let mut files = stream::iter(paths).map(read).buffered(CONCURRENT_READS);
        let mut identities = Identities::new();
        while let Some((path, file)) = files.next().await.transpose()? {
            let file = file.as_deref().map_err(String::clone);
            identities.add(&path, file, &self.0.options.root_password);
        }
        identities.replace_lost_groups();
        if identities.has_lost_directory {
            identities.mappings.clear();
        }
        Ok(identities)
    }
}
