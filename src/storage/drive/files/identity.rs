//! `sarsen.json`, the checksummed identity file of a drive.

use serde::{Deserialize, Serialize};
use types::{DeploymentId, DriveId, DriveNumber};

use super::inspect::PathState::{self, Damaged};
use super::metadata_dir::MetadataLink;
use crate::api::Identity;
use crate::encryption::{DriveKeys, MAC_LEN, Secret};
use crate::format_level::{FormatLevel, SUPPORTED_LEVEL, TooNew};

/// The file's name in the root of a drive. Its presence makes a directory a drive.
pub(super) const FILE_NAME: &str = "sarsen.json";
/// Maximum length of the file in bytes.
pub(super) const MAX_LEN: usize = 4096;

/// The error for a file that fails its checksum.
pub(super) const DAMAGED_REASON: &str = "sarsen.json is damaged";

/// The version of the directory layout.
const FORMAT: u32 = 3;
const CHECKSUM_CONTEXT: &str = "sarsen drive identity v1";
const CHECKSUM_FIELD: &str = ",\n  \"checksum\": \"";
const END: &str = "\"\n}\n";

/// The contents of a drive's `sarsen.json`.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct DriveFormat {
    /// The drive's identity.
    pub identity: Identity,
    /// Whether it was formatted for a layout of width 1, where no other drive can heal it. It then
    /// keeps its metadata redundantly, even after the layout has been widened.
    pub standalone: bool,
    /// Whether the directory was a mount point at format time. If so it must remain one, because
    /// without the mount the path leads to another disk.
    pub mounted: bool,
    /// The check value of the drive's secret.
    pub key_check: [u8; MAC_LEN],
    /// The highest format level of anything that the drive may hold.
    pub level: FormatLevel,
    /// Where the index runs and the metadata KV are, unless they are on the drive.
    pub metadata: Option<Box<MetadataLink>>,
}

/// The fields of the file, in the order in which they are written.
#[derive(Serialize, Deserialize)]
#[serde(deny_unknown_fields)]
struct IdentityJson {
    format: u32,
    level: FormatLevel,
    deployment: String,
    drive: String,
    number: DriveNumber,
    standalone: bool,
    mounted: bool,
    check: String,
    #[serde(default, skip_serializing_if = "Option::is_none")]
    metadata: Option<MetadataJson>,
}

#[derive(Serialize, Deserialize)]
#[serde(deny_unknown_fields)]
struct MetadataJson {
    path: String,
    mounted: bool,
    id: String,
}

/// The fields that keep their meaning in every format.
#[derive(Deserialize)]
struct VersionOnly {
    format: u32,
    level: Option<FormatLevel>,
    #[serde(default)]
    deployment: String,
}

impl DriveFormat {
    /// Returns whether the drive is encrypted with `secret`.
    pub fn is_encrypted_with(&self, secret: &Secret) -> bool {
        self.key_check == secret.key_check_value(&self.identity)
    }

    /// Derives the drive's keys. Returns `None` if it is encrypted with another secret.
    pub(crate) fn keys(&self, secret: &Secret) -> Option<DriveKeys> {
        self.is_encrypted_with(secret)
            .then(|| DriveKeys::new(&self.identity, secret))
    }

    /// Renders the file: JSON whose last field is a BLAKE3 checksum of the preceding bytes.
    pub(super) fn render(&self) -> String {
        let document = IdentityJson {
            format: FORMAT,
            level: self.level,
            deployment: self.identity.deployment.to_string(),
            drive: self.identity.drive.to_string(),
            number: self.identity.number,
            standalone: self.standalone,
            mounted: self.mounted,
            check: format!("{:032x}", u128::from_be_bytes(self.key_check)),
            metadata: self.metadata.as_ref().map(|link| MetadataJson {
                path: link.path.clone(),
                mounted: link.mounted,
                id: link.id.to_string(),
            }),
        };
        let json = serde_json::to_string_pretty(&document).expect("plain fields always serialise");
        let body = json.strip_suffix("\n}").unwrap_or(&json);
        format!("{body}{CHECKSUM_FIELD}{}{END}", checksum(body))
    }

