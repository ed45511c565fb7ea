//! Serves the site that `scripts/manual` builds, or redirects to another copy of the manual.

use std::fs;
use std::path::{Path, PathBuf};

use admission::Connection;
use http::HeaderValue;
use http::header::{CACHE_CONTROL, CONTENT_ENCODING, CONTENT_SECURITY_POLICY, VARY};
use tokio::task::spawn_blocking;

use crate::assets::{INDEX, accepts_gzip, content_type, is_safe_path};
use crate::context::RequestContext;
use crate::error::Error;
use crate::response::{ConsoleResponse, bytes_response, redirect};

const SOURCE_URL: &str = concat!(env!("CARGO_PKG_REPOSITORY"), "/blob/main/docs/");
/// Without `allow-same-origin`, the site's scripts cannot use a console session.
const SITE_POLICY: &str = "sandbox allow-scripts; default-src 'none'; img-src 'self' data:; \
    script-src 'self' 'unsafe-inline'; style-src 'self' 'unsafe-inline'; frame-src 'self'; \
    form-action 'none'; frame-ancestors 'self'";

/// A file of the site.
struct SiteFile {
    path: PathBuf,
    len: usize,
    is_compressed: bool,
}

/// Serves a path below `manual/` to any caller. A page that is not installed redirects to its
/// source in the repository.
pub(crate) async fn serve(ctx: &RequestContext<'_>, path: &str) -> Result<ConsoleResponse, Error> {
    let mut path = path.to_owned();
    if path.is_empty() || path.ends_with('/') {
        path.push_str(INDEX);
    }
    if !is_safe_path(&path) {
        return Err(Error::not_found());
    }
    let config = &ctx.console.options.config;
    if let Some(url) = &config.manual_url {
        return Ok(redirect(&format!("{url}{path}")));
    }
    let (directory, name, gzip) = (config.manual_dir.clone(), path.clone(), accepts_gzip(ctx));
    let file = spawn_blocking(move || find_file(&directory.or_else(default_dir)?, &name, gzip));
    let Some(file) = file.await.map_err(Error::internal)? else {
        return Ok(redirect(&source_url(&path).ok_or_else(Error::not_found)?));
    };
    Connection::of(ctx.head)?.try_reserve_memory(file.len)?;
    let read = spawn_blocking(move || fs::read(file.path)).await;
    let contents = read.map_err(Error::internal)?.map_err(Error::internal)?;

    let mut response = bytes_response(content_type(&path), contents.into());
    let headers = response.headers_mut();
    let value = HeaderValue::from_static;
    if file.is_compressed {
        headers.insert(CONTENT_ENCODING, value("gzip"));
    }
    headers.insert(VARY, value("Accept-Encoding"));
    headers.insert(CACHE_CONTROL, value("max-age=600"));
    headers.insert(CONTENT_SECURITY_POLICY, value(SITE_POLICY));
    // To a sandboxed page, its own scripts and styles have another origin.
    headers.insert("cross-origin-resource-policy", value("cross-origin"));
    Ok(response)
}

/// Returns the directory in which packages install the site, if it exists. It is not relative to
/// the binary, which runs from the state directory after an update.
fn default_dir() -> Option<PathBuf> {
    let directories = ["/usr/local/share/sarsen/manual", "/usr/share/sarsen/manual"];
    directories
        .into_iter()
        .map(PathBuf::from)
        .find(|path| path.is_dir())
}

/// Looks up a regular file. With `gzip`, prefers its compressed copy.
fn find_file(directory: &Path, name: &str, gzip: bool) -> Option<SiteFile> {
    [gzip, false].into_iter().find_map(|is_compressed| {
        let suffix = if is_compressed { ".gz" } else { "" };
        let path = directory.join(format!("{name}{suffix}"));
        let metadata = fs::metadata(&path).ok().filter(fs::Metadata::is_file)?;
        Some(SiteFile {
            path,
            len: usize::try_from(metadata.len()).ok()?,
            is_compressed,
        })
    })
}

/// Returns the URL of a page's Markdown source, or `None` if the path is not that of a page.
fn source_url(path: &str) -> Option<String> {
    let url = format!("{SOURCE_URL}{}.md", path.strip_suffix(".html")?);
    Some(url.replace("/index.md", "/README.md"))
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn pages_map_to_their_sources() {
        for (page, source) in [
            ("index.html", "README.md"),
            ("recover/index.html", "recover/README.md"),
            ("a/drive-index.html", "a/drive-index.md"),
        ] {
            assert_eq!(source_url(page), Some(format!("{SOURCE_URL}{source}")));
        }
        assert_eq!(source_url("book.js"), None);
    }
}
