//! A concurrent mixed workload of PUTs, overwrites, copies, multipart uploads, deletes, reads and
//! listings.

use std::sync::atomic::{AtomicBool, AtomicU64, Ordering};
use std::sync::{Arc, Mutex, MutexGuard, PoisonError};

use super::listing::list_objects;
use super::oracle::Oracle;
use super::requests::{self, MIN_PART_SIZE, RequestError, object_path, send};
use super::uploads::UploadRef;
use crate::load::body::splitmix;
use crate::load::connection::{Body, BodyHandling, Connection, Request};

/// A violation of the server's guarantees.
#[derive(Debug, Clone, PartialEq, Eq)]
pub enum Violation {
    /// A read returned an impossible result: a write was lost, reverted, corrupted or listed
    /// incorrectly.
    Inconsistent(String),
    /// A healthy server failed a request. This does not imply data loss.
    Unavailable(String),
}

/// The name of the test bucket.
pub const BUCKET: &str = "crash";
/// Number of keys that all clients write, to cause concurrent writes to the same key.
const SHARED_KEYS: u64 = 24;
/// Prefix of the shared keys.
pub(super) const SHARED_PREFIX: &str = "shared/";
/// Size of the window of private keys that each client uses in a cycle.
const KEYS_PER_CLIENT: u64 = 96;
/// How far the window advances per cycle. Keys that fall out of it are not written again.
const NEW_KEYS_PER_CYCLE: u64 = 12;

/// State shared by the clients of one crash cycle.
#[derive(Debug)]
pub struct Cycle {
    /// Number of the cycle in its run.
    pub number: u64,
    /// The model of allowed values.
    pub oracle: Arc<Mutex<Oracle>>,
    /// Set just before the crash. From then on, each client stops at its first failure.
    pub crashing: AtomicBool,
    /// Operations that were acknowledged.
    pub acknowledged: AtomicU64,
    /// Operations that received a 503 before the crash.
    pub throttled: AtomicU64,
    /// Violations detected while the workload ran.
    pub violations: Mutex<Vec<Violation>>,
}

/// Locks a mutex, ignoring poisoning so that the run can still report its results.
pub fn lock<T>(mutex: &Mutex<T>) -> MutexGuard<'_, T> {
    mutex.lock().unwrap_or_else(PoisonError::into_inner)
}

enum Action {
    Put(u64),
    Delete,
    /// Copies from this key.
    Copy(String),
    /// Uploads parts of these sizes.
    Upload(Vec<u64>, UploadEnd),
    Read,
    List,
}

/// How a multipart upload is finished.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
enum UploadEnd {
    Complete,
    Abort,
}

/// Returns a roughly log-uniform size from 1 byte to 200 KiB or, 1% of the time, 1 to 3 MiB.
fn random_size(rng: &mut u64) -> u64 {
    if splitmix(rng).is_multiple_of(100) {
        return (1 << 20) + splitmix(rng) % (2 << 20);
    }
    let bits = splitmix(rng) % 18;
    (1 + splitmix(rng) % (1 << bits).max(1) + (1 << bits) / 2).min(200 << 10)
}

/// Returns an upload with one random part, preceded by a 5 MiB part one time in eight.
fn random_upload(rng: &mut u64) -> Action {
    let mut parts = vec![random_size(rng)];
    if splitmix(rng).is_multiple_of(8) {
        parts.insert(0, MIN_PART_SIZE);
    }
    let end = match splitmix(rng) % 4 {
        0 => UploadEnd::Abort,
        _ => UploadEnd::Complete,
    };
    Action::Upload(parts, end)
}

fn next_action(cycle: u64, client: u64, rng: &mut u64) -> (String, Action) {
    let own = |rng: &mut u64| {
        let number = cycle * NEW_KEYS_PER_CYCLE + splitmix(rng) % KEYS_PER_CLIENT;
        format!("own/{client}/{number:06}")
    };
    let shared = splitmix(rng).is_multiple_of(5);
    let key = if shared {
        format!("{SHARED_PREFIX}{:02}", splitmix(rng) % SHARED_KEYS)
    } else {
        own(rng)
    };
    let action = match splitmix(rng) % 20 {
        0..=9 => Action::Put(random_size(rng)),
        10..=11 => Action::Copy(own(rng)),
        12..=13 => random_upload(rng),
        14..=17 => Action::Delete,
        _ if shared => Action::Delete,
        18 => Action::Read,
        _ => Action::List,
    };
    (key, action)
}

