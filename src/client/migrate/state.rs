//! The record, stored on the target, of what earlier passes wrote.
//!
//! It distinguishes a change on the source, which a pass copies, from a change on the target, which
//! it keeps. Without it, everything on the target counts as the target's own.

use std::collections::{BTreeMap, BTreeSet};

use auth::{SecretKey, decrypt_payload};
use http::Method;
use s3_client::{ApiRequest, Error, ListKind, ListQuery, S3Client, encrypt_request, set_header};
use serde::{Deserialize, Serialize};
use sha2::{Digest, Sha256};

use crate::context::{Context, Mode, OwnData};
use crate::history::History;
use crate::report::FindingKind;

/// The bucket on the target that has one record per source, named after its deployment ID.
pub const STATE_BUCKET: &str = admin_types::buckets::MIGRATION_BUCKET;

/// The stored JSON document. It is encrypted with the secret key of the target's alias, so that
/// users with access to all buckets can neither read nor forge it.
#[derive(Default, Clone, PartialEq, Eq, Serialize, Deserialize)]
#[serde(default)]
struct Record {
    /// The buckets whose imported versions all come from this source.
    buckets: BTreeSet<String>,
    /// By setting, the digests of the values that a pass left or was about to write.
    settings: BTreeMap<String, BTreeSet<String>>,
    /// By setting, the digests of the source's value, if a pass has translated it.
    originals: BTreeMap<String, BTreeSet<String>>,
    /// Whether a pass has added the actions that MinIO implied.
    adds_implied_actions: bool,
    histories: BTreeMap<String, History>,
    /// See [`SiteInfo::identify_drives`](crate::site::SiteInfo::identify_drives).
    source_drives: BTreeSet<String>,
    /// How often the direction has changed. Of the two deployments' records, the higher one counts.
    reversals: u64,
    /// Whether a move has replaced a record that was lost.
    is_partial: bool,
}

impl Record {
    /// Returns the record for the opposite direction.
    fn reverse(mut self) -> Self {
        for name in &self.buckets {
            self.histories.entry(name.clone()).or_default();
        }
        for (setting, digests) in &mut self.originals {
            let copy = self
                .settings
                .insert(setting.clone(), std::mem::take(digests));
            *digests = copy.unwrap_or_else(|| [digest(None)].into());
        }
        let histories = self
            .histories
            .into_iter()
            .map(|(name, history)| (name, history.reverse()));
        Self {
            histories: histories.collect(),
            source_drives: BTreeSet::new(),
            reversals: self.reversals + 1,
            ..self
        }
    }
}

/// Returns the ETag of a record, and its content unless another secret key has encrypted it.
async fn fetch(
    client: &S3Client,
    source_id: &str,
    previous_secret: Option<&SecretKey>,
) -> Result<Option<(String, Option<Record>)>, Error> {
    let response = match client
        .send(&ApiRequest::new(Method::GET, STATE_BUCKET, source_id))
        .await
    {
        Err(error) if error.is_not_found() => return Ok(None),
        response => response?,
    };
    let json = decrypt_payload(client.require_secret()?, &response.body)
        .or_else(|| decrypt_payload(previous_secret?, &response.body));
    Ok(Some((
        response.header("etag").to_owned(),
        json.and_then(|json| serde_json::from_slice(&json).ok()),
    )))
}

/// Returns the buckets that a final pass has migrated from the deployment `source_id`.
///
/// Returns `None` if the record is missing or encrypted with another secret key.
///
/// # Errors
///
/// Fails if the request to `target` fails.
pub async fn sealed_buckets(
    target: &S3Client,
    source_id: &str,
) -> Result<Option<BTreeSet<String>>, Error> {
    let (_, record) = fetch(target, source_id, None).await?.unwrap_or_default();
    Ok(record.map(|record| {
        let histories = record.histories.into_iter();
        let sealed = histories.filter(|(_, history)| history.seal.is_some());
        sealed.map(|(name, _)| name).collect()
    }))
}

fn store_request(client: &S3Client, source_id: &str, record: &Record) -> Result<ApiRequest, Error> {
    let json = serde_json::json!(record).to_string();
    let body = encrypt_request(client.require_secret()?, json.as_bytes())?;
    Ok(ApiRequest::new(Method::PUT, STATE_BUCKET, source_id).body(body))
}

