//! Fuzz target for job definitions.

use settings::REDACTED;
use types::Timestamp;

use super::definition;

/// Parses the YAML of a batch job, and checks that its description hides the token.
pub fn batch_job(input: &[u8]) -> Option<()> {
    let job = definition::parse(input, Timestamp::from_millis(1 << 40)).ok()?;
    let description = definition::redact(&job.definition);
    if let Some((_, Some(token))) = definition::notify_target(&description) {
        assert_eq!(token, REDACTED);
    }
    Some(())
}
