//! Embeds the web console's assets, and passes the Cargo profile to the startup banner.
//!
//! This script never runs npm. If `scripts/console` has not built current assets, the binary has
//! none, or the build fails if `SARSEN_REQUIRE_CONSOLE` is set.

use std::error::Error;
use std::fmt::Write;
use std::path::{Path, PathBuf};
use std::{env, fs};

use sha2::{Digest, Sha256};

type Result<T> = std::result::Result<T, Box<dyn Error>>;

fn main() -> Result<()> {
    println!("cargo::rustc-env=BUILD_PROFILE={}", env::var("PROFILE")?);
    println!("cargo::rerun-if-env-changed=SARSEN_REQUIRE_CONSOLE");
    let web = Path::new("../console/web");
    let dist = web.join("dist");
    // Watching a missing path would rebuild this crate every time.
    watch(if dist.exists() { &dist } else { web });
    let assets = check_sources(web).and_then(|()| list_assets(&dist));
    let assets = assets.unwrap_or_else(|reason| {
        let level = match env::var_os("SARSEN_REQUIRE_CONSOLE") {
            Some(_) => "error",
            None => "warning",
        };
        println!("cargo::{level}=cannot embed the web console: {reason}. Run scripts/console.");
        String::new()
    });
    let output = PathBuf::from(env::var("OUT_DIR")?).join("console_assets.rs");
    Ok(fs::write(output, format!("&[{assets}]"))?)
}

fn watch(path: &Path) {
    println!("cargo::rerun-if-changed={}", path.display());
}

/// Checks that the assets were built from the current sources.
fn check_sources(web: &Path) -> Result<()> {
    let digests = fs::read_to_string(web.join("dist/sources.sha256"));
    for line in digests.map_err(|_| "its assets are not built")?.lines() {
        let (expected, path) = line.split_once("  ").ok_or("sources.sha256 is malformed")?;
        watch(&web.join(path));
        let digest = Sha256::digest(fs::read(web.join(path)).unwrap_or_default());
        let actual: String = digest.iter().map(|byte| format!("{byte:02x}")).collect();
        if actual != expected {
            return Err(format!("{path} has changed since its assets were built").into());
        }
    }
    Ok(())
}

/// Returns the elements of a `console::AssetPack` as Rust source, in a reproducible order.
fn list_assets(dist: &Path) -> Result<String> {
    let mut paths = Vec::new();
    for entry in fs::read_dir(dist)?.chain(fs::read_dir(dist.join("assets"))?) {
        paths.push(entry?.path());
    }
    paths.sort();
    let mut source = String::new();
    for path in paths {
        if let Some(name) = path
            .strip_prefix(dist)?
            .to_string_lossy()
            .strip_suffix(".gz")
        {
            writeln!(
                source,
                "({name:?}, b\"{}\"),",
                fs::read(&path)?.escape_ascii()
            )?;
        }
    }
    Ok(source)
}
