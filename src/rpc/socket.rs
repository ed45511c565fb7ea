//! What lies below TLS between two nodes.
//!
//! By itself rustls reads a record of 16 KiB with each system call, and the kernel acknowledges each such read.
//! It also writes no more than 64 KiB at once, which cuts most frames of shards in two.

use rustls::ConnectionCommon;
use tokio::io::BufReader;
use tokio::net::TcpStream;

/// Bytes that are read or written by one system call, at most. Memory that they never filled is not resident.
const IO_BUFFER_LEN: usize = 256 << 10;

/// A connection that is read in bursts.
pub type Socket = BufReader<TcpStream>;

/// Makes it one.
pub fn buffered_socket(stream: TcpStream) -> Socket {
    BufReader::with_capacity(IO_BUFFER_LEN, stream)
}

/// Has the TLS above one write in bursts too.
pub fn enlarge_write_buffer<Side>(tls: &mut ConnectionCommon<Side>) {
    tls.set_buffer_limit(Some(IO_BUFFER_LEN));
}