/// Sends random requests until the server crashes.
///
/// Keys under `own/` have a single writer, so reads and listings of them can be checked under load.
pub async fn run_client(cycle: Arc<Cycle>, client: u64, mut rng: u64, mut connection: Connection) {
    loop {
        let (key, action) = next_action(cycle.number, client, &mut rng);
        let outcome = match action {
            Action::Put(size) => put_or_delete(&cycle, &mut connection, &key, Some(size)).await,
            Action::Delete => put_or_delete(&cycle, &mut connection, &key, None).await,
            Action::Copy(from) => copy(&cycle, &mut connection, &from, &key).await,
            Action::Upload(parts, end) => {
                multipart_upload(&cycle, &mut connection, &key, &parts, end).await
            }
            Action::Read => read(&cycle, &mut connection, &key).await,
            Action::List => list(&cycle, &mut connection, &format!("own/{client}/")).await,
        };
        match outcome {
            Ok(()) => {}
            Err(_) if cycle.crashing.load(Ordering::SeqCst) => return,
            Err(message) => {
                lock(&cycle.violations)
                    .push(Violation::Unavailable(format!("under load: {message}")));
            }
        }
    }
}

/// Updates the counters. Returns `None` if the request was throttled before the crash.
fn record_outcome<T>(cycle: &Cycle, outcome: Result<T, RequestError>) -> Result<Option<T>, String> {
    match outcome {
        Ok(value) => {
            cycle.acknowledged.fetch_add(1, Ordering::Relaxed);
            Ok(Some(value))
        }
        Err(RequestError::ServiceUnavailable) if !cycle.crashing.load(Ordering::SeqCst) => {
            cycle.throttled.fetch_add(1, Ordering::Relaxed);
            Ok(None)
        }
        Err(error) => Err(error.to_string()),
    }
}

async fn put_or_delete(
    cycle: &Cycle,
    connection: &mut Connection,
    key: &str,
    size: Option<u64>,
) -> Result<(), String> {
    let (id, seed) = {
        let mut oracle = lock(&cycle.oracle);
        let id = oracle.begin(key, size);
        (id, oracle.body_seed(id))
    };
    let body = size.map(|size| Body::generated(seed, size));
    let outcome = write(connection, key, body).await;
    if record_outcome(cycle, outcome)?.is_some() {
        lock(&cycle.oracle).acknowledge(key, id);
    }
    Ok(())
}

/// Writes an object, or deletes it if `body` is `None`.
///
/// # Errors
///
/// See [`send`].
pub async fn write(
    connection: &mut Connection,
    key: &str,
    body: Option<Body<'_>>,
) -> Result<(), RequestError> {
    let path = object_path(key);
    let request = Request {
        body: body.unwrap_or(Body::Absent),
        ..Request::new(if body.is_some() { "PUT" } else { "DELETE" }, &path)
    };
    send(connection, &request).await?;
    Ok(())
}

/// Copies one of the client's own objects. Does nothing unless the source's value is known.
async fn copy(
    cycle: &Cycle,
    connection: &mut Connection,
    from: &str,
    to: &str,
) -> Result<(), String> {
    let id = {
        let mut oracle = lock(&cycle.oracle);
        let Some(source) = oracle.known_value(from).filter(|_| from != to) else {
            return Ok(());
        };
        oracle.begin_with_value(to, Some(source))
    };
    let outcome = requests::copy(connection, from, to).await;
    if record_outcome(cycle, outcome)?.is_some() {
        lock(&cycle.oracle).acknowledge(to, id);
    }
    Ok(())
}

/// Runs a multipart upload. If a request fails, the upload is checked after the restart.
async fn multipart_upload(
    cycle: &Cycle,
    connection: &mut Connection,
    key: &str,
    parts: &[u64],
    end: UploadEnd,
) -> Result<(), String> {
    lock(&cycle.oracle).begin_upload(key);
    let created = requests::create_upload(connection, key).await;
    let Some(name) = record_outcome(cycle, created)? else {
        return Ok(());
    };
    let seed = {
        let mut oracle = lock(&cycle.oracle);
        let body = oracle.upload_created(&name);
        oracle.body_seed(body)
    };
    let mut from = 0;
    for (number, size) in (1..).zip(parts) {
        let size = *size;
        let body = Body::Generated { seed, from, size };
        let outcome = requests::upload_part(connection, &name, number, body).await;
        if record_outcome(cycle, outcome)?.is_none() {
            return Ok(());
        }
        lock(&cycle.oracle).part_acknowledged(&name, size);
        from += size;
    }
    match end {
        UploadEnd::Complete => complete(cycle, connection, &name).await,
        UploadEnd::Abort => {
            lock(&cycle.oracle).begin_abort(&name);
            let outcome = requests::abort(connection, &name).await;
            if record_outcome(cycle, outcome)?.is_some() {
                lock(&cycle.oracle).record_abort(&name);
            }
            Ok(())
        }
    }
}

