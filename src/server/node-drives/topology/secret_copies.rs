//! The copies of the cluster secret on the drives, and their format (`sarsen.secret` in the drive's
//! FORMAT.md).
//!
//! A copy is the secret, either unencrypted or encrypted under the root password. It is split into
//! one share per node, and each node splits its share again over its drives. Salts and polynomials
//! derive from the secret, so every node computes its shares alone and always gets the same ones.

use std::path::Path;
use std::sync::OnceLock;

use argon2::{Algorithm, Argon2, Params, Version};
use cluster_state::{ClusterSecret, Share};
use drive::{BootstrapFile, CopyError, CopyFile};
use types::{DeploymentId, NodeId};
use zeroize::Zeroizing;

use crate::error::Shortfall;

const SALT_LABEL: &str = "sarsen secret copy salt v1";
const CHECKSUM_LABEL: &str = "sarsen secret copies v1";
/// The number of distinct shares. Further holders repeat them.
const SHARES_MAX: usize = 255;
/// The highest threshold, so that repeated shares cannot make it unreachable.
const THRESHOLD_MAX: u8 = 128;

/// Identifies a copy.
#[derive(Clone, Copy, PartialEq, Eq)]
struct CopyId {
    is_encrypted: bool,
    /// Differs for each secret, deployment and password, and is unpredictable without the secret.
    salt: [u8; 16],
}

impl CopyId {
    const LEN: usize = 17;

    fn new(secret: &ClusterSecret, deployment: DeploymentId, password: Option<&str>) -> Self {
        let mut hasher = blake3::Hasher::new_derive_key(SALT_LABEL);
        hasher.update(secret.bytes());
        hasher.update(&deployment.to_bytes());
        hasher.update(password.unwrap_or_default().as_bytes());
        let mut salt = [0; 16];
        hasher.finalize_xof().fill(&mut salt);
        let is_encrypted = password.is_some();
        Self { is_encrypted, salt }
    }

    fn encode(self) -> Vec<u8> {
        [&[u8::from(self.is_encrypted)][..], &self.salt].concat()
    }

    /// Returns the ID at the start of `bytes`, and the rest.
    fn decode(bytes: &[u8]) -> Option<(Self, &[u8])> {
        let (&[kind @ (0 | 1), salt @ ..], rest) = bytes.split_first_chunk::<{ Self::LEN }>()?
        else {
            return None;
        };
        let is_encrypted = kind == 1;
        Some((Self { is_encrypted, salt }, rest))
    }

    /// Encrypts or decrypts the secret. Blocks for a few hundred milliseconds.
    ///
    /// The salt depends on the secret, so no two secrets are encrypted with the same key.
    fn apply_password(self, value: &ClusterSecret, password: &str) -> ClusterSecret {
        let params = Params::new(64 * 1024, 3, 1, Some(32)).expect("Argon2 parameters are valid");
        let mut key = Zeroizing::new([0; 32]);
        Argon2::new(Algorithm::Argon2id, Version::V0x13, params)
            .hash_password_into(password.as_bytes(), &self.salt, &mut key[..])
            .expect("Argon2 input lengths are valid and 64 MiB are available");
        for (key, byte) in key.iter_mut().zip(value.bytes()) {
            *key ^= byte;
        }
        ClusterSecret::from_bytes(*key)
    }
}

/// A node's share of a copy.
#[derive(Clone, PartialEq, Eq)]
pub struct NodeShare {
    copy: CopyId,
    share: Share,
}

impl NodeShare {
    /// Encodes shares for a peer.
    pub fn encode_all(shares: &[Self]) -> Vec<u8> {
        let encode = |share: &Self| [share.copy.encode(), share.share.encode()].concat();
        shares.iter().flat_map(encode).collect()
    }

    /// Reverses [`Self::encode_all`], and omits invalid shares.
    pub fn decode_all(bytes: &[u8]) -> Vec<Self> {
        let decode = |bytes: &[u8]| {
            let (copy, share) = CopyId::decode(bytes)?;
            let share = Share::decode(share)?;
            Some(Self { copy, share })
        };
        let encoded = bytes.chunks(CopyId::LEN + Share::LEN);
        encoded.filter_map(decode).collect()
    }
}

/// A drive's share of a [`NodeShare`].
#[derive(Clone, PartialEq, Eq)]
pub(super) struct DriveShare {
    copy: CopyId,
    node_header: [u8; Share::HEADER_LEN],
    share: Share,
}

impl DriveShare {
    const LEN: usize = CopyId::LEN + Share::HEADER_LEN + Share::LEN;

    pub(super) fn is_encrypted(&self) -> bool {
        self.copy.is_encrypted
    }

    fn encode(&self) -> Vec<u8> {
        [
            &self.copy.encode()[..],
            &self.node_header,
            &self.share.encode(),
        ]
        .concat()
    }

