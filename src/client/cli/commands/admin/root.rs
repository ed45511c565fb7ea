//! `admin root`: rotates the root credential.

use std::collections::BTreeMap;

use admin_types::iam::RotateRootRequest;
use admin_types::routes::{ListServiceAccounts, RotateRoot};
use clap::Subcommand;
use http::Method;
use s3_client::{ApiRequest, S3Client};
use serde_json::json;

use crate::commands::admin::users::generate_secret;
use crate::config::{Alias, Config};
use crate::error::Error;
use crate::input;
use crate::session::Session;

/// Subcommands of `admin root`.
#[derive(Subcommand)]
pub(crate) enum RootCommand {
    /// Change the root secret key on all nodes at once, and update the alias.
    ///
    /// Revokes root's sessions, and lists root's access keys, which remain valid.
    Rotate {
        /// Server alias with the root credentials.
        alias: String,
        /// The new secret key, or `-` to read it from standard input. Generated if omitted.
        #[arg(long)]
        secret_key: Option<String>,
    },
}

impl RootCommand {
    pub(crate) async fn run(self, session: &Session) -> Result<(), Error> {
        let Self::Rotate { alias, secret_key } = self;
        let chosen = read_new_secret_key(secret_key)?;
        let is_generated = chosen.is_none();
        let name = &session.parse_remote(&alias)?.alias;
        let send = async |client: &S3Client, secret_key: &str| {
            let document = RotateRootRequest {
                access_key: None,
                secret_key: secret_key.to_owned(),
            };
            client.call_with(RotateRoot, &document).await
        };
        let (new, _) = change_root(session, name, chosen, send).await?;
        print_rotation(session, name, &new, is_generated).await
    }
}

/// Resolves the value of `--secret-key`.
pub(super) fn read_new_secret_key(argument: Option<String>) -> Result<Option<String>, Error> {
    let chosen = match argument.as_deref() {
        Some("-") => Some(input::read_secret("Secret key: ")?),
        _ => argument,
    };
    if chosen.as_deref() == Some("") {
        return Err(Error::Usage("the new secret key is empty".to_owned()));
    }
    Ok(chosen)
}

/// Changes the root secret key with the request that `send` makes. Returns the updated alias, and
/// the response unless it was lost.
///
/// The new key is saved in the configuration before it is sent, so that a lost response cannot lock
/// the operator out. While the outcome is unknown, retries reuse that key.
pub(super) async fn change_root<T>(
    session: &Session,
    name: &str,
    chosen: Option<String>,
    send: impl AsyncFnOnce(&S3Client, &str) -> Result<T, s3_client::Error>,
) -> Result<(Alias, Option<T>), Error> {
    let mut config = Config::read(session.config.directory().to_owned(), &BTreeMap::new())?;
    let mut old = session.config.alias(name).unwrap_or_default();
    if config.alias(name).as_ref() != Some(&old) {
        return Err(Error::Usage(format!(
            "alias `{name}` comes from an environment variable, which cannot be updated: use an \
             alias created with `alias set`"
        )));
    }
    session.new_client(name, &old)?.require_secret()?;
    if let Some(next) = old.with_next_secret()
        && credentials_valid(session, name, &next).await?
    {
        old = next;
    }
    if old.next_secret_key.is_empty() {
        old.next_secret_key = chosen.clone().map_or_else(generate_secret, Ok)?;
    } else if chosen
        .as_ref()
        .is_some_and(|secret| *secret != old.next_secret_key)
    {
        return Err(Error::Usage(
            "an earlier rotation may still take effect: finish it first, without --secret-key"
                .to_owned(),
        ));
    }
    let mut save = |alias: &Alias| {
        config.update_aliases(|aliases| aliases.insert(name.to_owned(), alias.clone()))
    };
    save(&old)?;
    let new = old.with_next_secret().unwrap_or_default();
    let result = match send(&session.new_client(name, &old)?, &new.secret_key).await {
        Ok(response) => Ok(Ok(Some(response))),
        // An unchanged key is valid whatever has become of the request.
        Err(error) if new.secret_key == old.secret_key => Ok(Err(error.into())),
        Err(error) => classify_failure(session, name, &new, error).await,
    };
    let outcome = result.map_err(|error| {
        Error::Usage(format!(
            "{error}. The outcome of the rotation is unknown; both secret keys are saved, so run \
             the command again"
        ))
    })?;
    if outcome.is_err() {
        old.next_secret_key.clear();
    }
    save(if outcome.is_ok() { &new } else { &old })?;
    Ok((new, outcome?))
}