/// Records for all other sources that `buckets` are about to receive versions from this one. Their
/// passes would otherwise take those for versions that they have copied and since deleted.
pub(crate) async fn disown_in_other_records(
    context: &Context,
    buckets: &BTreeSet<String>,
) -> Result<(), Error> {
    let (client, previous) = (&context.target, context.options.previous_secret.as_ref());
    let mut next = (!buckets.is_empty()).then(|| ListQuery::new(ListKind::Objects, ""));
    while let Some(query) = next {
        let page = match client.list_page(STATE_BUCKET, &query).await {
            Err(error) if error.is_not_found() => break,
            page => page?,
        };
        for entry in &page.entries {
            let id = &entry.version.key;
            if *id != context.source_id
                && let Some((etag, Some(mut record))) = fetch(client, id, previous).await?
                && !record.buckets.is_disjoint(buckets)
            {
                record.buckets.retain(|name| !buckets.contains(name));
                let mut request = store_request(client, id, &record)?;
                set_header(&mut request.headers, "if-match", &etag)?;
                client.send(&request).await?;
            }
        }
        next = page.next;
    }
    Ok(())
}

impl Context {
    /// Fails if another pass has written the record since this one did.
    pub(crate) async fn check_record_unchanged(&self) -> Result<(), Error> {
        let stored = self
            .target
            .key(STATE_BUCKET, &self.source_id)
            .head(None)
            .await?;
        if stored
            .as_ref()
            .map_or("", |response| response.header("etag"))
            != *self.record_etag.lock()
        {
            return Err(Error::Config(
                "another pass has changed the record of the migration. Run one at a time"
                    .to_owned(),
            ));
        }
        Ok(())
    }
}

/// The record, and its last stored value. The default value is never stored.
#[derive(Default)]
pub(crate) struct State {
    current: Record,
    stored: Option<Record>,
    /// Whether earlier passes ran, but their record is gone or unreadable. Only a move stores one then.
    pub(crate) is_lost: bool,
}

impl State {
    /// Reads the record, or derives it from a finished migration in the other direction.
    ///
    /// # Errors
    ///
    /// [`Error::Config`] if the options could delete unrelated data, or the arguments seem swapped.
    pub(crate) async fn load(context: &Context) -> Result<Self, Error> {
        let old = context.source.name();
        let new = context.target.name();
        let options = &context.options;
        let previous = options.previous_secret.as_ref();
        let (own, opposite) = tokio::try_join!(
            fetch(&context.target, &context.source_id, previous),
            fetch(&context.source, &context.target_id, previous)
        )?;
        let (etag, stored) = own.unwrap_or_default();
        let is_unreadable = matches!(opposite, Some((_, None)));
        let current = match opposite.map(|(_, record)| record.unwrap_or_default()) {
            Some(opposite)
                if stored
                    .as_ref()
                    .is_some_and(|own| own.reversals >= opposite.reversals) =>
            {
                stored.clone()
            }
            Some(opposite)
                if opposite
                    .histories
                    .values()
                    .any(|history| !history.suspended.is_empty()) =>
            {
                return Err(Error::Config(format!(
                    "a move from `{new}` was interrupted. Finish it, or end it with \
                     `migrate {new} {old} --bucket NAME`"
                )));
            }
            Some(opposite)
                if opposite
                    .histories
                    .values()
                    .any(|history| history.seal.is_some()) =>
            {
                Some(opposite.reverse())
            }
            Some(_) if is_unreadable && options.own_data != OwnData::Keep => {
                return Err(Error::Config(format!(
                    "the record of the migration from `{new}` to `{old}` is encrypted with another \
                     secret key, as after a rotation of the root password of `{old}`. Add \
                     --previous-secret-key and enter the earlier one, or add --merge"
                )));
            }
            Some(_) if options.own_data != OwnData::Keep => {
                return Err(Error::Config(format!(
                    "no final pass from `{new}` to `{old}` is on record, so the arguments seem to be \
                     swapped. To copy back nevertheless, add --merge"
                )));
            }
            _ => stored.clone(),
        };
        let is_unknown = current.as_ref().is_none_or(|record| record.is_partial);
        if is_unknown
            && options.own_data == OwnData::Overwrite
            && !options.is_forced
            && options.mode != Mode::Check
        {
            return Err(Error::Config(format!(
                "`{new}` has no record of a migration from `{old}`, so --overwrite could delete \
                 unrelated data. Preview it with --check, then add --force"
            )));
        }
        let is_lost = is_unknown && !etag.is_empty();
        if is_lost {
            let message = "the record of earlier passes was written with another secret key, so \
                           this pass treats what they copied as the target's own data. To read it, \
                           add --previous-secret-key";
            context
                .reporter
                .report(FindingKind::Warning, STATE_BUCKET, message);
        }
        let current = current.unwrap_or_default();
        *context.record_etag.lock() = etag;
        context
            .source_drives
            .lock()
            .await
            .known
            .clone_from(&current.source_drives);
        Ok(Self {
            current,
            stored: Some(stored.unwrap_or_default()),
            is_lost,
        })
    }

