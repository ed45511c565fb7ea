//! What makes a copy a move: its source goes, but only if that is what was copied, and is not the copy.

use std::fs;
use std::time::Duration;

use http::{HeaderValue, Method};
use s3wire::parse_http_date;
use tokio::time::sleep;
use types::Timestamp;

use crate::ask::Ask;
use crate::error::Error;
use crate::flow::Object;
use crate::list::Found;
use crate::place::Place;
use crate::server::now;
use crate::session::{Session, Thing};

/// Servers tell the time of an object by the second: one that is written so much later has another.
const LATER_MS: u64 = 1000;
/// No server takes signatures of a clock that is further off.
const SKEW_MS_MAX: u64 = 900_000;

/// The source of a move, as it was before it was copied.
pub(crate) struct Source {
    thing: Thing,
    /// Whether the target has the same bucket and key: two aliases may be one server, or nodes of one cluster.
    is_namesake: bool,
}

impl Source {
    /// Fails if the copy would be what the move removes.
    pub(crate) async fn of(session: &Session, from: &Thing, to: &Place) -> Result<Self, Error> {
        let mut is_namesake = false;
        let is_itself = match (from, to) {
            (Thing::File(from, _), Place::Local(to)) => fs::canonicalize(to)
                .is_ok_and(|to| fs::canonicalize(from).is_ok_and(|from| from == to)),
            (Thing::Object(from), Place::Remote(to)) => {
                is_namesake = (&from.remote.bucket, &from.remote.key) == (&to.bucket, &to.key);
                is_namesake && from.server.url() == session.server(&to.alias)?.url()
            }
            _ => false,
        };
        if is_itself {
            return Err(Error::Usage(format!(
                "`{to}` cannot be moved onto itself; use cp"
            )));
        }
        if let (Thing::Object(from), true) = (from, is_namesake) {
            let_age(from).await?;
        }
        let thing = from.clone();
        Ok(Self { thing, is_namesake })
    }

    /// Removes it, unless it has changed.
    pub(crate) async fn remove(self) -> Result<(), Error> {
        match self.thing {
            Thing::File(path, found) => {
                let about = fs::metadata(&path).map_err(Error::file(&path))?;
                if Found::of_file(found.name.clone(), &about) != found {
                    return Err(changed(&Place::Local(path)));
                }
                fs::remove_file(&path).map_err(Error::file(&path))
            }
            Thing::Object(object) => remove_object(object, self.is_namesake).await,
            Thing::Folder => Ok(()),
        }
    }
}

/// Waits until the object would have another time if it were written again, by the clock of its server.
async fn let_age(object: &Object) -> Result<(), Error> {
    let age_ms = |now: Timestamp| {
        now.as_millis()
            .saturating_sub(object.found.modified.as_millis())
    };
    if age_ms(now()) > SKEW_MS_MAX + LATER_MS {
        return Ok(());
    }
    let head = object.clone().whole().await?.head;
    let then = head.and_then(|head| parse_http_date(head.header("date")));
    sleep(Duration::from_millis(
        LATER_MS.saturating_sub(then.map_or(0, age_ms)),
    ))
    .await;
    Ok(())
}

async fn remove_object(object: Object, is_namesake: bool) -> Result<(), Error> {
    let Object {
        server,
        remote,
        found,
        ..
    } = object;
    if is_namesake {
        let now = Object::find(server.clone(), remote.clone(), None).await?;
        if now.found.modified.as_secs() != found.modified.as_secs() {
            return Err(changed(&Place::Remote(remote)));
        }
    }
    let delete = || Ask::new(Method::DELETE, &remote.bucket, &remote.key);
    let tag = HeaderValue::try_from(format!("\"{}\"", found.etag));
    let tag = tag.map_err(|_| Error::Unclear(remote.to_string()))?;
    match server.ask(&delete().header("if-match", tag)).await {
        Err(error) if error.code() == "PreconditionFailed" => Err(changed(&Place::Remote(remote))),
        Err(error) if error.code() == "NotImplemented" => server.ask(&delete()).await.map(drop),
        // The answer to an earlier try was lost.
        Err(error) if error.code() == "NoSuchKey" => Ok(()),
        done => done.map(drop),
    }
}

fn changed(source: &Place) -> Error {
    Error::Usage(format!("`{source}` changed while it was copied, and stays"))
}
