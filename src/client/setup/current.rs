//! Reads the part of a deployment's state that a setup file concerns.

use std::collections::BTreeMap;

use admin_types::iam::{SecretKeyCandidate, UserInfo};
use admin_types::routes::{
    CheckSecretKeys, ExportSettings, GetGroup, GetQuota, ListGroups, ListPolicies, ListTagQuotas,
    ListUsers, ValidateSettings,
};
use admin_types::tenants::TagQuota;
use auth::SecretKey;
use bucket_settings::SettingKind;
use http::Method;
use s3_client::{ApiRequest, ApiResponse, Error, S3Client, child_text};
use s3_types::{ErrorCode, TagTarget, parse_tagging, parse_versioning};
use serde_json::{Value, json};
use settings::table::limits::BLOCK_PUBLIC_ACCESS;
use settings::{Settings, format_line, parse_names};

use crate::file::{BucketSpec, Names, SettingValues, Setup};

/// Users per request of `check-secret-keys`, which keeps it below the size limit of a body.
const CHECK_BATCH_LEN: usize = 200;

/// The state of a deployment. If the file names any user, group or policy, this has all of them,
/// because a change of one affects others.
#[derive(Default)]
pub(crate) struct Current {
    /// The access key that signs the requests.
    pub(crate) caller: String,
    pub(crate) buckets: BTreeMap<String, Bucket>,
    pub(crate) tag_quotas: BTreeMap<String, TagQuota>,
    pub(crate) policies: BTreeMap<String, Value>,
    pub(crate) users: BTreeMap<String, User>,
    pub(crate) groups: BTreeMap<String, Group>,
    /// The settings of the file that are not in place.
    pub(crate) changed_settings: SettingValues,
}

/// A bucket. Fields that the file omits are not read, and have their defaults.
#[derive(Default)]
pub(crate) struct Bucket {
    pub(crate) versioning: bool,
    pub(crate) has_versioning_exclusions: bool,
    pub(crate) object_lock: bool,
    pub(crate) policy: Value,
    pub(crate) quota: u64,
    /// Sorted by key.
    pub(crate) tags: Vec<(String, String)>,
}

#[derive(Clone, Default)]
pub(crate) struct User {
    pub(crate) enabled: bool,
    pub(crate) secret_key: SecretKeyState,
    pub(crate) policies: Names,
    pub(crate) groups: Names,
}

/// How a user's secret key compares with the one in the file.
#[derive(Clone, Copy, Default, PartialEq, Eq)]
pub(crate) enum SecretKeyState {
    /// They are equal, or the file has none.
    #[default]
    InPlace,
    Placeholder,
    Different,
}

#[derive(Clone)]
pub(crate) struct Group {
    pub(crate) enabled: bool,
    pub(crate) policies: Names,
}

/// Returns the secret key that locks a new user out until their `Deny` statements apply.
///
/// Only the caller can derive it. Unlike a disabled user, it shows the next run that the creation
/// was interrupted.
pub(crate) fn placeholder(client: &S3Client, secret_key: &SecretKey) -> Result<String, Error> {
    let caller = client.require_secret()?.reveal();
    let key = blake3::derive_key("sarsen setup file placeholder", caller.as_bytes());
    Ok(blake3::keyed_hash(&key, secret_key.reveal().as_bytes()).to_string())
}

/// Reads the state, and has the server validate the file's credentials and settings.
pub(crate) async fn read(client: &S3Client, setup: &Setup) -> Result<Current, crate::Error> {
    let mut current = Current {
        caller: client.access_key().to_owned(),
        ..Current::default()
    };
    for (name, spec) in &setup.buckets {
        let bucket = read_bucket(client, name, spec)
            .await
            .map_err(|error| setup.request_error(&format!("read bucket `{name}`"), &error))?;
        current
            .buckets
            .extend(bucket.map(|bucket| (name.clone(), bucket)));
    }
    if !setup.tag_quotas.is_empty() {
        let all = client.call(ListTagQuotas).await;
        let all = all.map_err(|error| setup.request_error("list the tag quotas", &error))?;
        current.tag_quotas = all.into_iter().map(|it| (it.tag, it.quota)).collect();
    }
    if !(setup.users.is_empty() && setup.groups.is_empty() && setup.policies.is_empty()) {
        read_identities(client, &mut current)
            .await
            .map_err(|error| setup.request_error("list users, groups and policies", &error))?;
    }
    compare_secret_keys(client, setup, &mut current.users, false)
        .await
        .map_err(|error| setup.request_error("check the users' credentials", &error))?;
    if !setup.settings.is_empty() {
        current.changed_settings = changed_settings(client, &setup.settings)
            .await
            .map_err(|error| setup.request_error("check the settings", &error))?;
    }
    Ok(current)
}

/// Reads the state that revocations need, and leaves out each part that cannot be read.
pub(crate) async fn read_what_is_readable(client: &S3Client, setup: &Setup) -> Current {
    let mut current = Current {
        caller: client.access_key().to_owned(),
        ..Current::default()
    };
    for (name, spec) in setup
        .buckets
        .iter()
        .filter(|(_, spec)| spec.policy.is_some())
    {
        if let Ok(Some(bucket)) = read_bucket(client, name, spec).await {
            current.buckets.insert(name.clone(), bucket);
        }
    }
    // The users come first, and are kept if the rest fails.
    let _ = read_identities(client, &mut current).await;
    let _ = compare_secret_keys(client, setup, &mut current.users, true).await;
    let mut block = setup.settings.clone();
    block.retain(|(_, key), value| {
        **key == BLOCK_PUBLIC_ACCESS.key && BLOCK_PUBLIC_ACCESS.parse(value) == Some(true)
    });
    if !block.is_empty() {
        current.changed_settings = changed_settings(client, &block).await.unwrap_or_default();
    }
    current
}

