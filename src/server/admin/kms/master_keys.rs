//! Master key management: MinIO's `/minio/kms/v1` API, the admin routes that older clients use
//! instead, and key rotation.

use admin_types::info::KeySourceStatus;
use admin_types::kms::{
    KmsMetrics, KmsRoute, KmsStatus, KmsVersion, MasterKeyInfo, MasterKeyStatus,
};
use admin_types::routes;
use auth::{Action, Resource, wildcard_match};
use cluster_state::{Command, KeysChange};
use iam::map_kms_error;
use kms::{BUILT_IN, Error, Keyring, NAME_LEN_MAX};
use s3_types::{ErrorCode, S3Error};

use crate::context::AdminContext;
use crate::handler::Handler;
use crate::handler::access::{Access, Caller};

/// The routes that `GET apis` lists.
const ROUTES: &str = "GET status, GET metrics, GET apis, GET version, POST key/create, POST key/rotate, GET key/list, GET key/status";

impl Handler for routes::GetKmsStatus {
    async fn handle(self, ctx: &AdminContext) -> Result<KmsStatus, S3Error> {
        Ok(status(&ctx.keyring).await)
    }
}

impl Handler for routes::GetKmsStatusAsAdmin {
    async fn handle(self, ctx: &AdminContext) -> Result<KmsStatus, S3Error> {
        Ok(status(&ctx.keyring).await)
    }
}

impl Handler for routes::GetKmsMetrics {
    async fn handle(self, ctx: &AdminContext) -> Result<KmsMetrics, S3Error> {
        let health = ctx.keyring.health();
        Ok(KmsMetrics {
            succeeded: health.succeeded,
            rejected: health.rejected,
            failed: health.failed,
        })
    }
}

impl Handler for routes::ListKmsRoutes {
    async fn handle(self, _: &AdminContext) -> Result<Vec<KmsRoute>, S3Error> {
        let routes = ROUTES.split(", ").filter_map(|route| route.split_once(' '));
        let route = |(method, path)| KmsRoute {
            method,
            path: format!("/v1/{path}"),
        };
        Ok(routes.map(route).collect())
    }
}

impl Handler for routes::GetKmsVersion {
    async fn handle(self, _: &AdminContext) -> Result<KmsVersion, S3Error> {
        Ok(KmsVersion {
            version: release::VERSION,
        })
    }
}

impl Handler for routes::CreateMasterKey {
    fn refine(&self, caller: &Caller<'_>, access: &mut Access) {
        access.resource = key_resource(self.key.as_deref(), caller);
    }

    async fn handle(self, ctx: &AdminContext) -> Result<(), S3Error> {
        create(self.key.as_deref(), ctx).await
    }
}

impl Handler for routes::CreateMasterKeyAsAdmin {
    fn refine(&self, caller: &Caller<'_>, access: &mut Access) {
        access.resource = key_resource(self.key.as_deref(), caller);
    }

    async fn handle(self, ctx: &AdminContext) -> Result<(), S3Error> {
        create(self.key.as_deref(), ctx).await
    }
}

impl Handler for routes::ProbeMasterKey {
    fn refine(&self, caller: &Caller<'_>, access: &mut Access) {
        access.resource = key_resource(self.key.as_deref(), caller);
    }

    async fn handle(self, ctx: &AdminContext) -> Result<MasterKeyStatus, S3Error> {
        Ok(probe(self.key.as_deref(), &ctx.keyring).await)
    }
}

impl Handler for routes::ProbeMasterKeyAsAdmin {
    fn refine(&self, caller: &Caller<'_>, access: &mut Access) {
        access.resource = key_resource(self.key.as_deref(), caller);
    }

    async fn handle(self, ctx: &AdminContext) -> Result<MasterKeyStatus, S3Error> {
        Ok(probe(self.key.as_deref(), &ctx.keyring).await)
    }
}

impl Handler for routes::RotateMasterKey {
    fn refine(&self, caller: &Caller<'_>, access: &mut Access) {
        access.resource = key_resource(self.key.as_deref(), caller);
    }

    async fn handle(self, ctx: &AdminContext) -> Result<(), S3Error> {
        let source = ctx.keyring.source();
        let key = self.key.as_deref().unwrap_or(source.default_key());
        // The permit covers the name as given, so authorize the canonical name too.
        let canonical = source.canonical_name(key).await.map_err(map_kms_error)?;
        ctx.requester
            .authorize(&ctx.state, Action::RotateKey, Resource::Key(canonical))?;
        source.rotate(key).await.map_err(map_kms_error)?;
        start_key_generation(ctx, key).await
    }
}

fn key_resource(name: Option<&str>, caller: &Caller<'_>) -> Resource {
    Resource::Key(name.unwrap_or(caller.default_master_key).to_owned())
}

