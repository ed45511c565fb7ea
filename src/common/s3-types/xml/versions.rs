//! Lists of versions (S3 API Reference, `ListObjectVersions`).

use types::VersionId;

use crate::attributes::storage_class_name;
use crate::op::ListObjectVersions;
use crate::xml::Owner;
use crate::xml::list::{ListedObject, Page, write_checksum, write_scope};

/// The kind of a listed version.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub enum VersionKind {
    /// An object.
    Version,
    /// A delete marker, which has no ETag, size or storage class.
    DeleteMarker,
}

/// A version in a list.
#[derive(Debug, Clone, Copy)]
pub struct ListedVersion<'a> {
    /// Whether it is an object or a delete marker.
    pub kind: VersionKind,
    /// The fields shared with object listings.
    pub object: ListedObject<'a>,
    /// The version ID.
    pub version: VersionId,
    /// Whether it is the current one.
    pub is_latest: bool,
    /// Whether a migration wrote it. Only a listing with metadata reports this.
    pub is_imported: bool,
}

/// Serializes the `ListObjectVersions` response. The page's position is a key and version ID, or a
/// common prefix alone.
pub fn version_list(
    request: &ListObjectVersions,
    page: &Page<'_, ListedVersion<'_>, (&str, Option<VersionId>)>,
    owner: &Owner,
) -> String {
    let scope = &request.scope;
    let mut document = page.document("ListVersionsResult");
    document.text("Name", request.bucket.as_str());
    document.key("Prefix", &scope.prefix, scope.encoding);
    document.key("KeyMarker", &request.key_marker, scope.encoding);
    match request.version_marker {
        Some(version) => document.unescaped_text("VersionIdMarker", version),
        None => document.text("VersionIdMarker", ""),
    }
    if let Some((key, version)) = page.next {
        document.key("NextKeyMarker", key, scope.encoding);
        if let Some(version) = version {
            document.unescaped_text("NextVersionIdMarker", version);
        }
    }
    document.unescaped_text("MaxKeys", scope.keys_max);
    write_scope(&mut document, scope);
    document.unescaped_text("IsTruncated", page.next.is_some());
    for entry in page.entries {
        let object = &entry.object;
        let is_object = entry.kind == VersionKind::Version;
        let element = if is_object { "Version" } else { "DeleteMarker" };
        document.element(element, |xml| {
            xml.key("Key", object.key, scope.encoding);
            xml.unescaped_text("VersionId", entry.version);
            xml.unescaped_text("IsLatest", entry.is_latest);
            xml.time("LastModified", object.modified);
            if is_object {
                xml.etag(object.etag);
                write_checksum(xml, object.checksum);
                xml.unescaped_text("Size", object.size);
            }
            owner.write(xml, "Owner");
            if is_object {
                xml.text("StorageClass", storage_class_name(object.storage_class));
            }
            if let Some(metadata) = object.metadata {
                metadata.write(xml);
            }
            if entry.is_imported && scope.with_metadata {
                xml.unescaped_text("Imported", true);
            }
        });
    }
    page.write_prefixes(&mut document, scope.encoding);
    document.finish()
}

#[cfg(test)]
mod tests {
    use types::{BucketName, Epoch, Etag, SequenceNumber, StorageClass, Timestamp};

    use super::*;
    use crate::op::{Encoding, ListScope};

    #[test]
    fn version_list_matches_aws() {
        let request = ListObjectVersions {
            bucket: BucketName::parse("bucket").unwrap(),
            scope: ListScope {
                with_metadata: false,
                prefix: String::new(),
                delimiter: None,
                keys_max: 2,
                encoding: Encoding::Plain,
            },
            key_marker: "a".to_owned(),
            version_marker: Some(VersionId::Null),
        };
        let object = ListedObject {
            key: "k",
            modified: Timestamp::from_millis(0),
            etag: Etag::Multipart([0; 16], 2),
            size: 7,
            storage_class: StorageClass::Reduced,
            checksum: None,
            metadata: None,
        };
        let version_id = VersionId::Versioned(SequenceNumber::new(Epoch::new(0, 1), 2));
        let marker = ListedVersion {
            kind: VersionKind::DeleteMarker,
            object,
            version: version_id,
            is_latest: true,
            is_imported: true,
        };
        let version = ListedVersion {
            kind: VersionKind::Version,
            version: VersionId::Null,
            is_latest: false,
            is_imported: true,
            ..marker
        };
        let page = Page {
            entries: &[marker, version],
            prefixes: &[],
            next: Some(("k", Some(VersionId::Null))),
        };
        let owner = Owner {
            id: "1".to_owned(),
            display_name: "root".to_owned(),
        };
        let time = "<LastModified>1970-01-01T00:00:00.000Z</LastModified>";
        let owner_xml = "<Owner><ID>1</ID><DisplayName>root</DisplayName></Owner>";
        let expected = format!(
            "<Name>bucket</Name><Prefix></Prefix><KeyMarker>a</KeyMarker>\
             <VersionIdMarker>null</VersionIdMarker><NextKeyMarker>k</NextKeyMarker>\
             <NextVersionIdMarker>null</NextVersionIdMarker><MaxKeys>2</MaxKeys>\
             <IsTruncated>true</IsTruncated>\
             <DeleteMarker><Key>k</Key>\
             <VersionId>00000000-0000-0001-0000-000000000002</VersionId>\
             <IsLatest>true</IsLatest>{time}{owner_xml}</DeleteMarker>\
             <Version><Key>k</Key><VersionId>null</VersionId><IsLatest>false</IsLatest>{time}\
             <ETag>&quot;00000000000000000000000000000000-2&quot;</ETag><Size>7</Size>{owner_xml}\
             <StorageClass>REDUCED_REDUNDANCY</StorageClass></Version></ListVersionsResult>"
        );
        let text = version_list(&request, &page, &owner);
        assert!(text.ends_with(&expected), "{text}");
    }
}
