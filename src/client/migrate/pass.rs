//! The order of the steps in a pass.

use std::collections::BTreeSet;
use std::sync::Arc;

use admin_types::routes::ListTiers;
use auth::CLOCK_SKEW_MAX_MS;
use futures_util::future::BoxFuture;
use futures_util::{FutureExt, StreamExt, TryStreamExt, stream};
use parking_lot::Mutex;
use s3_client::{Error, S3Client, ServerKind, array_items, now, str_field};
use types::BucketName;

use crate::compression;
use crate::context::{Context, Mode, Options, OwnData};
use crate::history::{Condition, Hold, Seal, source_hold};
use crate::objects::Bucket;
use crate::report::{FindingKind, Phase, Reporter};
use crate::settings::{Settings, Stage, blocks_public_access, resume_source, suspend_source};
use crate::site::SiteInfo;
use crate::state::{STATE_BUCKET, State, create_bucket, disown_in_other_records};

/// How many buckets are listed concurrently. They share the workers.
const CONCURRENT_BUCKETS: usize = 4;

/// Runs one pass from `source` to `target`. Findings and progress go to `reporter`.
///
/// Both clients need the root credentials and an idle timeout.
///
/// # Errors
///
/// - [`Error::Config`] if the pass could harm the target. Nothing has been changed then.
/// - Any other error if a deployment fails or stops responding. Another pass resumes the work.
pub fn run(
    source: Arc<S3Client>,
    target: Arc<S3Client>,
    options: Options,
    reporter: Arc<Reporter>,
) -> BoxFuture<'static, Result<(), Error>> {
    async move {
        let mut context = Context::connect(source, target, options, reporter).await?;
        let state = State::load(&context).await?;
        // The former source has the change times of its own clients from before the migration.
        context.copier.overrides_changes |= state.is_reversed();
        let mut pass = Pass::scan(Arc::new(context), state).await?;
        match pass.context.options.mode {
            Mode::Check => {
                pass.leave_out_exposed_buckets().await?;
                pass.settings
                    .withhold_due_rules(&pass.context, &pass.state)
                    .await?;
                pass.settings.report_forecast(&pass.context, &pass.state);
                compression::report_growth(&pass.context, &pass.bucket_names()).await;
            }
            Mode::Presync => {
                pass.copy().await?;
                pass.settings.report_obstacles(&pass.context, &pass.state);
            }
            Mode::Complete => {
                pass.copy().await?;
                pass.finish().await?;
            }
        }
        Ok(())
    }
    .boxed()
}

struct Pass {
    context: Arc<Context>,
    state: State,
    settings: Settings,
    buckets: Vec<Arc<Bucket>>,
    /// Whether the target has buckets that no pass has written.
    has_own_buckets: bool,
    /// Whether an earlier pass has moved a bucket.
    has_moved: bool,
    /// When the pass started, in Unix milliseconds.
    started_ms: u64,
}

impl Pass {
    /// Compares both deployments without changing either.
    async fn scan(context: Arc<Context>, mut state: State) -> Result<Self, Error> {
        let options = &context.options;
        let started_ms = now().as_millis();
        let had_record = !state.is_empty();
        let has_moved = state.has_moved();
        let existing = context.list_buckets(&context.target).await?;
        let names = select_buckets(&context, &mut state, &existing).await?;
        let settings =
            Settings::read(&context, &state, names.clone(), options.copies_identities).await?;
        if options.moves {
            check_movable(&context, &settings, &names).await?;
            for name in &names {
                state.history_mut(name).seal = Some(Seal::Moved);
            }
        }
        let all_buckets = context.target.list_buckets().await?;
        let has_own_buckets = all_buckets
            .iter()
            .any(|(name, _)| name != STATE_BUCKET && !state.owns_bucket(name));
        if settings.source_has_identity(context.source.access_key()) {
            let source = context.source.name();
            return Err(Error::Config(format!(
                "`{source}` does not have the root credentials, so it may not see everything: \
                 update the alias"
            )));
        }
        let describe = |name: String| Bucket {
            context: Arc::clone(&context),
            existed: existing.contains(&name),
            is_owned: state.owns_bucket(&name) || !existing.contains(&name),
            is_versioned: settings.source_is_versioned(&name),
            has_lifecycle: settings.target_has_lifecycle(&name),
            tally: Mutex::default(),
            history: state.history(&name),
            name,
        };
        let buckets = names.into_iter().map(describe).map(Arc::new).collect();
        let mut pass = Self {
            context,
            state,
            settings,
            buckets,
            has_own_buckets,
            has_moved,
            started_ms,
        };
        pass.walk(Phase::Scan, |_| true).await?;
        let has_imports = pass
            .buckets
            .iter()
            .any(|bucket| bucket.tally.lock().has_imports);
        pass.state.is_lost = pass.context.options.own_data != OwnData::Overwrite
            && (pass.state.is_lost || (has_imports && !had_record));
        pass.withhold_harmful_settings().await?;
        pass.report_missing_services().await;
        Ok(pass)
    }

