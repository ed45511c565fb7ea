//! Replaces a binary that only root may change.
//!
//! The server sends a signed binary over a Unix socket, and shuts down its side. For each
//! connection, systemd runs `sarsen install-release` as root, which replies with [`INSTALLED`] or
//! an error message. Different releases use this protocol, so it must not change.
//!
//! The installer does not trust the server. It takes no path or key from it, and executes nothing.

use std::fs::{self, File};
use std::io::{self, Cursor, Read, Write};
use std::net::Shutdown;
use std::os::unix::fs::PermissionsExt;
use std::os::unix::net::UnixStream;
use std::path::Path;
use std::time::Duration;

use release::{BUNDLE_LEN_MAX, UpdateChannel};
use server_config::UpdateConfig;
use support::AtomicFile;

const INSTALLED: &str = "installed\n";
/// Time limit for each read and write on the socket.
const IO_TIMEOUT: Duration = Duration::from_secs(60);

/// Has the installer at `socket` install `binary`. Blocks.
pub(crate) fn request_install(socket: &Path, binary: &Path) -> io::Result<()> {
    let exchange = || {
        let mut stream = UnixStream::connect(socket)?;
        stream.set_read_timeout(Some(IO_TIMEOUT))?;
        stream.set_write_timeout(Some(IO_TIMEOUT))?;
        let sent = io::copy(&mut File::open(binary)?, &mut stream);
        let sent = sent.and(stream.shutdown(Shutdown::Write));
        // An installer that fails early replies without reading everything.
        let mut reply = String::new();
        let received = stream.read_to_string(&mut reply);
        if reply.is_empty() {
            sent.and(received)?;
        }
        io::Result::Ok(reply)
    };
    let reason = match exchange() {
        Ok(reply) if reply == INSTALLED => return Ok(()),
        Ok(reply) if !reply.is_empty() => reply.trim().to_owned(),
        Ok(_) => "no reply; see `journalctl -u 'sarsen-install@*'`".to_owned(),
        Err(error) => error.to_string(),
    };
    let socket = socket.display();
    Err(io::Error::other(format!(
        "the installer at {socket} failed: {reason}"
    )))
}

/// Replaces `program` with the signed binary in `input`, and returns the reply. Blocks.
///
/// # Errors
///
/// Fails if updates are disabled, no trusted key signed the binary, or it cannot be written.
pub fn serve_install(
    program: &Path,
    config: &UpdateConfig,
    input: impl Read,
) -> io::Result<&'static str> {
    let mut binary = Vec::new();
    input.take(BUNDLE_LEN_MAX as u64).read_to_end(&mut binary)?;
    if !config.is_enabled || config.is_external {
        return Err(io::Error::other("updates in place are disabled"));
    }
    // The installed release may have introduced a key since this package was built.
    let keys = config
        .keys
        .clone()
        .with_channel(&UpdateChannel::of_binary(File::open(program)?));
    keys.verify_binary(Cursor::new(&binary))
        .map_err(io::Error::other)?;
    if fs::read(program).is_ok_and(|installed| installed == binary) {
        return Ok(INSTALLED);
    }
    let file = AtomicFile::create(program, 0o700)?;
    file.as_file().write_all(&binary)?;
    file.as_file()
        .set_permissions(fs::Permissions::from_mode(0o755))?;
    file.commit_if(|_| Ok(()))?;
    Ok(INSTALLED)
}
