//! Validates requests, and derives the request that undoes a job.

use admin_types::bulk::{BulkAction, BulkRequest, BulkState, Destination, PATHS_MAX};
use cluster_state::BulkJob;
use types::{BucketName, ObjectKey};

/// The maximum size of a request as JSON, in bytes. The cluster state stores it.
const REQUEST_LEN_MAX: usize = 64 << 10;
/// The first path segment of the admin API.
const RESERVED_BUCKET: &str = "minio";

pub(crate) fn is_prefix(path: &str) -> bool {
    path.is_empty() || path.ends_with('/')
}

/// Returns whether a path selects a key, or everything that another path selects.
pub(crate) fn covers(path: &str, key: &str) -> bool {
    key == path || is_prefix(path) && key.starts_with(path)
}

/// Sets the cutoff of a request, and makes its paths sorted and disjoint.
///
/// # Errors
///
/// Returns the message for the client if the request is invalid.
pub fn normalize(request: &mut BulkRequest, now_ms: u64) -> Result<(), String> {
    let len = serde_json::to_vec(request).map_or(usize::MAX, |json| json.len());
    if !(1..=PATHS_MAX).contains(&request.paths.len()) || len > REQUEST_LEN_MAX {
        return Err(format!(
            "A job needs from 1 to {PATHS_MAX} paths, in at most {REQUEST_LEN_MAX} bytes."
        ));
    }
    request.paths.sort_unstable();
    request
        .paths
        .dedup_by(|later, earlier| covers(earlier, later));
    check_names(&request.bucket, &request.paths)?;
    let cutoff_ms = request.cutoff_ms.unwrap_or(now_ms).min(now_ms);
    request.cutoff_ms = Some(cutoff_ms);
    match &request.action {
        BulkAction::Restore { time_ms, .. } if *time_ms > cutoff_ms => {
            Err("The time to restore must be in the past.".to_owned())
        }
        BulkAction::Undo { last: 0, .. } => {
            Err("The number of changes must be at least 1.".to_owned())
        }
        action => action.destination().map_or(Ok(()), |destination| {
            check_destination(request, destination)
        }),
    }
}

fn check_names(bucket: &str, paths: &[String]) -> Result<(), String> {
    if bucket == RESERVED_BUCKET || BucketName::parse(bucket).is_err() {
        return Err(format!("{bucket:?} is not a valid bucket name."));
    }
    match paths
        .iter()
        .find(|path| !path.is_empty() && ObjectKey::parse(path).is_err())
    {
        Some(path) => Err(format!("{path:?} is not a valid key or prefix.")),
        None => Ok(()),
    }
}

fn check_destination(request: &BulkRequest, destination: &Destination) -> Result<(), String> {
    check_names(
        &destination.bucket,
        std::slice::from_ref(&destination.prefix),
    )?;
    for path in &request.paths {
        let Some(target) = destination.key_for(path) else {
            return Err(format!("{path:?} does not start with the prefix to strip."));
        };
        // The paths are sorted and disjoint, so only the neighbors of the target can overlap it.
        let (before, after) = request
            .paths
            .split_at(request.paths.partition_point(|other| *other <= target));
        let overlaps = before.last().is_some_and(|other| covers(other, &target))
            || is_prefix(path)
                && after
                    .first()
                    .is_some_and(|other| other.starts_with(&target));
        if overlaps && destination.bucket == request.bucket {
            return Err(
                "The destination overlaps the source. Choose another destination.".to_owned(),
            );
        }
    }
    Ok(())
}

/// Returns the request that reverts a job, if it has ended and only added versions.
pub fn undo_request(job: &BulkJob) -> Option<BulkRequest> {
    (job.state != BulkState::Running && job.request.action.is_reversible()).then(|| BulkRequest {
        action: match job.request.action {
            BulkAction::Delete { .. } => BulkAction::Undelete {
                since_ms: job.started_ms + 1,
            },
            _ => BulkAction::Restore {
                time_ms: job.started_ms,
                keep_new: false,
                // The job created no key, so the new keys belong to other writers.
                keep_new_keys: true,
            },
        },
        cutoff_ms: Some(job.updated_ms),
        expected_keys: None,
        ..job.request.clone()
    })
}

#[cfg(test)]
mod tests {
    use super::*;

    fn normalized(paths: &[&str], action: BulkAction) -> Result<BulkRequest, String> {
        let mut request = BulkRequest {
            bucket: "bucket".to_owned(),
            paths: paths.iter().map(|path| (*path).to_owned()).collect(),
            action,
            cutoff_ms: Some(u64::MAX),
            continue_on_error: false,
            expected_keys: None,
        };
        normalize(&mut request, 100).map(|()| request)
    }

    #[test]
    fn paths_become_sorted_and_disjoint_and_the_cutoff_is_not_in_the_future() {
        let undelete = BulkAction::Undelete { since_ms: 0 };
        let request = normalized(&["a/b", "ab", "a/", "a", "a/c/", "a"], undelete.clone()).unwrap();
        assert_eq!(request.paths, ["a", "a/", "ab"]);
        assert_eq!(request.cutoff_ms, Some(100));
        assert!(normalized(&[], undelete).is_err());
        assert!(
            normalized(
                &[""],
                BulkAction::Restore {
                    time_ms: 101,
                    keep_new: false,
                    keep_new_keys: false,
                }
            )
            .is_err()
        );
    }

    #[test]
    fn destination_must_not_overlap_any_source() {
        for (paths, strip_prefix, prefix, is_valid) in [
            (&["a/"][..], "a/", "b/", true),
            (&["a/"], "a/", "ab/", true),
            (&["ab"], "ab", "a", true),
            (&["a/b/", "a/c"], "a/", "", true),
            (&["a"], "", "", false),
            (&[""], "", "a/", false),
            (&["a/"], "", "a/", false),
            (&["a/"], "a/", "", false),
            (&["ab/"], "ab/", "a", false),
            (&["a", "b/"], "", "b/", false),
            (&["a", "xa"], "", "x", false),
            (&["a/"], "b/", "c/", false),
        ] {
            let destination = Destination {
                bucket: "bucket".to_owned(),
                strip_prefix: strip_prefix.to_owned(),
                prefix: prefix.to_owned(),
                overwrite: true,
            };
            let result = normalized(paths, BulkAction::Move { destination });
            assert_eq!(result.is_ok(), is_valid, "{paths:?} to {prefix}");
        }
    }
}