    async fn read_settings_again(&mut self, names: BTreeSet<String>) -> Result<(), Error> {
        let with_identities = self.context.options.copies_identities;
        self.settings = Settings::read(&self.context, &self.state, names, with_identities).await?;
        self.withhold_harmful_settings().await
    }

    async fn withhold_harmful_settings(&mut self) -> Result<(), Error> {
        let options = &self.context.options;
        let in_use = (self.has_moved && !options.confirms_removals()).then_some(Hold::InUse);
        self.settings.hold =
            source_hold(options, self.context.source_condition().await?).or(in_use);
        self.settings
            .withhold_unsafe_grants(&self.context, &self.state);
        let is_shared = self.has_own_buckets && options.own_data == OwnData::Keep;
        self.settings
            .withhold_admin_grants(&self.context, &self.state, is_shared);
        for bucket in &self.buckets {
            let tally = bucket.tally.lock();
            if tally.is_incomplete {
                self.settings.withhold_lifecycle(&bucket.name);
            }
            if tally.own_versions > 0 && self.context.options.own_data == OwnData::Keep {
                self.settings.protect_own_data(&bucket.name, &self.state);
            }
        }
        self.settings
            .narrow_unrestricted_grants(&self.state, options.own_data);
        Ok(())
    }

    /// Keeps the pass from copying into buckets that the target's own settings make more public than
    /// they are on the source.
    async fn leave_out_exposed_buckets(&self) -> Result<(), Error> {
        let context = &*self.context;
        let options = &context.options;
        for bucket in &self.buckets {
            let is_pending = {
                let tally = bucket.tally.lock();
                !tally.is_exposed && (tally.writes > 0 || options.moves)
            };
            let (name, own) = (&bucket.name, options.own_data);
            let exposing = self.settings.find_exposing_setting(name, &self.state, own);
            let Some(kind) = exposing.filter(|_| is_pending) else {
                continue;
            };
            let is_sarsen = context.copier.target_kind == ServerKind::Sarsen;
            if is_sarsen && blocks_public_access(&context.target).await? {
                break;
            }
            let message = format!(
                "no objects are copied, because its {} on the target grants public access that the \
                 source does not. Remove that there, or grant the same on the source, and migrate \
                 again",
                kind.row().name
            );
            report_bucket(context, FindingKind::Difference, name, message);
            let mut tally = bucket.tally.lock();
            tally.is_exposed = true;
            tally.is_incomplete = true;
            tally.has_unknown_gaps = true;
        }
        Ok(())
    }

    /// Stores what the walks have found, and what the next ones are about to change.
    async fn record_histories(&mut self) -> Result<(), Error> {
        let context = &self.context;
        for bucket in &self.buckets {
            let history = self.state.history_mut(&bucket.name);
            let tally = bucket.tally.lock();
            let listed_ms = tally.listed_ms.min(now().as_millis() + CLOCK_SKEW_MAX_MS);
            history.listed_ms = history.listed_ms.max(listed_ms);
            history.is_complete &= tally.writes == 0;
            history.is_damaged =
                tally.is_damaged || history.is_damaged && !context.options.confirms_removals();
            // MinIO does not mark the versions that a pass has written.
            if context.copier.target_kind == ServerKind::Minio && tally.own_versions == 0 {
                history.shared_ms = Some(history.listed_ms);
            }
        }
        self.state.save(context).await
    }

