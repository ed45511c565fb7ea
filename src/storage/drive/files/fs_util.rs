//! File system helpers that work relative to a directory handle and never follow symlinks.

use std::io::IoSlice;
use std::os::fd::{AsFd, OwnedFd};

use rustix::fs::{AtFlags, Dir, FileType, Mode, OFlags};
use rustix::io::Errno;

/// Files are accessible only to the server's user.
pub(super) const FILE_MODE: Mode = Mode::from_raw_mode(0o600);
const DIRECTORY_MODE: Mode = Mode::from_raw_mode(0o700);

/// Opens a directory, rejecting symlinks.
pub(super) fn open_directory(parent: impl AsFd, name: &str) -> Result<OwnedFd, Errno> {
    let flags = OFlags::RDONLY | OFlags::DIRECTORY | OFlags::NOFOLLOW | OFlags::CLOEXEC;
    rustix::fs::openat(parent, name, flags, Mode::empty())
}

/// Opens a regular file for reading, rejecting symlinks and special files.
pub(super) fn open_file(parent: impl AsFd, name: &str) -> Result<OwnedFd, Errno> {
    // Without `NONBLOCK`, opening a stray FIFO would block forever.
    let flags = OFlags::RDONLY | OFlags::NOFOLLOW | OFlags::NONBLOCK | OFlags::CLOEXEC;
    let file = rustix::fs::openat(parent, name, flags, Mode::empty())?;
    match FileType::from_raw_mode(rustix::fs::fstat(&file)?.st_mode) {
        FileType::RegularFile => Ok(file),
        _ => Err(Errno::LOOP),
    }
}

/// Creates a directory unless it exists.
pub(super) fn make_directory(parent: impl AsFd, name: &str) -> Result<(), Errno> {
    match rustix::fs::mkdirat(parent, name, DIRECTORY_MODE) {
        Err(Errno::EXIST) => Ok(()),
        result => result,
    }
}

/// Creates a file for writing. Fails if it exists.
pub(super) fn create_file(parent: impl AsFd, name: &str, extra: OFlags) -> Result<OwnedFd, Errno> {
    let flags = OFlags::WRONLY | OFlags::CREATE | OFlags::EXCL | OFlags::CLOEXEC | extra;
    rustix::fs::openat(parent, name, flags, FILE_MODE)
}

/// Removes a file if it exists.
pub(super) fn remove_file(parent: impl AsFd, name: &str) -> Result<(), Errno> {
    match rustix::fs::unlinkat(parent, name, AtFlags::empty()) {
        Err(Errno::NOENT) => Ok(()),
        result => result,
    }
}

/// Replaces `name` atomically and durably, by writing `temp_name` and renaming it.
pub(super) fn replace_file(
    parent: &OwnedFd,
    name: &str,
    temp_name: &str,
    bytes: &[u8],
) -> Result<(), Errno> {
    remove_file(parent, temp_name)?;
    let file = create_file(parent, temp_name, OFlags::empty())?;
    write_all(&file, bytes, 0)?;
    rustix::fs::fsync(&file)?;
    rustix::fs::renameat(parent, temp_name, parent, name)?;
    rustix::fs::fsync(parent)
}

/// Lists a directory, omitting `.`, `..` and non-UTF-8 names, which this crate never creates. A
/// read error fails the call instead of shortening the list.
pub(super) fn list_names(directory: impl AsFd) -> Result<Vec<String>, Errno> {
    let mut names = Vec::new();
    for entry in Dir::read_from(directory)? {
        match entry?.file_name().to_str() {
            Ok("." | "..") | Err(_) => {}
            Ok(name) => names.push(name.to_owned()),
        }
    }
    Ok(names)
}

/// Returns whether a directory is readable and has no entries, including non-UTF-8 ones.
pub(super) fn is_empty(directory: impl AsFd) -> bool {
    Dir::read_from(directory).is_ok_and(|mut entries| {
        entries.all(|entry| {
            entry.is_ok_and(|entry| matches!(entry.file_name().to_bytes(), b"." | b".."))
        })
    })
}

/// Writes all of `bytes` at `offset`.
pub(super) fn write_all(file: impl AsFd, mut bytes: &[u8], mut offset: u64) -> Result<(), Errno> {
    while !bytes.is_empty() {
        match rustix::io::pwrite(&file, bytes, offset) {
            Ok(0) => return Err(Errno::IO),
            Ok(written) => {
                offset += written as u64;
                bytes = bytes.get(written..).unwrap_or_default();
            }
            Err(Errno::INTR) => {}
            Err(errno) => return Err(errno),
        }
    }
    Ok(())
}

/// Writes two buffers consecutively at `offset`, with one system call unless the write is short.
pub(super) fn write_all_vectored(
    file: impl AsFd,
    [first, second]: [&[u8]; 2],
    offset: u64,
) -> Result<(), Errno> {
    let written = if first.is_empty() || second.is_empty() {
        0
    } else {
        let both = [IoSlice::new(first), IoSlice::new(second)];
        rustix::io::retry_on_intr(|| rustix::io::pwritev(&file, &both, offset))?
    };
    let (first, second_written) = match written.checked_sub(first.len()) {
        Some(more) => (&[][..], more),
        None => (first.get(written..).unwrap_or_default(), 0),
    };
    let offset = offset + written as u64;
    write_all(&file, first, offset)?;
    let second = second.get(second_written..).unwrap_or_default();
    write_all(&file, second, offset + first.len() as u64)
}

/// Reads up to `len` bytes from `offset`; fewer only where the file ends.
pub(super) fn read_up_to(file: impl AsFd, offset: u64, len: usize) -> Result<Vec<u8>, Errno> {
    let mut bytes = Vec::with_capacity(len);
    while bytes.len() < len {
        let pos = offset
            .checked_add(bytes.len() as u64)
            .ok_or(Errno::OVERFLOW)?;
        match rustix::io::pread(&file, rustix::buffer::spare_capacity(&mut bytes), pos) {
            Ok(0) => break,
            Ok(_) | Err(Errno::INTR) => {}
            Err(errno) => return Err(errno),
        }
    }
    bytes.truncate(len);
    Ok(bytes)
}

/// Returns 16 random hexadecimal digits for a unique file name.
pub(super) fn random_suffix() -> Result<String, Errno> {
    let mut bytes = [0; 8];
    getrandom::fill(&mut bytes).map_err(|_| Errno::IO)?;
    Ok(format!("{:016x}", u64::from_be_bytes(bytes)))
}
