//! The two operations on processes for which the standard library has no safe interface. The tests
//! in `cluster-tests/tests/update` cover both.

#![expect(
    unsafe_code,
    reason = "descriptors and settings are passed across exec"
)]

use std::net::TcpListener;
use std::os::fd::{BorrowedFd, FromRawFd, RawFd};
use std::os::unix::fs::FileTypeExt;
use std::os::unix::process::CommandExt;
use std::process::Command;
use std::{fs, io};

use rustix::io::{Errno, FdFlags, fcntl_getfd, fcntl_setfd};
use rustix::process::{Signal, getpid, getppid, set_parent_process_death_signal};

/// Takes ownership of an inherited socket. Call this before starting any thread.
pub(super) fn take_listener(descriptor: RawFd) -> io::Result<TcpListener> {
    let file_type = fs::metadata(format!("/proc/self/fd/{descriptor}"))?.file_type();
    // SAFETY: The descriptor is open, as its entry in `/proc` shows.
    let flags = fcntl_getfd(unsafe { BorrowedFd::borrow_raw(descriptor) })?;
    if descriptor <= 2 || !file_type.is_socket() || flags.contains(FdFlags::CLOEXEC) {
        return Err(io::Error::other(format!(
            "descriptor {descriptor} is not an inherited socket"
        )));
    }
    // SAFETY: It has no other owner. Every descriptor that this process opens or takes has the
    // close-on-exec flag, which this one lacks.
    let listener = unsafe { TcpListener::from_raw_fd(descriptor) };
    fcntl_setfd(&listener, FdFlags::CLOEXEC)?;
    Ok(listener)
}

/// Makes the kernel kill the child when the calling thread exits, even before the child's `main`.
pub(super) fn kill_with_parent(command: &mut Command) {
    let parent = getpid();
    let request_signal = move || {
        set_parent_process_death_signal(Some(Signal::KILL))?;
        if getppid() == Some(parent) {
            Ok(())
        } else {
            Err(Errno::SRCH.into())
        }
    };
    // SAFETY: The closure only makes system calls. It neither allocates nor takes a lock.
    unsafe { command.pre_exec(request_signal) };
}
