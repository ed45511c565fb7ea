//! [`Notifier`]: matches events against rules, and manages this node's targets.

use std::cell::LazyCell;
use std::collections::BTreeMap;
use std::sync::atomic::Ordering::Relaxed;
use std::sync::{Arc, Weak};
use std::time::Duration;

use admin_types::events::TargetStatus;
use bytes::Bytes;
use cluster_state::{ClusterState, IndexKey, State};
use crypto::EtagCipher;
use futures_util::future::join_all;
use notify_targets::Target;
use parking_lot::{Mutex, RwLock};
use prost::Message;
use rustls::ClientConfig;
use s3_types::{ErrorCode, EventName, NotificationRule, S3Error};
use store::{
    Change, EventContext, NewEntry, PayloadSummary, QueueConsumer, QueueRules, Store,
    StoredVersion, TargetId, TargetStats, WhenFull,
};
use tokio::time::{sleep, timeout};
use types::{BucketId, Epoch, SequenceNumber, VersionId};

use crate::decide::{
    backlog_limit, backlog_owner, matching_targets, may_use_namespace, target_names,
};
use crate::delivery::{Counters, Courier};
use crate::event::{Event, Occurrence};
use crate::listeners::Listeners;
use crate::name::TargetName;
use crate::record::Renderer;
use crate::settings::{DEFAULT_LIMIT, TargetSettings};
use crate::spool::{self, Spool, SpoolOpener};

/// How long a status request waits for connection checks. They continue afterwards.
const CHECK_WAIT: Duration = Duration::from_secs(2);
/// How often a target is started again while one of its files cannot be read.
const START_RETRY_INTERVAL: Duration = Duration::from_secs(5);

/// The client of a target; `None` if it is disabled, or the reason why its settings are invalid.
type CourierState = Result<Option<Arc<Courier>>, String>;

/// A target in this node's settings.
struct ConfiguredTarget {
    settings: TargetSettings,
    courier: CourierState,
    counters: Arc<Counters>,
}

impl ConfiguredTarget {
    fn courier(&self) -> Option<&Arc<Courier>> {
        self.courier.as_ref().ok()?.as_ref()
    }

    /// Returns the `state` of [`TargetStatus`], and the error that explains it.
    fn state(&self) -> (&'static str, Option<String>) {
        match &self.courier {
            Err(reason) => ("invalid", Some(reason.clone())),
            Ok(None) => ("disabled", None),
            Ok(Some(courier)) => match courier.last_error() {
                None => (TargetStatus::ONLINE, None),
                error => ("offline", error),
            },
        }
    }
}

/// The source of this node's events, and its clients for the notification targets.
pub struct Notifier {
    cluster_state: Arc<ClusterState>,
    renderer: Arc<Renderer>,
    listeners: Arc<Listeners>,
    /// The number of calls of [`Self::configure`]. It is locked while targets are replaced.
    generation: Mutex<u64>,
    targets: RwLock<BTreeMap<TargetId, ConfiguredTarget>>,
    /// The names of the targets that this process has seen in settings or rules.
    names: RwLock<BTreeMap<TargetId, TargetName>>,
    /// For the consumers of the spools.
    this: Weak<Self>,
    open_spool: SpoolOpener,
    /// The spool of each target that has been configured or used. It is never closed.
    spools: Mutex<BTreeMap<TargetId, Arc<dyn Spool>>>,
}

impl Notifier {
    /// Creates a notifier without targets. `endpoint` is this node's URL.
    pub fn new(
        cluster_state: &Arc<ClusterState>,
        endpoint: String,
        open_spool: SpoolOpener,
    ) -> Arc<Self> {
        Arc::new_cyclic(|this| Self {
            this: Weak::clone(this),
            cluster_state: Arc::clone(cluster_state),
            renderer: Arc::new(Renderer {
                deployment: cluster_state.view().deployment.clone(),
                endpoint,
                region: RwLock::default(),
                etag_cipher: EtagCipher::new(cluster_state.keyring_root()),
            }),
            listeners: Arc::default(),
            generation: Mutex::default(),
            targets: RwLock::default(),
            names: RwLock::default(),
            open_spool,
            spools: Mutex::default(),
        })
    }

    /// Returns this node's `host:port`.
    pub fn address(&self) -> &str {
        self.renderer.address()
    }

