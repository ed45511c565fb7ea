//! Reads data back after a restart and checks it against the oracle.

use std::collections::BTreeMap;
use std::time::{Duration, Instant};

use md5::{Digest, Md5};

use super::listing::{ListedObjects, list_objects};
use super::oracle::{BodySpec, Oracle};
use super::requests::{RequestError, abort, complete, list_parts, list_uploads};
use super::uploads::{UploadRef, UploadState};
use super::workload::{SHARED_PREFIX, Violation, fetch};
use crate::load::body::splitmix;
use crate::load::connection::Connection;

/// How long requests may keep failing after a restart before that counts as a violation.
const RETRY_TIMEOUT: Duration = Duration::from_secs(3);
/// Delay between attempts.
const RETRY_DELAY: Duration = Duration::from_millis(50);

/// The body read from a key and its expected ETag, or `None` if the key was absent.
type ReadResult = Option<(BodySpec, String)>;

/// Reads `keys`, lists objects and uploads, and reads `keys` again, updating the oracle.
///
/// Returns the violations: impossible or reverted values, inconsistent listings, lost or
/// resurrected uploads, and requests that still fail after `RETRY_TIMEOUT`.
pub async fn verify(
    oracle: &mut Oracle,
    connection: &mut Connection,
    keys: &[String],
) -> Vec<Violation> {
    let deadline = Instant::now() + RETRY_TIMEOUT;
    let mut violations = Vec::new();
    let mut seen = BTreeMap::new();
    for key in keys {
        match verify_key(oracle, connection, key, deadline).await {
            Ok(found) => {
                seen.insert(key.as_str(), found);
            }
            Err(violation) => violations.push(violation),
        }
    }
    match retry_until(deadline, async || list_objects(connection, "").await).await {
        Ok(listed) => {
            for (key, violation) in check_listing(oracle, &seen, &listed) {
                oracle.reset_after_violation(&key);
                violations.push(Violation::Inconsistent(violation));
            }
        }
        Err(violation) => violations.push(violation),
    }
    match retry_until(deadline, async || {
        allow_missing_upload(list_uploads(connection).await)
    })
    .await
    {
        Ok(listed) => {
            let listed = listed.unwrap_or_default();
            violations.extend(
                oracle
                    .check_uploads(&listed)
                    .into_iter()
                    .map(Violation::Inconsistent),
            );
        }
        Err(violation) => violations.push(violation),
    }
    for key in seen.keys() {
        let reread = verify_key(oracle, connection, key, deadline).await;
        violations.extend(reread.err().map(|violation| match violation {
            Violation::Inconsistent(violation) => {
                Violation::Inconsistent(format!("second read: {violation}"))
            }
            error @ Violation::Unavailable(_) => error,
        }));
    }
    violations
}

/// Randomly completes, aborts or skips each remaining upload, to check that acknowledged uploads
/// and parts survived the crash. Returns the violations.
pub async fn close_uploads(
    oracle: &mut Oracle,
    connection: &mut Connection,
    rng: &mut u64,
) -> Vec<Violation> {
    let deadline = Instant::now() + RETRY_TIMEOUT;
    let mut violations = Vec::new();
    for name in oracle.remaining_uploads() {
        let Some(upload) = oracle.upload(&name).cloned() else {
            continue;
        };
        let result = match splitmix(rng) % 3 {
            0 => continue,
            1 if !upload.parts.is_empty() => {
                complete_upload(oracle, connection, &name, deadline).await
            }
            _ => abort_upload(oracle, connection, &name, deadline).await,
        };
        violations.extend(result.err());
        let read = verify_key(oracle, connection, &name.key, deadline).await;
        violations.extend(read.err());
    }
    violations
}

