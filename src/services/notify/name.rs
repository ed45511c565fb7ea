//! The names of targets: in ARNs, in settings and in the queue.

use std::fmt;

use notify_targets::Kind;
use store::TargetId;

const ARN_PREFIX: &str = "arn:minio:sqs:";
/// The high 24 bits of the queue ID of every notification target. The next 4 bits are its kind.
///
/// The queue purges entries that no feature claims. The tag lets a node claim those of a target
/// that it knows nothing else about.
const QUEUE_TAG: u64 = 0x4e_5446;
const HASH_BITS: u32 = 36;
const HASH_MASK: u64 = (1 << HASH_BITS) - 1;
/// Starts the ID of a target of which only the queue ID is known. The hash follows it.
const UNKNOWN_ID_PREFIX: char = '#';

/// Identifies a target. IDs that differ only in case are equal, because variables use upper case.
#[derive(Debug, Clone)]
pub struct TargetName {
    /// The type of the target.
    pub kind: Kind,
    /// The ID as the administrator spelled it.
    pub id: String,
}

impl TargetName {
    /// The ID of the target whose settings have no name.
    pub const DEFAULT_ID: &str = "_";

    /// Parses `arn:minio:sqs:REGION:ID:TYPE`. The region is ignored.
    pub fn parse_arn(arn: &str) -> Option<Self> {
        let (_region, rest) = arn.strip_prefix(ARN_PREFIX)?.split_once(':')?;
        let (id, kind) = rest.split_once(':')?;
        Some(Self {
            kind: Kind::ALL
                .into_iter()
                .find(|known| known.arn_type() == kind)?,
            id: id.to_owned(),
        })
    }

    /// Returns the ARN. `region` is empty if the deployment has none.
    pub fn to_arn(&self, region: &str) -> String {
        format!("{ARN_PREFIX}{region}:{}:{}", self.id, self.kind.arn_type())
    }

    /// Returns the key of the target's entries in the queue. It is a stored format.
    pub fn queue_id(&self) -> TargetId {
        let hash = self.id.strip_prefix(UNKNOWN_ID_PREFIX);
        let hash = hash.and_then(|hash| u64::from_str_radix(hash, 16).ok());
        let hash = hash.unwrap_or_else(|| {
            let mut bytes = [0; 8];
            let mut hasher = blake3::Hasher::new();
            hasher.update(self.id.to_ascii_lowercase().as_bytes());
            hasher.finalize_xof().fill(&mut bytes);
            u64::from_be_bytes(bytes)
        });
        TargetId(queue_prefix(self.kind) << HASH_BITS | hash & HASH_MASK)
    }

    /// Returns a placeholder name with this queue ID, or `None` if another feature owns the ID.
    pub(crate) fn from_queue_id(TargetId(id): TargetId) -> Option<Self> {
        let is_kind = |kind: &Kind| queue_prefix(*kind) == id >> HASH_BITS;
        Some(Self {
            kind: Kind::ALL.into_iter().find(is_kind)?,
            id: format!("{UNKNOWN_ID_PREFIX}{:09x}", id & HASH_MASK),
        })
    }
}

fn queue_prefix(kind: Kind) -> u64 {
    let code = match kind {
        Kind::Webhook => 0,
        Kind::Amqp => 1,
        Kind::Kafka => 2,
        Kind::Mqtt => 3,
        Kind::Nats => 4,
        Kind::Postgres => 5,
        Kind::Redis => 6,
    };
    QUEUE_TAG << 4 | code
}

impl PartialEq for TargetName {
    fn eq(&self, other: &Self) -> bool {
        self.kind == other.kind && self.id.eq_ignore_ascii_case(&other.id)
    }
}

impl Eq for TargetName {}

impl fmt::Display for TargetName {
    /// Formats the section of `admin config`, such as `notify_webhook:primary`.
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.write_str(self.kind.subsystem())?;
        match self.id.as_str() {
            Self::DEFAULT_ID => Ok(()),
            id => write!(f, ":{id}"),
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn queue_id_is_stable_and_survives_the_loss_of_the_name() {
        let parse = |arn: &str| TargetName::parse_arn(arn).unwrap().queue_id();
        let id = parse("arn:minio:sqs::PRIMARY:kafka");
        assert_eq!(format!("{:x}", id.0), "4e5446259523d440");
        assert_eq!(parse("arn:minio:sqs:eu-1:primary:kafka"), id);
        assert_ne!(parse("arn:minio:sqs::primary:nats"), id);
        let placeholder = TargetName::from_queue_id(id).unwrap();
        assert_eq!(parse(&placeholder.to_arn("")), id);
        assert_eq!(TargetName::from_queue_id(TargetId(7)), None);
    }
}
