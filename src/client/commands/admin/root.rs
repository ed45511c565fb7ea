//! `admin root`: the credential that may do everything.

use std::collections::BTreeMap;

use clap::Subcommand;
use http::Method;
use serde_json::json;

use crate::admin::Admin;
use crate::ask::Ask;
use crate::commands::admin::users::strong_secret;
use crate::config::{Alias, Config};
use crate::error::Error;
use crate::session::Session;

/// What is done about root.
#[derive(Subcommand)]
pub(crate) enum Word {
    /// Give root another secret key, which counts on all nodes at once, and the alias with it.
    Rotate {
        /// The server, by an alias with the keys of root.
        alias: String,
    },
}

impl Word {
    pub(crate) async fn run(self, session: &Session) -> Result<(), Error> {
        let Self::Rotate { alias } = self;
        rotate(session, &session.remote(&alias)?.alias).await
    }
}

/// The new secret is in the configuration before the server hears of it: if the answer is lost, nobody else knows it.
/// Until it is known whether it counts, no other one is made.
async fn rotate(session: &Session, name: &str) -> Result<(), Error> {
    let mut config = Config::read(session.config.directory().to_owned(), &BTreeMap::new())?;
    let mut old = session.config.alias(name).unwrap_or_default();
    if config.alias(name).as_ref() != Some(&old) {
        return Err(Error::Usage(format!(
            "a variable has the keys of `{name}`, and would keep the old ones: use an alias that `alias set` made"
        )));
    }
    session.probe(name, &old)?.secret()?;
    if let Some(next) = old.next()
        && counts(session, name, &next).await?
    {
        old = next;
    }
    if old.next_secret_key.is_empty() {
        old.next_secret_key = strong_secret()?;
    }
    let mut keep = |alias: &Alias| config.change(|all| all.insert(name.to_owned(), alias.clone()));
    keep(&old)?;
    let new = old.next().unwrap_or_default();
    let done = ask(session, name, &old, &new).await;
    let refused = done.map_err(|error| {
        Error::Usage(format!(
            "{error}. Whether root has its new secret key is not known: give the command again, which knows both"
        ))
    })?;
    if let Some(error) = refused {
        old.next_secret_key.clear();
        keep(&old)?;
        return Err(error);
    }
    keep(&new)?;
    let record = json!({ "alias": name, "accessKey": new.access_key, "secretKey": new.secret_key });
    let line = format!(
        "Root of `{name}` has a new secret key, and so has the alias.\nSecret Key: {}",
        new.secret_key
    );
    session.say.tell(record, line)
}

/// Has root sign as `new` does. Says why not, if it surely does not; fails if that is not known.
async fn ask(
    session: &Session,
    name: &str,
    old: &Alias,
    new: &Alias,
) -> Result<Option<Error>, Error> {
    let server = session.probe(name, old)?;
    let document = json!({ "secretKey": new.secret_key });
    let rotate = Admin::new(&server, Method::PUT, "rotate-root").secret(&document)?;
    let Err(error) = rotate.done().await else {
        return Ok(None);
    };
    // It is refused a second time if only the first answer was lost.
    match counts(session, name, new).await? {
        true => Ok(None),
        false if error.may_pass() => Err(error),
        false => Ok(Some(error)),
    }
}

/// Whether a server knows these keys. Nothing may be done as long as it does not say.
async fn counts(session: &Session, name: &str, alias: &Alias) -> Result<bool, Error> {
    let server = session.probe(name, alias)?;
    match server.ask(&Ask::service(Method::GET, "")).await {
        Ok(_) => Ok(true),
        // A proxy's refusal, or one for the clock, says nothing of them.
        Err(error) if matches!(error.code(), "SignatureDoesNotMatch" | "InvalidAccessKeyId") => {
            Ok(false)
        }
        Err(error) => Err(error),
    }
}