    fn decode(bytes: &[u8]) -> Option<Self> {
        let (copy, rest) = CopyId::decode(bytes)?;
        let (node_header, share) = rest.split_first_chunk()?;
        Some(Self {
            copy,
            node_header: *node_header,
            share: Share::decode(share)?,
        })
    }
}

fn checksum(deployment: DeploymentId, shares: &[u8]) -> [u8; 32] {
    let all = [&deployment.to_bytes()[..], shares].concat();
    blake3::derive_key(CHECKSUM_LABEL, &all)
}

/// Returns the contents of a drive's file, which are empty if there are no shares.
pub(super) fn encode_file(deployment: DeploymentId, shares: &[DriveShare]) -> Vec<u8> {
    let mut file: Vec<u8> = shares.iter().flat_map(DriveShare::encode).collect();
    if !file.is_empty() {
        let checksum = checksum(deployment, &file);
        file.extend(checksum);
    }
    file
}

fn decode_file(deployment: DeploymentId, file: &[u8]) -> Option<Vec<DriveShare>> {
    let (shares, sum) = file.split_last_chunk()?;
    let decoded = shares.chunks(DriveShare::LEN).map(DriveShare::decode);
    (checksum(deployment, shares) == *sum).then(|| decoded.collect())?
}

/// Reads a drive's shares, newest first. A file from another deployment counts as damaged.
pub(super) fn read_file(
    deployment: DeploymentId,
    drive: &Path,
) -> Result<Vec<DriveShare>, CopyError> {
    let decode = |file: &[u8]| decode_file(deployment, file).ok_or(CopyError::Damaged);
    let held = CopyFile::OnDrive(BootstrapFile::SecretCopies, drive).read(decode);
    held.map(Option::unwrap_or_default)
}

/// Groups the shares that have the same key, and combines each group that is large enough.
fn combine_groups<'a, K: PartialEq>(
    shares: impl Iterator<Item = (K, &'a Share)>,
) -> Vec<(K, ClusterSecret)> {
    let mut groups: Vec<(K, Vec<Share>)> = Vec::new();
    for (key, share) in shares {
        match groups.iter_mut().find(|(known, _)| *known == key) {
            Some((_, group)) => group.push(share.clone()),
            None => groups.push((key, vec![share.clone()])),
        }
    }
    let combine = |(key, group): (K, Vec<Share>)| Some((key, ClusterSecret::combine(&group)?));
    groups.into_iter().filter_map(combine).collect()
}

/// Reconstructs the node shares of which there are enough drive shares.
pub(super) fn combine_drives(shares: &[DriveShare]) -> Vec<NodeShare> {
    let keyed = shares.iter();
    let keyed = keyed.map(|share| ((share.copy, share.node_header), &share.share));
    let mut combined = Vec::new();
    for ((copy, header), value) in combine_groups(keyed) {
        combined.extend(Share::from_parts(&header, &value).map(|share| NodeShare { copy, share }));
    }
    combined
}

/// Returns the first secret among the copies that `is_valid` accepts. Blocks for each encrypted
/// copy that it has to try.
pub fn recover(
    shares: &[NodeShare],
    password: Option<&str>,
    is_valid: impl Fn(&ClusterSecret) -> bool,
) -> Result<ClusterSecret, Shortfall> {
    let mut copies = combine_groups(shares.iter().map(|share| (share.copy, &share.share)));
    copies.sort_by_key(|(copy, _)| copy.is_encrypted);
    let mut shortfall = Shortfall::TooFewShares;
    for (copy, value) in copies {
        let secret = match password {
            _ if !copy.is_encrypted => value,
            Some(password) => {
                shortfall = Shortfall::WrongPassword;
                copy.apply_password(&value, password)
            }
            None => return Err(Shortfall::NoPassword),
        };
        if is_valid(&secret) {
            return Ok(secret);
        }
    }
    Err(shortfall)
}

/// The facts about a node that determine its shares.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub(super) struct Placement {
    pub(super) node: NodeId,
    /// The number of nodes in the deployment.
    pub(super) nodes: usize,
    /// The number of this node's drives that hold shares.
    pub(super) drives: usize,
    /// Whether the secret is also in a persistent state directory.
    pub(super) has_state_file: bool,
}

/// How a copy is split.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub(super) struct Split {
    pub(super) is_encrypted: bool,
    /// The number of nodes that reconstruct the copy.
    pub(super) nodes: u8,
    /// The number of drives that reconstruct this node's share.
    pub(super) drives: u8,
}