    /// Records the final pass, after which clients may depend on the target's copy alone.
    async fn seal(&mut self) -> Result<(), Error> {
        for bucket in &self.buckets {
            let history = self.state.history_mut(&bucket.name);
            let tally = bucket.tally.lock();
            history.seal = history.seal.max(Some(Seal::Final));
            history.is_complete = !tally.is_incomplete;
            if tally.has_unknown_gaps {
                continue;
            }
            let verified_ms = history.listed_ms.min(self.started_ms);
            history.verified_ms = Some(verified_ms);
            history.uncopied.clone_from(&tally.uncopied);
            let last = tally.hidden_versions.iter().filter(|(secs, version)| {
                *secs == verified_ms / 1000 && !tally.uncopied.contains(version)
            });
            history.last_hidden = last.map(|(_, version)| *version).collect();
        }
        self.state.save(&self.context).await
    }

    /// Applies the settings that the copy needs, and copies the versions.
    async fn copy(&mut self) -> Result<(), Error> {
        let context = &Arc::clone(&self.context);
        let options = &context.options;
        let has_own_data = |bucket: &Arc<Bucket>| bucket.tally.lock().own_versions > 0;
        if options.own_data == OwnData::Refuse && self.buckets.iter().any(has_own_data) {
            return Err(Error::Config(format!(
                "other clients have written to `{}`, so nothing was changed. Add --merge to keep \
                 their data, or --overwrite to delete it",
                context.target.name()
            )));
        }
        // Its record may have been lost after a move.
        let is_unknown =
            |bucket: &&Arc<Bucket>| !bucket.is_owned && bucket.tally.lock().removals > 0;
        if let Some(bucket) = self
            .buckets
            .iter()
            .find(is_unknown)
            .filter(|_| !options.is_forced)
        {
            return Err(Error::Config(format!(
                "no earlier pass over `{}` is on record, so --overwrite could delete the only copy of \
                 its objects. Preview it with --check, then add --force",
                bucket.name
            )));
        }
        // The settings must be at least as new as the versions that the scan has found.
        if self
            .buckets
            .iter()
            .any(|bucket| bucket.tally.lock().writes > 0)
        {
            self.read_settings_again(self.bucket_names()).await?;
        }
        self.leave_out_exposed_buckets().await?;
        for bucket in self.buckets.iter().filter(|bucket| !has_own_data(bucket)) {
            self.state.add_bucket(&bucket.name);
        }
        self.record_histories().await?;
        let written = self
            .buckets
            .iter()
            .filter(|bucket| bucket.tally.lock().writes > 0);
        let written = BTreeSet::from_iter(written.map(|bucket| bucket.name.clone()));
        disown_in_other_records(context, &written).await?;
        let mut paused = BTreeSet::new();
        for bucket in &self.buckets {
            if !bucket.existed {
                // MinIO cannot enable object lock later.
                let with_lock = context.copier.target_kind == ServerKind::Minio
                    && self.settings.source_has_lock(&bucket.name);
                create_bucket(&context.target, &bucket.name, with_lock).await?;
            }
            // The settings of a deployment that is in use stay in force.
            let tally = bucket.tally.lock();
            if options.own_data != OwnData::Keep && tally.writes > 0 && !tally.is_exposed {
                paused.insert(bucket.name.clone());
            }
        }
        let stage = Stage::BeforeCopy(&paused);
        self.settings.apply(context, &mut self.state, stage).await?;
        context.reporter.begin(Phase::Copy);
        self.move_buckets(stage).await?;
        if !options.moves {
            self.walk(Phase::Copy, Bucket::has_work).await?;
        }
        self.record_histories().await
    }

