//! What all commands have in common: the servers that are known, and how to print.

use std::collections::BTreeMap;
use std::fs;
use std::path::{Path, PathBuf, absolute};
use std::sync::Arc;

use parking_lot::Mutex;

use crate::config::{Alias, Config};
use crate::error::Error;
use crate::flow::Object;
use crate::list::{Depth, Found, Kind, List, Of, Pages, Walk};
use crate::place::{Place, Remote, last_name, utf8};
use crate::say::Say;
use crate::server::{Server, Transit};
use crate::tls::Trust;

/// One run of the client.
pub(crate) struct Session {
    /// What it was called as.
    pub(crate) program: String,
    pub(crate) say: Say,
    pub(crate) config: Config,
    pub(crate) trust: Trust,
    /// Whether each request is told.
    pub(crate) debug: bool,
    pub(crate) transit: Transit,
    pub(crate) servers: Mutex<BTreeMap<String, Arc<Server>>>,
}

/// What is at a place.
#[derive(Clone)]
pub(crate) enum Thing {
    File(PathBuf, Found),
    Object(Object),
    Folder,
}

impl Session {
    /// What a path names.
    pub(crate) fn place(&self, text: &str) -> Place {
        Place::parse(text, |name| self.config.alias(name).is_some())
    }

    /// Something on a server.
    pub(crate) fn remote(&self, text: &str) -> Result<Remote, Error> {
        match self.place(text) {
            Place::Remote(remote) => Ok(remote),
            Place::Local(_) => {
                let name = text.split('/').next().unwrap_or_default();
                Err(Error::Usage(format!(
                    "`{name}` is no alias: `alias list` shows those that there are, `alias set {name} URL KEY SECRET` makes it one"
                )))
            }
        }
    }

    /// A bucket, or something in it.
    pub(crate) fn in_bucket(&self, text: &str) -> Result<(Arc<Server>, Remote), Error> {
        let remote = self.remote(text)?;
        remote.needs_bucket()?;
        Ok((self.server(&remote.alias)?, remote))
    }

    /// The server behind an alias.
    pub(crate) fn server(&self, name: &str) -> Result<Arc<Server>, Error> {
        let mut servers = self.servers.lock();
        if let Some(server) = servers.get(name) {
            return Ok(Arc::clone(server));
        }
        let server = Arc::new(self.probe(name, &self.config.alias(name).unwrap_or_default())?);
        servers.insert(name.to_owned(), Arc::clone(&server));
        Ok(server)
    }

    /// A server that may not be in the configuration yet.
    pub(crate) fn probe(&self, name: &str, alias: &Alias) -> Result<Server, Error> {
        let authorities = self.config.directory().join("certs/CAs");
        Server::new(
            name,
            alias,
            self.trust,
            &authorities,
            self.debug,
            self.transit.clone(),
        )
    }

    /// What `mc` calls a place in its fields: a whole path, or a URL that is not encoded.
    pub(crate) fn url(&self, place: &Place) -> Result<String, Error> {
        let at = match place {
            Place::Local(path) => {
                return Ok(absolute(path)
                    .map_err(Error::file(path))?
                    .display()
                    .to_string());
            }
            Place::Remote(at) => at,
        };
        let slash = if at.bucket.is_empty() { "" } else { "/" };
        Ok(format!(
            "{}/{}{slash}{}",
            self.server(&at.alias)?.url(),
            at.bucket,
            at.key
        ))
    }

    /// Whether a place is a folder or lies in it, as far as can be told: wherever links to directories lead.
    pub(crate) fn holds(&self, folder: &Place, place: &Place) -> Result<bool, Error> {
        let (folder, place) = match (folder, place) {
            (Place::Local(folder), Place::Local(place)) => {
                return Ok(real(place)?.starts_with(real(folder)?));
            }
            (Place::Remote(_), Place::Remote(_)) => (self.url(folder)?, self.url(place)?),
            _ => return Ok(false),
        };
        let rest = place.strip_prefix(folder.trim_end_matches('/'));
        Ok(rest.is_some_and(|rest| rest.is_empty() || rest.starts_with('/')))
    }