    /// Parses the file, accepting only the exact output of [`Self::render`]. The error is
    /// [`PathState::TooNew`], [`PathState::TooOld`] or [`PathState::Damaged`].
    pub(super) fn parse(bytes: &[u8]) -> Result<Self, PathState> {
        let text = std::str::from_utf8(bytes).map_err(|_| Damaged(DAMAGED_REASON))?;
        let (body, sum) = text
            .rsplit_once(CHECKSUM_FIELD)
            .ok_or(Damaged(DAMAGED_REASON))?;
        if sum.strip_suffix(END) != Some(&checksum(body)) {
            return Err(Damaged(DAMAGED_REASON));
        }
        let json = format!("{body}\n}}");
        let version: VersionOnly = serde_json::from_str(&json)
            .map_err(|_| Damaged("sarsen.json has no format version"))?;
        let deployment = DeploymentId::parse(&version.deployment)
            .map_err(|_| Damaged("sarsen.json has invalid values"))?;
        let too_new = |error| PathState::TooNew(error, deployment);
        if version.format > FORMAT {
            return Err(too_new(TooNew {
                field: "drive format",
                found: version.format,
                supported: FORMAT,
            }));
        }
        let level = version
            .level
            .filter(|level| version.format == FORMAT && *level >= FormatLevel::BASELINE)
            .ok_or(PathState::TooOld)?;
        TooNew::check(level, SUPPORTED_LEVEL).map_err(too_new)?;
        Self::parse_supported(text, &json).map_err(Damaged)
    }

    /// Parses `json`, which is the file `text` without its checksum.
    fn parse_supported(text: &str, json: &str) -> Result<Self, &'static str> {
        let document = serde_json::from_str(json).map_err(|_| "sarsen.json has invalid fields")?;
        let formatted = Self::from_document(&document).ok_or("sarsen.json has invalid values")?;
        // Require the canonical form, so that different parsers cannot disagree about a file.
        if formatted.render() != text {
            return Err("sarsen.json is not in canonical form");
        }
        Ok(formatted)
    }

    fn from_document(document: &IdentityJson) -> Option<Self> {
        let identity = Identity {
            deployment: DeploymentId::parse(&document.deployment).ok()?,
            drive: DriveId::parse(&document.drive).ok()?,
            number: document.number,
        };
        let check = u128::from_str_radix(&document.check, 16).ok()?;
        let metadata = match &document.metadata {
            Some(link) => Some(Box::new(MetadataLink {
                path: link.path.clone(),
                mounted: link.mounted,
                id: DriveId::parse(&link.id).ok()?,
            })),
            None => None,
        };
        Some(Self {
            identity,
            standalone: document.standalone,
            mounted: document.mounted,
            key_check: check.to_be_bytes(),
            level: document.level,
            metadata,
        })
    }
}

fn checksum(body: &str) -> String {
    blake3::Hasher::new_derive_key(CHECKSUM_CONTEXT)
        .update(body.as_bytes())
        .finalize()
        .to_hex()
        .to_string()
}

#[cfg(test)]
pub(super) mod tests {
    use std::path::Path;

    use super::*;
    use crate::encryption::tests::secret;
    use crate::files::{FormatError, format};

    pub(in crate::files) fn sample() -> DriveFormat {
        let identity = Identity {
            deployment: DeploymentId::from_bytes([0xde; 16]),
            drive: DriveId::from_bytes([0xd1; 16]),
            number: DriveNumber::new(3),
        };
        DriveFormat {
            key_check: secret().key_check_value(&identity),
            identity,
            standalone: false,
            mounted: false,
            level: FormatLevel::BASELINE,
            metadata: None,
        }
    }

    /// Formats a directory with the identity of [`sample`].
    pub(in crate::files) fn format_at(path: &Path) -> Result<DriveFormat, FormatError> {
        format(path, &sample().identity, false, &secret(), None)
    }

