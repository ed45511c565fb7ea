//! Uses strace to check which files a PUT writes and syncs before it returns 200.
//!
//! A write quorum of drives must perform the steps in `syncs.golden` before the response, and the
//! other drives must do so eventually. This detects a sync that is missing, precedes its write, or
//! is still running at the response. The test also checks that the parent of each new drive
//! directory is synced before the first object is written.

use std::collections::BTreeMap;
use std::fs;
use std::path::{Path, PathBuf};
use std::time::Duration;

use anyhow::{Context, Result, bail, ensure};

use super::process::{DRIVES, ServerProcess};
use super::workload::{BUCKET, error_code};
use crate::load::body::Bodies;
use crate::load::connection::{Body, BodyHandling, Request};

/// The expected steps of each drive.
const GOLDEN: &str = include_str!("syncs.golden");
/// Object sizes to test: one stored inline and one stored in shard files.
const SIZES: [u64; 2] = [4096, 1 << 20];
/// The write quorum of four drives with parity 2.
const WRITE_QUORUM: usize = 3;
/// The time without a sync after which the server counts as idle. It exceeds the delay of an idle
/// drive's index flush.
const IDLE_PERIOD: Duration = Duration::from_secs(8);
const IDLE_CHECKS_MAX: usize = 8;
const TRACED_SYSCALLS: &str = "trace=openat,?mkdir,mkdirat,write,writev,pwrite64,pwritev,pwritev2,sendto,sendmsg,read,recvfrom,\
    fsync,fdatasync,sync_file_range,ftruncate,fallocate,rename,renameat,renameat2,link,linkat";

/// Runs the server under strace and checks the trace. `dir` must be canonical, like strace's paths.
///
/// # Errors
///
/// Fails if a PUT fails or the trace differs from the expected steps.
pub async fn run(mut server: ServerProcess, dir: &Path, bodies: &Bodies) -> Result<()> {
    let trace = dir.join("trace");
    let strace_args = [
        "strace",
        "-D",
        "-f",
        "-qq",
        "-y",
        "--seccomp-bpf",
        "-s",
        "32",
    ];
    let mut tracer: Vec<String> = strace_args.map(str::to_owned).into();
    tracer.extend(["-e", TRACED_SYSCALLS, "-o"].map(str::to_owned));
    tracer.push(trace.display().to_string());
    server.set_tracer(tracer);
    // Let the server create the drive directories, so that their syncs are checked too.
    (1..=DRIVES).try_for_each(|number| fs::remove_dir(dir.join(format!("d{number}"))))?;
    server.spawn()?;
    server.wait_until_ready(bodies).await?;
    let put = async |path: &str, size| -> Result<()> {
        let request = Request {
            body: Body::generated(7, size),
            ..Request::new("PUT", path)
        };
        let mut connection = server.connection(bodies);
        let response = connection
            .round_trip(&request, BodyHandling::Collect)
            .await?;
        let code = error_code(&response.body);
        ensure!(response.status == 200, "{path}: {} {code}", response.status);
        wait_until_idle(&trace).await
    };
    put(&format!("/{BUCKET}"), 0).await?;
    for size in SIZES {
        put(&format!("/{BUCKET}/{size}"), size).await?;
    }
    server.kill()?;
    server.check_log()?;
    let trace = fs::read_to_string(&trace).context("failed to read the strace output")?;
    let actual = summarize_puts(&trace).map_err(anyhow::Error::msg)?;
    ensure!(
        actual == GOLDEN,
        "the syncs of a PUT are\n{actual}\ninstead of\n{GOLDEN}"
    );
    check_directory_syncs(&trace).map_err(anyhow::Error::msg)
}

/// Waits for commit watermarks, index flushes and the startup heal scan, so that their writes are
/// not attributed to the next PUT.
async fn wait_until_idle(trace: &Path) -> Result<()> {
    let count_syncs = || fs::read_to_string(trace).map(|text| text.matches("sync(").count());
    for _ in 0..IDLE_CHECKS_MAX {
        let before = count_syncs()?;
        tokio::time::sleep(IDLE_PERIOD).await;
        if count_syncs()? == before {
            return Ok(());
        }
    }
    bail!("the server keeps writing to its drives without requests")
}