    /// What is there. A name with a slash at its end is a folder, whether there is anything in it or not.
    pub(crate) async fn look(&self, place: &Place, version: Option<&str>) -> Result<Thing, Error> {
        let remote = match place {
            Place::Local(path) => {
                let about = fs::metadata(path).map_err(Error::file(path))?;
                let name = last_name(utf8(path)?).to_owned();
                return Ok(match about.is_dir() {
                    true => Thing::Folder,
                    false => Thing::File(path.clone(), Found::of_file(name, &about)),
                });
            }
            Place::Remote(remote) if place.ends_with_slash() => {
                self.server(&remote.alias)?;
                return Ok(Thing::Folder);
            }
            Place::Remote(remote) => remote,
        };
        let server = self.server(&remote.alias)?;
        let object = Object::find(
            Arc::clone(&server),
            remote.clone(),
            version.map(str::to_owned),
        )
        .await;
        match object {
            Err(error) if error.is_absent() && version.is_none() => {
                let mut pages = Pages::below(server, remote, Of::Objects, Depth::Folder);
                match pages.next().await {
                    Ok(Some(_)) => Ok(Thing::Folder),
                    // Whoever may not list hears only of the object.
                    Ok(None) => Err(error),
                    Err(other) => Err(if other.code() == "NoSuchBucket" {
                        other
                    } else {
                        error
                    }),
                }
            }
            object => object.map(Thing::Object),
        }
    }

    /// The same, or, if versions are asked for and the key has some, these: the newest first.
    pub(crate) async fn look_for(
        &self,
        place: &Place,
        version: Option<&str>,
        of: Of,
    ) -> Result<Vec<Thing>, Error> {
        let remote = match place {
            Place::Remote(remote) if of != Of::Objects && !place.ends_with_slash() => remote,
            Place::Local(_) if of.is_past() => return Err(no_past(place)),
            _ => return Ok(vec![self.look(place, version).await?]),
        };
        let server = self.server(&remote.alias)?;
        let mut pages = Pages::with_prefix(Arc::clone(&server), remote, of, Depth::Folder);
        let mut versions = Vec::new();
        while let Some(found) = pages.next().await? {
            if found.name == last_name(&remote.key) {
                versions.push(Thing::Object(Object::listed(
                    Arc::clone(&server),
                    remote.clone(),
                    found,
                )));
            } else if found.kind == Kind::File {
                // A key comes before all that begin with it.
                break;
            }
        }
        if !versions.is_empty() {
            return Ok(versions);
        }
        match self.list_of(place, of, Depth::Folder)?.next().await? {
            Some(_) => Ok(vec![Thing::Folder]),
            None => Err(Error::Usage(format!(
                "`{remote}` has no such version: `ls --versions` shows those that there are"
            ))),
        }
    }

    /// The first of these, for whoever asks for one version of each key.
    pub(crate) async fn look_for_one(
        &self,
        place: &Place,
        version: Option<&str>,
        of: Of,
    ) -> Result<Thing, Error> {
        let things = self.look_for(place, version, of).await?;
        Ok(things
            .into_iter()
            .next()
            .expect("to find nothing is an error"))
    }

    /// What is below a folder.
    pub(crate) fn list(&self, folder: &Place, depth: Depth) -> Result<List, Error> {
        self.list_of(folder, Of::Objects, depth)
    }

    /// The same, or its versions. Each file is its only one.
    pub(crate) fn list_of(&self, folder: &Place, of: Of, depth: Depth) -> Result<List, Error> {
        Ok(match folder {
            Place::Local(_) if of.is_past() => return Err(no_past(folder)),
            Place::Local(path) => List::Local(Walk::new(path, depth)?),
            Place::Remote(remote) => {
                remote.needs_bucket()?;
                List::Remote(Pages::below(self.server(&remote.alias)?, remote, of, depth))
            }
        })
    }

    /// Something in a list of a folder, as if it had been looked at.
    pub(crate) fn listed(&self, folder: &Place, found: Found) -> Result<Thing, Error> {
        Ok(match folder.join(&found.name)? {
            _ if found.kind == Kind::Folder => Thing::Folder,
            Place::Local(path) => Thing::File(path, found),
            Place::Remote(remote) => {
                Thing::Object(Object::listed(self.server(&remote.alias)?, remote, found))
            }
        })
    }
}

/// A whole path without links to directories. Its end need not be there.
fn real(path: &Path) -> Result<PathBuf, Error> {
    let path = absolute(path).map_err(Error::file(path))?;
    let there = path.ancestors().find(|above| above.is_dir());
    let there = there.unwrap_or(Path::new("/"));
    let real = fs::canonicalize(there).map_err(Error::file(there))?;
    Ok(real.join(path.strip_prefix(there).unwrap_or(&path)))
}

fn no_past(file: &Place) -> Error {
    Error::Usage(format!(
        "`{file}` is on no server, and has no versions: leave out --rewind"
    ))
}
