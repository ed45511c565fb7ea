//! `update`: replaces this program with a newer release.

use std::fs;
use std::io::{self, Write};
use std::path::Path;
use std::process::Command;

use clap::Args;
use release::{BUNDLE_LEN_MAX, Bundle, RUNNING_BINARY, TrustedKeys, UpdateChannel, VERSION};
use serde_json::json;
use support::AtomicFile;

use crate::error::Error;
use crate::session::Session;

/// Arguments of `update`.
#[derive(Args)]
pub(crate) struct SelfUpdateArgs {
    /// Release bundle [default: the URL that this release was built with].
    #[arg(
        value_name = "URL|FILE",
        env = "SARSEN_UPDATE_URL",
        hide_env_values = true
    )]
    bundle: Option<String>,
    /// Minisign public keys to trust in addition to the built-in ones, separated by commas.
    #[arg(
        long,
        value_name = "KEYS",
        env = "SARSEN_UPDATE_MINISIGN_PUBKEY",
        hide_env_values = true
    )]
    public_key: Option<String>,
    /// Verify the bundle, but do not install it.
    #[arg(long)]
    dry_run: bool,
}

impl SelfUpdateArgs {
    pub(crate) async fn run(self, session: &Session) -> Result<(), Error> {
        let usage = |text: &str| Error::Usage(text.to_owned());
        let channel = fs::File::open(RUNNING_BINARY)
            .map(UpdateChannel::of_binary)
            .unwrap_or_default();
        let source = self.bundle.or(channel.url.clone()).ok_or_else(|| {
            usage("pass the URL or file of a release bundle, or set SARSEN_UPDATE_URL")
        })?;
        let keys = TrustedKeys::parse(&self.public_key.unwrap_or_default());
        let keys = keys
            .ok_or_else(|| usage("the public key is not a minisign public key"))?
            .with_channel(&channel);
        let bytes = if source.contains("://") {
            let tls = s3_client::tls_config(session.verification, &session.ca_dir())?;
            http_client::download(tls, &source, BUNDLE_LEN_MAX).await
        } else {
            fs::read(&source).map(Into::into)
        };
        let bytes = bytes.map_err(|error| Error::Usage(format!("`{source}`: {error}")))?;
        let invalid = |error: release::Error| usage(&error.to_string());
        let bundle = Bundle::parse(&bytes).map_err(invalid)?;
        let (manifest, binary) = bundle.verify(&keys).map_err(invalid)?;
        let version = manifest.build.version;
        if release::is_newer(VERSION, &version) {
            return Err(Error::Usage(format!(
                "version {version} is older than this version, {VERSION}"
            )));
        }
        let message = if version == VERSION {
            format!("Version {VERSION} is already installed.")
        } else if self.dry_run {
            format!("Version {version} is available.")
        } else {
            let program = std::env::current_exe()?;
            replace(&program, binary, &bundle.trailer()).map_err(Error::file(&program))?;
            format!("Updated {} from {VERSION} to {version}.", program.display())
        };
        let record =
            json!({ "message": message, "currentVersion": VERSION, "updatedVersion": version });
        session.output.print(record, message)
    }
}

/// Atomically replaces `program`, provided that the new binary runs on this machine.
fn replace(program: &Path, binary: &[u8], trailer: &str) -> io::Result<()> {
    let file = AtomicFile::create(program, 0o700)?;
    file.as_file().write_all(binary)?;
    file.as_file().write_all(trailer.as_bytes())?;
    file.as_file()
        .set_permissions(fs::metadata(program)?.permissions())?;
    file.commit_if(|temporary| {
        let status = Command::new(temporary).arg("--version").output()?.status;
        if status.success() {
            return Ok(());
        }
        Err(io::Error::other(format!(
            "the new binary does not run ({status})"
        )))
    })
}
