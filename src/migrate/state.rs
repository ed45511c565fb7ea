//! The record, stored on the target, of the settings that earlier passes wrote.
//!
//! It distinguishes a change on the source, which a pass copies, from a change on the target, which
//! it keeps. Without it, everything on the target counts as the target's own.

use std::collections::{BTreeMap, BTreeSet};

use auth::decrypt_payload;
use http::Method;
use s3_client::{ApiRequest, Error, S3Client, encrypt_request};
use serde::{Deserialize, Serialize};
use sha2::{Digest, Sha256};

use crate::context::Context;
use crate::report::FindingKind;

/// The bucket on the target that has one record per source, named after its deployment ID.
pub const STATE_BUCKET: &str = "sarsen-migration";

/// The stored JSON document. It is encrypted with the secret key of the target's alias, so that
/// users with access to all buckets can neither read nor forge it.
#[derive(Default, Clone, PartialEq, Eq, Serialize, Deserialize)]
struct Record {
    /// The buckets whose imported versions all come from this source.
    buckets: BTreeSet<String>,
    /// By setting, the digests of the values that a pass left or was about to write.
    settings: BTreeMap<String, BTreeSet<String>>,
}

/// The record, and its last stored value.
#[derive(Default)]
pub(crate) struct State {
    current: Record,
    stored: Record,
    /// Whether earlier passes ran, but their record is gone or unreadable. None is stored then.
    pub(crate) is_lost: bool,
}

impl State {
    /// Returns whether `client` has been the target of a migration from `source_id`.
    pub(crate) async fn exists(client: &S3Client, source_id: &str) -> Result<bool, Error> {
        let request = ApiRequest::new(Method::HEAD, STATE_BUCKET, source_id);
        match client.send(&request).await {
            Err(error) if error.is_not_found() => Ok(false),
            result => result.map(|_| true),
        }
    }

    pub(crate) async fn load(context: &Context) -> Result<Self, Error> {
        let request = ApiRequest::new(Method::GET, STATE_BUCKET, &context.source_id);
        let response = match context.target.send(&request).await {
            Err(error) if error.is_not_found() => return Ok(Self::default()),
            response => response?,
        };
        let json = decrypt_payload(context.target.require_secret()?, &response.body);
        let Some(stored) = json.and_then(|it| serde_json::from_slice::<Record>(&it).ok()) else {
            let message = "the record of earlier passes was written with another secret key, so \
                           this pass treats what they copied as the target's own data";
            let kind = FindingKind::Warning;
            context.reporter.report(kind, STATE_BUCKET, message);
            return Ok(Self {
                is_lost: true,
                ..Self::default()
            });
        };
        let current = stored.clone();
        Ok(Self {
            current,
            stored,
            is_lost: false,
        })
    }

    /// Stores the record if it has changed.
    pub(crate) async fn save(&mut self, context: &Context) -> Result<(), Error> {
        if self.is_lost || self.current == self.stored {
            return Ok(());
        }
        let json = serde_json::json!(self.current).to_string();
        let body = encrypt_request(context.target.require_secret()?, json.as_bytes())?;
        create_bucket(&context.target, STATE_BUCKET).await?;
        let request = ApiRequest::new(Method::PUT, STATE_BUCKET, &context.source_id);
        context.target.send(&request.body(body)).await?;
        self.stored.clone_from(&self.current);
        Ok(())
    }

    /// Returns whether no record was found.
    pub(crate) fn is_empty(&self) -> bool {
        self.stored == Record::default()
    }

    pub(crate) fn owns_bucket(&self, name: &str) -> bool {
        self.current.buckets.contains(name)
    }

    pub(crate) fn add_bucket(&mut self, name: &str) {
        self.current.buckets.insert(name.to_owned());
    }

    /// Returns whether a pass has written or confirmed the setting.
    pub(crate) fn knows(&self, setting: &str) -> bool {
        self.current.settings.contains_key(setting)
    }

    /// Returns whether the target's value of a setting is as a pass left it.
    pub(crate) fn is_untouched(&self, setting: &str, value: Option<&str>) -> bool {
        match self.current.settings.get(setting) {
            Some(digests) => digests.contains(&digest(value)),
            None => value.is_none(),
        }
    }

    /// Records that a setting is about to change. After a crash, it can have either value.
    pub(crate) fn begin_change(&mut self, setting: String, from: Option<&str>, to: Option<&str>) {
        let digests = [digest(from), digest(to)].into();
        self.current.settings.insert(setting, digests);
    }

    /// Records that a setting has the intended value.
    pub(crate) fn confirm(&mut self, setting: String, value: Option<&str>) {
        match value {
            Some(_) => self
                .current
                .settings
                .insert(setting, [digest(value)].into()),
            None => self.current.settings.remove(&setting),
        };
    }
}

fn digest(value: Option<&str>) -> String {
    value.map_or_else(String::new, |value| {
        hex::encode(&Sha256::digest(value)[..16])
    })
}

/// Creates a bucket unless it exists.
pub(crate) async fn create_bucket(client: &S3Client, name: &str) -> Result<(), Error> {
    match client.send(&ApiRequest::new(Method::PUT, name, "")).await {
        Err(error) if error.code() == "BucketAlreadyOwnedByYou" => Ok(()),
        result => result.map(drop),
    }
}
