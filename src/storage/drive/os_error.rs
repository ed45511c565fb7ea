//! Conversion of operating system errors to drive errors.

use std::io;

use rustix::io::Errno;

use crate::api::Error;

/// The error for stored data that the disk or file system cannot return. It is handled like any
/// other corruption.
pub(crate) const UNREADABLE: Error = Error::Corrupt("unrecoverable read error");

/// Converts the errno of a failed system call.
pub(crate) fn from_errno(errno: Errno) -> Error {
    match errno {
        Errno::NOSPC | Errno::DQUOT => Error::Full,
        Errno::ROFS => Error::ReadOnly,
        Errno::NOENT => Error::Missing,
        // Paths are opened with `O_NOFOLLOW` and the expected file type.
        Errno::LOOP | Errno::NOTDIR | Errno::ISDIR => {
            Error::Corrupt("not a plain file or directory")
        }
        other => Error::Io(other.kind()),
    }
}

/// Converts a standard library I/O error.
pub(crate) fn from_io(error: &io::Error) -> Error {
    match error.kind() {
        io::ErrorKind::StorageFull | io::ErrorKind::QuotaExceeded => Error::Full,
        io::ErrorKind::ReadOnlyFilesystem => Error::ReadOnly,
        io::ErrorKind::UnexpectedEof => Error::Corrupt("file is truncated"),
        kind => Error::Io(kind),
    }
}

/// Converts the errno of a failed read of stored data.
///
/// Media errors become [`Error::Corrupt`] so that the data is healed. If they were treated like an
/// offline drive, it would never be rewritten.
pub(crate) fn from_read_errno(errno: Errno) -> Error {
    if is_data_error(errno) {
        UNREADABLE
    } else {
        from_errno(errno)
    }
}

/// Like [`from_read_errno`], for a standard library I/O error.
pub(crate) fn from_io_read(error: &io::Error) -> Error {
    match Errno::from_io_error(error) {
        Some(errno) if is_data_error(errno) => UNREADABLE,
        _ => from_io(error),
    }
}

/// Whether a read failed because the disk cannot return the stored bytes.
pub(crate) fn is_unreadable(error: &io::Error) -> bool {
    Errno::from_io_error(error).is_some_and(is_data_error)
}

/// Returns whether a read error concerns the stored data rather than the request.
fn is_data_error(errno: Errno) -> bool {
    // A bad sector, a failed integrity check, or corrupt file system metadata.
    let is_media_error = matches!(errno, Errno::IO | Errno::NODATA | Errno::ILSEQ);
    is_media_error || matches!(errno, Errno::BADMSG | Errno::UCLEAN)
}

#[cfg(test)]
pub(crate) mod tests {
    use super::*;

    /// Opens a file whose reads fail with an I/O error.
    pub(crate) fn unreadable_file() -> std::fs::File {
        // Offsets are addresses in this process, and the lowest addresses are unmapped.
        std::fs::File::open("/proc/self/mem").unwrap()
    }

    #[test]
    fn actionable_errnos_map_to_specific_variants() {
        let table = [
            (Errno::NOSPC, Error::Full),
            (Errno::DQUOT, Error::Full),
            (Errno::ROFS, Error::ReadOnly),
            (Errno::NOENT, Error::Missing),
            (Errno::LOOP, Error::Corrupt("not a plain file or directory")),
            (
                Errno::ACCESS,
                Error::Io(std::io::ErrorKind::PermissionDenied),
            ),
        ];
        for (errno, error) in table {
            assert_eq!(from_errno(errno), error, "{errno}");
            assert_eq!(from_read_errno(errno), error, "{errno}");
        }
        assert!(matches!(from_errno(Errno::IO), Error::Io(_)));
        let exhausted = from_errno(Errno::MFILE).to_string();
        assert_eq!(exhausted, "I/O error: too many open files");
    }

    #[test]
    fn media_errors_are_corruption_only_on_reads() {
        for errno in [Errno::IO, Errno::NODATA, Errno::UCLEAN, Errno::BADMSG] {
            assert_eq!(from_read_errno(errno), UNREADABLE);
            assert_eq!(from_io_read(&errno.into()), UNREADABLE);
            assert!(matches!(from_io(&errno.into()), Error::Io(_)));
        }
        let missing = io::Error::from(Errno::NOENT);
        assert_eq!(
            from_io_read(&missing),
            Error::Io(io::ErrorKind::NotFound),
            "a missing file is not corruption"
        );
    }
}