/// Completes an upload with its acknowledged parts, even if a completion was already sent.
async fn complete_upload(
    oracle: &mut Oracle,
    connection: &mut Connection,
    name: &UploadRef,
    deadline: Instant,
) -> Result<(), Violation> {
    let Some(upload) = oracle.upload(name).cloned() else {
        return Ok(());
    };
    let md5s = oracle.part_md5s(name);
    let stored = retry_until(deadline, async || {
        allow_missing_upload(list_parts(connection, name).await)
    });
    if let Some(stored) = stored.await? {
        for ((number, md5), (_, size)) in (1..).zip(&md5s).zip(upload.part_ranges()) {
            if !stored.contains(&(number, size, hex::encode(md5))) {
                let violation = format!("part {number} of {name} is not in {stored:?}");
                return Err(Violation::Inconsistent(violation));
            }
        }
    }
    // An earlier completion may have succeeded and been overwritten since. Both success and
    // NoSuchUpload are then valid, and success does not show which value is newer.
    let replaced = match upload.state {
        UploadState::Closing(Some(previous_op)) => {
            name.key.starts_with(SHARED_PREFIX) || !oracle.is_newest(&name.key, previous_op)
        }
        _ => false,
    };
    let Some(op_id) = oracle.begin_complete(name) else {
        return Ok(());
    };
    let result = retry_until(deadline, async || {
        allow_missing_upload(complete(connection, name, &md5s).await)
    });
    match (result.await?, upload.state) {
        (Some(()), _) if replaced => oracle.upload_closed(name),
        (Some(()), _) => oracle.record_completion(name, op_id),
        (None, UploadState::Closing(None)) => oracle.record_abort(name),
        (None, _) if replaced => oracle.record_abort(name),
        (None, _) => {
            return Err(Violation::Inconsistent(format!(
                "{name} cannot be completed"
            )));
        }
    }
    Ok(())
}

async fn abort_upload(
    oracle: &mut Oracle,
    connection: &mut Connection,
    name: &UploadRef,
    deadline: Instant,
) -> Result<(), Violation> {
    let result = retry_until(deadline, async || {
        allow_missing_upload(abort(connection, name).await)
    });
    match result.await? {
        Some(()) => oracle.record_abort(name),
        None => oracle.upload_gone(name).map_err(Violation::Inconsistent)?,
    }
    Ok(())
}

/// Maps NoSuchUpload to `None` and other errors to violations.
fn allow_missing_upload<T>(response: Result<T, RequestError>) -> Result<Option<T>, Violation> {
    match response {
        Ok(response) => Ok(Some(response)),
        Err(RequestError::NoSuchUpload) => Ok(None),
        Err(error) => Err(Violation::Unavailable(error.to_string())),
    }
}

/// Reads a key, checks the value and records it in the oracle.
async fn verify_key(
    oracle: &mut Oracle,
    connection: &mut Connection,
    key: &str,
    deadline: Instant,
) -> Result<ReadResult, Violation> {
    let read = retry_until(deadline, async || {
        let fetched = fetch(connection, key).await;
        fetched.map_err(Violation::Unavailable)
    });
    let read = read.await?;
    match oracle.check_read(key, read.as_deref()) {
        Ok(spec) => {
            oracle.observe(key, spec);
            let etag = |(spec, bytes): (BodySpec, Vec<u8>)| (spec, etag(&bytes, spec.part_size));
            Ok(spec.zip(read).map(etag))
        }
        Err(violation) => {
            oracle.reset_after_violation(key);
            Err(Violation::Inconsistent(violation))
        }
    }
}

/// Computes the ETag of an object uploaded in parts of `part` bytes, or in one request if 0.
fn etag(bytes: &[u8], part: u64) -> String {
    let Some(part) = usize::try_from(part).ok().filter(|part| *part > 0) else {
        return hex::encode(Md5::digest(bytes));
    };
    let mut md5s = Md5::new();
    bytes
        .chunks(part)
        .for_each(|part| md5s.update(Md5::digest(part)));
    let parts = bytes.len().div_ceil(part);
    format!("{}-{parts}", hex::encode(md5s.finalize()))
}