/// Prints the result of a rotation, with the secret key if it was generated.
async fn print_rotation(
    session: &Session,
    name: &str,
    new: &Alias,
    is_generated: bool,
) -> Result<(), Error> {
    let mut record = json!({ "alias": name, "accessKey": new.access_key });
    let mut line = format!("Rotated the root secret key of `{name}` and updated the alias.");
    if is_generated {
        line = format!("{line}\nSecret Key: {}", new.secret_key);
        record["secretKey"] = new.secret_key.as_str().into();
    }
    line.push_str(
        "\nKeep a copy off this machine, and set SARSEN_ROOT_PASSWORD to it on every node: only the new \
         password recovers the drives if the state directories are lost.",
    );
    line.push_str("\nRoot's sessions are revoked.");
    // The rotation has succeeded, so a failure here must not hide the new secret key.
    match list_access_keys(session, name, new).await {
        Ok(keys) => {
            line = if keys.is_empty() {
                format!("{line} Root has no access keys.")
            } else {
                format!(
                    "{line} These access keys of root remain; remove any that you do not recognize:\n  {}",
                    keys.join("\n  ")
                )
            };
            record["remainingAccessKeys"] = keys.into();
        }
        Err(error) => {
            line = format!(
                "{line} Root's access keys remain, but could not be listed: {error}. Run `admin accesskey list {name}`."
            );
            record["remainingAccessKeysError"] = error.to_string().into();
        }
    }
    if has_migration_record(session, name, new).await {
        session.warn(
            "keep the old secret key: it encrypts the record of a migration, and further passes or \
             a rollback need it for `migrate --previous-secret-key`",
        );
    }
    session.output.print(record, line)
}

async fn has_migration_record(session: &Session, name: &str, alias: &Alias) -> bool {
    let Ok(client) = session.new_client(name, alias) else {
        return false;
    };
    let request = s3_client::ApiRequest::new(Method::HEAD, migrate::STATE_BUCKET, "");
    client.send(&request).await.is_ok()
}

/// Returns the access keys of the user that `alias` signs as.
async fn list_access_keys(
    session: &Session,
    name: &str,
    alias: &Alias,
) -> Result<Vec<String>, Error> {
    let client = session.new_client(name, alias)?;
    let (response, _) = client
        .call(ListServiceAccounts::default())
        .document()
        .await?;
    let keys = response.accounts.into_iter().map(|key| key.access_key);
    Ok(keys.collect())
}

/// Determines the outcome of a request for the credentials `new` that failed with `error`.
///
/// Returns `Ok(Ok(None))` if it took effect, `Ok(Err(_))` if it was definitely rejected, and `Err`
/// if the outcome is unknown.
async fn classify_failure<T>(
    session: &Session,
    name: &str,
    new: &Alias,
    error: s3_client::Error,
) -> Result<Result<Option<T>, Error>, Error> {
    // If the first response was lost, the retry is rejected even though the rotation succeeded.
    if credentials_valid(session, name, new).await? {
        Ok(Ok(None))
    } else if error.is_retryable() {
        Err(error.into())
    } else {
        Ok(Err(error.into()))
    }
}

/// Returns whether the server accepts these credentials. Fails if the response is inconclusive.
async fn credentials_valid(session: &Session, name: &str, alias: &Alias) -> Result<bool, Error> {
    let client = session.new_client(name, alias)?;
    match client.send(&ApiRequest::service(Method::GET, "")).await {
        Ok(_) => Ok(true),
        // Only these codes are conclusive, unlike errors from a proxy or from clock skew.
        Err(error) if matches!(error.code(), "SignatureDoesNotMatch" | "InvalidAccessKeyId") => {
            Ok(false)
        }
        Err(error) => Err(error.into()),
    }
}
