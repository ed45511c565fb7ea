//! Master key management: MinIO's `/minio/kms/v1` API, the admin routes that older clients use
//! instead, and key rotation.

use admin_types::info::KeySourceStatus;
use admin_types::kms::{
    KmsMetrics, KmsRoute, KmsStatus, KmsVersion, MasterKeyInfo, MasterKeyStatus,
};
use auth::{Action, Resource, wildcard_match};
use cluster_state::{Command, KeysChange};
use http::Method;
use iam::map_kms_error;
use kms::{BUILT_IN, Error, Keyring, NAME_LEN_MAX};
use s3_types::{ErrorCode, Query, S3Error};

use crate::context::AdminContext;
use crate::response::{AdminResponse, empty_response, json_response};

/// The routes that `GET apis` lists.
const ROUTES: &str = "GET status, GET metrics, GET apis, GET version, POST key/create, POST key/rotate, GET key/list, GET key/status";

/// A KMS operation and the policy actions that allow it.
#[derive(Debug, PartialEq, Eq)]
pub(crate) struct KmsOp {
    kind: KmsOpKind,
    pub(crate) actions: &'static [Action],
    /// `None`: the default key.
    key: Option<String>,
}

#[derive(Debug, PartialEq, Eq)]
enum KmsOpKind {
    Status,
    Metrics,
    Apis,
    Version,
    List(String),
    Create,
    Rotate,
    Probe,
}

impl KmsOp {
    pub(crate) fn parse(method: &Method, path: &str, query: &Query) -> Option<Self> {
        let value = |name| {
            query
                .value(name)
                .filter(|value| !value.is_empty())
                .map(str::to_owned)
        };
        let (kind, actions): (KmsOpKind, &[Action]) = match (method.as_str(), path) {
            ("GET", "kms/v1/status") => (KmsOpKind::Status, &[Action::Status]),
            ("GET", "kms/v1/metrics") => (KmsOpKind::Metrics, &[Action::Metrics]),
            ("GET", "kms/v1/apis") => (KmsOpKind::Apis, &[Action::API]),
            ("GET", "kms/v1/version") => (KmsOpKind::Version, &[Action::Version]),
            ("GET", "kms/v1/key/list") => (
                KmsOpKind::List(value("pattern").unwrap_or_default()),
                &[Action::ListKeys],
            ),
            ("POST", "kms/v1/key/create") => (KmsOpKind::Create, &[Action::CreateKey]),
            ("POST", "kms/v1/key/rotate") => (KmsOpKind::Rotate, &[Action::RotateKey]),
            ("GET", "kms/v1/key/status") => (KmsOpKind::Probe, &[Action::KeyStatus]),
            ("POST", "kms/status") => (KmsOpKind::Status, &[Action::KMSKeyStatus]),
            ("POST", "kms/key/create") => (KmsOpKind::Create, &[Action::KMSCreateKey]),
            ("GET", "kms/key/status") => (KmsOpKind::Probe, &[Action::KMSKeyStatus]),
            _ => return None,
        };
        let key = value("key-id");
        Some(Self { kind, actions, key })
    }

    /// Returns the resource that policies are evaluated against.
    pub(crate) fn resource(&self, keyring: &Keyring) -> Resource {
        match self.kind {
            KmsOpKind::Create | KmsOpKind::Rotate | KmsOpKind::Probe => {
                Resource::Key(self.key(keyring).to_owned())
            }
            _ => Resource::Service,
        }
    }

    fn key<'a>(&'a self, keyring: &'a Keyring) -> &'a str {
        self.key
            .as_deref()
            .unwrap_or(keyring.source().default_key())
    }

    pub(crate) async fn handle(self, ctx: &AdminContext) -> Result<AdminResponse, S3Error> {
        let keyring = &*ctx.keyring;
        let source = keyring.source();
        let key = self.key(keyring);
        match &self.kind {
            KmsOpKind::Status => json_response(&status(keyring).await),
            KmsOpKind::Metrics => {
                let health = keyring.health();
                json_response(&KmsMetrics {
                    succeeded: health.succeeded,
                    rejected: health.rejected,
                    failed: health.failed,
                })
            }
            KmsOpKind::Apis => {
                let routes = ROUTES.split(", ").filter_map(|route| route.split_once(' '));
                let route = |(method, path)| KmsRoute {
                    method,
                    path: format!("/v1/{path}"),
                };
                json_response(&routes.map(route).collect::<Vec<_>>())
            }
            KmsOpKind::Version => json_response(&KmsVersion {
                version: release::VERSION,
            }),
            KmsOpKind::List(pattern) => list(pattern, ctx).await,
            KmsOpKind::Create => {
                let is_plain = |c: char| c.is_ascii_alphanumeric() || "-_.".contains(c);
                if self.key.is_some() && (key.len() > NAME_LEN_MAX || !key.chars().all(is_plain)) {
                    let reason = "A key name must consist of at most 255 letters, digits, dots, dashes \
                         and underscores.";
                    return Err(S3Error::new(ErrorCode::XMinioAdminInvalidArgument, reason));
                }
                if ctx.is_primary_site() && source.kind() != BUILT_IN {
                    return provide_for_primary(key, ctx).await;
                }
                source.create(key).await.map_err(map_kms_error)?;
                // Nodes may still cache a destroyed key of the same name.
                start_key_generation(ctx, key).await?;
                Ok(empty_response())
            }
            KmsOpKind::Rotate => {
                // The permit covers the name as given, so authorize the canonical name too.
                let canonical = source.canonical_name(key).await.map_err(map_kms_error)?;
                ctx.requester
                    .authorize(&ctx.state, Action::RotateKey, Resource::Key(canonical))?;
                source.rotate(key).await.map_err(map_kms_error)?;
                start_key_generation(ctx, key).await?;
                Ok(empty_response())
            }
            KmsOpKind::Probe => {
                let mut report = MasterKeyStatus {
                    key_id: Some(key.to_owned()),
                    ..MasterKeyStatus::default()
                };
                match keyring.probe(key).await {
                    Ok(()) => {}
                    Err(error @ Error::WrongKey(_)) => {
                        report.decryption_error = Some(error.to_string())
                    }
                    Err(error) => report.encryption_error = Some(error.to_string()),
                }
                json_response(&report)
            }
        }
    }
}

/// Creates a key on a standby's key server, unless the standby has or once had it. A new key with
/// the name of a deleted one can prevent its restore.
async fn provide_for_primary(key: &str, ctx: &AdminContext) -> Result<AdminResponse, S3Error> {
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
    Ok(empty_response())
}

/// Returns the last known KMS status for server info, without contacting the key server.
pub fn cached_kms_status(keyring: &Keyring) -> KeySourceStatus {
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

/// Lists the keys that start with `pattern` and that the caller may list.
async fn list(pattern: &str, ctx: &AdminContext) -> Result<AdminResponse, S3Error> {
    let pattern = format!("{pattern}*");
    let is_visible = |name: &String| {
        let permit =
            ctx.requester
                .authorize(&ctx.state, Action::ListKeys, Resource::Key(name.clone()));
        permit.is_ok() && wildcard_match(&pattern, name)
    };
    let names = ctx.keyring.source().list().await.map_err(map_kms_error)?;
    let visible = names.into_iter().filter(is_visible);
    json_response(
        &visible
            .map(|name| MasterKeyInfo { name })
            .collect::<Vec<_>>(),
    )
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