    /// Moves one bucket after the other. Without `--move`, only ends a move that was interrupted.
    async fn move_buckets(&mut self, stage: Stage<'_>) -> Result<(), Error> {
        let context = &Arc::clone(&self.context);
        for bucket in self.buckets.clone() {
            let mut result = Ok(());
            if context.options.moves {
                suspend_source(context, &mut self.state, &bucket.name).await?;
                result = self.move_bucket(&bucket, stage).await;
            }
            result.and(resume_source(context, &mut self.state, &bucket.name).await)?;
        }
        Ok(())
    }

    /// Moves a suspended bucket. It was writable until now, possibly under newer settings.
    async fn move_bucket(&mut self, bucket: &Arc<Bucket>, stage: Stage<'_>) -> Result<(), Error> {
        let context = &Arc::clone(&self.context);
        bucket.admit_versions_until(now());
        if self
            .settings
            .is_outdated(context, &self.state, &bucket.name)
            .await?
        {
            // New identities need the current policies of all buckets.
            self.read_settings_again(self.bucket_names()).await?;
            self.leave_out_exposed_buckets().await?;
            self.settings.apply(context, &mut self.state, stage).await?;
        }
        Arc::clone(bucket).walk(Phase::Copy).await
    }

    fn bucket_names(&self) -> BTreeSet<String> {
        self.buckets
            .iter()
            .map(|bucket| bucket.name.clone())
            .collect()
    }

    /// Verifies the versions, then applies and verifies all settings.
    async fn finish(&mut self) -> Result<(), Error> {
        // The scan only serves as the verification if no copy has delayed this step.
        let select: fn(&Bucket) -> bool = if self.buckets.iter().any(|bucket| bucket.has_work()) {
            |_| true
        } else {
            |bucket| !bucket.is_verified()
        };
        self.walk(Phase::Verify, select).await?;
        self.seal().await?;
        // The source may have changed during the copy, which can take days.
        let context = &self.context;
        let mut names = context.list_buckets(&context.source).await?;
        names.retain(|name| {
            let is_known = self.buckets.iter().any(|bucket| bucket.name == *name);
            if !is_known && BucketName::parse(name).is_ok() && !self.state.history(name).is_reversed
            {
                let message = "was created during this pass. Migrate again";
                report_bucket(context, FindingKind::Difference, name, message);
            }
            is_known
        });
        self.read_settings_again(names).await?;
        self.settings
            .withhold_due_rules(&self.context, &self.state)
            .await?;
        self.settings
            .apply(&self.context, &mut self.state, Stage::AfterCopy)
            .await?;
        self.settings.report_differences(&self.context, &self.state);
        Ok(())
    }

    /// Walks the selected buckets. A bucket that cannot be listed does not stop the others.
    async fn walk(&self, phase: Phase, select: fn(&Bucket) -> bool) -> Result<(), Error> {
        let context = &*self.context;
        context.reporter.begin(phase);
        let walk = |bucket: Arc<Bucket>| async move {
            match Arc::clone(&bucket).walk(phase).await {
                // Without a complete scan, the target's own data could go unnoticed.
                Err(error @ Error::Api(_)) if phase != Phase::Scan => {
                    bucket.tally.lock().is_incomplete = true;
                    bucket.tally.lock().has_unknown_gaps |= phase == Phase::Verify;
                    let kind = match phase {
                        Phase::Verify => FindingKind::Difference,
                        _ => FindingKind::Failure,
                    };
                    report_bucket(
                        context,
                        kind,
                        &bucket.name,
                        format_args!("cannot be listed: {error}"),
                    );
                    Ok(())
                }
                result => result,
            }
        };
        let buckets = Vec::from_iter(self.buckets.iter().filter(|bucket| select(bucket)).cloned());
        let walks = stream::iter(buckets).map(walk);
        walks
            .buffer_unordered(CONCURRENT_BUCKETS)
            .try_collect()
            .await
    }