/// Retries failed requests until `deadline`. Consistency violations are returned immediately.
async fn retry_until<T>(
    deadline: Instant,
    mut attempt: impl AsyncFnMut() -> Result<T, Violation>,
) -> Result<T, Violation> {
    loop {
        match attempt().await {
            Err(Violation::Unavailable(_)) if Instant::now() < deadline => {
                tokio::time::sleep(RETRY_DELAY).await
            }
            result => return result,
        }
    }
}

/// Checks a listing against the possible values and the GET results. Returns each mismatching key
/// with a description.
fn check_listing(
    oracle: &mut Oracle,
    seen: &BTreeMap<&str, ReadResult>,
    listed: &ListedObjects,
) -> Vec<(String, String)> {
    let mut violations = Vec::new();
    let known = oracle.keys();
    for key in &known {
        let entry = listed.get(key);
        let read = seen.get(key.as_str());
        let possible = oracle.possible_values(key);
        let matches = |value: &&Option<BodySpec>| match value {
            None => entry.is_none(),
            Some(spec) => entry.is_some_and(|(size, etag)| {
                let read = read.iter().copied().flatten();
                let mut same = read.filter(|(read, _)| read == spec);
                *size == spec.size && same.all(|(_, read)| read == etag)
            }),
        };
        let matching: Vec<_> = possible.iter().filter(matches).collect();
        match (matching.as_slice(), read) {
            ([], _) => {
                let violation =
                    format!("{key}: listed as {entry:?}, read as {read:?}, possible: {possible:?}");
                violations.push((key.clone(), violation));
            }
            // An interrupted write may have taken effect after the GET.
            ([only], Some(_)) => oracle.observe(key, **only),
            _ => {}
        }
    }
    let unexpected = listed
        .keys()
        .filter(|key| known.binary_search(key).is_err());
    violations
        .extend(unexpected.map(|key| (key.clone(), format!("{key}: listed but never written"))));
    violations
}

#[cfg(test)]
mod tests {
    use std::collections::BTreeMap;

    use super::{check_listing, etag};
    use crate::crash::oracle::Oracle;
    use crate::load::body::Bodies;

    #[test]
    fn detects_missing_extra_and_wrong_listing_entries() {
        let mut oracle = Oracle::new(1, Bodies::new());
        let id = oracle.begin("k", Some(5));
        oracle.acknowledge("k", id);
        let listed = |key: &str, size| BTreeMap::from([(key.to_owned(), (size, String::new()))]);
        let seen = BTreeMap::new();
        assert!(check_listing(&mut oracle, &seen, &listed("k", 5)).is_empty());
        assert_eq!(check_listing(&mut oracle, &seen, &listed("k", 6)).len(), 1);
        assert_eq!(check_listing(&mut oracle, &seen, &BTreeMap::new()).len(), 1);
        assert_eq!(check_listing(&mut oracle, &seen, &listed("z", 5)).len(), 2);
    }

    #[test]
    fn computes_multipart_etags() {
        let whole = "900150983cd24fb0d6963f7d28e17f72";
        assert_eq!(etag(b"abc", 0), whole);
        // A multipart ETag is the MD5 of the concatenated part MD5s.
        assert_eq!(etag(b"abc", 2), "d833159094d1d7ad96ffcc78414e3682-2");
        assert_eq!(etag(b"abc", 3), "af5da9f45af7a300e3aded972f8ff687-1");
    }

    #[test]
    fn interrupted_write_must_persist_once_listed() {
        let mut oracle = Oracle::new(1, Bodies::new());
        oracle.begin("k", Some(5));
        oracle.observe("k", None);
        let listed = BTreeMap::from([("k".to_owned(), (5, String::new()))]);
        let absent = BTreeMap::from([("k", None)]);
        assert!(check_listing(&mut oracle, &absent, &BTreeMap::new()).is_empty());
        assert!(check_listing(&mut oracle, &absent, &listed).is_empty());
        assert_eq!(
            check_listing(&mut oracle, &absent, &BTreeMap::new()).len(),
            1,
            "listed write was rolled back"
        );
    }
}
