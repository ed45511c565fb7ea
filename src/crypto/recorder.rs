//! For builds that test: notes each key and nonce that encrypt something, so that small worlds and `scripts/soak nonces` find any that come twice.

use std::cell::RefCell;
use std::collections::BTreeSet;
use std::fs::OpenOptions;
use std::io::Write;

/// The fingerprint of a key, and a nonce.
type KeyNonce = ([u8; 32], [u8; 12]);

thread_local! {
    // No hash set: its keys would change what a seed means for a small world.
    static USED_NONCES: RefCell<Option<BTreeSet<KeyNonce>>> = const { RefCell::new(None) };
}

/// From now on this thread panics when it encrypts with a key and a nonce for the second time.
pub fn detect_nonce_reuse() {
    USED_NONCES.set(Some(BTreeSet::new()));
}

/// With how many it has encrypted since.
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

/// Appends a line to the file that `NONCE_RECORD` named when this was built: tests start servers without variables of their own.
fn append(fingerprint: &[u8; 32], nonce: &[u8; 12]) {
    let Some(path) = option_env!("NONCE_RECORD") else {
        return;
    };
    let line: String = fingerprint[..16]
        .iter()
        .chain(nonce)
        .map(|byte| format!("{byte:02x}"))
        .collect();
    let file = OpenOptions::new().create(true).append(true).open(path);
    // One write of 64 bytes: processes do not mix theirs, and it lies within a page, so that no kill cuts it.
    let written = file.and_then(|mut file| file.write_all(format!("{line:63}\n").as_bytes()));
    written.expect("a record with gaps would prove nothing");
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
