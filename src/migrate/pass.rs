//! The order of the steps in a pass.

use std::collections::BTreeSet;
use std::sync::Arc;

use futures_util::future::BoxFuture;
use futures_util::{FutureExt, StreamExt, TryStreamExt, stream};
use http::Method;
use parking_lot::Mutex;
use s3_client::{AdminRequest, Error, S3Client, array_items, str_field};
use types::BucketName;

use crate::context::{Context, Mode, Options, OwnData};
use crate::objects::Bucket;
use crate::report::{FindingKind, Phase, Reporter};
use crate::settings::{Settings, Stage};
use crate::state::{State, create_bucket};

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
        let context = Context::connect((source, target), options, reporter).await?;
        let mut pass = Pass::scan(Arc::new(context)).await?;
        match pass.context.options.mode {
            Mode::Check => pass.settings.report_forecast(&pass.context, &pass.state),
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
}

impl Pass {
    /// Compares both deployments without changing either.
    async fn scan(context: Arc<Context>) -> Result<Self, Error> {
        let mut state = State::load(&context).await?;
        let mut names = context.list_buckets(&context.source).await?;
        let existing = context.list_buckets(&context.target).await?;
        if let Some(name) = context.options.buckets.difference(&names).next() {
            let source = context.source.name();
            return Err(Error::Config(format!("`{source}` has no bucket `{name}`")));
        }
        names.retain(|name| {
            let error = BucketName::parse(name).err();
            let report = |error| report_bucket(&context, FindingKind::Difference, name, error);
            error.map(report).is_none()
        });
        for name in existing.difference(&names) {
            let message = match state.owns_bucket(name) {
                true => "was deleted from the source, but is kept; `rb --force` removes it",
                false => "exists only on the target, and is kept",
            };
            report_bucket(&context, FindingKind::Warning, name, message);
        }
        for name in names.difference(&existing) {
            Settings::forget_bucket(name, &mut state);
        }
        let settings = Settings::read(&context, names.clone()).await?;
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
            name,
        };
        let buckets = names.into_iter().map(describe).map(Arc::new).collect();
        let mut pass = Self {
            context,
            state,
            settings,
            buckets,
        };
        pass.walk(Phase::Scan, |_| true).await?;
        let has_imports = pass.buckets.iter().any(|it| it.tally.lock().has_imports);
        pass.state.is_lost = pass.context.options.own_data != OwnData::Overwrite
            && (pass.state.is_lost || (has_imports && pass.state.is_empty()));
        pass.withhold_harmful_settings();
        pass.report_missing_services().await;
        Ok(pass)
    }

    fn withhold_harmful_settings(&mut self) {
        self.settings
            .withhold_unsafe_grants(&self.context, &self.state);
        for bucket in &self.buckets {
            let tally = bucket.tally.lock();
            if tally.is_incomplete {
                self.settings.withhold_lifecycle(&bucket.name);
            }
            if tally.own_versions > 0 && self.context.options.own_data == OwnData::Keep {
                self.settings.protect_own_data(&bucket.name);
            }
        }
    }

    /// Applies the settings that the copy needs, and copies the versions.
    async fn copy(&mut self) -> Result<(), Error> {
        let (context, options) = (&self.context, &self.context.options);
        let has_own_data = |bucket: &Arc<Bucket>| bucket.tally.lock().own_versions > 0;
        if options.own_data == OwnData::Refuse && self.buckets.iter().any(has_own_data) {
            return Err(Error::Config(format!(
                "other clients have written to `{}`, so nothing was changed. Add --merge to keep \
                 their data, or --overwrite to delete it",
                context.target.name()
            )));
        }
        for bucket in self.buckets.iter().filter(|bucket| !has_own_data(bucket)) {
            self.state.add_bucket(&bucket.name);
        }
        self.state.save(context).await?;
        let mut paused = BTreeSet::new();
        for bucket in &self.buckets {
            if !bucket.existed {
                create_bucket(&context.target, &bucket.name).await?;
            }
            // The settings of a deployment that is in use stay in force.
            if options.own_data != OwnData::Keep && bucket.has_work() {
                paused.insert(bucket.name.clone());
            }
        }
        let stage = Stage::BeforeCopy(&paused);
        self.settings.apply(context, &mut self.state, stage).await?;
        self.walk(Phase::Copy, Bucket::has_work).await
    }

    /// Verifies the versions, then applies and verifies all settings.
    async fn finish(&mut self) -> Result<(), Error> {
        // The scan only serves as the verification if no copy has delayed this step.
        let select: fn(&Bucket) -> bool = match self.buckets.iter().any(|it| it.has_work()) {
            true => |_| true,
            false => |bucket| !bucket.is_verified(),
        };
        self.walk(Phase::Verify, select).await?;
        // The source may have changed during the copy, which can take days.
        let context = &self.context;
        let mut names = context.list_buckets(&context.source).await?;
        names.retain(|name| {
            let is_known = self.buckets.iter().any(|bucket| bucket.name == *name);
            if !is_known && BucketName::parse(name).is_ok() {
                let message = "was created during this pass. Migrate again";
                report_bucket(context, FindingKind::Difference, name, message);
            }
            is_known
        });
        self.settings = Settings::read(context, names).await?;
        self.withhold_harmful_settings();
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
        let buckets = Vec::from_iter(self.buckets.iter().filter(|it| select(it)).cloned());
        let walks = stream::iter(buckets).map(walk);
        walks
            .buffer_unordered(CONCURRENT_BUCKETS)
            .try_collect()
            .await
    }

    /// Reports the source's tiers, and the master keys that the target lacks.
    async fn report_missing_services(&self) {
        let (context, reporter) = (&self.context, &self.context.reporter);
        let tiers = AdminRequest::new(&context.source, Method::GET, "tier");
        // Servers without tiering fail this request.
        for tier in array_items(&tiers.read_optional_json().await.unwrap_or_default()) {
            let message = "does not carry over. Its objects are read through the source and \
                           stored on the target's drives";
            reporter.report(
                FindingKind::Warning,
                format!("tier {}", str_field(tier, "Name")),
                message,
            );
        }
        let mut keys: BTreeSet<String> = self.settings.master_keys().collect();
        for bucket in &self.buckets {
            keys.extend(bucket.tally.lock().master_keys.clone());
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
