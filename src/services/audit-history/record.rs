//! One record, and its encoding as a row. Hashes cover rows, so that encoding is frozen.

use admin_types::audit::AuditRecord;
use prost::encoding::{decode_varint, encode_varint};
use serde::{Deserialize, Serialize};
use types::RequestId;

use crate::format_time;
use crate::search::Position;

/// The number of numeric fields in a row.
pub(crate) const NUMBERS: usize = 5;
/// The length in bytes at which each text field of a row is cut off.
const TEXT_LENS_MAX: [usize; TEXTS] =
    [64, 512, 256, 128, 64, 16, 128, 1024, 64, 1200, 64, 64, 5000];
/// The number of text fields in a row.
pub(crate) const TEXTS: usize = 13;

/// What a record is about. The discriminants are stored.
#[derive(Debug, Clone, Copy, Default, PartialEq, Eq, Serialize, Deserialize)]
pub enum Kind {
    /// A write of an object, or a change of its tags, lock or ACL.
    #[default]
    Write = 0,
    /// A deletion of an object or version, or a new delete marker.
    Delete = 1,
    /// The creation or deletion of a bucket, or a change of its settings.
    Bucket = 2,
    /// A change through the admin API, or an event of the cluster.
    Admin = 3,
    /// The issue of temporary credentials.
    Session = 4,
    /// Any request whose authentication or authorization failed.
    Denied = 5,
}

impl Kind {
    /// All kinds, in the order of their discriminants.
    pub const ALL: [Self; 6] = [
        Self::Write,
        Self::Delete,
        Self::Bucket,
        Self::Admin,
        Self::Session,
        Self::Denied,
    ];

    /// Returns the name in documents.
    pub fn name(self) -> &'static str {
        ["write", "delete", "bucket", "admin", "session", "denied"][self as usize]
    }
}

/// A change or denial. [`AuditRecord`] describes the fields.
#[derive(Debug, Clone, Copy, Default, PartialEq, Eq)]
#[expect(missing_docs, reason = "they are those of `AuditRecord`")]
pub struct Record<'a> {
    /// Set by the recorder.
    pub position: Position,
    pub kind: Kind,
    /// 0 if there is none.
    pub request_id: u64,
    pub size: u64,
    pub status: u16,
    pub is_marker: bool,
    pub operation: &'a str,
    pub user: &'a str,
    pub login: &'a str,
    pub access_key: &'a str,
    pub address: &'a str,
    pub via: &'a str,
    pub bucket: &'a str,
    pub key: &'a str,
    pub version: &'a str,
    pub source: &'a str,
    pub error: &'a str,
    pub action: &'a str,
    pub detail: &'a str,
}

impl<'a> Record<'a> {
    /// The [`Record::via`] of a lifecycle rule. Each bucket has its own share of such records.
    pub const VIA_LIFECYCLE: &'static str = "lifecycle";
    /// The [`Record::via`] of the import of MinIO's drives, which has its own share.
    pub const VIA_IMPORT: &'static str = "import";

    /// Returns the class and the owner of the record's share. Only an authenticated name or an
    /// existing bucket can be an owner, so that no caller can invent shares.
    pub(crate) fn share(&self) -> (&'static str, &'a str) {
        match self.kind {
            _ if self.via == Self::VIA_LIFECYCLE => (Self::VIA_LIFECYCLE, self.bucket),
            _ if self.via == Self::VIA_IMPORT => (Self::VIA_IMPORT, ""),
            Kind::Denied => ("failures", self.user),
            _ if !self.error.is_empty() => ("failures", self.user),
            Kind::Write | Kind::Delete => ("objects", self.user),
            Kind::Bucket | Kind::Admin => ("admin", self.user),
            Kind::Session => ("sessions", self.user),
        }
    }

    pub(crate) fn numbers(&self) -> [u64; NUMBERS] {
        let flags =
            (u64::from(self.status) << 8) | (u64::from(self.is_marker) << 7) | self.kind as u64;
        let Position { time_ms, serial } = self.position;
        [time_ms, serial, self.request_id, self.size, flags]
    }

    pub(crate) fn texts(&self) -> [&'a str; TEXTS] {
        [
            self.operation,
            self.user,
            self.login,
            self.access_key,
            self.address,
            self.via,
            self.bucket,
            self.key,
            self.version,
            self.source,
            self.error,
            self.action,
            self.detail,
        ]
    }

    /// Reverses [`Self::numbers`] and [`Self::texts`].
    pub(crate) fn from_fields(numbers: [u64; NUMBERS], texts: [&'a str; TEXTS]) -> Option<Self> {
        let [time_ms, serial, request_id, size, flags] = numbers;
        Some(Self {
            position: Position { time_ms, serial },
            kind: *Kind::ALL.get((flags & 0x7f) as usize)?,
            request_id,
            size,
            status: u16::try_from(flags >> 8).ok()?,
            is_marker: flags & 0x80 != 0,
            operation: texts[0],
            user: texts[1],
            login: texts[2],
            access_key: texts[3],
            address: texts[4],
            via: texts[5],
            bucket: texts[6],
            key: texts[7],
            version: texts[8],
            source: texts[9],
            error: texts[10],
            action: texts[11],
            detail: texts[12],
        })
    }

    /// Appends the record as a row: its numbers, then each text after its length.
    pub(crate) fn write_row(&self, rows: &mut Vec<u8>) {
        for number in self.numbers() {
            encode_varint(number, rows);
        }
        for (text, len_max) in self.texts().into_iter().zip(TEXT_LENS_MAX) {
            let text = &text[..text.floor_char_boundary(len_max)];
            encode_varint(text.len() as u64, rows);
            rows.extend_from_slice(text.as_bytes());
        }
    }

    /// Iterates over rows that this process wrote.
    pub(crate) fn read_rows(mut rows: &'a [u8]) -> impl Iterator<Item = Self> {
        std::iter::from_fn(move || {
            let (mut numbers, mut texts) = ([0; NUMBERS], [""; TEXTS]);
            for number in &mut numbers {
                *number = decode_varint(&mut rows).ok()?;
            }
            for text in &mut texts {
                let len = usize::try_from(decode_varint(&mut rows).ok()?).ok()?;
                *text = str::from_utf8(rows.split_off(..len)?).ok()?;
            }
            Self::from_fields(numbers, texts)
        })
    }

    pub(crate) fn to_document(self, node: &str) -> AuditRecord {
        let request_id = (self.request_id != 0).then(|| RequestId::new(self.request_id));
        AuditRecord {
            id: self.position.to_string(),
            time: format_time(self.position.time_ms),
            kind: self.kind.name().to_owned(),
            operation: self.operation.to_owned(),
            user: self.user.to_owned(),
            login: self.login.to_owned(),
            access_key: self.access_key.to_owned(),
            address: self.address.to_owned(),
            via: self.via.to_owned(),
            node: node.to_owned(),
            request_id: request_id.map_or_else(String::new, |id| id.to_string()),
            bucket: self.bucket.to_owned(),
            key: self.key.to_owned(),
            version_id: self.version.to_owned(),
            delete_marker: self.is_marker,
            size: self.size,
            source: self.source.to_owned(),
            status_code: self.status,
            error: self.error.to_owned(),
            action: self.action.to_owned(),
            detail: self.detail.to_owned(),
        }
    }
}
