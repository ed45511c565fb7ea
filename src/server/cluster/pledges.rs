//! What a node promised while its deployment was founded, kept in the directories that will be its
//! drives: sealed, since it holds the secret.

use std::io;
use std::path::PathBuf;

use drive::Note;
use ledger::{ClusterSecret, Sealer};
use peer::JoinKey;
use quorum::founding::Acceptor;
use serde::{Deserialize, Serialize};

use crate::cluster::letters::{Attempt, Founding};

/// The name under which pledges are sealed.
const NAME: &[u8] = b"pledge";
const SEAL_PURPOSE: &str = "sarsen 2026-12-17 pledges v1";
const MARK_PURPOSE: &str = "sarsen 2026-12-17 mark of pledges v1";

/// Everything that is kept.
#[derive(Clone, Default, Serialize, Deserialize)]
struct Kept {
    promised: Option<Attempt>,
    accepted: Option<(Attempt, Founding)>,
    founded: Option<Founding>,
}

impl Kept {
    /// The most that either says. No directory need have all: a write may have missed it, or reached it alone.
    fn merge(self, other: Self) -> Self {
        let accepted = self.accepted.into_iter().chain(other.accepted);
        Self {
            promised: self.promised.max(other.promised),
            accepted: accepted.max_by_key(|(attempt, _)| *attempt),
            founded: self.founded.or(other.founded),
        }
    }
}

/// The pledges of a node.
pub(crate) struct Pledges {
    /// Those that are blank.
    directories: Vec<PathBuf>,
    /// More than half of all directories of the node: whoever can promise again finds the last promise in one.
    needed: usize,
    sealer: Sealer,
    /// Tells pledges under this root credential from others.
    mark: [u8; 32],
    kept: Kept,
}

impl Pledges {
    /// Reads what is kept in the blank `directories` of a node that has `all`. What was pledged under another root
    /// credential was pledged to other nodes.
    pub(crate) fn open(directories: Vec<PathBuf>, all: usize, key: &JoinKey) -> io::Result<Self> {
        let sealer = Sealer::new(&ClusterSecret::from_bytes(*key.subkey(SEAL_PURPOSE)));
        let mark = *key.subkey(MARK_PURPOSE);
        let (mut kept, needed) = (Kept::default(), all / 2 + 1);
        let mut sound = directories.len();
        for directory in &directories {
            let pledge = Note::Pledge.read(directory)?.unwrap_or_default();
            let Some(sealed) = pledge.strip_prefix(&mark) else {
                continue;
            };
            let opened = sealer.open(NAME, sealed);
            let read = opened.and_then(|(_, plain)| serde_json::from_slice::<Kept>(&plain).ok());
            match read {
                Some(read) => kept = kept.merge(read),
                // The others must still show every promise.
                None if sound - 1 + needed > all => sound -= 1,
                None => {
                    let path = directory.display();
                    return Err(io::Error::other(format!("{path} holds a damaged pledge")));
                }
            }
        }
        Ok(Self {
            directories,
            needed,
            sealer,
            mark,
            kept,
        })
    }

    /// The acceptor as it was.
    pub(crate) fn acceptor(&self) -> Acceptor<Founding> {
        let accepted = self.kept.accepted.clone();
        let accepted = accepted.map(|(attempt, value)| (attempt.into(), value));
        Acceptor::restore(self.kept.promised.map(Into::into), accepted)
    }

    /// What the deployment was found to be.
    pub(crate) fn founded(&self) -> Option<Founding> {
        self.kept.founded.clone()
    }

    /// Keeps an acceptor; durable on return, in most directories.
    pub(crate) fn keep(&mut self, acceptor: &Acceptor<Founding>) -> io::Result<()> {
        let accepted = acceptor.accepted().cloned();
        self.write(Kept {
            promised: acceptor.promised().map(Into::into),
            accepted: accepted.map(|(attempt, value)| (attempt.into(), value)),
            founded: None,
        })
    }

    /// Keeps what the deployment is, where that can be done: it is no promise, and others can tell it again.
    pub(crate) fn found(&mut self, founding: &Founding) {
        let _ = self.write(Kept {
            founded: Some(founding.clone()),
            ..self.kept.clone()
        });
    }

    /// Takes all of it away: the drives know what they must.
    pub(crate) fn redeem(&mut self) {
        for directory in &self.directories {
            if let Err(error) = Note::Pledge.remove(directory) {
                let directory = directory.display();
                tracing::warn!(%directory, %error, "a pledge cannot be removed");
            }
        }
    }

    fn write(&mut self, kept: Kept) -> io::Result<()> {
        let plain = serde_json::to_vec(&kept)?;
        let sealed = self.sealer.seal(NAME, 0, &plain);
        let sealed = [&self.mark[..], &sealed.map_err(io::Error::other)?].concat();
        let write = |directory: &PathBuf| {
            let error = Note::Pledge.write(directory, &sealed).err()?;
            Some(format!("{}: {error}", directory.display()))
        };
        let failed: Vec<String> = self.directories.iter().filter_map(write).collect();
        if self.directories.len() - failed.len() < self.needed {
            let why = failed.into_iter().next();
            let why = why.unwrap_or_else(|| "too few of its directories can be read".to_owned());
            return Err(io::Error::other(why));
        }
        self.kept = kept;
        Ok(())
    }
}

#[cfg(test)]
mod tests {
    use std::fs;

    use types::NodeId;

    use super::*;

    #[test]
    fn a_promise_needs_most_directories_and_is_found_whichever_those_were() {
        let (home, key) = (tempfile::tempdir().unwrap(), JoinKey::derive("a", "b"));
        let paths: Vec<PathBuf> = (0..3).map(|at| home.path().join(at.to_string())).collect();
        let open = |blank: &[PathBuf]| Pledges::open(blank.to_vec(), 3, &key).unwrap();
        let node = NodeId::new(1);
        let promise =
            |round| Acceptor::restore(Some(quorum::founding::Attempt { round, node }), None);
        let obstacle = |at: usize| paths[at].join("sarsen.pledge.new");

        fs::create_dir_all(obstacle(1)).unwrap();
        open(&paths).keep(&promise(1)).unwrap();
        fs::create_dir_all(obstacle(2)).unwrap();
        let why = open(&paths).keep(&promise(2)).unwrap_err().to_string();
        assert!(why.starts_with(&format!("{}: ", paths[1].display())));
        assert!(open(&paths[..1]).keep(&promise(2)).is_err());

        // The first directory, which was written most often, is away for a while.
        (1..3).for_each(|at| fs::remove_dir(obstacle(at)).unwrap());
        open(&paths[1..]).keep(&promise(3)).unwrap();
        assert!(open(&paths).acceptor() == promise(3));

        let damage = |at: usize| {
            let pledge = Note::Pledge.read(&paths[at]).unwrap().unwrap();
            let cut = &pledge[..pledge.len() - 1];
            Note::Pledge.write(&paths[at], cut).unwrap();
        };
        damage(1);
        assert!(open(&paths).acceptor() == promise(3));
        damage(2);
        assert!(Pledges::open(paths.clone(), 3, &key).is_err());
    }
}