impl Placement {
    /// Returns the copies of which the node holds shares (docs/internals/security.md).
    pub(super) fn splits(self) -> Vec<Split> {
        let encrypted = |nodes| self.split(true, nodes);
        let plain = self.split(false, self.nodes / 2 + 1);
        match (self.has_state_file, self.nodes) {
            (true, nodes) => vec![encrypted(nodes.min(2))],
            (false, 0 | 1) => vec![plain],
            // The data survives the loss of one node, so the other must be able to open it.
            (false, 2) => vec![plain, encrypted(2), encrypted(1)],
            (false, _) => vec![plain, encrypted(2)],
        }
    }

    fn split(self, is_encrypted: bool, nodes: usize) -> Split {
        // Parity covers at most half of all drives. In a cluster, one complete node and
        // `nodes - 1` others with fewer drives than this would be less than the other half.
        let drives = if nodes > 1 {
            (self.drives * (self.nodes - 2)).div_ceil(2 * (self.nodes - 1))
        } else if is_encrypted {
            self.drives.div_ceil(2).max(self.drives.min(2))
        } else {
            self.drives.div_ceil(2)
        };
        let threshold = |count| u8::try_from(count).unwrap_or(u8::MAX);
        Split {
            is_encrypted,
            nodes: threshold(nodes).clamp(1, THRESHOLD_MAX),
            drives: threshold(drives).clamp(1, THRESHOLD_MAX),
        }
    }
}

/// How a stored share relates to a [`Plan`].
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub(super) enum Relevance {
    /// The drive should hold it.
    Current,
    /// It is part of a current node share, which was split over other drives.
    OutdatedSplit,
    /// It belongs to another secret, password or number of nodes.
    OutdatedCopy,
}

/// The shares that a node's drives should hold.
pub(super) struct Plan {
    secret: ClusterSecret,
    password: Zeroizing<String>,
    node_index: usize,
    copies: Vec<(CopyId, Split)>,
    /// The encrypted secret. It is computed only if a share has to be written.
    encrypted: OnceLock<ClusterSecret>,
}

impl Plan {
    /// Creates the plan for `splits`, which are some of those of `placement`.
    pub(super) fn new(
        secret: &ClusterSecret,
        deployment: DeploymentId,
        password: &str,
        placement: Placement,
        splits: &[Split],
    ) -> Self {
        let copy = |split: &Split| {
            let password = split.is_encrypted.then_some(password);
            (CopyId::new(secret, deployment, password), *split)
        };
        let node_index = placement.node.as_u64().saturating_sub(1);
        Self {
            secret: secret.clone(),
            password: Zeroizing::new(password.to_owned()),
            node_index: usize::try_from(node_index).unwrap_or_default(),
            copies: splits.iter().map(copy).collect(),
            encrypted: OnceLock::new(),
        }
    }

    /// Returns whether the drives should hold no shares.
    pub(super) fn is_empty(&self) -> bool {
        self.copies.is_empty()
    }

    /// Returns the shares that the drive with this index lacks. May block, to encrypt the secret.
    pub(super) fn missing(&self, index: usize, held: &[DriveShare]) -> Vec<DriveShare> {
        let mut missing = Vec::new();
        for &(copy, split) in &self.copies {
            let compare = |share| self.compare(copy, split, Some(index), share);
            if held.iter().map(compare).any(|it| it == Relevance::Current) {
                continue;
            }
            let value = if copy.is_encrypted {
                let encrypt = || copy.apply_password(&self.secret, &self.password);
                self.encrypted.get_or_init(encrypt)
            } else {
                &self.secret
            };
            let node_share = value.share(self.node_index, split.nodes);
            missing.push(DriveShare {
                copy,
                node_header: node_share.header(),
                share: node_share.value().share(index, split.drives),
            });
        }
        missing
    }

    /// Classifies a share of the drive with this index. A drive without one should hold no shares.
    pub(super) fn relevance(&self, index: Option<usize>, share: &DriveShare) -> Relevance {
        let copies = self.copies.iter();
        copies
            .map(|(copy, split)| self.compare(*copy, *split, index, share))
            .find(|relevance| *relevance != Relevance::OutdatedCopy)
            .unwrap_or(Relevance::OutdatedCopy)
    }

    fn compare(
        &self,
        copy: CopyId,
        split: Split,
        index: Option<usize>,
        share: &DriveShare,
    ) -> Relevance {
        let is_at = |header: &[u8; Share::HEADER_LEN], threshold: u8, index: usize| {
            let (found_threshold, found_index) = Share::position(header);
            found_threshold == threshold && usize::from(found_index) == index % SHARES_MAX
        };
        if share.copy != copy || !is_at(&share.node_header, split.nodes, self.node_index) {
            Relevance::OutdatedCopy
        } else if index.is_some_and(|index| is_at(&share.share.header(), split.drives, index)) {
            Relevance::Current
        } else {
            Relevance::OutdatedSplit
        }
    }
}

#[cfg(test)]
mod tests;
