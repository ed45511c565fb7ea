//! XML request parsers and response serializers, one module per group of operations.

mod acl;
mod attributes;
mod bucket;
mod copy;
mod delete;
mod error;
mod lifecycle;
mod list;
mod metadata;
mod multipart;
mod read;
mod replication;
mod sts;
mod tagging;
mod versions;
mod write;

pub(crate) use acl::ALL_USERS;
pub use acl::{access_control_policy, parse_acl};
pub use attributes::{ObjectAttributes, object_attributes};
pub use bucket::{
    ListedBucket, NewBucket, Versioning, VersioningExclusions, bucket_list, location_constraint,
    parse_create_bucket, parse_versioning, policy_status, versioning_configuration,
    versioning_configuration_with_exclusions,
};
pub use copy::{copy_object_result, copy_part_result};
pub use delete::{
    Delete, DeleteEntry, DeleteOutcome, Deleted, ObjectToDelete, delete_result, parse_delete,
};
pub use lifecycle::{
    check_lifecycle_for_lock, expiration_header, lifecycle_configuration, parse_lifecycle,
    parse_lifecycle_with_warning, rule_id_header,
};
pub use list::{ListedObject, Page, object_list, object_list_v2};
pub use metadata::ListedMetadata;
pub use multipart::{
    CompleteUploadResult, CompletedPart, ListedPart, ListedUpload, UploadDescription,
    complete_result, initiate_result, parse_complete, part_list, upload_list,
};
pub use read::Element;
pub use replication::{ReplicationRule, parse_replication, replication_configuration};
pub use sts::{GrantType, NewSession, assume_role_result};
pub use tagging::{parse_tagging, tagging};
pub use versions::{ListedVersion, VersionKind, version_list};
pub use write::Document;

/// The owner that responses report for all buckets and objects.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct Owner {
    /// The canonical user id.
    pub id: String,
    /// The human-readable name.
    pub display_name: String,
}

impl Owner {
    /// The canonical user ID of every deployment. It is also the value of `x-amz-id-2`.
    pub const ID: &str = "02d6176db174dc93cb1b899f7c6078f08654445fe8cf1b6ce98d8855f66bdbf4";

    /// Returns the owner of all buckets and objects.
    pub fn of_deployment() -> Self {
        Self {
            id: Self::ID.to_owned(),
            display_name: "sarsen".to_owned(),
        }
    }

    fn write(&self, document: &mut Document, element: &str) {
        document.element(element, |xml| self.write_fields(xml));
    }

    fn write_fields(&self, document: &mut Document) {
        document.text("ID", &self.id);
        document.text("DisplayName", &self.display_name);
    }
}
