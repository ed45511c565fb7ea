//! What MinIO requires for the requests that each action governs here.

use self::Need::{Allowed, NotDenied};
use crate::action::Action;
use crate::action::Action as A;
use crate::policy::PolicyKind;

/// One check of a request against the policies.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub(super) enum Need {
    Allowed(Action),
    NotDenied(Action),
}

impl Need {
    pub(super) fn action(self) -> Action {
        match self {
            Allowed(action) | NotDenied(action) => action,
        }
    }
}

/// The actions for which MinIO checks others. It allows a request that meets one of the lists.
#[rustfmt::skip]
const IMPLICATIONS: [(Action, &[&[Need]]); 17] = [
    (A::GetObjectVersion, &[&[Allowed(A::GetObject)]]),
    (A::GetObjectAttributes, &[&[Allowed(A::GetObjectAttributes), Allowed(A::GetObject)]]),
    (A::GetObjectVersionAttributes, &[&[Allowed(A::GetObjectVersionAttributes), Allowed(A::GetObjectVersion)]]),
    (A::DeleteObjectVersion, &[&[Allowed(A::DeleteObject), NotDenied(A::DeleteObjectVersion)]]),
    (A::GetObjectVersionTagging, &[&[Allowed(A::GetObjectTagging)]]),
    (A::PutObjectVersionTagging, &[&[Allowed(A::PutObjectTagging)]]),
    (A::DeleteObjectVersionTagging, &[&[Allowed(A::DeleteObjectTagging)]]),
    (A::ListBucketVersions, &[&[Allowed(A::ListBucketVersions)], &[Allowed(A::ListBucket)]]),
    (A::GetAccelerateConfiguration, &[&[Allowed(A::GetBucketPolicy)]]),
    (A::GetBucketAcl, &[&[Allowed(A::GetBucketPolicy)]]),
    (A::GetBucketLogging, &[&[Allowed(A::GetBucketPolicy)]]),
    (A::GetBucketRequestPayment, &[&[Allowed(A::GetBucketPolicy)]]),
    (A::GetBucketWebsite, &[&[Allowed(A::GetBucketPolicy)]]),
    (A::PutBucketAcl, &[&[Allowed(A::PutBucketPolicy)]]),
    (A::DisableUser, &[&[Allowed(A::EnableUser)]]),
    (A::DisableGroup, &[&[Allowed(A::EnableGroup)]]),
    (A::RemoveUserFromGroup, &[&[Allowed(A::AddUserToGroup)]]),
];

/// The actions of features that MinIO lacks.
const NOT_IN_MINIO: [Action; 12] = [
    A::DeleteBucketCors,
    A::DeleteBucketWebsite,
    A::GetBucketOwnershipControls,
    A::GetBucketPublicAccessBlock,
    A::GetObjectAcl,
    A::GetObjectVersionAcl,
    A::PutBucketCORS,
    A::PutBucketOwnershipControls,
    A::PutBucketPublicAccessBlock,
    A::PutBucketWebsite,
    A::PutObjectAcl,
    A::PutObjectVersionAcl,
];

/// Requests for which only Sarsen makes a further check. Passing it would grant more than MinIO did.
pub(super) struct ExtraCheck {
    /// What a caller loses who fails it.
    pub(super) label: &'static str,
    pub(super) minio: &'static [Need],
    pub(super) sarsen: &'static [Need],
    /// Whether MinIO reads the object's tags for its decision.
    pub(super) sees_tags: bool,
    pub(super) is_for_anonymous: bool,
}

impl ExtraCheck {
    const fn new(label: &'static str, minio: &'static [Need], sarsen: &'static [Need]) -> Self {
        Self {
            label,
            minio,
            sarsen,
            sees_tags: false,
            is_for_anonymous: false,
        }
    }
}

const BUCKET_LIST: &str = "the list of their buckets";
const EVENTS: &str = "streamed events of keys that they are denied to list or read";
const COPIES: &str = "copies of tagged objects";

#[rustfmt::skip]
pub(super) const EXTRA_CHECKS: [ExtraCheck; 10] = [
    ExtraCheck {
        sees_tags: true,
        ..ExtraCheck::new("status 404 for missing keys (403 without s3:ListBucket)", &[Allowed(A::GetObject)], &[Allowed(A::ListBucket)])
    },
    ExtraCheck::new(
        "listings with metadata (they need s3:GetObject and s3:GetObjectTagging)",
        &[Allowed(A::ListBucket)],
        &[Allowed(A::GetObject), Allowed(A::GetObjectTagging)],
    ),
    ExtraCheck::new(
        "forced deletes of buckets (they need s3:DeleteObjectVersion)",
        &[Allowed(A::DeleteBucket), Allowed(A::ForceDeleteBucket)],
        &[Allowed(A::DeleteObjectVersion), NotDenied(A::DeleteObject)],
    ),
    ExtraCheck::new("uploads with tags", &[Allowed(A::PutObject)], &[NotDenied(A::PutObjectTagging)]),
    ExtraCheck::new(
        COPIES,
        &[Allowed(A::GetObject)],
        &[Allowed(A::GetObject), NotDenied(A::GetObjectTagging), NotDenied(A::GetObjectVersionTagging)],
    ),
    ExtraCheck {
        is_for_anonymous: true,
        ..ExtraCheck::new(COPIES, &[Allowed(A::GetObject), Allowed(A::PutObject)], &[Allowed(A::GetObjectTagging)])
    },
    ExtraCheck::new(EVENTS, &[Allowed(A::ListenBucketNotification)], &[NotDenied(A::ListBucket), NotDenied(A::GetObject)]),
    ExtraCheck::new(EVENTS, &[Allowed(A::ListenNotification)], &[NotDenied(A::ListBucket), NotDenied(A::GetObject)]),
    ExtraCheck::new(BUCKET_LIST, &[Allowed(A::ListBucket)], &[NotDenied(A::ListAllMyBuckets)]),
    ExtraCheck::new(BUCKET_LIST, &[Allowed(A::GetBucketLocation)], &[NotDenied(A::ListAllMyBuckets)]),
];

/// Returns the actions whose requests both servers have.
pub(super) fn common_actions() -> impl Iterator<Item = Action> {
    let is_common = |action: &Action| {
        (action.is_s3() || action.as_str().starts_with("admin:")) && !NOT_IN_MINIO.contains(action)
    };
    Action::ALL.iter().copied().filter(is_common)
}

/// Returns the alternatives by which MinIO allows the requests that `action` governs here.
pub(super) fn minio_needs(action: Action, kind: PolicyKind) -> Vec<Vec<Need>> {
    if action == A::PutObjectRetention && kind == PolicyKind::Bucket {
        return Vec::new();
    }
    match IMPLICATIONS.iter().find(|(implied, _)| *implied == action) {
        Some((_, alternatives)) => alternatives.iter().map(|needs| needs.to_vec()).collect(),
        None => vec![vec![Allowed(action)]],
    }
}

/// Returns whether MinIO reads the object's tags to decide the requests that `action` governs here.
pub(super) fn sees_tags(action: Action) -> bool {
    matches!(action, A::GetObject | A::GetObjectVersion) || action.as_str().ends_with("Tagging")
}
