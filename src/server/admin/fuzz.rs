//! Fuzz targets for the private parsers of the admin API; see `cluster-tests/fuzz`.

use admin_types::access_keys::{AddServiceAccountRequest, UpdateServiceAccountRequest};
use admin_types::heal::HealOptions;
use admin_types::iam::{
    AddUserRequest, PolicyAttachmentRequest, RotateRootRequest, UpdateGroupRequest,
};
use admin_types::iam_archive::{GroupEntry, ImportedServiceAccount, MappingEntry};
use cluster_state::Credential;
use serde::de::DeserializeOwned;
use settings::Settings;

use crate::archive;
use crate::iam::{service_accounts, users};
pub use crate::kms::batch::fuzz::batch_job;
use crate::request::from_json;
use crate::router::table;

/// Parses `METHOD path?query`, where the path follows the API version.
pub fn admin_request(input: &[u8]) -> Option<()> {
    let (method, target) = str::from_utf8(input).ok()?.split_once(' ')?;
    let (path, query) = target.split_once('?').unwrap_or((target, ""));
    table::parse(method, path, query).ok().map(drop)
}

fn parse_json<T: DeserializeOwned>(document: &[u8]) -> Option<()> {
    from_json::<T>(document).ok().map(drop)
}

/// Parses a decrypted JSON payload. The first byte selects its type.
pub fn admin_json(input: &[u8]) -> Option<()> {
    let (kind, document) = input.split_first()?;
    let credential = |secret_key| Credential {
        access_key: "user".to_owned(),
        secret_key,
    };
    match kind {
        b'u' => {
            let user: AddUserRequest = from_json(document).ok()?;
            users::check_credential(&credential(user.secret_key)).ok()
        }
        b'k' => {
            let attributes = from_json(document).ok()?;
            let mut key = service_accounts::new_account(credential(String::new()), None);
            service_accounts::apply_attributes(attributes, &mut key, 0).ok()
        }
        b'q' => bucket_settings::parse_quota(document).ok().map(drop),
        b'n' => parse_json::<AddServiceAccountRequest>(document),
        b'c' => parse_json::<UpdateServiceAccountRequest>(document),
        b'g' => parse_json::<UpdateGroupRequest>(document),
        b'h' => parse_json::<HealOptions>(document),
        b'p' => parse_json::<PolicyAttachmentRequest>(document),
        b'r' => parse_json::<RotateRootRequest>(document),
        b'G' => parse_json::<GroupEntry>(document),
        b'K' => parse_json::<ImportedServiceAccount>(document),
        b'M' => parse_json::<MappingEntry>(document),
        _ => None,
    }
}

/// Unpacks the zip archive of an IAM or bucket import.
pub fn admin_archive(input: &[u8]) -> Option<()> {
    let files = archive::unpack(input).ok()?;
    assert!(files.values().map(Vec::len).sum::<usize>() <= 64 << 20);
    Some(())
}

/// Parses settings, and checks that the text stored in the cluster state yields them again.
pub fn admin_settings(input: &[u8]) -> Option<()> {
    let text = str::from_utf8(input).ok()?;
    let _ = Settings::default().reset(text);
    let settings = Settings::import(text).ok()?;
    let stored = Settings::from_stored(&settings.to_string());
    assert_eq!(stored.to_env(), settings.to_env());
    settings.to_redacted_string();
    Some(())
}
