//! Fuzz target for the join exchange; see `cluster-tests/fuzz`.

use futures_util::FutureExt;
use tokio::io::{join, sink};

use super::handshake::{authenticate_caller, authenticate_to_host};
use super::{JoinKey, REQUEST_LEN_MAX, receive};

/// Feeds input to the host's or the caller's side of the handshake, or to the message framing. The
/// first byte selects which.
///
/// A handshake uses fresh random values, so no fixed input may authenticate.
pub fn join_exchange(input: &[u8]) -> Option<()> {
    let (side, bytes) = input.split_first()?;
    let mut stream = join(bytes, sink());
    let keys = [1, 2].map(|byte| JoinKey::from_cluster_secret(&[byte; 32]));
    match side {
        b'h' => {
            let result = authenticate_caller(&mut stream, &keys, &[0; 32]).now_or_never()?;
            assert!(result.is_err());
        }
        b'c' => {
            let result = authenticate_to_host(&mut stream, &keys[0], &[0; 32]).now_or_never()?;
            assert!(result.is_err());
        }
        _ => {
            let message = receive(&mut stream, REQUEST_LEN_MAX).now_or_never()?.ok()?;
            assert!(bytes[4..].starts_with(&message));
        }
    }
    Some(())
}
