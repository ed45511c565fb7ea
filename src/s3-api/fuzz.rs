//! Fuzz targets for the private parsers of the S3 API; see `cluster-tests/fuzz`.

use types::BucketId;

use crate::upload_id::UploadIds;

/// Parses an upload ID, and checks that its tagged form is valid for one key only.
pub fn upload_id(input: &[u8]) -> Option<()> {
    let (ids, bucket) = (UploadIds::new(&[7; 32]), BucketId::from_u64(1));
    let mut id = ids.parse(bucket, "key", str::from_utf8(input).ok()?).ok()?;
    id.is_tagged = true;
    let text = ids.format(bucket, "key", id);
    assert_eq!(ids.parse(bucket, "key", &text).ok(), Some(id));
    assert!(ids.parse(bucket, "other", &text).is_err());
    Some(())
}