    /// Returns the subscribers to this node's live events.
    pub fn listeners(&self) -> &Arc<Listeners> {
        &self.listeners
    }

    /// Replaces the region and the targets. Targets with unchanged settings keep their connections.
    ///
    /// This does not wait for the network. An invalid target is logged, and its events wait.
    pub fn configure(
        self: &Arc<Self>,
        store: &Arc<Store>,
        region: Option<&str>,
        all: &[TargetSettings],
        trust_store: impl Fn() -> ClientConfig + Send + 'static,
    ) {
        let mut generation = self.generation.lock();
        *generation += 1;
        *self.renderer.region.write() = region.unwrap_or_default().to_owned();
        if self.replace_targets(store, all, &trust_store) {
            return;
        }
        // A certificate file may be mounted late, or reach this node after the settings.
        let this = Arc::clone(self);
        let store = Arc::clone(store);
        let all = all.to_vec();
        let own_generation = *generation;
        tokio::spawn(async move {
            loop {
                sleep(START_RETRY_INTERVAL).await;
                let current = this.generation.lock();
                if *current != own_generation || this.replace_targets(&store, &all, &trust_store) {
                    return;
                }
            }
        });
    }

    /// Returns whether every target with valid settings has started.
    fn replace_targets(
        &self,
        store: &Store,
        all: &[TargetSettings],
        trust_store: &dyn Fn() -> ClientConfig,
    ) -> bool {
        // Loading the system's certificates takes tens of milliseconds.
        let loaded = LazyCell::new(trust_store);
        let trust_store = &|| ClientConfig::clone(&loaded);
        let mut changed = Vec::new();
        for settings in all {
            let id = settings.name.queue_id();
            let targets = self.targets.read();
            let old = targets.get(&id);
            if old.is_some_and(|old| old.settings == *settings && old.courier.is_ok()) {
                continue;
            }
            let counters = old.map(|old| Arc::clone(&old.counters)).unwrap_or_default();
            let old_error = old.and_then(|old| old.courier.clone().err());
            drop(targets);
            let target = self.start_target(settings, counters, trust_store);
            if let Err(error) = &target.courier
                && old_error.as_ref() != Some(error)
            {
                let name = &settings.name;
                tracing::error!(%name, error, "notification target is invalid; its events are queued until it is corrected");
            }
            changed.push((id, target));
        }
        for (id, target) in changed {
            let consumer = target.courier().cloned();
            self.names.write().insert(id, target.settings.name.clone());
            self.targets.write().insert(id, target);
            self.spool(id);
            let consumer = consumer.map(|consumer| consumer as Arc<dyn QueueConsumer>);
            store.queue().set_consumer(id, consumer);
        }
        let is_removed = |_: &TargetId, target: &mut ConfiguredTarget| {
            !all.iter()
                .any(|settings| settings.name == target.settings.name)
        };
        let removed: Vec<_> = self.targets.write().extract_if(.., is_removed).collect();
        for (id, _) in removed {
            store.queue().set_consumer(id, None);
        }
        let has_failed =
            |target: &ConfiguredTarget| target.settings.config.is_ok() && target.courier.is_err();
        !self.targets.read().values().any(has_failed)
    }

    /// Returns the spool of a target, and opens it if necessary.
    pub fn spool(&self, id: TargetId) -> Arc<dyn Spool> {
        let open = || {
            let consumer = spool::consumer(Weak::clone(&self.this), id);
            (self.open_spool)(&format!("events_{:016x}", id.0), consumer)
        };
        Arc::clone(self.spools.lock().entry(id).or_insert_with(open))
    }

    /// Waits briefly until the events of the spools are delivered, or else on disk.
    pub async fn flush(&self) {
        let spools = Vec::from_iter(self.spools.lock().values().cloned());
        join_all(spools.iter().map(|spool| spool.flush())).await;
    }

    /// Returns the client and the counters of a target that is valid and enabled.
    pub(crate) fn courier_of(&self, id: TargetId) -> Option<(Arc<Courier>, Arc<Counters>)> {
        let targets = self.targets.read();
        let target = targets.get(&id)?;
        Some((Arc::clone(target.courier()?), Arc::clone(&target.counters)))
    }