/// Checks that each new directory's parent was synced after its creation and before the first
/// object PUT.
fn check_directory_syncs(trace: &str) -> Result<(), String> {
    let mut any_created = false;
    let mut unsynced = Vec::new();
    for event in parse_events(trace) {
        match event {
            Event::DirCreated(path) => {
                any_created = true;
                unsynced.push(path);
            }
            Event::Synced(parent) => {
                unsynced.retain(|path| path.parent() != Some(parent.as_path()))
            }
            Event::Request(line) if line.contains(&format!("PUT /{BUCKET}/")) => break,
            _ => {}
        }
    }
    match (any_created, unsynced.is_empty()) {
        (false, _) => Err("the trace shows no directory creation".to_owned()),
        (true, false) => Err(format!(
            "directories created without syncing their parent: {unsynced:?}"
        )),
        (true, true) => Ok(()),
    }
}

/// Returns the steps of each PUT in the trace, in the format of the golden file.
fn summarize_puts(trace: &str) -> Result<String, String> {
    let events = parse_events(trace);
    let mut out = String::new();
    for size in SIZES {
        let request_line = format!("PUT /{BUCKET}/{size} ");
        let is_request =
            |event: &Event| matches!(event, Event::Request(line) if line.contains(&request_line));
        let start = events.iter().position(is_request);
        let start = start.ok_or_else(|| format!("{request_line}is not in the trace"))?;
        let rest = events.get(start + 1..).unwrap_or_default();
        let response_at = rest.iter().position(|event| *event == Event::Response);
        let response_at =
            response_at.ok_or_else(|| format!("{request_line}has no 200 response"))?;
        let next = rest
            .iter()
            .position(|event| matches!(event, Event::Request(_)));
        let before_response = group_by_drive(rest.get(..response_at).unwrap_or_default());
        let eventually = group_by_drive(rest.get(..next.unwrap_or(rest.len())).unwrap_or_default());
        out += &format!(
            "put {size}\n{}",
            quorum_steps(size, &before_response, &eventually)?
        );
    }
    Ok(out)
}

/// Returns the steps that a write quorum performed before the response. Fails unless every drive
/// performed them eventually.
fn quorum_steps(
    size: u64,
    before_response: &StepsByDrive,
    eventually: &StepsByDrive,
) -> Result<String, String> {
    let mut counts: BTreeMap<&str, usize> = BTreeMap::new();
    for steps in before_response.values() {
        *counts.entry(steps).or_default() += 1;
    }
    let most_common = counts.into_iter().max_by_key(|(_, drives)| *drives);
    let (steps, drives) = most_common.unwrap_or(("", 0));
    if drives < WRITE_QUORUM {
        return Err(format!(
            "put {size}: no write quorum with identical steps before the response: \
             {before_response:#?}"
        ));
    }
    // Match a prefix, because drives write the commit watermark after the response.
    let finished = eventually.values().filter(|all| all.starts_with(steps));
    if finished.count() < DRIVES {
        return Err(format!(
            "put {size}: not every drive completed the steps: {eventually:#?}"
        ));
    }
    Ok(steps.to_owned())
}

/// An event parsed from the trace.
#[derive(Debug, Clone, PartialEq, Eq)]
enum Event {
    /// A PUT request was received.
    Request(String),
    /// A file on a drive was changed or synced. Holds the drive name and the step.
    FileOp(String, String),
    /// A directory was created on a drive.
    DirCreated(PathBuf),
    /// An `fsync` succeeded, on any path.
    Synced(PathBuf),
    /// The server started to send a 200 response.
    Response,
}

type StepsByDrive = BTreeMap<String, String>;

/// Returns each drive's steps, one per line, with consecutive duplicates merged.
fn group_by_drive(events: &[Event]) -> StepsByDrive {
    let mut steps = StepsByDrive::new();
    for event in events {
        if let Event::FileOp(drive, step) = event {
            let all = steps.entry(drive.clone()).or_default();
            let line = format!("  {step}\n");
            if !all.ends_with(&line) {
                *all += &line;
            }
        }
    }
    steps
}

/// Parses `strace -f -y` output. Calls are ordered by when they return, and responses by when
/// sending starts.
fn parse_events(trace: &str) -> Vec<Event> {
    let mut unfinished: BTreeMap<&str, String> = BTreeMap::new();
    let mut events = Vec::new();
    for line in trace.lines() {
        let Some((thread, rest)) = line.split_once(' ') else {
            continue;
        };
        let rest = rest.trim_start();
        let resumed = rest
            .strip_prefix("<... ")
            .and_then(|rest| rest.split_once(" resumed>"));
        let call = match resumed {
            Some((_, end)) => unfinished.remove(thread).unwrap_or_default() + end,
            None => {
                if rest.contains("\"HTTP/1.1 200") {
                    events.push(Event::Response);
                }
                if let Some(start) = rest.strip_suffix("<unfinished ...>") {
                    unfinished.insert(thread, start.to_owned());
                    continue;
                }
                rest.to_owned()
            }
        };
        events.extend(parse_directory_event(&call));
        if call.contains("\"PUT /") {
            events.push(Event::Request(call));
        } else if let Some((drive, step)) = parse_file_op(&call) {
            events.push(Event::FileOp(drive, step));
        }
    }
    events
}