    /// Reports the source's tiers and ACLs, and the master keys that the target lacks.
    async fn report_missing_services(&self) {
        let context = &self.context;
        let reporter = &self.context.reporter;
        let tiers = context.source.call(ListTiers);
        // Servers without tiering fail this request.
        for tier in array_items(&tiers.json().await.unwrap_or_default()) {
            let message = "does not carry over. Its objects are read through the source and \
                           stored on the target's drives";
            reporter.report(
                FindingKind::Warning,
                format!("tier {}", str_field(tier, "Name")),
                message,
            );
        }
        if self.settings.source_blocks_public_access {
            let message = "is on at the source, and is not copied. The buckets that it keeps private \
                           get a public access block instead. Turn it on at the target too";
            reporter.report(FindingKind::Warning, "limits block_public_access", message);
        }
        let mut keys: BTreeSet<String> = self.settings.master_keys().collect();
        for bucket in &self.buckets {
            keys.extend(bucket.tally.lock().master_keys.clone());
            if self.settings.source_has_acls(&bucket.name) {
                let message = "has ACLs enabled, but those of objects are not copied. Grant public \
                               access again on the target with `acl set` or a bucket policy";
                report_bucket(context, FindingKind::Warning, &bucket.name, message);
            }
        }
        for key in keys {
            if !key.is_empty()
                && let Some(reason) = context.probe_master_key(&key).await
            {
                let message = format!(
                    "is not available on the target, so objects cannot be encrypted with it. \
                     Create it with `admin kms key create {} {key}`: {reason}",
                    context.target.name()
                );
                reporter.report(
                    FindingKind::Difference,
                    format!("master key {key}"),
                    message,
                );
            }
        }
    }
}

/// Returns the source's buckets that the pass covers, and reports the others.
async fn select_buckets(
    context: &Context,
    state: &mut State,
    existing: &BTreeSet<String>,
) -> Result<BTreeSet<String>, Error> {
    let mut names = context.list_buckets(&context.source).await?;
    if let Some(name) = context.options.buckets.difference(&names).next() {
        let source = context.source.name();
        return Err(Error::Config(format!("`{source}` has no bucket `{name}`")));
    }
    if names.is_empty()
        && !existing.is_empty()
        && state.is_empty()
        && context.options.own_data != OwnData::Keep
    {
        let source = context.source.name();
        return Err(Error::Config(format!(
            "`{source}` has no buckets, but the target has, so the arguments seem to be swapped"
        )));
    }
    names.retain(|name| {
        let error = BucketName::parse(name).err();
        let report = |error| report_bucket(context, FindingKind::Difference, name, error);
        error.map(report).is_none()
    });
    for name in existing.difference(&names) {
        let message = if state.owns_bucket(name) {
            "was deleted from the source, but is kept; `rb --force` removes it"
        } else {
            "exists only on the target, and is kept"
        };
        report_bucket(context, FindingKind::Warning, name, message);
    }
    for name in names.difference(existing) {
        Settings::forget_bucket(name, state);
    }
    for name in names.extract_if(.., |name| state.history(name).is_reversed) {
        let message =
            "is left out, because its migration in the other direction has had no final pass";
        report_bucket(context, FindingKind::Warning, &name, message);
    }
    Ok(names)
}

/// Fails if deleting from the source could destroy another copy, or leave a weak one as the last.
async fn check_movable(
    context: &Context,
    settings: &Settings,
    buckets: &BTreeSet<String>,
) -> Result<(), Error> {
    let obstacle = if let Some(name) = buckets
        .iter()
        .find(|bucket| settings.source_replicates(bucket))
        .filter(|_| !context.options.source_is_stopped)
    {
        format!(
            "the replication rules of `{name}` could delete its replicas too. Remove them first"
        )
    } else if context.source_condition().await? == Condition::Degraded {
        "the source has offline or healing drives. Repair it first".to_owned()
    } else if SiteInfo::fetch(&context.target).await?.is_degraded() {
        "the target has offline or healing drives. Repair it first".to_owned()
    } else {
        return Ok(());
    };
    Err(Error::Config(format!(
        "nothing was moved, because {obstacle}"
    )))
}

fn report_bucket(
    context: &Context,
    kind: FindingKind,
    name: &str,
    message: impl std::fmt::Display,
) {
    context
        .reporter
        .report(kind, format!("bucket {name}"), message);
}
