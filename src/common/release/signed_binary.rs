//! Binaries that carry their own signature, so that any installed copy can be passed on.
//!
//! A signed binary is the binary of a bundle, followed by a newline and this line:
//!
//! ```text
//! #sarsen-release HEX(manifest.json) HEX(manifest.json.minisig)
//! ```
//!
//! The kernel ignores such a trailer. `strip` removes it.

use std::io::{Read, Seek, SeekFrom};

use crate::{Bundle, Error, HEADER_LEN_MAX, Manifest, TrustedKeys, UpdateChannel};

/// The binary of this process, even if its file has been replaced.
pub const RUNNING_BINARY: &str = "/proc/self/exe";
const MARKER: &str = "\n#sarsen-release ";
const TRAILER_LEN_MAX: u64 = 2 * HEADER_LEN_MAX as u64;

impl Bundle<'_> {
    /// Returns the text that turns this bundle's binary into a signed binary.
    pub fn trailer(&self) -> String {
        let manifest = hex::encode(self.manifest);
        let signature = hex::encode(self.signature);
        format!("{MARKER}{manifest} {signature}\n")
    }
}

impl TrustedKeys {
    /// Verifies the signature, digest and platform of a signed binary.
    ///
    /// # Errors
    ///
    /// Returns the first check that failed.
    pub fn verify_binary(&self, mut file: impl Read + Seek) -> Result<Manifest, Error> {
        let trailer = Trailer::read(&mut file).ok_or(Error::Unsigned)?;
        let manifest = self.verify(&trailer.manifest, &trailer.signature)?;
        file.rewind().map_err(|_| Error::DigestMismatch)?;
        manifest.check_binary(file.take(trailer.offset))?;
        manifest.check_platform()?;
        Ok(manifest)
    }
}

impl UpdateChannel {
    /// Returns the channel in a binary's trailer, or the default if it has none.
    ///
    /// Nothing is verified, so use this only for a binary that is trusted to run.
    pub fn of_binary(mut file: impl Read + Seek) -> Self {
        let trailer = Trailer::read(&mut file);
        let channel = trailer.and_then(|trailer| serde_json::from_str(&trailer.manifest).ok());
        channel.unwrap_or_default()
    }
}

struct Trailer {
    /// The length of the binary that precedes it, in bytes.
    offset: u64,
    manifest: String,
    signature: String,
}

impl Trailer {
    fn read(file: &mut (impl Read + Seek)) -> Option<Self> {
        let len = file.seek(SeekFrom::End(0)).ok()?;
        let start = len.saturating_sub(TRAILER_LEN_MAX);
        file.seek(SeekFrom::Start(start)).ok()?;
        let mut tail = Vec::new();
        file.take(TRAILER_LEN_MAX).read_to_end(&mut tail).ok()?;
        let tail = tail.strip_suffix(b"\n")?;
        let line_start = tail.iter().rposition(|byte| *byte == b'\n')?;
        let line = str::from_utf8(&tail[line_start..]).ok()?;
        let (manifest, signature) = line.strip_prefix(MARKER)?.split_once(' ')?;
        let decode = |text| String::from_utf8(hex::decode(text).ok()?).ok();
        Some(Self {
            offset: start + line_start as u64,
            manifest: decode(manifest)?,
            signature: decode(signature)?,
        })
    }
}