/// Parses a successful `mkdir`, `mkdirat` or `fsync` call.
fn parse_directory_event(call: &str) -> Option<Event> {
    let (name, arguments) = call.strip_suffix(" = 0")?.split_once('(')?;
    let fd_path = Path::new(arguments.split(['<', '>']).nth(1).unwrap_or_default());
    match name {
        "fsync" => Some(Event::Synced(fd_path.to_owned())),
        "mkdir" | "mkdirat" => {
            let path = fd_path.join(arguments.split('"').nth(1)?);
            let is_on_drive = split_drive_path(&format!("{}/", path.display())).is_some();
            is_on_drive.then_some(Event::DirCreated(path))
        }
        _ => None,
    }
}

/// Parses a finished call into a drive name and a step.
fn parse_file_op(call: &str) -> Option<(String, String)> {
    let (name, rest) = call.split_once('(')?;
    let (arguments, result) = rest.rsplit_once(" = ")?;
    let verb = match name {
        "openat" if !arguments.contains("O_CREAT") => return None,
        "openat" => "create",
        name if name.starts_with("rename") => "rename",
        name if name.starts_with("pwrite") || name.starts_with("write") => "write",
        name @ ("fsync" | "fdatasync" | "mkdirat" | "linkat" | "fallocate" | "ftruncate") => name,
        _ => return None,
    };
    // strace prints file descriptors as <path> and name arguments as "name".
    let fd_path: Vec<&str> = arguments.split(['<', '>']).skip(1).step_by(2).collect();
    let names: Vec<&str> = arguments.split('"').skip(1).step_by(2).collect();
    let paths = match verb {
        "create" | "rename" | "mkdirat" | "linkat" => {
            let joined = fd_path.iter().zip(&names);
            joined
                .map(|(fd_path, name)| format!("{fd_path}/{name}"))
                .collect()
        }
        _ => vec![(*fd_path.first()?).to_owned()],
    };
    let (drive, _) = split_drive_path(paths.first()?)?;
    let paths = paths
        .iter()
        .map(|path| Some(normalize_path(split_drive_path(path)?.1)));
    let paths: Vec<String> = paths.collect::<Option<_>>()?;
    let failed = if result.starts_with('-') {
        " failed"
    } else {
        ""
    };
    Some((
        drive.to_owned(),
        format!("{verb} {}{failed}", paths.join(" ")),
    ))
}

/// Splits a path into the drive name and the path within the drive.
///
/// Uses the first match, because a shard directory such as `shards/d2` has the name of a drive.
fn split_drive_path(path: &str) -> Option<(&str, &str)> {
    let starts = (1..=DRIVES).filter_map(|number| path.find(&format!("/d{number}/")));
    path.get(starts.min()? + 1..)?.split_once('/')
}

/// Replaces the path components that vary between runs.
fn normalize_path(path: &str) -> String {
    let parts: Vec<&str> = path.split('/').collect();
    match parts.as_slice() {
        ["index", "log", _] => "index/log".to_owned(),
        ["tmp", _, _] => "tmp/data".to_owned(),
        ["shards", _] => "shards/xx".to_owned(),
        ["shards", _, _] => "shards/xx/data".to_owned(),
        _ => path.to_owned(),
    }
}

#[cfg(test)]
mod tests {
    use super::{GOLDEN, check_directory_syncs, summarize_puts};