/// Creates the named key, or the default one.
async fn create(name: Option<&str>, ctx: &AdminContext) -> Result<(), S3Error> {
    let source = ctx.keyring.source();
    let key = name.unwrap_or(source.default_key());
    let is_plain = |c: char| c.is_ascii_alphanumeric() || "-_.".contains(c);
    if name.is_some() && (key.len() > NAME_LEN_MAX || !key.chars().all(is_plain)) {
        let reason = "A key name must consist of at most 255 letters, digits, dots, dashes \
             and underscores.";
        return Err(S3Error::new(ErrorCode::XMinioAdminInvalidArgument, reason));
    }
    if ctx.is_primary_site() && source.kind() != BUILT_IN {
        return provide_for_primary(key, ctx).await;
    }
    source.create(key).await.map_err(map_kms_error)?;
    // Nodes may still cache a destroyed key of the same name.
    start_key_generation(ctx, key).await
}

/// Tests the named key, or the default one.
async fn probe(name: Option<&str>, keyring: &Keyring) -> MasterKeyStatus {
    let key = name.unwrap_or(keyring.source().default_key());
    let mut report = MasterKeyStatus {
        key_id: Some(key.to_owned()),
        ..MasterKeyStatus::default()
    };
    match keyring.probe(key).await {
        Ok(()) => {}
        Err(error @ Error::WrongKey(_)) => report.decryption_error = Some(error.to_string()),
        Err(error) => report.encryption_error = Some(error.to_string()),
    }
    report
}

/// Creates a key on a standby's key server, unless the standby has or once had it. A new key with
/// the name of a deleted one can prevent its restore.
async fn provide_for_primary(key: &str, ctx: &AdminContext) -> Result<(), S3Error> {
    let source = ctx.keyring.source();
    let is_recorded = ctx.state.keys.rotated.contains_key(key);
    let is_default = key == source.default_key();
    match ctx.keyring.probe(key).await {
        Err(Error::NoSuchKey(_)) if is_recorded || is_default => {
            let reason = "The standby's key server no longer has this key, which objects may need. \
                          Restore it, or run `admin kms key create` on the standby.";
            return Err(S3Error::new(ErrorCode::XMinioAdminInvalidArgument, reason));
        }
        Err(Error::NoSuchKey(_)) => source.create(key).await.map_err(map_kms_error)?,
        result => result.map_err(map_kms_error)?,
    }
    if !is_recorded && !is_default {
        ctx.propose(Command::Keys(KeysChange::Rotated(key.to_owned())))
            .await?;
    }
    Ok(())
}

/// Returns the last known KMS status for server info, without contacting the key server.
pub(crate) fn cached_kms_status(keyring: &Keyring) -> KeySourceStatus {
    let source = keyring.source();
    let last_error = keyring.health().last_error;
    let advice = "Keys are protected by the cluster secret, which each node keeps in its state \
         directory unless SARSEN_CLUSTER_SECRET is set. A key server is safer.";
    KeySourceStatus {
        status: state_label(last_error.as_ref()).to_owned(),
        endpoint: source.endpoints().join(","),
        source: Some(source.kind().to_owned()),
        default_key: source.default_key().to_owned(),
        error: last_error.map(|error| error.to_string()),
        advice: (source.kind() == BUILT_IN).then(|| advice.to_owned()),
    }
}

async fn status(keyring: &Keyring) -> KmsStatus {
    let source = keyring.source();
    let state = state_label(keyring.probe(source.default_key()).await.err().as_ref());
    let endpoints = source
        .endpoints()
        .into_iter()
        .map(|endpoint| (endpoint, state));
    KmsStatus {
        name: source.kind(),
        default_key_id: source.default_key().to_owned(),
        endpoints: endpoints.collect(),
    }
}

fn state_label(last_error: Option<&Error>) -> &'static str {
    match last_error {
        Some(_) => "offline",
        None => "online",
    }
}

impl Handler for routes::ListMasterKeys {
    /// Lists the keys that start with `pattern` and that the caller may list.
    async fn handle(self, ctx: &AdminContext) -> Result<Vec<MasterKeyInfo>, S3Error> {
        let pattern = format!("{}*", self.pattern);
        let is_visible = |name: &String| {
            let permit =
                ctx.requester
                    .authorize(&ctx.state, Action::ListKeys, Resource::Key(name.clone()));
            permit.is_ok() && wildcard_match(&pattern, name)
        };
        let names = ctx.keyring.source().list().await.map_err(map_kms_error)?;
        let visible = names.into_iter().filter(is_visible);
        Ok(visible.map(|name| MasterKeyInfo { name }).collect())
    }
}

/// Makes all nodes encrypt new objects under the newest version of a key.
async fn start_key_generation(ctx: &AdminContext, key: &str) -> Result<(), S3Error> {
    // A built-in key cannot be destroyed, and the Raft entry that rotates it has this effect.
    if ctx.keyring.source().kind() != BUILT_IN {
        ctx.propose(Command::Keys(KeysChange::Rotated(key.to_owned())))
            .await?;
    }
    Ok(())
}
