//! Lifecycle configuration operations.

use cluster_state::{BucketSetting, Command};
use http::StatusCode;
use lifecycle::{Rule, Rules};
use maintenance::sync_leaseholders;
use s3_types::{BucketTarget, ErrorCode, S3Error};

use crate::bucket::configure;
use crate::error::map_store_error;
use crate::handler::S3Handler;
use crate::request::S3Request;
use crate::request::client_hints::{TRANSITION_MINIMUM, VARIES_BY_CLASS};
use crate::response::S3Response;

/// Adds a setting that only affects transitions. Terraform waits until it reads its value back.
fn with_transition_minimum(response: S3Response, rules: &Rules) -> S3Response {
    let varies = rules.iter().any(|rule| rule.transition_minimum_varies);
    let value = if varies {
        VARIES_BY_CLASS
    } else {
        "all_storage_classes_128K"
    };
    response.with_header_str(TRANSITION_MINIMUM, value)
}

/// Returns an equivalent rule that has a `Filter` with a prefix or a tag, as minio-java requires.
fn with_explicit_filter(rule: &Rule) -> Rule {
    let mut rule = rule.clone();
    rule.has_legacy_prefix = false;
    if rule.filter.tags.is_empty() {
        rule.filter.prefix.get_or_insert_default();
    }
    rule
}

pub(crate) fn get(op: &BucketTarget, req: &S3Request) -> Result<S3Response, S3Error> {
    let rules = req.bucket(&op.bucket)?.lifecycle;
    let mut rules = rules.ok_or(ErrorCode::NoSuchLifecycleConfiguration)?;
    if req.hints.has_strict_parser {
        rules = Vec::from_iter(rules.iter().map(with_explicit_filter)).into();
    }
    let response = S3Response::xml(StatusCode::OK, s3_types::lifecycle_configuration(&rules));
    Ok(with_transition_minimum(response, &rules))
}

pub(crate) async fn put(
    handler: &S3Handler,
    op: BucketTarget,
    req: S3Request,
) -> Result<S3Response, S3Error> {
    req.bucket(&op.bucket)?;
    let (req, document) = req.read_document(handler).await?;
    let (rules, warning) = s3_types::parse_lifecycle_with_warning(&document)?;
    let mut rules = rules.to_vec();
    for rule in &mut rules {
        rule.transition_minimum_varies = req.hints.transition_minimum_varies;
    }
    let rules = Rules::from(rules);
    if req.bucket(&op.bucket)?.object_lock.is_some() {
        s3_types::check_lifecycle_for_lock(&rules)?;
    }
    set(handler, &op, &req, Some(rules.clone())).await?;
    let response = S3Response::empty(StatusCode::OK).with_warning(op.bucket.as_str(), warning);
    Ok(with_transition_minimum(response, &rules))
}

pub(crate) async fn delete(
    handler: &S3Handler,
    op: &BucketTarget,
    req: &S3Request,
) -> Result<S3Response, S3Error> {
    set(handler, op, req, None).await?;
    Ok(S3Response::empty(StatusCode::NO_CONTENT))
}

/// Replaces the rules, and waits until no leaseholder can delete by the previous ones.
async fn set(
    handler: &S3Handler,
    op: &BucketTarget,
    req: &S3Request,
    rules: Option<Rules>,
) -> Result<(), S3Error> {
    let command = Command::SetBucketSetting {
        name: op.bucket.as_str().to_owned(),
        setting: BucketSetting::Lifecycle(rules),
    };
    configure(handler, op, req, command).await?;
    let synced = sync_leaseholders(&handler.cluster_state, &handler.store).await;
    synced.map_err(|error| map_store_error(&error))
}