    /// Returns strace output for the two PUTs, with the drives running one after another.
    fn sample_trace() -> Vec<String> {
        let mut lines =
            vec!["9 recvfrom(39<socket:[1]>, \"PUT /crash/4096 HT\"..., 8) = 4".to_owned()];
        for drive in 1..=4 {
            let log = format!("27</t/d{drive}/index/log/1.log>");
            lines.push(format!("{drive} pwrite64({log}, \"s\"..., 4096, 0) = 4096"));
            lines.push(format!("{drive} fdatasync({log} <unfinished ...>"));
            lines.push(format!("{drive} <... fdatasync resumed>) = 0"));
        }
        let response =
            "9 writev(39<socket:[1]>, [{iov_base=\"HTTP/1.1 200 OK\"..., iov_len=2}], 1) = 2";
        lines.push(response.to_owned());
        lines.push("9 recvfrom(39<socket:[1]>, \"PUT /crash/1048576 HT\"..., 8) = 4".to_owned());
        for drive in 1..=4 {
            let tmp = format!("</t/d{drive}/tmp/a");
            let shards = format!("</t/d{drive}/shards/c1>");
            let log = format!("27</t/d{drive}/index/log/1.log>");
            lines.extend([
                format!("{drive} openat(20{tmp}>, \"c1a.70\", O_WRONLY|O_CREAT|O_EXCL, 0600) = 40{tmp}/c1a.70>"),
                format!("{drive} pwrite64(40{tmp}/c1a.70>, \"S\"..., 528384, 0) = 528384"),
                format!("{drive} pwrite64(40{tmp}/c1a.70>, \"S\"..., 32, 528384) = 32"),
                format!("{drive} fdatasync(40{tmp}/c1a.70>) = 0"),
                format!("{drive} openat(4{shards}, \"c1a.0\", O_RDONLY) = -1 ENOENT (No such file)"),
                format!("{drive} renameat(20{tmp}>, \"c1a.70\", 4{shards}, \"c1a.0\") = 0"),
                format!("{drive} fsync(4{shards}) = 0"),
                format!("{drive} pwrite64({log}, \"s\"..., 4096, 0) = 4096"),
                format!("{drive} fdatasync({log}) = 0"),
            ]);
        }
        lines.push(response.to_owned());
        lines
    }

    #[test]
    fn sample_trace_matches_golden_file() {
        assert_eq!(
            summarize_puts(&sample_trace().join("\n")),
            Ok(GOLDEN.to_owned())
        );
    }

    #[test]
    fn shard_directory_is_not_mistaken_for_a_drive() {
        for prefix in 0..=u8::MAX {
            let trace = sample_trace().join("\n");
            let trace = trace.replace("c1", &format!("{prefix:02x}"));
            assert_eq!(summarize_puts(&trace), Ok(GOLDEN.to_owned()), "{prefix:x}");
        }
    }

    #[test]
    fn detects_missing_or_failed_sync() {
        let lines = sample_trace();
        let is_sync = |line: &String| line.contains("sync(") || line.contains("sync resumed");
        for (index, line) in lines.iter().enumerate().filter(|(_, line)| is_sync(line)) {
            let mut without = lines.clone();
            without.remove(index);
            assert_ne!(
                summarize_puts(&without.join("\n")),
                Ok(GOLDEN.to_owned()),
                "without {line}"
            );
            if line.ends_with("= 0") {
                let mut failing = lines.clone();
                failing[index] = line.replace("= 0", "= -1 EIO (Input/output error)");
                assert_ne!(
                    summarize_puts(&failing.join("\n")),
                    Ok(GOLDEN.to_owned()),
                    "{line} fails"
                );
            }
        }
    }

    #[test]
    fn detects_unsynced_parent_directory() {
        let lines = [
            "1 mkdir(\"/t/d1\", 0777) = 0",
            "1 fsync(3</t>)    = 0",
            "1 mkdirat(4</t/d1>, \"shards\", 0700) = 0",
            "1 fsync(4</t/d1>) = 0",
            "1 mkdirat(4</t/d1>, \"shards\", 0700) = -1 EEXIST (File exists)",
            "9 recvfrom(39<socket:[1]>, \"PUT /crash/4096 HT\"..., 8) = 4",
        ];
        assert_eq!(check_directory_syncs(&lines.join("\n")), Ok(()));
        // Move a sync before its mkdir, or after the first PUT.
        for (one, other) in [(0, 1), (2, 3), (3, 5)] {
            let mut reordered = lines;
            reordered.swap(one, other);
            assert!(
                check_directory_syncs(&reordered.join("\n")).is_err(),
                "{reordered:?}"
            );
        }
        assert!(check_directory_syncs("").is_err());
    }

    #[test]
    fn detects_response_before_quorum_has_synced() {
        let mut lines = sample_trace();
        let response = lines
            .iter()
            .position(|line| line.contains("200 OK"))
            .unwrap();
        let response = lines.remove(response);
        // Responding before the third drive's sync fails. Responding before the fourth's is
        // allowed.
        lines.insert(9, response.clone());
        assert!(summarize_puts(&lines.join("\n")).is_err());
        lines.remove(9);
        lines.insert(12, response);
        assert_eq!(summarize_puts(&lines.join("\n")), Ok(GOLDEN.to_owned()));
    }
}
