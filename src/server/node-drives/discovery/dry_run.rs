//! The checks of `server --check`, which must not open the drives: a server may be using them.

use cluster_state::StateCipher;

use crate::discovery::DriveDiscovery;
use crate::error::{DiscoveryError, SecretError};
use crate::topology::RequiredKeys;

impl DriveDiscovery {
    /// Runs the checks of [`Self::format_and_open`] without writing. Blocks.
    ///
    /// # Errors
    ///
    /// Returns the error with which a start would fail.
    pub fn check(mut self) -> Result<(), DiscoveryError> {
        let Some(deployment) = self.deployment() else {
            return Ok(self.secret_sources.preset().map(drop)?);
        };
        self.match_directories(deployment)?;
        let history = match self.secret_history() {
            // A cluster node requests a missing secret from its peers.
            Err(SecretError::Unavailable { .. }) if self.has_peers => {
                return Ok(());
            }
            history => history?,
        };
        if let Some(keys) = &self.keys {
            let cipher = StateCipher::with_history(history);
            RequiredKeys::load(&self.deployment_drives(), &cipher).check_configured(keys)?;
        }
        Ok(())
    }
}
