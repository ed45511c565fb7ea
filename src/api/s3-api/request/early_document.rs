//! Request bodies that policies can test, and that are therefore read before authorization.

use iam::IncomingBody;
use s3_types::{BodyHeaders, ErrorCode, Op, S3Error, TagSet, TagTarget};
use store::ObjectMetadata;
use types::Retention;

use crate::request::body::{BodyState, PayloadAuth, RequestBody};

/// Maximum body size, enough for ten maximum-length tags with every character escaped. The limit is
/// tight because the caller is not authorized yet.
const BODY_MAX: u64 = 64 << 10;

type Parser = fn(&[u8]) -> Result<EarlyDocument, S3Error>;

/// The parsed body of an operation that changes a version's metadata or an ACL.
pub(crate) enum EarlyDocument {
    /// The body of `PutObjectTagging`.
    Tags(TagSet),
    /// The body of `PutObjectRetention`.
    Retention(Option<Retention>),
    /// The body of `PutObjectLegalHold`.
    LegalHold(bool),
    /// Whether the body of `PutBucketAcl` or `PutObjectAcl` is public. `None` if it is empty.
    Acl(Option<bool>),
}

impl EarlyDocument {
    /// Returns the parser for the body of `op`, or `None` if its body is read after authorization.
    pub(crate) fn parser(op: &Op) -> Option<Parser> {
        let parser: Parser = match op {
            Op::PutObjectTagging(_) => {
                |body| s3_types::parse_tagging(body, TagTarget::Object).map(Self::Tags)
            }
            Op::PutObjectRetention(_) => {
                |body| s3_types::parse_retention(body).map(Self::Retention)
            }
            Op::PutObjectLegalHold(_) => {
                |body| s3_types::parse_legal_hold(body).map(Self::LegalHold)
            }
            Op::PutBucketAcl(_) | Op::PutObjectAcl(_) => |body| {
                let body = Some(body).filter(|body| !body.trim_ascii().is_empty());
                body.map(s3_types::parse_acl).transpose().map(Self::Acl)
            },
            _ => return None,
        };
        Some(parser)
    }

    /// Reads, verifies and parses a body.
    pub(crate) async fn read(
        parser: Parser,
        incoming: IncomingBody,
        headers: &BodyHeaders,
        payload_auth: Result<PayloadAuth, S3Error>,
        body_state: BodyState,
    ) -> Result<Self, S3Error> {
        let metadata = ObjectMetadata::default();
        let body = RequestBody::new(incoming, headers, payload_auth?, body_state, metadata)?;
        if body.size() > BODY_MAX {
            return Err(S3Error::too_large(ErrorCode::EntityTooLarge, BODY_MAX));
        }
        parser(&body.read_document().await?)
    }
}