/// Gets a setting of a bucket, or `None` if it is not set.
async fn get_setting(
    client: &S3Client,
    bucket: &str,
    kind: SettingKind,
) -> Result<Option<ApiResponse>, Error> {
    let row = kind.row();
    let absent = row.absent.unwrap_or(ErrorCode::NoSuchBucket);
    let request = ApiRequest::new(Method::GET, bucket, "").query(row.name, "");
    match client.send(&request).await {
        Err(error) if error.code() == absent.as_str() => Ok(None),
        response => response.map(Some),
    }
}

pub(crate) async fn has_object_lock(client: &S3Client, bucket: &str) -> Result<bool, Error> {
    match get_setting(client, bucket, SettingKind::ObjectLock).await? {
        Some(response) => response.parse_xml("ObjectLockConfiguration").map(|_| true),
        None => Ok(false),
    }
}

async fn read_bucket(
    client: &S3Client,
    name: &str,
    spec: &BucketSpec,
) -> Result<Option<Bucket>, Error> {
    let invalid = || Error::InvalidResponse(name.to_owned());
    let Some(response) = get_setting(client, name, SettingKind::Versioning).await? else {
        return Ok(None);
    };
    let mut bucket = Bucket::default();
    if child_text(&response.parse_xml("VersioningConfiguration")?, "Status") == "Enabled" {
        let (_, exclusions) = parse_versioning(&response.body).map_err(|_| invalid())?;
        bucket.versioning = true;
        bucket.has_versioning_exclusions = exclusions != Default::default();
    }
    if spec.object_lock.is_some() {
        bucket.object_lock = has_object_lock(client, name).await?;
    }
    if spec.policy.is_some()
        && let Some(response) = get_setting(client, name, SettingKind::Policy).await?
    {
        bucket.policy = serde_json::from_slice(&response.body).map_err(|_| invalid())?;
    }
    if spec.tags.is_some()
        && let Some(response) = get_setting(client, name, SettingKind::Tags).await?
    {
        let tags = parse_tagging(&response.body, TagTarget::Bucket).map_err(|_| invalid())?;
        bucket.tags = tags.pairs().to_vec();
        bucket.tags.sort();
    }
    if spec.quota.is_some() {
        let request = GetQuota {
            bucket: name.to_owned(),
            with_usage: false,
        };
        let quota = client.call(request).await?;
        bucket.quota = quota.size_limit().unwrap_or(0);
    }
    Ok(Some(bucket))
}

async fn read_identities(client: &S3Client, current: &mut Current) -> Result<(), Error> {
    let users: Option<BTreeMap<String, UserInfo>> =
        client.call(ListUsers::default()).read_as().await?;
    for (name, info) in users.ok_or_else(|| Error::InvalidResponse("list-users".to_owned()))? {
        let user = User {
            enabled: info.status == "enabled",
            secret_key: SecretKeyState::InPlace,
            policies: parse_names(&info.policy_name),
            groups: info.member_of.into_iter().collect(),
        };
        current.users.insert(name, user);
    }
    for name in client.call(ListGroups).await? {
        let group = name.clone();
        let info = client.call(GetGroup { group }).await?;
        let group = Group {
            enabled: info.status == "enabled",
            policies: parse_names(&info.policy),
        };
        current.groups.insert(name, group);
    }
    current.policies = client.call(ListPolicies::default()).read_as().await?;
    Ok(())
}

async fn compare_secret_keys(
    client: &S3Client,
    setup: &Setup,
    users: &mut BTreeMap<String, User>,
    only_existing: bool,
) -> Result<(), Error> {
    let mut pairs = Vec::new();
    for (name, spec) in &setup.users {
        if let Some(key) = &spec.secret_key
            && (!only_existing || users.contains_key(name))
        {
            let keys = [key.reveal().to_owned(), placeholder(client, key)?];
            pairs.push(keys.map(|secret_key| SecretKeyCandidate {
                access_key: name.clone(),
                secret_key,
            }));
        }
    }
    for batch in pairs.chunks(CHECK_BATCH_LEN) {
        let candidates = json!(batch.as_flattened()).to_string();
        let matches = client.call_raw(CheckSecretKeys, candidates.into()).await?;
        if matches.len() != 2 * batch.len() {
            return Err(Error::InvalidResponse("check-secret-keys".to_owned()));
        }
        for ([candidate, _], matches) in batch.iter().zip(matches.chunks(2)) {
            if let Some(user) = users.get_mut(&candidate.access_key) {
                user.secret_key = match matches {
                    [true, _] => SecretKeyState::InPlace,
                    [_, true] => SecretKeyState::Placeholder,
                    _ => SecretKeyState::Different,
                };
            }
        }
    }
    Ok(())
}

/// Returns the `values` that differ from the stored ones, after the server has validated them.
pub(crate) async fn changed_settings(
    client: &S3Client,
    values: &SettingValues,
) -> Result<SettingValues, Error> {
    let stored = Settings::from_stored(&client.call(ExportSettings).await?);
    let mut changed = values.clone();
    changed.retain(|(section, key), value| {
        let stored = stored.section(section).and_then(|values| values.get(key));
        stored.map_or(key.default, String::as_str) != value.as_str()
    });
    if !changed.is_empty() {
        client
            .call_with(ValidateSettings, &format_settings(&changed))
            .await?;
    }
    Ok(changed)
}

pub(crate) fn format_settings(values: &SettingValues) -> String {
    let lines = values.iter().map(|((section, key), value)| {
        format_line(section, [(key.name, value.as_str())].into_iter()) + "\n"
    });
    lines.collect()
}
