//! Converts drive errors to and from gRPC statuses.

use std::collections::BTreeSet;
use std::io::ErrorKind;

use bytes::Bytes;
use drive::Error;
use parking_lot::Mutex;
use prost::Message;
use proto::drive_error::Kind;
use tonic::{Code, Status};
use types::Epoch;

use crate::channel::as_not_sent;

/// The I/O error kinds that can be sent. The index is on the wire, so only append.
const IO_ERROR_KINDS: [ErrorKind; 27] = [
    ErrorKind::Other,
    ErrorKind::NotFound,
    ErrorKind::PermissionDenied,
    ErrorKind::AlreadyExists,
    ErrorKind::WouldBlock,
    ErrorKind::InvalidInput,
    ErrorKind::InvalidData,
    ErrorKind::TimedOut,
    ErrorKind::WriteZero,
    ErrorKind::Interrupted,
    ErrorKind::Unsupported,
    ErrorKind::UnexpectedEof,
    ErrorKind::OutOfMemory,
    ErrorKind::StorageFull,
    ErrorKind::FileTooLarge,
    ErrorKind::ResourceBusy,
    ErrorKind::ReadOnlyFilesystem,
    ErrorKind::StaleNetworkFileHandle,
    ErrorKind::QuotaExceeded,
    ErrorKind::NotSeekable,
    ErrorKind::IsADirectory,
    ErrorKind::NotADirectory,
    ErrorKind::DirectoryNotEmpty,
    ErrorKind::Deadlock,
    ErrorKind::TooManyLinks,
    ErrorKind::BrokenPipe,
    ErrorKind::HostUnreachable,
];

/// Limits on the number and length of interned messages.
const INTERNED_MAX: usize = 256;
const INTERNED_LEN_MAX: usize = 256;

/// Interns corruption messages from other nodes.
///
/// [`Error::Corrupt`] holds a `&'static str`, so each distinct message is leaked once. There is
/// only one per place in the code that detects corruption.
#[derive(Default)]
pub(crate) struct Interner(Mutex<BTreeSet<&'static str>>);

impl Interner {
    fn intern(&self, message: String) -> &'static str {
        let mut messages = self.0.lock();
        if let Some(known) = messages.get(message.as_str()) {
            return known;
        }
        if messages.len() >= INTERNED_MAX || message.len() > INTERNED_LEN_MAX {
            return "corruption reported by another node";
        }
        let leaked: &'static str = message.leak();
        messages.insert(leaked);
        leaked
    }
}

/// Converts a drive error to its protobuf message.
pub(crate) fn encode_error(error: &Error) -> proto::DriveError {
    let encoded = match error {
        Error::Fenced { stored } => Kind::Fenced(stored.as_u64()),
        Error::SequenceConflict(seq) => Kind::SequenceConflict((*seq).into()),
        Error::NotStaged(data) => Kind::NotStaged(data.to_bytes().into()),
        Error::Corrupt(message) => Kind::Corrupt((*message).to_owned()),
        Error::Missing => Kind::Missing(true),
        Error::Timeout => Kind::Timeout(true),
        Error::Full => Kind::Full(true),
        Error::ReadOnly => Kind::ReadOnly(true),
        Error::Offline(reason) => Kind::Offline(reason.to_string()),
        Error::Io(kind) => {
            let number = IO_ERROR_KINDS.iter().position(|known| known == kind);
            Kind::Io(number.and_then(|index| index.try_into().ok()).unwrap_or(0))
        }
    };
    proto::DriveError {
        kind: Some(encoded),
    }
}

/// Converts a drive error to the status of a failed request.
pub(crate) fn error_to_status(error: &Error) -> Status {
    let details = Bytes::from(encode_error(error).encode_to_vec());
    Status::with_details(Code::Aborted, error.to_string(), details)
}

/// Converts a protobuf message to a drive error.
pub(crate) fn decode_error(encoded: proto::DriveError, interner: &Interner) -> Error {
    match encoded.kind {
        Some(Kind::Fenced(stored)) => Error::Fenced {
            stored: Epoch::from_u64(stored),
        },
        Some(Kind::SequenceConflict(seq)) => Error::SequenceConflict(seq.into()),
        Some(Kind::NotStaged(data)) => Error::NotStaged(data.into()),
        Some(Kind::Corrupt(message)) => Error::Corrupt(interner.intern(message)),
        Some(Kind::Missing(_)) => Error::Missing,
        Some(Kind::Timeout(_)) => Error::Timeout,
        Some(Kind::Full(_)) => Error::Full,
        Some(Kind::ReadOnly(_)) => Error::ReadOnly,
        Some(Kind::Offline(reason)) => Error::Offline(reason.into()),
        Some(Kind::Io(number)) => {
            let kind = usize::try_from(number)
                .ok()
                .and_then(|index| IO_ERROR_KINDS.get(index));
            Error::Io(kind.copied().unwrap_or(ErrorKind::Other))
        }
        // An error that only a newer release knows.
        None => Error::Io(ErrorKind::Unsupported),
    }
}

/// Converts the status of a failed request to a drive error.
pub(crate) fn status_to_error(status: &Status, interner: &Interner) -> Error {
    if let Some(unsent) = as_not_sent(status) {
        return Error::Offline(unsent.to_string().into());
    }
    if status.code() == Code::FailedPrecondition {
        return Error::Offline(status.message().into());
    }
    let details = proto::DriveError::decode(status.details());
    match details.ok().filter(|encoded| encoded.kind.is_some()) {
        Some(encoded) => decode_error(encoded, interner),
        None => {
            tracing::debug!(%status, "request to remote drive was interrupted");
            // As after a timeout, the request may still take effect.
            Error::Timeout
        }
    }
}

#[cfg(test)]
mod tests {
    use types::{DataId, SequenceNumber};

    use super::*;

    #[test]
    fn every_error_round_trips() {
        let interner = Interner::default();
        let seq = SequenceNumber::new(Epoch::new(3, 4), 5);
        let errors = [
            Error::Fenced {
                stored: Epoch::new(1, 2),
            },
            Error::SequenceConflict(seq),
            Error::NotStaged(DataId::from_bytes(std::array::from_fn(|index| index as u8))),
            Error::Corrupt("a checksum"),
            Error::Missing,
            Error::Timeout,
            Error::Full,
            Error::ReadOnly,
            Error::Offline("away".into()),
        ];
        let kinds = IO_ERROR_KINDS.map(Error::Io);
        for sent in errors.iter().chain(&kinds) {
            assert_eq!(&status_to_error(&error_to_status(sent), &interner), sent);
        }
    }
}
