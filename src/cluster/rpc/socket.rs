//! Socket buffering for TLS between nodes.
//!
//! By default, rustls reads one 16 KiB record per system call, and the kernel sends an ACK for each
//! read. It also writes at most 64 KiB at once, which splits most shard frames.

use rustls::ConnectionCommon;
use tokio::io::BufReader;
use tokio::net::TcpStream;

/// Maximum number of bytes per read or write system call. It fits one read-ahead window of a
/// download. Unused buffer pages are not resident.
const IO_BUFFER_LEN: usize = 384 << 10;

/// A TCP stream with a large read buffer.
pub type Socket = BufReader<TcpStream>;

/// Wraps a TCP stream in a read buffer.
pub fn buffered_socket(stream: TcpStream) -> Socket {
    BufReader::with_capacity(IO_BUFFER_LEN, stream)
}

/// Raises the write buffer limit of a TLS connection to the size of the read buffer.
pub fn enlarge_write_buffer<Side>(tls: &mut ConnectionCommon<Side>) {
    tls.set_buffer_limit(Some(IO_BUFFER_LEN));
}