async fn complete(
    cycle: &Cycle,
    connection: &mut Connection,
    name: &UploadRef,
) -> Result<(), String> {
    let (op_id, md5s) = {
        let mut oracle = lock(&cycle.oracle);
        let md5s = oracle.part_md5s(name);
        (oracle.begin_complete(name), md5s)
    };
    let outcome = requests::complete(connection, name, &md5s).await;
    if let (Some(()), Some(op_id)) = (record_outcome(cycle, outcome)?, op_id) {
        let mut oracle = lock(&cycle.oracle);
        if cycle.crashing.load(Ordering::SeqCst) {
            // The object is durable, but the record that closes the upload may be lost in the
            // crash.
            oracle.acknowledge(&name.key, op_id);
        } else {
            oracle.record_completion(name, op_id);
        }
    }
    Ok(())
}

async fn read(cycle: &Cycle, connection: &mut Connection, key: &str) -> Result<(), String> {
    let seen = fetch(connection, key).await?;
    let result = lock(&cycle.oracle).check_read(key, seen.as_deref());
    if let Err(message) = result {
        // An incorrect response is a violation even during the crash.
        lock(&cycle.violations).push(Violation::Inconsistent(format!(
            "read under load: {message}"
        )));
    }
    Ok(())
}

/// Lists the client's own keys and checks their sizes. Reads verify the content.
async fn list(cycle: &Cycle, connection: &mut Connection, prefix: &str) -> Result<(), String> {
    let listed = match list_objects(connection, prefix).await {
        Ok(listed) => listed,
        Err(Violation::Unavailable(message)) => return Err(message),
        Err(violation) => {
            lock(&cycle.violations).push(violation);
            return Ok(());
        }
    };
    let oracle = lock(&cycle.oracle);
    for key in oracle.keys().iter().filter(|key| key.starts_with(prefix)) {
        let size = listed.get(key).map(|(size, _)| *size);
        let possible = oracle.possible_values(key);
        let mut sizes = possible.iter().map(|value| value.map(|spec| spec.size));
        if !sizes.any(|value| value == size) {
            let message = format!("list under load: {key} with {size:?}, possible: {possible:?}");
            lock(&cycle.violations).push(Violation::Inconsistent(message));
        }
    }
    Ok(())
}

/// Reads an object, or returns `None` if it does not exist.
///
/// # Errors
///
/// Fails on any result other than 200 or `NoSuchKey`.
pub async fn fetch(connection: &mut Connection, key: &str) -> Result<Option<Vec<u8>>, String> {
    let path = object_path(key);
    let request = Request::new("GET", &path);
    let response = connection.round_trip(&request, BodyHandling::Collect).await;
    let response = response.map_err(|error| format!("GET {key}: {error}"))?;
    if response.status == 200 {
        return Ok(Some(response.body));
    }
    match (response.status, error_code(&response.body).as_str()) {
        (404, "NoSuchKey") => Ok(None),
        (status, code) => Err(format!("GET {key}: {status} {code}")),
    }
}

/// Returns the `Code` of an S3 error body, or the start of the body if it has none.
pub fn error_code(text: &[u8]) -> String {
    let head = text.get(..text.len().min(500)).unwrap_or_default();
    let head = String::from_utf8_lossy(head);
    let code = head.split("<Code>").nth(1);
    match code.and_then(|rest| rest.split('<').next()) {
        Some(code) => code.to_owned(),
        None => head.into_owned(),
    }
}

#[cfg(test)]
mod tests {
    use super::{error_code, random_size};

    #[test]
    fn extracts_error_code_from_body() {
        let text = b"<Error><Code>NoSuchKey</Code><Message>no</Message></Error>";
        assert_eq!(error_code(text), "NoSuchKey");
        assert_eq!(error_code(b"busy"), "busy");
    }

    #[test]
    fn sizes_cover_one_byte_to_three_mebibytes() {
        let mut rng = 7;
        let sizes: Vec<_> = (0..100_000).map(|_| random_size(&mut rng)).collect();
        assert_eq!(sizes.iter().min(), Some(&1));
        assert!(sizes.iter().all(|size| *size <= 3 << 20));
        let over = |min| sizes.iter().filter(|size| **size > min).count();
        assert!(over(128 << 10) > 2000, "{}", over(128 << 10));
        assert!((500..2000).contains(&over(1 << 20)), "{}", over(1 << 20));
    }
}