    fn start_target(
        &self,
        settings: &TargetSettings,
        counters: Arc<Counters>,
        trust_store: &dyn Fn() -> ClientConfig,
    ) -> ConfiguredTarget {
        let start = |config| {
            let target = Target::new(config, trust_store())?;
            let courier = Courier::new(
                target,
                settings.limit.entries_max,
                &self.renderer,
                &counters,
            );
            Arc::clone(&courier).spawn_check();
            Ok(courier)
        };
        let courier = settings.config.clone();
        let courier = courier.and_then(|config| config.map(start).transpose());
        ConfiguredTarget {
            settings: settings.clone(),
            courier: courier.map_err(|error| error.to_string()),
            counters,
        }
    }

    /// Returns whether the `buckets` setting of the target with this ARN includes a bucket.
    pub fn allows_bucket(&self, arn: &str, bucket: &str) -> bool {
        let targets = self.targets.read();
        let target = TargetName::parse_arn(arn).and_then(|name| targets.get(&name.queue_id()));
        target.is_none_or(|target| target.settings.allows_bucket(bucket))
    }

    /// Returns the targets that the rules select and that allow the bucket. Counts the others.
    fn select_targets(
        &self,
        rules: &[NotificationRule],
        occurrence: &Occurrence<'_>,
    ) -> Vec<TargetId> {
        let mut ids = matching_targets(rules, occurrence.name, occurrence.key);
        ids.retain(|id| match self.targets.read().get(id) {
            Some(target) if !target.settings.allows_bucket(occurrence.bucket.0) => {
                target.counters.denied.fetch_add(1, Relaxed);
                false
            }
            _ => true,
        });
        ids
    }

    /// Checks that each new or changed rule names a target that allows the bucket, and that is
    /// enabled or already named by `current`.
    ///
    /// # Errors
    ///
    /// `InvalidArgument` for any other ARN. The error does not reveal whether the target exists.
    pub fn check_rules(
        &self,
        bucket: &str,
        rules: &[NotificationRule],
        current: &[NotificationRule],
    ) -> Result<(), S3Error> {
        let named = Vec::from_iter(target_names(current));
        let is_known = |name: TargetName| {
            let targets = self.targets.read();
            let target = targets.get(&name.queue_id());
            named.contains(&name)
                || target.is_some_and(|target| {
                    target.settings.name == name && target.courier().is_some()
                })
        };
        for rule in rules.iter().filter(|rule| !current.contains(rule)) {
            if !TargetName::parse_arn(&rule.arn).is_some_and(is_known)
                || !self.allows_bucket(&rule.arn, bucket)
            {
                let message = "A specified destination ARN does not exist or is not well-formed. \
                    Verify the destination ARN, and that its target allows this bucket.";
                let error = S3Error::new(ErrorCode::InvalidArgument, message);
                return Err(error.with_detail("ArgumentValue", &rule.arn));
            }
        }
        Ok(())
    }

    /// Sends the event of a read or of a bucket, through the spools of its targets.
    ///
    /// `context` is called only if a rule or a listener selects the event.
    pub fn publish(
        &self,
        rules: &[NotificationRule],
        occurrence: &Occurrence<'_>,
        context: impl Fn() -> EventContext,
    ) {
        let event = || Event::new(occurrence, &context(), self.cluster_state.now());
        self.publish_event(rules, occurrence, event);
    }

    /// Sends the event of a change whose replication has failed. `found` is `None` if the version
    /// was deleted or cannot be read.
    pub fn publish_replication_failure(
        &self,
        id: BucketId,
        key: &str,
        version: VersionId,
        found: Option<&StoredVersion>,
    ) {
        let state = self.cluster_state.view();
        let Some((name, bucket)) = state.buckets.by_id(id) else {
            return;
        };
        let unknown = SequenceNumber::new(Epoch::from_u64(0), 0);
        let occurrence = Occurrence {
            name: EventName::ReplicationFailed,
            bucket: (name, id),
            key,
            sequence: found.map_or(unknown, |found| found.header.seq),
            header: found.map(|found| &found.header),
            metadata: found.map(|found| &found.metadata),
            range: None,
        };
        let event = || Event {
            version_id: match version {
                VersionId::Null => String::new(),
                version => version.to_string(),
            },
            ..Event::new(
                &occurrence,
                &EventContext::default(),
                self.cluster_state.now(),
            )
        };
        self.publish_event(bucket.notification_rules(), &occurrence, event);
    }

