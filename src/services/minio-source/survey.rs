//! Counts what the drives have, and names what cannot be imported.

use crate::error::{Error, Obstacle};
use crate::source::Source;

/// How many keys are counted between two reports of progress.
const KEYS_PER_REPORT: u64 = 1000;

/// The totals of [`Source::survey`].
#[derive(Debug, Clone, Copy, Default, PartialEq, Eq)]
pub struct Survey {
    /// The number of buckets.
    pub buckets: u64,
    /// The number of readable versions and delete markers.
    pub versions: u64,
    /// Their size in bytes, before compression and without parity.
    pub bytes: u64,
    /// The number of obstacles, including accepted ones.
    pub obstacles: u64,
}

impl Source {
    /// Reads all settings, identities and object metadata, but no object data. Passes each obstacle
    /// to `on_obstacle`, even an accepted one, and the running totals to `on_progress`.
    ///
    /// # Errors
    ///
    /// Fails if drives do not respond.
    pub async fn survey(
        &self,
        mut on_obstacle: impl FnMut(Obstacle) + Send,
        mut on_progress: impl FnMut(Survey) + Send,
    ) -> Result<Survey, Error> {
        let mut survey = Survey::default();
        let mut report = |survey: &mut Survey, obstacle| {
            survey.obstacles += 1;
            on_obstacle(obstacle);
        };
        let mut obstacles = self.identities().await?.obstacles.clone();
        obstacles.extend(self.read_config().await?.obstacle);
        let buckets = self.buckets().await?;
        for bucket in buckets {
            obstacles.extend(self.bucket_settings(bucket).await?.obstacle.clone());
        }
        for obstacle in obstacles {
            report(&mut survey, obstacle);
        }
        let mut keys = 0_u64;
        for bucket in buckets {
            survey.buckets += 1;
            let mut walk = self.0.deployment.walk(bucket, "", "");
            while let Some(object) = walk.next().await? {
                let key = &object.key;
                if let Some(cause) = &object.obstacle {
                    report(&mut survey, Obstacle::of_key(bucket, key, None, cause));
                }
                for (index, version) in object.versions.iter().enumerate() {
                    let Some(mut obstacle) = self.obstacle(bucket, key, version) else {
                        survey.versions += 1;
                        survey.bytes = survey.bytes.saturating_add(version.size);
                        continue;
                    };
                    if index == 0 && object.versions.len() > 1 {
                        obstacle.message += ". Without it, an older version is the current one";
                    }
                    report(&mut survey, obstacle);
                }
                keys += 1;
                if keys.is_multiple_of(KEYS_PER_REPORT) {
                    on_progress(survey);
                }
            }
        }
        on_progress(survey);
        Ok(survey)
    }
}
