//! Fuzz targets for the private parsers of the S3 API; see `cluster-tests/fuzz`.

use s3_types::SnowballOptions;
use types::BucketId;

use crate::archive::{tar_entries, zip_format};
use crate::upload_id::UploadIds;

/// Parses an upload ID, and checks that it is valid for one key only.
pub fn upload_id(input: &[u8]) -> Option<()> {
    let ids = UploadIds::new(&[7; 32]);
    let bucket = BucketId::from_u64(1);
    let id = ids.parse(bucket, "key", str::from_utf8(input).ok()?).ok()?;
    let text = ids.format(bucket, "key", id);
    assert_eq!(ids.parse(bucket, "key", &text).ok(), Some(id));
    assert!(ids.parse(bucket, "other", &text).is_err());
    Some(())
}

/// Reads every entry of a snowball archive.
pub fn tar_archive(input: &[u8]) -> Option<()> {
    let options = SnowballOptions {
        prefix: String::new(),
        ignore_dirs: false,
        ignore_errors: false,
    };
    tar_entries::read_entries(input, &options, |_| true).ok()
}

/// Parses the directory of a ZIP file, and locates the data of each member.
pub fn zip_directory(input: &[u8]) -> Option<()> {
    let range = zip_format::directory_range(input, input.len() as u64)?;
    let mut directory =
        &input[usize::try_from(range.start).ok()?..usize::try_from(range.end).ok()?];
    while let Some(len) = zip_format::record_len(directory) {
        let member = zip_format::parse_member(directory.split_off(..len)?)?;
        zip_format::data_range(&member, input)?;
    }
    Some(())
}
