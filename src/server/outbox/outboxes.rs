//! The outboxes of one kind of records, while settings change.

use std::collections::BTreeMap;
use std::collections::btree_map::Entry;
use std::io;
use std::path::PathBuf;
use std::sync::Arc;
use std::sync::atomic::Ordering;

use parking_lot::{Mutex, RwLock};

use super::webhook::{WebhookEndpoint, WebhookSender};
use super::{DiskQueue, Outbox};
use crate::config::Webhook;

/// What tells one outbox from another: its name, and where its records wait.
type OutboxKey = (String, Option<PathBuf>);
type OutboxEntry = (Arc<Outbox>, Arc<WebhookSender>);

/// One that is named no more takes no new records, and delivers those that wait.
pub(crate) struct Outboxes {
    /// For those that name no directory.
    disk_queue: DiskQueue,
    opened: Mutex<BTreeMap<OutboxKey, OutboxEntry>>,
    active: RwLock<Vec<Arc<Outbox>>>,
}

impl Outboxes {
    pub(crate) fn new(disk_queue: DiskQueue) -> Self {
        Self {
            disk_queue,
            opened: Mutex::default(),
            active: RwLock::default(),
        }
    }

    /// Those that take records now.
    pub(crate) fn active(&self) -> Vec<Arc<Outbox>> {
        self.active.read().clone()
    }

    /// Their names, and whether the last record of each was taken where it was sent.
    pub(crate) fn health(&self) -> BTreeMap<String, bool> {
        let (active, opened) = (self.active(), self.opened.lock());
        let is_active =
            |(outbox, _): &&OutboxEntry| active.iter().any(|it| Arc::ptr_eq(it, outbox));
        let to_status = |(outbox, sender): &OutboxEntry| (outbox.name.clone(), sender.is_healthy());
        opened.values().filter(is_active).map(to_status).collect()
    }

    /// These take records from now on. One that cannot be had goes on as it was, if it was.
    pub(crate) fn configure(&self, webhooks: &[Webhook], ca_paths: &[PathBuf]) -> io::Result<()> {
        let all: Vec<_> = webhooks
            .iter()
            .map(|webhook| self.open(webhook, ca_paths))
            .collect();
        let mut active = self.active.write();
        let next = all.iter().zip(webhooks).filter_map(|(opened, webhook)| {
            let previous = || active.iter().find(|outbox| outbox.name == webhook.name);
            opened.as_ref().ok().or_else(previous).cloned()
        });
        *active = next.collect();
        all.into_iter().try_for_each(|opened| opened.map(drop))
    }

    fn open(&self, webhook: &Webhook, ca_paths: &[PathBuf]) -> io::Result<Arc<Outbox>> {
        let endpoint = WebhookEndpoint::new(webhook, ca_paths)?;
        match self
            .opened
            .lock()
            .entry((webhook.name.clone(), webhook.queue_dir.clone()))
        {
            Entry::Occupied(existing) => {
                let (outbox, sender) = existing.get();
                sender.set_endpoint(endpoint);
                outbox
                    .queued_max
                    .store(webhook.queue_size as u64, Ordering::Relaxed);
                Ok(Arc::clone(outbox))
            }
            Entry::Vacant(new) => {
                let sender = Arc::new(WebhookSender::new(endpoint));
                let outbox = Outbox::to_webhook(webhook, Arc::clone(&sender), &self.disk_queue)?;
                let outbox = Arc::new(outbox);
                new.insert((Arc::clone(&outbox), sender));
                Ok(outbox)
            }
        }
    }

    /// Fails if this node could not have one for a webhook.
    pub(crate) fn check(webhook: &Webhook, ca_paths: &[PathBuf]) -> io::Result<()> {
        WebhookEndpoint::new(webhook, ca_paths)?;
        let directory = webhook
            .queue_dir
            .as_ref()
            .map(|directory| directory.join(&webhook.name));
        directory.map_or(Ok(()), std::fs::create_dir_all)
    }
}
