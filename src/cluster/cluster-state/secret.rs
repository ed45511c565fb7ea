//! The cluster secret and its shares.
//!
//! The secret is 32 random bytes, from which the encryption keys of the cluster state and the
//! drives are derived. It is split over GF(2^8) (Shamir, "How to share a secret", 1979).
//!
//! A share is `format (1) ‖ threshold (1) ‖ x, from 1 (1) ‖ fingerprint (16) ‖ y (32)`. The
//! polynomials derive from the secret, so a drive's share can be recreated at any time.

use types::DeploymentId;
use zeroize::Zeroizing;

use crate::error::Error;

const SHARE_FORMAT: u8 = 2;
const LEN: usize = 32;

/// The cluster secret. It is zeroized on drop, and deliberately has no `Debug`.
#[derive(Clone)]
pub struct ClusterSecret(Zeroizing<[u8; LEN]>);

impl ClusterSecret {
    /// Generates a random secret.
    ///
    /// # Errors
    ///
    /// [`Error::Randomness`] if the system random number generator fails.
    pub fn generate() -> Result<Self, Error> {
        let mut bytes = Zeroizing::new([0; LEN]);
        getrandom::fill(&mut *bytes).map_err(|_| Error::Randomness)?;
        Ok(Self(bytes))
    }

    /// Creates a secret from raw bytes.
    pub fn from_bytes(bytes: [u8; LEN]) -> Self {
        Self(Zeroizing::new(bytes))
    }

    /// Encodes the secret as 64 hexadecimal digits, for the secret file. Never log the result.
    pub fn to_hex(&self) -> Zeroizing<String> {
        Zeroizing::new(hex::encode(self.bytes()))
    }

    /// Reads 64 hexadecimal digits.
    pub fn parse(text: &str) -> Option<Self> {
        let mut bytes = Zeroizing::new([0; LEN]);
        hex::decode_to_slice(text.trim(), &mut *bytes).ok()?;
        Some(Self(bytes))
    }

    /// Returns the raw bytes.
    pub fn bytes(&self) -> &[u8; LEN] {
        &self.0
    }

    /// Derives the seed of the node CA. It includes the deployment ID, because an operator may give
    /// two deployments the same secret.
    pub fn node_seed(&self, deployment: DeploymentId) -> Zeroizing<[u8; 32]> {
        let base_key = self.derive("sarsen 2026-12-17 node authority v1");
        Zeroizing::new(blake3::keyed_hash(&base_key, &deployment.to_bytes()).into())
    }

    /// Derives the secret with which drives encrypt their metadata.
    pub fn drive_secret(&self) -> drive::Secret {
        drive::Secret::new(&self.derive("sarsen 2026-12-26 drives v1"))
    }

    /// Derives a key for one purpose. The label must never change.
    pub(crate) fn derive(&self, purpose: &str) -> Zeroizing<[u8; 32]> {
        Zeroizing::new(blake3::derive_key(purpose, &*self.0))
    }

    /// Returns a value that identifies the secret without revealing it.
    fn fingerprint(&self) -> [u8; 16] {
        let derived = self.derive("sarsen 2026-11-23 cluster secret check v1");
        let mut fingerprint = [0; 16];
        fingerprint.copy_from_slice(derived.split_at(16).0);
        fingerprint
    }

    /// Returns the share for a zero-based drive index. Any `threshold` distinct shares reconstruct
    /// the secret, and fewer reveal nothing. Shares repeat from index 255.
    pub fn share(&self, drive_index: usize, threshold: u8) -> Share {
        let key = self.derive("sarsen 2026-11-25 cluster secret share coefficients v2");
        let derived = |power: u8| {
            let hash = blake3::keyed_hash(&key, &[threshold, power]);
            Zeroizing::new(*hash.as_bytes())
        };
        let coefficients: Vec<_> = std::iter::once(self.0.clone())
            .chain((1..threshold).map(derived))
            .collect();
        let x = (1..=u8::MAX).cycle().nth(drive_index).unwrap_or(1);
        Share {
            threshold,
            x,
            fingerprint: self.fingerprint(),
            y: evaluate(&coefficients, x),
        }
    }

    /// Reconstructs the secret. Returns `None` if the shares are too few or inconsistent.
    pub fn combine(shares: &[Share]) -> Option<Self> {
        shares.iter().find_map(|first| {
            let scheme = |share: &Share| (share.threshold, share.fingerprint);
            let mut chosen: Vec<&Share> = Vec::new();
            for share in shares.iter().filter(|share| scheme(share) == scheme(first)) {
                if chosen.iter().all(|known| known.x != share.x) {
                    chosen.push(share);
                }
            }
            let secret = Self(interpolate(chosen.get(..first.threshold.into())?));
            (secret.fingerprint() == first.fingerprint).then_some(secret)
        })
    }
}

/// A Shamir share of the cluster secret.
#[derive(Clone, PartialEq, Eq)]
pub struct Share {
    threshold: u8,
    x: u8,
    fingerprint: [u8; 16],
    y: [u8; LEN],
}

impl Share {
    /// The encoded length in bytes.
    pub const LEN: usize = 3 + 16 + LEN;

    /// The length of the part of the encoding that precedes the value.
    pub const HEADER_LEN: usize = Self::LEN - LEN;

    /// Returns the part of the encoding that precedes the value. It reveals nothing of the secret.
    pub fn header(&self) -> [u8; Self::HEADER_LEN] {
        let mut header = [0; Self::HEADER_LEN];
        header.copy_from_slice(self.encode().split_at(Self::HEADER_LEN).0);
        header
    }

