//! Zip archives for imports, exports and diagnostics.

use std::collections::BTreeMap;
use std::io::{Cursor, Read, Write};

use s3_types::{ErrorCode, S3Error};
use zip::write::SimpleFileOptions;
use zip::{ZipArchive, ZipWriter};

/// Maximum total size of the unpacked files, in bytes.
const UNPACKED_LEN_MAX: u64 = 64 << 20;

/// File contents by name.
pub(crate) type Files = BTreeMap<String, Vec<u8>>;

/// Builds a zip archive. Names may contain object keys, so path traversal in them is escaped.
pub(crate) fn pack(files: Files) -> Result<Vec<u8>, S3Error> {
    let build = || {
        let mut archive = ZipWriter::new(Cursor::new(Vec::new()));
        for (name, file) in files {
            let name = name.replace('\\', "%5C").replace("../", "%2E%2E/");
            archive.start_file(name, SimpleFileOptions::default())?;
            archive.write_all(&file)?;
        }
        archive.finish().map(Cursor::into_inner)
    };
    build().map_err(|_| ErrorCode::InternalError.into())
}

/// Extracts a zip archive into memory.
pub(crate) fn unpack(archive: &[u8]) -> Result<Files, S3Error> {
    let malformed = |_| S3Error::invalid_request("The request body is not a valid zip archive.");
    let mut archive = ZipArchive::new(Cursor::new(archive)).map_err(malformed)?;
    let mut files = Files::new();
    let mut budget = UNPACKED_LEN_MAX;
    for index in 0..archive.len() {
        let mut file = archive.by_index(index).map_err(malformed)?;
        let name = file.name().map_err(malformed)?.into_owned();
        let mut bytes = Vec::new();
        // The size declared in the archive cannot be trusted.
        let read = (&mut file).take(budget + 1).read_to_end(&mut bytes);
        read.map_err(|error| malformed(error.into()))?;
        let left = budget.checked_sub(bytes.len() as u64);
        budget = left.ok_or_else(|| {
            S3Error::too_large(ErrorCode::XMinioAdminConfigTooLarge, UNPACKED_LEN_MAX)
        })?;
        files.insert(name, bytes);
    }
    Ok(files)
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn round_trips_and_rejects_corrupt_or_oversized_archives() {
        let files = Files::from([
            ("a/b.json".to_owned(), b"{}".to_vec()),
            ("empty".to_owned(), Vec::new()),
        ]);
        let archive = pack(files.clone()).unwrap();
        assert_eq!(unpack(&archive), Ok(files));
        let code = |archive: &[u8]| unpack(archive).map_err(|error| error.code);
        let half = &archive[..archive.len() / 2];
        for damaged in [&b"{}"[..], b"", half] {
            assert_eq!(code(damaged), Err(ErrorCode::InvalidRequest));
        }
        let zeros = vec![0; 33 << 20];
        let bomb = ["a", "b"].map(|name| (name.to_owned(), zeros.clone()));
        let bomb = pack(Files::from(bomb)).unwrap();
        assert!(bomb.len() < 1 << 20);
        assert_eq!(code(&bomb), Err(ErrorCode::XMinioAdminConfigTooLarge));
    }

    #[test]
    fn escapes_path_traversal_in_names() {
        let file = |name: &str| Files::from([(name.to_owned(), Vec::new())]);
        let archive = pack(file(r"b/../../..\a..b/c")).unwrap();
        assert_eq!(unpack(&archive), Ok(file("b/%2E%2E/%2E%2E/..%5Ca..b/c")));
    }
}
