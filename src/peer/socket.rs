//! What lies under TLS between two nodes.

use tokio::io::BufReader;
use tokio::net::TcpStream;

/// Bytes that one call of the system moves at most, either way. By itself rustls reads 4 to 18 KiB at a time, and writes 64.
pub(crate) const CALL_LEN_MAX: usize = 256 << 10;

/// A connection that is read ahead.
pub type Socket = BufReader<TcpStream>;

/// Reads a connection ahead from now on.
pub fn socket(stream: TcpStream) -> Socket {
    BufReader::with_capacity(CALL_LEN_MAX, stream)
}