    /// Returns the value, as a secret that can be split again.
    pub fn value(&self) -> ClusterSecret {
        ClusterSecret::from_bytes(self.y)
    }

    /// Reverses [`Self::header`] and [`Self::value`]. Returns `None` if the format is wrong.
    pub fn from_parts(header: &[u8; Self::HEADER_LEN], value: &ClusterSecret) -> Option<Self> {
        Self::decode(&[&header[..], value.bytes()].concat())
    }

    /// Returns the threshold and the zero-based index, modulo 255, of the share with this header.
    pub fn position(header: &[u8; Self::HEADER_LEN]) -> (u8, u8) {
        let [_, threshold, x, ..] = *header;
        (threshold, x.wrapping_sub(1))
    }

    /// Encodes the share for storage.
    pub fn encode(&self) -> Vec<u8> {
        [
            &[SHARE_FORMAT, self.threshold, self.x][..],
            &self.fingerprint,
            &self.y,
        ]
        .concat()
    }

    /// Decodes a share. Returns `None` if the length or format is wrong.
    pub fn decode(bytes: &[u8]) -> Option<Self> {
        let ([SHARE_FORMAT, threshold, x], rest) = bytes.split_first_chunk()? else {
            return None;
        };
        let (fingerprint, y) = rest.split_first_chunk()?;
        Some(Self {
            threshold: *threshold,
            x: *x,
            fingerprint: *fingerprint,
            y: y.try_into().ok()?,
        })
    }
}

/// Multiplication in GF(2^8) modulo x^8+x^4+x^3+x^2+1, without branches on secret bits.
fn multiply(a: u8, b: u8) -> u8 {
    let mut a = a;
    let mut product = 0;
    for bit in 0..8 {
        product ^= a & 0u8.wrapping_sub((b >> bit) & 1);
        a = (a << 1) ^ (0x1d & 0u8.wrapping_sub(a >> 7));
    }
    product
}

/// a^254, the inverse of every a but zero.
fn inverse(a: u8) -> u8 {
    (0..6).fold(multiply(a, a), |power, _| {
        multiply(multiply(power, power), multiply(a, a))
    })
}

/// Evaluates the polynomials at `x`.
fn evaluate(coefficients: &[Zeroizing<[u8; LEN]>], x: u8) -> [u8; LEN] {
    let mut y = [0; LEN];
    for row in coefficients.iter().rev() {
        for (y, coefficient) in y.iter_mut().zip(row.iter()) {
            *y = multiply(*y, x) ^ coefficient;
        }
    }
    y
}

/// Computes the polynomials' values at zero by Lagrange interpolation.
fn interpolate(shares: &[&Share]) -> Zeroizing<[u8; LEN]> {
    let mut bytes = Zeroizing::new([0; LEN]);
    for share in shares {
        let others = shares.iter().filter(|other| other.x != share.x);
        let weight = others.fold(1, |weight, other| {
            multiply(weight, multiply(other.x, inverse(other.x ^ share.x)))
        });
        for (byte, y) in bytes.iter_mut().zip(share.y) {
            *byte ^= multiply(weight, y);
        }
    }
    bytes
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn product_with_inverse_is_one() {
        for a in 1..=255 {
            assert_eq!(multiply(a, inverse(a)), 1, "{a}");
        }
    }

    fn split(secret: &ClusterSecret, count: usize, threshold: u8) -> Vec<Share> {
        let shares = (0..count).map(|drive_index| secret.share(drive_index, threshold));
        shares.collect()
    }

    #[test]
    fn secret_is_reconstructed_only_from_threshold_shares() {
        let secret = ClusterSecret::generate().unwrap();
        for threshold in 1..=4 {
            let shares = split(&secret, 6, threshold);
            assert!(
                shares == split(&secret, 6, threshold),
                "shares must be deterministic"
            );
            for mask in 0u32..1 << 6 {
                let subset = (0..6).filter(|index| mask & (1 << index) != 0);
                let subset: Vec<Share> = subset.map(|index| shares[index].clone()).collect();
                let enough = subset.len() >= threshold.into();
                let found = ClusterSecret::combine(&subset).map(|found| *found.0);
                assert_eq!(found, enough.then_some(*secret.0), "{threshold} {mask:b}");
            }
        }
    }

    #[test]
    fn ignores_duplicate_shares_and_other_thresholds() {
        let secret = ClusterSecret::generate().unwrap();
        let mut shares = vec![secret.share(0, 3), secret.share(1, 2), secret.share(256, 2)];
        assert!(ClusterSecret::combine(&shares).is_none());
        shares.push(secret.share(2, 2));
        assert_eq!(*ClusterSecret::combine(&shares).unwrap().0, *secret.0);
    }

    #[test]
    fn share_encoding_round_trips() {
        let share = ClusterSecret::generate().unwrap().share(1, 2);
        let mut bytes = share.encode();
        assert!(bytes.len() == Share::LEN && Share::decode(&bytes) == Some(share));
        bytes[0] = 3;
        assert!(
            Share::decode(&bytes).is_none(),
            "unknown format must be rejected"
        );
    }

    #[test]
    fn rejects_corrupt_share() {
        let mut shares = split(&ClusterSecret::generate().unwrap(), 2, 2);
        shares[0].y[5] ^= 1;
        assert!(ClusterSecret::combine(&shares).is_none());
    }

    #[test]
    fn secrets_are_read_from_hexadecimal_digits() {
        assert!(ClusterSecret::parse(&"0f".repeat(32)).is_some());
        for bad in ["", "0f", &"0g".repeat(32), &"0f".repeat(33)] {
            assert!(ClusterSecret::parse(bad).is_none());
        }
    }
}