    fn publish_event(
        &self,
        rules: &[NotificationRule],
        occurrence: &Occurrence<'_>,
        event: impl Fn() -> Event,
    ) {
        let bucket = occurrence.bucket.1;
        let key = occurrence.key;
        let render = || self.renderer.line(&event(), bucket, key);
        self.listeners.publish(occurrence, render);
        for id in self.select_targets(rules, occurrence) {
            let limit = self.targets.read().get(&id).map(|it| it.settings.limit);
            let fixed_limit = limit.filter(|limit| !limit.only_if_nearly_full);
            self.spool(id).push(
                spool::encode(&self.renderer.message(&event(), bucket, key)),
                fixed_limit.map_or(u64::MAX, |limit| limit.entries_max),
            );
        }
    }

    /// Checks the connections to the targets that have not been contacted recently.
    pub async fn refresh_states(&self) {
        let check = |target: &ConfiguredTarget| Arc::clone(target.courier()?).spawn_check();
        let checks: Vec<_> = self.targets.read().values().filter_map(check).collect();
        let _ = timeout(CHECK_WAIT, join_all(checks)).await;
    }

    /// Returns the status on this node of each target that is configured or has a backlog.
    pub fn status(&self, store: &Store) -> Vec<TargetStatus> {
        self.status_including(store, Vec::new())
    }

    /// Like [`Self::status`], but also includes the targets of all rules, which takes longer.
    pub fn status_with_rules(&self, store: &Store) -> Vec<TargetStatus> {
        let state = self.cluster_state.view();
        let named = subscriptions(&state).map(|(_, name)| name.queue_id());
        self.status_including(store, named.collect())
    }

    fn status_including(&self, store: &Store, mut ids: Vec<TargetId>) -> Vec<TargetStatus> {
        let stats = store.queue().stats();
        ids.extend(
            stats
                .iter()
                .filter(|stats| stats.pending + stats.dead_letters > 0)
                .map(|stats| stats.target),
        );
        ids.extend(self.targets.read().keys());
        ids.extend(self.spools.lock().iter().filter_map(|(id, spool)| {
            let counts = spool.counts();
            (counts.waiting + counts.dead_letters > 0).then_some(*id)
        }));
        ids.sort_unstable();
        ids.dedup();
        let is_nearly_full = store.queue().has_nearly_full_drive();
        let status = |id: TargetId| {
            let stats = stats.iter().find(|stats| stats.target == id).cloned();
            Some(self.target_status(self.name(id)?, &stats.unwrap_or_default(), is_nearly_full))
        };
        let mut all: Vec<TargetStatus> = ids.into_iter().filter_map(status).collect();
        all.sort_by(|a, b| a.arn.cmp(&b.arn));
        all
    }

    fn target_status(
        &self,
        name: TargetName,
        stats: &TargetStats,
        is_nearly_full: bool,
    ) -> TargetStatus {
        let targets = self.targets.read();
        let target = targets.get(&name.queue_id());
        let missing = || ("missing", Some("the target is not configured".to_owned()));
        let defined = target.filter(|target| target.settings.is_defined);
        let (state, error) = defined.map_or_else(missing, ConfiguredTarget::state);
        let limit = target.map_or(DEFAULT_LIMIT, |target| target.settings.limit);
        let spool = self.spools.lock().get(&name.queue_id()).cloned();
        let spooled = spool.map(|spool| spool.counts()).unwrap_or_default();
        let is_limited = is_nearly_full || !limit.only_if_nearly_full;
        let counters = target
            .map(|target| Arc::clone(&target.counters))
            .unwrap_or_default();
        let courier = target.and_then(ConfiguredTarget::courier);
        let endpoint = courier.map(|courier| courier.target.config().endpoint().to_owned());
        let age_ms = stats.oldest.map(|oldest| {
            self.cluster_state
                .now()
                .as_millis()
                .saturating_sub(oldest.as_millis())
        });
        let overflow = match limit.when_full {
            WhenFull::Refuse => "reject",
            WhenFull::Drop => "drop",
        };
        let arn = name.to_arn(&self.renderer.region.read());
        TargetStatus {
            arn,
            kind: name.kind.arn_type().to_owned(),
            id: name.id,
            endpoint: endpoint.unwrap_or_default(),
            state: state.to_owned(),
            errors: BTreeMap::from_iter(error.map(|error| (self.address().to_owned(), error))),
            backlog: stats.pending + spooled.waiting,
            oldest_seconds: age_ms.unwrap_or(0) / 1000,
            queue_limit: if is_limited { limit.entries_max } else { 0 },
            is_full: is_limited && stats.is_full(limit.entries_max),
            dead_letters: stats.dead_letters + spooled.dead_letters,
            is_dropping: spooled.is_dropping || counters.is_dropping(),
            denied: counters.denied.load(Relaxed),
            overflow: overflow.to_owned(),
            sent: stats.delivered + counters.sent.load(Relaxed),
            failed: stats.failed,
            dropped: stats.dropped
                + stats.rejected
                + counters.dropped.load(Relaxed)
                + spooled.dropped,
            sending: counters.sending.load(Relaxed),
        }
    }

