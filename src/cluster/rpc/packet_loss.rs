//! Reads the kernel's count of the packets that a TCP connection has lost.

#![expect(unsafe_code, reason = "no library of the stack wraps `TCP_INFO`")]

use std::mem;
use std::net::TcpStream;
use std::os::fd::AsRawFd;

/// Returns how many of the packets sent on `socket` did not arrive, or 0 if that is unknown.
///
/// A busy receiver causes needless retransmissions. It reports those as duplicates (RFC 2883), and
/// they do not count.
pub(crate) fn lost_packets(socket: &TcpStream) -> u32 {
    // SAFETY: The structure holds only integers.
    let mut info: libc::tcp_info = unsafe { mem::zeroed() };
    let mut len = size_of_val(&info) as libc::socklen_t;
    // SAFETY: The descriptor is open, and the kernel writes at most `len` bytes to `info`.
    unsafe {
        libc::getsockopt(
            socket.as_raw_fd(),
            libc::IPPROTO_TCP,
            libc::TCP_INFO,
            (&raw mut info).cast(),
            &raw mut len,
        );
    }
    info.tcpi_total_retrans.saturating_sub(info.tcpi_dsack_dups)
}
