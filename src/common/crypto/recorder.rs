//! Records every key and nonce used for encryption in test builds, so that the simulation and
//! `scripts/soak nonces` can detect nonce reuse.

use std::cell::RefCell;
use std::collections::BTreeSet;
use std::fs::OpenOptions;
use std::io::Write;

/// The fingerprint of a key, and a nonce.
type KeyNonce = ([u8; 32], [u8; 12]);

thread_local! {
    // Not a `HashSet`: creating one advances the thread's hash keys, which would change the
    // simulation for a given seed.
    static USED_NONCES: RefCell<Option<BTreeSet<KeyNonce>>> = const { RefCell::new(None) };
}

/// Makes the current thread panic if it encrypts twice with the same key and nonce.
pub fn detect_nonce_reuse() {
    USED_NONCES.set(Some(BTreeSet::new()));
}

/// Returns the number of encryptions on this thread since [`detect_nonce_reuse`].
pub fn recorded_nonce_count() -> usize {
    USED_NONCES.with_borrow(|pairs| pairs.as_ref().map_or(0, BTreeSet::len))
}

pub(crate) fn record(fingerprint: &[u8; 32], nonce: &[u8; 12]) {
    USED_NONCES.with_borrow_mut(|pairs| {
        if let Some(pairs) = pairs {
            let is_new = pairs.insert((*fingerprint, *nonce));
            assert!(is_new, "a key and a nonce were used twice");
        }
    });
    append(fingerprint, nonce);
}

/// Appends a line to the file named by `NONCE_RECORD`. The variable is read at build time, because
/// tests do not pass their environment to the servers they start.
fn append(fingerprint: &[u8; 32], nonce: &[u8; 12]) {
    let Some(path) = option_env!("NONCE_RECORD") else {
        return;
    };
    let line = hex::encode([&fingerprint[..16], nonce].concat());
    let file = OpenOptions::new().create(true).append(true).open(path);
    // A single 64-byte write does not interleave with other processes, and never crosses a page
    // boundary, so killing the process cannot tear it.
    let written = file.and_then(|mut file| file.write_all(format!("{line:63}\n").as_bytes()));
    written.expect("failed to append to the nonce record");
}

#[cfg(test)]
mod tests {
    use super::detect_nonce_reuse;
    use crate::DataKey;

    #[test]
    #[should_panic(expected = "used twice")]
    fn detects_reused_salt() {
        detect_nonce_reuse();
        let key = DataKey::new(&[0; 32]);
        key.encrypt(&[1; 16], b"one");
        key.encrypt(&[1; 16], b"other");
    }
}