    /// Stores the record if it has changed.
    pub(crate) async fn save(&mut self, context: &Context) -> Result<(), Error> {
        if self.is_lost && !context.options.moves && !self.current.is_partial {
            return Ok(());
        }
        self.current.is_partial = self.is_lost;
        self.current
            .source_drives
            .clone_from(&context.source_drives.lock().await.known);
        if self
            .stored
            .as_ref()
            .is_none_or(|stored| *stored == self.current)
        {
            return Ok(());
        }
        let request = store_request(&context.target, &context.source_id, &self.current)?;
        create_bucket(&context.target, STATE_BUCKET, false).await?;
        context.check_record_unchanged().await?;
        let response = context.target.send(&request).await?;
        *context.record_etag.lock() = response.header("etag").to_owned();
        self.stored = Some(self.current.clone());
        Ok(())
    }

    /// Returns whether the record is kept on the target. That of a standby site is not.
    pub(crate) fn is_stored(&self) -> bool {
        self.stored.is_some()
    }

    /// Returns whether no record was found.
    pub(crate) fn is_empty(&self) -> bool {
        self.current == Record::default()
    }

    pub(crate) fn history(&self, bucket: &str) -> History {
        self.current
            .histories
            .get(bucket)
            .cloned()
            .unwrap_or_default()
    }

    pub(crate) fn history_mut(&mut self, bucket: &str) -> &mut History {
        self.current.histories.entry(bucket.to_owned()).or_default()
    }

    pub(crate) fn has_moved(&self) -> bool {
        self.current
            .histories
            .values()
            .any(|history| history.moved_ms.is_some())
    }

    /// Returns whether the target was the source of an earlier migration.
    pub(crate) fn is_reversed(&self) -> bool {
        self.current.reversals > 0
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

    /// Records that a pass may leave a setting with this value too.
    pub(crate) fn allow(&mut self, setting: String, value: Option<&str>) {
        let digests = self.current.settings.entry(setting).or_default();
        digests.insert(digest(value));
    }

    /// Records that a setting has the intended value.
    pub(crate) fn confirm(&mut self, setting: String, value: Option<&str>) {
        self.current.originals.remove(&setting);
        match value {
            Some(_) => self
                .current
                .settings
                .insert(setting, [digest(value)].into()),
            None => self.current.settings.remove(&setting),
        };
    }

    /// Records that the confirmed value of a setting is the translation of the source's `value`.
    pub(crate) fn set_original(&mut self, setting: String, value: Option<&str>) {
        self.current
            .originals
            .insert(setting, [digest(value)].into());
    }

    /// Returns whether the confirmed value of a setting stands for this value of the source.
    pub(crate) fn is_original(&self, setting: &str, value: Option<&str>) -> bool {
        let digests = self.current.originals.get(setting);
        digests.is_some_and(|digests| digests.contains(&digest(value)))
    }

    /// Returns whether an earlier pass has added the actions that MinIO implied.
    pub(crate) fn adds_implied_actions(&self) -> bool {
        self.current.adds_implied_actions
    }

    /// Makes later passes add the actions that MinIO implied.
    pub(crate) fn keep_implied_actions(&mut self) {
        self.current.adds_implied_actions = true;
    }
}

fn digest(value: Option<&str>) -> String {
    value.map_or_else(String::new, |value| {
        hex::encode(&Sha256::digest(value)[..16])
    })
}

/// Creates a bucket unless it exists.
pub(crate) async fn create_bucket(
    client: &S3Client,
    name: &str,
    with_lock: bool,
) -> Result<(), Error> {
    let mut request = ApiRequest::new(Method::PUT, name, "");
    if with_lock {
        request = request.header(
            "x-amz-bucket-object-lock-enabled",
            http::HeaderValue::from_static("true"),
        );
    }
    match client.send(&request).await {
        Err(error) if error.code() == "BucketAlreadyOwnedByYou" => Ok(()),
        result => result.map(drop),
    }
}
