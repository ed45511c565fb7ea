//! The checks of `server --check`, which must not open the drives: a server may be using them.

use crate::drives::discovery::required_keys::RequiredKeys;
use crate::drives::discovery::{DiscoveryError, DriveDiscovery, SecretError};
use crate::drives::state_init::StateInitError;

impl DriveDiscovery {
    /// Runs the checks of [`Self::format_and_open`] without writing. Blocks.
    ///
    /// # Errors
    ///
    /// Returns the error with which a start would fail.
    pub fn check(mut self) -> Result<(), DiscoveryError> {
        self.check_pending_pools()?;
        let Some(deployment) = self.deployment() else {
            return Ok(self.secret_location.load_external().map(drop)?);
        };
        let (_, blank) = self.match_directories(deployment)?;
        if !self.has_peers {
            // A blank pool that has been in use is lost, not new.
            self.check_new_pools(|pool| {
                self.sets
                    .iter()
                    .any(|set| set.pattern == pool.args && blank.contains(&set.id.0))
                    && !self
                        .record
                        .pools()
                        .values()
                        .any(|recorded| recorded.pattern == pool.args)
            })?;
        }
        let secret = match self.secret() {
            // A cluster node requests a missing secret from its peers.
            Err(SecretError::Missing(_) | SecretError::TooFewShares) if self.has_peers => {
                return Ok(());
            }
            secret => secret?,
        };
        if let Some(keys) = &self.keys {
            RequiredKeys::load(&self.deployment_drives(), &secret).check_configured(keys)?;
        }
        Ok(())
    }

    /// Compares the configured pools with those that were in use when this node last ran.
    ///
    /// # Errors
    ///
    /// Fails if such a pool is missing, or has another number of drives.
    pub(crate) fn check_recorded_pools(&self) -> Result<(), StateInitError> {
        for (number, pool) in self.record.pools() {
            let by_pattern: usize = self
                .sets
                .iter()
                .filter(|set| set.pattern == pool.pattern)
                .map(|set| set.drives.len())
                .sum();
            let by_number = self
                .sets
                .iter()
                .filter(|set| set.id.0 == *number)
                .map(|set| set.drives.len())
                .sum();
            let known = pool.drives;
            let configured = if by_pattern > 0 {
                by_pattern
            } else {
                by_number
            };
            if configured == 0 {
                return Err(StateInitError::PoolNotConfigured(*number));
            } else if configured != known && !self.registry.is_edited(*number) {
                return Err(StateInitError::DriveCountMismatch { known, configured });
            }
        }
        Ok(())
    }
}
