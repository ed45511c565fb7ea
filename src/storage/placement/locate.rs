//! Hashes an object key to its slot and shard rotation.
//!
//! The layout maps each slot to a row of drives.

use types::{BucketId, DeploymentId, ObjectKey, Slot};

/// The second half of the hash key, for domain separation.
const HASH_DOMAIN: &[u8; 16] = b"sarsen placement";

/// The placement of a key. Constant for the lifetime of a deployment.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub struct Location {
    /// The slot whose leaseholder orders the key's changes.
    pub slot: Slot,
    /// The offset between drive indices and shard indices; see [`shard_on`].
    pub rotation: u16,

    key_hash: u64,
}

impl Location {
    /// Returns 64 bits of the key's hash, which are independent of its slot.
    pub fn key_hash(&self) -> u64 {
        self.key_hash
    }
}

/// Computes a key's placement from one BLAKE3 hash of bucket and key.
///
/// The hash is keyed with the deployment ID, so a client that does not know the ID cannot direct
/// many keys to one drive. Slot, key hash and rotation use separate bytes and are therefore independent.
pub fn locate(deployment: DeploymentId, bucket: BucketId, key: &ObjectKey) -> Location {
    let mut hash_key = [0; 32];
    let (identity, domain) = hash_key.split_at_mut(16);
    identity.copy_from_slice(&deployment.to_bytes());
    domain.copy_from_slice(HASH_DOMAIN);
    let mut hasher = blake3::Hasher::new_keyed(&hash_key);
    hasher.update(&bucket.as_u64().to_be_bytes());
    hasher.update(key.as_str().as_bytes());
    let hash = hasher.finalize();
    let [s0, s1, t0, t1, t2, t3, t4, t5, t6, t7, r0, r1, ..] = *hash.as_bytes();
    Location {
        slot: Slot::new(u16::from_be_bytes([s0, s1])),
        rotation: u16::from_be_bytes([r0, r1]),
        key_hash: u64::from_be_bytes([t0, t1, t2, t3, t4, t5, t6, t7]),
    }
}

/// Returns the index of the shard stored on drive `drive` in a set of size `drives`.
///
/// The rotation spreads parity shards, which normal reads skip, evenly over the drives.
pub fn shard_on(rotation: u16, drive: usize, drives: usize) -> usize {
    (drive + usize::from(rotation)) % drives
}

/// Returns the index of the drive that stores `shard`. The inverse of [`shard_on`].
pub fn drive_of(rotation: u16, shard: usize, drives: usize) -> usize {
    (shard + drives - usize::from(rotation) % drives) % drives
}

#[cfg(test)]
mod tests {

    use super::*;

    fn find(deployment: u8, bucket: u64, key: &str) -> Location {
        let deployment = DeploymentId::from_bytes([deployment; 16]);
        let bucket = BucketId::from_u64(bucket);
        locate(deployment, bucket, &ObjectKey::parse(key).unwrap())
    }

    #[test]
    fn placement_hash_is_stable() {
        // Changing these values would make every object of every deployment unreachable.
        let table = [
            (0, 0, "a", 1, (453, 0, 46855)),
            (0, 0, "a", 7, (453, 1, 46855)),
            (7, 12, "photos/2026/ünï.jpg", 7, (642, 6, 8728)),
            (255, u64::MAX, "//", 1000, (2, 159, 53254)),
        ];
        for (deployment, bucket, key, modulus, expected) in table {
            let found = find(deployment, bucket, key);
            assert_eq!(
                (
                    found.slot.number(),
                    found.key_hash() % modulus,
                    found.rotation
                ),
                expected,
                "{key}"
            );
        }
    }

    #[test]
    fn hash_depends_on_deployment_bucket_and_key() {
        let base = find(1, 1, "k");
        assert_ne!(base.key_hash, find(2, 1, "k").key_hash);
        assert_ne!(base.key_hash, find(1, 2, "k").key_hash);
        assert_ne!(base.key_hash, find(1, 1, "l").key_hash);
    }

    #[test]
    fn keys_spread_evenly_over_slots_hashes_and_rotations() {
        let keys = 102_400usize;
        let mut slots = vec![0usize; usize::from(Slot::COUNT)];
        let mut hashes = vec![0usize; 6];
        let mut shards = vec![0usize; 16];
        for number in 0..keys {
            let found = find(3, 9, &format!("log/{number}"));
            slots[found.slot.index()] += 1;
            hashes[(found.key_hash() % 6) as usize] += 1;
            shards[shard_on(found.rotation, 0, 16)] += 1;
        }
        // Five standard deviations of a binomial count, and six for the thousand slots.
        let even = |counts: &[usize], deviations: f64| {
            let mean = keys as f64 / counts.len() as f64;
            counts
                .iter()
                .all(|count| (*count as f64 - mean).abs() < deviations * mean.sqrt())
        };
        assert!(even(&slots, 6.0));
        assert!(even(&hashes, 5.0));
        assert!(even(&shards, 5.0));
    }

    #[test]
    fn drive_to_shard_mapping_is_bijective() {
        for drives in 1..=16 {
            for rotation in [0, 1, 5, 15, 16, 17, 4096, u16::MAX] {
                let mut seen = vec![false; drives];
                for drive in 0..drives {
                    let shard = shard_on(rotation, drive, drives);
                    assert_eq!(drive_of(rotation, shard, drives), drive);
                    assert!(!std::mem::replace(&mut seen[shard], true));
                }
            }
        }
    }
}