    #[test]
    fn identity_round_trips() {
        for mounted in [false, true] {
            let formatted = DriveFormat {
                mounted,
                ..sample()
            };
            assert_eq!(
                DriveFormat::parse(formatted.render().as_bytes()),
                Ok(formatted)
            );
        }
    }

    #[test]
    fn identity_matches_fixture() {
        let golden = include_str!("fixtures/sarsen.json");
        assert_eq!(sample().render(), golden);
        assert_eq!(DriveFormat::parse(golden.as_bytes()), Ok(sample()));
    }

    #[test]
    fn too_old_drive_is_neither_damaged_nor_blank() {
        let level = FormatLevel(FormatLevel::BASELINE.0 - 1);
        for text in [
            include_str!("fixtures/too-old-1.json"),
            include_str!("fixtures/too-old-2.json"),
            include_str!("fixtures/too-old-3.json"),
            &DriveFormat { level, ..sample() }.render(),
        ] {
            let dir = crate::files::temp_dir::TempDir::new();
            let file = dir.path().join(FILE_NAME);
            std::fs::write(&file, text).unwrap();
            assert_eq!(crate::inspect(dir.path()), PathState::TooOld);
            assert_eq!(crate::inspect_unused(dir.path()), None);
            crate::unformat(dir.path()).unwrap();
            let error = format_at(dir.path()).unwrap_err();
            assert!(error.to_string().contains("`sarsen migrate`"), "{error}");
            assert_eq!(std::fs::read_to_string(file).unwrap(), text);
        }
    }

    #[test]
    fn rejects_corrupt_truncated_or_extended_file() {
        let encoded = sample().render().into_bytes();
        for pos in 0..encoded.len() {
            for bit in 0..8 {
                let mut flipped = encoded.clone();
                flipped[pos] ^= 1 << bit;
                assert!(
                    DriveFormat::parse(&flipped) == Err(Damaged(DAMAGED_REASON)),
                    "bit {bit} of byte {pos}"
                );
            }
            assert!(DriveFormat::parse(&encoded[..pos]).is_err(), "cut at {pos}");
        }
        for extra in [&b" "[..], b"\n", b"\0", b"{}"] {
            assert!(DriveFormat::parse(&[&encoded[..], extra].concat()).is_err());
        }
    }

    #[test]
    fn rejects_invalid_content_despite_valid_checksum() {
        let with_checksum = |body: &str| format!("{body}{CHECKSUM_FIELD}{}{END}", checksum(body));
        let body = sample().render();
        let body = body.rsplit_once(CHECKSUM_FIELD).unwrap().0;
        assert_eq!(
            DriveFormat::parse(with_checksum(body).as_bytes()),
            Ok(sample())
        );
        let cases = [
            (
                "\"format\"",
                "\"fermat\"",
                "sarsen.json has no format version",
            ),
            ("d1d1d1d1-", "x1d1d1d1-", "sarsen.json has invalid values"),
            (
                "dededede-",
                "DEDEDEDE-",
                "sarsen.json is not in canonical form",
            ),
            (
                "\"number\": 3",
                "\"number\":  3",
                "sarsen.json is not in canonical form",
            ),
            (
                "\"number\": 3",
                "\"number\": 3,\n  \"extra\": 1",
                "sarsen.json has invalid fields",
            ),
            (
                "\"number\": 3",
                "\"number\": -3",
                "sarsen.json has invalid fields",
            ),
        ];
        for (from, to, reason) in cases {
            assert_eq!(
                DriveFormat::parse(with_checksum(&body.replace(from, to)).as_bytes()),
                Err(Damaged(reason))
            );
        }
        for newer in ["4", "3,\n  \"level\": 200"] {
            let fields = format!("\"format\": {newer},\n  \"extra\": 1");
            let text = with_checksum(&body.replace("\"format\": 3,\n  \"level\": 9", &fields));
            let parsed = DriveFormat::parse(text.as_bytes());
            assert!(matches!(parsed, Err(PathState::TooNew(..))), "{parsed:?}");
        }
    }
}
