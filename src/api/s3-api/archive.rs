//! MinIO's extensions for archives: extracting uploaded tar files, and reading inside ZIP objects
//! (`docs/internals/requests.md`).

pub(crate) mod snowball;
pub(crate) mod tar_entries;
pub(crate) mod zip;
pub(crate) mod zip_format;
