//! The outboxes of one kind of records, while settings change.

use std::collections::BTreeMap;
use std::collections::btree_map::Entry;
use std::io;
use std::path::PathBuf;
use std::sync::Arc;
use std::sync::atomic::Ordering;

use parking_lot::{Mutex, RwLock};

use super::postman::{Postman, Route};
use super::{Outbox, Shelf};
use crate::config::Webhook;

/// What tells one outbox from another: its name, and where its records wait.
type Name = (String, Option<PathBuf>);
type Opened = (Arc<Outbox>, Arc<Postman>);

/// One that is named no more takes no new records, and delivers those that wait.
pub(crate) struct Outboxes {
    /// For those that name no directory.
    shelf: Shelf,
    opened: Mutex<BTreeMap<Name, Opened>>,
    named: RwLock<Vec<Arc<Outbox>>>,
}

impl Outboxes {
    pub(crate) fn new(shelf: Shelf) -> Self {
        Self {
            shelf,
            opened: Mutex::default(),
            named: RwLock::default(),
        }
    }

    /// Those that take records now.
    pub(crate) fn now(&self) -> Vec<Arc<Outbox>> {
        self.named.read().clone()
    }

    /// Their names, and whether the last record of each was taken where it was sent.
    pub(crate) fn taking(&self) -> BTreeMap<String, bool> {
        let (named, opened) = (self.now(), self.opened.lock());
        let is_named = |(outbox, _): &&Opened| named.iter().any(|it| Arc::ptr_eq(it, outbox));
        let told = |(outbox, postman): &Opened| (outbox.name.clone(), postman.is_taken());
        opened.values().filter(is_named).map(told).collect()
    }

    /// These take records from now on. One that cannot be had goes on as it was, if it was.
    pub(crate) fn tune(&self, webhooks: &[Webhook], authorities: &[PathBuf]) -> io::Result<()> {
        let all: Vec<_> = webhooks
            .iter()
            .map(|webhook| self.open(webhook, authorities))
            .collect();
        let mut named = self.named.write();
        let taking = all.iter().zip(webhooks).filter_map(|(opened, webhook)| {
            let former = || named.iter().find(|outbox| outbox.name == webhook.name);
            opened.as_ref().ok().or_else(former).cloned()
        });
        *named = taking.collect();
        all.into_iter().try_for_each(|opened| opened.map(drop))
    }

    fn open(&self, webhook: &Webhook, authorities: &[PathBuf]) -> io::Result<Arc<Outbox>> {
        let route = Route::new(webhook, authorities)?;
        match self
            .opened
            .lock()
            .entry((webhook.name.clone(), webhook.queue_dir.clone()))
        {
            Entry::Occupied(known) => {
                let (outbox, postman) = known.get();
                postman.redirect(route);
                outbox
                    .waiting_max
                    .store(webhook.queue_size as u64, Ordering::Relaxed);
                Ok(Arc::clone(outbox))
            }
            Entry::Vacant(new) => {
                let postman = Arc::new(Postman::new(route));
                let outbox = Outbox::to_webhook(webhook, Arc::clone(&postman), &self.shelf)?;
                let outbox = Arc::new(outbox);
                new.insert((Arc::clone(&outbox), postman));
                Ok(outbox)
            }
        }
    }

    /// Fails if this node could not have one for a webhook.
    pub(crate) fn check(webhook: &Webhook, authorities: &[PathBuf]) -> io::Result<()> {
        Route::new(webhook, authorities)?;
        let directory = webhook
            .queue_dir
            .as_ref()
            .map(|directory| directory.join(&webhook.name));
        directory.map_or(Ok(()), std::fs::create_dir_all)
    }
}