    /// Returns the name of a notification target, or `None` if another feature owns the ID.
    fn name(&self, id: TargetId) -> Option<TargetName> {
        let placeholder = TargetName::from_queue_id(id)?;
        if let Some(name) = self.names.read().get(&id) {
            return Some(name.clone());
        }
        let state = self.cluster_state.view();
        let mut named = subscriptions(&state).map(|(_, name)| name);
        let found = named.find(|name| name.queue_id() == id);
        self.names
            .write()
            .extend(found.clone().map(|name| (id, name)));
        Some(found.unwrap_or(placeholder))
    }
}

impl QueueRules for Notifier {
    fn has_rules(&self, bucket: BucketId) -> bool {
        let state = self.cluster_state.view();
        state.buckets.by_id(bucket).is_some_and(|(name, bucket)| {
            bucket.notification.is_some() || self.listeners.includes_bucket(name)
        })
    }

    fn needs_current_version(&self, bucket: BucketId) -> bool {
        let state = self.cluster_state.view();
        let bucket = state.buckets.by_id(bucket);
        bucket.is_some_and(|(_, bucket)| may_use_namespace(bucket.notification_rules()))
    }

    fn entries_for(&self, change: &Change<'_>) -> Vec<NewEntry> {
        let state = self.cluster_state.view();
        let Some((name, bucket)) = state.buckets.by_id(change.bucket) else {
            return Vec::new();
        };
        let Some(occurrence) = Occurrence::of_change(change, name) else {
            return Vec::new();
        };
        let mut payload: Option<Bytes> = None;
        let encode = || {
            Event::of_change(&occurrence, change, self.cluster_state.now())
                .encode_to_vec()
                .into()
        };
        let configured = |target| Some(self.targets.read().get(&target)?.settings.limit);
        let entry = |target| NewEntry {
            target,
            owner: Some(backlog_owner(name, bucket.charged_to.as_deref())),
            payload: payload.get_or_insert_with(encode).clone(),
            limit: backlog_limit(configured(target), occurrence.name),
        };
        let targets = self.select_targets(bucket.notification_rules(), &occurrence);
        targets.into_iter().map(entry).collect()
    }

    fn on_committed(&self, change: &Change<'_>) {
        if self.listeners.count() == 0 {
            return;
        }
        let state = self.cluster_state.view();
        let name = state.buckets.by_id(change.bucket).map(|(name, _)| name);
        if let Some(occurrence) = name.and_then(|name| Occurrence::of_change(change, name)) {
            self.publish(&[], &occurrence, || change.context.clone());
        }
    }

    fn summarize(&self, target: TargetId, payload: &[u8]) -> Option<PayloadSummary> {
        TargetName::from_queue_id(target)?;
        let event = Event::decode(payload).ok()?;
        Some(PayloadSummary {
            bucket: event.bucket,
            event: event.name,
        })
    }

    fn target_name(&self, target: TargetId) -> Option<String> {
        Some(self.name(target)?.to_arn(&self.renderer.region.read()))
    }
}

/// Returns the bucket and the target of every rule.
fn subscriptions(state: &State) -> impl Iterator<Item = (&String, TargetName)> {
    let buckets = state.buckets.find(IndexKey::HasNotification);
    buckets.flat_map(|(name, bucket)| {
        target_names(bucket.notification_rules()).map(move |target| (name, target))
    })
}

/// Returns the name of a bucket that has a rule for `target`.
pub fn find_subscriber<'a>(state: &'a State, target: &TargetName) -> Option<&'a String> {
    subscriptions(state).find_map(|(bucket, name)| (name == *target).then_some(bucket))
}
