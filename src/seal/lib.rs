//! Encryption of objects, pure: an envelope that holds an object's key, and the packages that its bytes travel in.
//!
//! `FORMAT.md` draws both byte by byte. Randomness comes from the caller, who must never use it twice.

mod binder;
mod envelope;
mod key;
mod keystream;
#[cfg(feature = "recorder")]
mod recorder;
mod stream;
mod veil;

pub use binder::{Binder, Binding};
pub use envelope::{Context, Envelope, Kind, WrappedKey};
pub use key::{Cipher, DataKey, OuterKey, Salt, Sealed};
pub use keystream::Keystream;
#[cfg(feature = "recorder")]
pub use recorder::{pairs_watched, watch_pairs};
pub use stream::{Opening, Run, Sealing, opened_len, sealed_len, sealed_range};
pub use veil::{Place, Veil};

/// What was sealed does not open: with another key, in another place, or changed on the way.
#[derive(Debug, Clone, Copy, PartialEq, Eq, thiserror::Error)]
#[error("what was sealed does not open")]
pub struct SealError;
