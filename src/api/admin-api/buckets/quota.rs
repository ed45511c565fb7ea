//! Handlers for bucket quotas.

use admin_types::buckets::BucketQuota;
use cluster_state::{BucketSetting, Command};
use s3_types::{ErrorCode, S3Error};

use crate::context::AdminContext;
use crate::request::from_json;
use crate::response::{AdminResponse, empty_response};

/// Parses a quota, and rejects the kinds that are not supported.
pub(crate) fn parse(document: &[u8]) -> Result<BucketQuota, S3Error> {
    let request: BucketQuota = from_json(document)?;
    let reject = |reason| Err(S3Error::new(ErrorCode::XMinioAdminInvalidArgument, reason));
    if !matches!(request.kind.as_str(), "" | "hard") {
        return reject("Only hard quotas are supported.");
    }
    if request.rate > 0 || request.requests > 0 {
        return reject("Only size quotas are supported, not bandwidth or request limits.");
    }
    Ok(request)
}

/// Returns the command that sets a quota. A request without an object limit keeps the current one.
pub(crate) fn to_command(name: String, quota: &BucketQuota) -> Command {
    let bytes = quota.size_limit();
    let objects = quota.object_limit();
    if quota.objects.is_none() {
        return Command::SetBucketQuota { name, quota: bytes };
    }
    let setting = BucketSetting::Quota { bytes, objects };
    Command::SetBucketSetting { name, setting }
}

pub(crate) async fn set(name: String, ctx: &AdminContext) -> Result<AdminResponse, S3Error> {
    let quota = parse(&ctx.body)?;
    let id = ctx
        .state
        .buckets
        .get(&name)
        .ok_or(ErrorCode::NoSuchBucket)?
        .id();
    let command = to_command(name.clone(), &quota);
    ctx.propose(command.for_bucket(&name, id)).await?;
    Ok(empty_response())
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn object_limit_is_kept_unless_the_request_names_one() {
        for (text, keeps_object_limit) in [
            (r#"{"size":5}"#, true),
            (r#"{"size":5,"objects":0}"#, false),
            (r#"{"objects":1}"#, false),
        ] {
            let command = to_command("abc".to_owned(), &parse(text.as_bytes()).unwrap());
            assert_eq!(
                matches!(command, Command::SetBucketQuota { .. }),
                keeps_object_limit,
                "{text}"
            );
        }
    }

    #[test]
    fn parses_old_and_new_quota_formats() {
        let parse = |text: &[u8]| parse(text).map(|quota| quota.size_limit());
        for (text, bytes) in [
            (r#"{"quota":5,"quotatype":"hard"}"#, Some(5)),
            (
                r#"{"quota":0,"size":7,"rate":0,"requests":0,"quotatype":"hard"}"#,
                Some(7),
            ),
            (r#"{"quota":0,"quotatype":""}"#, None),
            ("{}", None),
        ] {
            assert_eq!(parse(text.as_bytes()), Ok(bytes), "{text}");
        }
        for (text, code) in [
            (
                r#"{"quota":5,"quotatype":"fifo"}"#,
                ErrorCode::XMinioAdminInvalidArgument,
            ),
            (
                r#"{"quota":5,"rate":9}"#,
                ErrorCode::XMinioAdminInvalidArgument,
            ),
            (r#"{"quota":-1}"#, ErrorCode::XMinioAdminConfigBadJSON),
            ("", ErrorCode::XMinioAdminConfigBadJSON),
        ] {
            assert_eq!(
                parse(text.as_bytes()).map_err(|error| error.code),
                Err(code),
                "{text}"
            );
        }
        let encoded = serde_json::to_string(&BucketQuota::new(Some(9))).unwrap();
        assert_eq!(parse(encoded.as_bytes()), Ok(Some(9)));
    }
}
