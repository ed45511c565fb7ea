//! Checks that the stored formats do not change by accident.
//!
//! The files are described in `golden/README.md`.

use std::collections::BTreeMap;
use std::sync::Arc;

use base64::Engine;
use base64::engine::general_purpose::STANDARD;
use drive::{Drive, MemoryDrive, MetaWrite};
use layout::{DriveRole, Layout, LayoutChange};
use openraft::RaftSnapshotBuilder;
use openraft::storage::{RaftLogStorage, RaftLogStorageExt};
use serde::Serialize;
use serde::de::DeserializeOwned;
use serde_json::Value;

use crate::backup::{Backup, encode_backup};
use crate::dedup::ApplyResult;
use crate::mirror::Mirror;
use crate::raft::{self, Entry, Vote};
use crate::record_cipher::StateCipher;
use crate::recovery::LocalRaftState;
use crate::secret::ClusterSecret;
use crate::view::StateImage;

const ENTRIES: &str = include_str!("golden/level-9/entries.jsonl");
const OUTCOMES: &str = include_str!("golden/level-9/outcomes.jsonl");
const IMAGE: &str = include_str!("golden/level-9/image.json");
const DRIVE: &str = include_str!("golden/level-9/drive.json");
const BACKUP: &[u8] = include_bytes!("golden/level-9/backup.bin");

fn cipher() -> StateCipher {
    StateCipher::new(&ClusterSecret::from_bytes([7; 32]))
}

fn parse<T: DeserializeOwned>(json: &str) -> T {
    serde_json::from_str(json).unwrap()
}

/// Asserts that `actual` has every value of `golden`. It may have additional fields.
fn assert_contains(actual: &Value, golden: &Value, path: &str) {
    match (actual, golden) {
        (Value::Object(actual), Value::Object(golden)) => {
            for (name, golden) in golden {
                let path = format!("{path}/{name}");
                assert_contains(actual.get(name).unwrap_or(&Value::Null), golden, &path);
            }
        }
        (Value::Array(actual), Value::Array(golden)) => {
            assert_eq!(actual.len(), golden.len(), "length of {path}");
            for (index, (actual, golden)) in actual.iter().zip(golden).enumerate() {
                assert_contains(actual, golden, &format!("{path}/{index}"));
            }
        }
        _ => assert_eq!(actual, golden, "{path}"),
    }
}

/// Catches a renamed field, which `#[serde(default)]` would otherwise silently reset.
fn assert_preserves(decoded: &impl Serialize, golden: &str) {
    assert_contains(&serde_json::to_value(decoded).unwrap(), &parse(golden), "");
}

#[test]
fn entries_and_image_decode_without_losing_a_field() {
    for line in ENTRIES.lines() {
        assert_preserves(&parse::<Entry>(line), line);
    }
    assert_preserves(&parse::<StateImage>(IMAGE), IMAGE);
}

/// A node that replays the log and a node that loads the snapshot must not diverge.
#[test]
fn replay_yields_the_recorded_outcomes_and_the_state_of_the_snapshot() {
    let mut image = StateImage::default();
    assert_eq!(ENTRIES.lines().count(), OUTCOMES.lines().count());
    for (entry, outcome) in ENTRIES.lines().zip(OUTCOMES.lines()) {
        assert_eq!(image.apply(&parse(entry)), parse::<ApplyResult>(outcome));
    }
    assert_preserves(&image, IMAGE);
    assert_eq!(image.state, parse::<StateImage>(IMAGE).state);
}

#[tokio::test]
async fn reads_encrypted_records_with_single_record_snapshot() {
    assert_drive_yields_image(drive_records()).await;
}

fn drive_records() -> BTreeMap<String, Vec<u8>> {
    let encoded: BTreeMap<String, String> = parse(DRIVE);
    let decode = |(key, value): (String, String)| (key, STANDARD.decode(value).unwrap());
    encoded.into_iter().map(decode).collect()
}

async fn assert_drive_yields_image(records: BTreeMap<String, Vec<u8>>) {
    let write = |(key, value): (String, Vec<u8>)| MetaWrite {
        key: key.into(),
        value: Some(value.into()),
    };
    let drive: Arc<dyn Drive> = Arc::new(MemoryDrive::at(0));
    let writes = records.into_iter().map(write).collect();
    drive.meta_write(writes).await.unwrap();
    let local = LocalRaftState::read(vec![drive], &cipher()).await.unwrap();
    let image: StateImage = parse(IMAGE);
    assert_eq!(local.last_index(), image.index());
    assert_eq!(*local.state(), image.state);
}

#[test]
fn backup_decrypts() {
    let mut image: StateImage = parse(IMAGE);
    image.state.leases.clear();
    let decrypted = Backup::parse(BACKUP).unwrap().decrypt(&cipher()).unwrap();
    assert_eq!(decrypted, (image.index(), image.state));
}

#[test]
fn rollout_commands_apply_without_losing_a_field() {
    let mut state = parse::<StateImage>(IMAGE).state;
    for (index, line) in (1000..).zip(include_str!("golden/level-9/rollouts.jsonl").lines()) {
        let command = parse(line);
        assert_eq!(state.apply(index, &command), Ok(()));
        assert_preserves(&command, line);
        if line.contains("SetRollouts") {
            assert_eq!(
                state.apply(index, &command),
                Err(crate::CommandError::Conflict)
            );
        }
    }
    assert_preserves(&state, r#"{"rollouts":{"revision":8}}"#);
}

/// Applies one command per line to the image, and asserts that none fails or loses a field.
fn apply_commands(first_index: u64, commands: &str) -> crate::State {
    let mut state = parse::<StateImage>(IMAGE).state;
    for (index, line) in (first_index..).zip(commands.lines()) {
        let command = parse(line);
        assert_eq!(state.apply(index, &command), Ok(()));
        assert_preserves(&command, line);
    }
    state
}

#[test]
fn bucket_settings_apply_without_losing_a_field() {
    let state = apply_commands(2000, include_str!("golden/level-9/bucket-settings.jsonl"));
    let lock = r#"{"default_retention":{"mode":"Compliance","period":{"Years":7}}}"#;
    let expected = format!(r#"{{"versioning":"Enabled","object_lock":{lock}}}"#);
    assert_preserves(&state.buckets["locked"], &expected);
    let site = r#"{"cors":[{"id":"a"}],"public_access_block":{"block_public_acls":true},
        "website":{"index_suffix":"index.html"},
        "public_acl":true,
        "ownership":"BucketOwnerEnforced","versioning_exclusions":{"folders":true}}"#;
    assert_preserves(&state.buckets["site"], site);
}

/// Asserts that `commands` yield the layout that the command `golden` makes a restored state adopt.
fn assert_yields_layout(commands: &str, golden: &str) {
    let state = apply_commands(1000, commands);
    let last_entry = state.layout.revision;
    assert_eq!(state.layout.check_invariants(last_entry), Ok(()));
    let change = LayoutChange::Adopt(Box::new(Layout::clone(&state.layout)));
    let command = crate::Command::Layout(change);
    assert_preserves(&command, golden);
    assert_eq!(command, parse(golden));

    let mut restored = parse::<StateImage>(IMAGE).state;
    restored.generation = 1;
    assert_eq!(restored.apply(1, &command), Ok(()));
    assert_eq!(restored.layout.drives, state.layout.drives);
}

#[test]
fn change_of_width_yields_the_layout_that_a_restored_state_adopts() {
    assert_yields_layout(
        include_str!("golden/level-9/width.jsonl"),
        include_str!("golden/level-9/width-adoption.jsonl"),
    );
}

#[test]
fn layout_commands_yield_the_layout_that_a_restored_state_adopts() {
    assert_yields_layout(
        include_str!("golden/level-9/layouts.jsonl"),
        include_str!("golden/level-9/layout-adoption.jsonl"),
    );
    // The files omit the default role.
    assert_preserves(&DriveRole::default(), r#""Active""#);
}

#[test]
fn layout_errors_keep_their_names() {
    for name in [
        "Conflict",
        "Malformed",
        "Unconfirmed",
        "InUse",
        "NoQuorum",
        "WidthChanging",
        "Arriving",
        "Irreversible",
        "NoNamespace",
    ] {
        parse::<crate::CommandError>(&format!(r#"{{"Layout":"{name}"}}"#));
    }
}

#[test]
fn standby_commands_apply_without_losing_a_field() {
    let state = apply_commands(5000, include_str!("golden/level-9/standby.jsonl"));
    let sites = r#"{"sites":{"standby":{"deleted_buckets":["y"]},"primary":{"complete_ms":10}}}"#;
    assert_preserves(&state, sites);
    let bucket = r#"{"replication":{"standby":{"id":8001,"identity":"b","since_ms":7,
        "rebuilt_resync":1,"retry_requests":1,"missed":{"versions":1,"after_scan":3,"deletions":true},
        "scan":{"is_routine":true}}}}"#;
    assert_preserves(&state.buckets["copied"], bucket);
}

#[test]
fn link_to_the_primary_attaches_the_buckets_of_a_standby() {
    let state = apply_commands(5000, include_str!("golden/level-10/standby.jsonl"));
    assert!(state.is_standby());
    let bucket = r#"{"replication":{"standby":{"id":8001,"since_ms":3}}}"#;
    assert_preserves(&state.buckets["copied"], bucket);
    assert_eq!(state.buckets["local"].standby_target(), None);
}

#[test]
fn failover_is_recorded_on_both_sites() {
    let state = apply_commands(5000, include_str!("golden/level-10/failover.jsonl"));
    let record = r#"{"access_key":"a",
        "promotion":{"deployment":"d","url":"u","atMs":4,"completeMs":3,"exceptions":["e"]}}"#;
    assert_preserves(&state.sites.promotions[0], record);
    assert_eq!(state.replacement().unwrap().deployment, "n");
}

#[test]
fn remote_target_keeps_its_key() {
    let state = apply_commands(5000, include_str!("golden/level-10/replica-key.jsonl"));
    let replication = state.buckets["copied"].replication.as_ref().unwrap();
    assert_preserves(&replication.targets[0].config, r#"{"kms_key":"k"}"#);
}

#[test]
fn batch_and_confirmed_copy_apply_without_losing_a_field() {
    let state = apply_commands(5000, include_str!("golden/level-10/copies.jsonl"));
    assert_preserves(
        &state.identities.users["batched"],
        r#"{"groups":["batch"]}"#,
    );
    let changed = types::Epoch::new(state.generation, 5002).as_u64();
    let copied = r#"{"epoch":6,"started_ms":7,"has_blocked":true}"#;
    let site = format!(r#"{{"standby":{{"access":{{"changed":{changed},"copied":{copied}}}}}}}"#);
    assert_preserves(&state.sites, &site);
}

#[test]
fn object_quota_applies_and_outlasts_a_change_of_the_size_limit() {
    let state = apply_commands(6000, include_str!("golden/level-9/quota.jsonl"));
    assert_preserves(&state.buckets["limited"], r#"{"quota":7,"object_quota":6}"#);
}

#[test]
fn rate_limits_and_retained_quotas_keep_their_fields() {
    let state = apply_commands(6000, include_str!("golden/level-9/tenants.jsonl"));
    let expected = r#"{"retained_quotas":[{"bucket":"gone","bytes":5,"objects":6}],
        "rate_limits":{"users":{"ann":{"requests":1,"bandwidth":2}},"buckets":{"*":{}}}}"#;
    assert_preserves(&state, expected);
}

#[test]
fn tag_quotas_and_user_ids_keep_their_fields() {
    let state = apply_commands(6000, include_str!("golden/level-10/tag-quotas.jsonl"));
    let expected = r#"{"tag_quotas":{"team=web":{"size":5,"objects":6},"team=gone":null},
        "retained_quotas":[{"bucket":"gone","tags":[["team","web"]]}],
        "identities":{"users":{"tenant":{"created_epoch":6008}}},
        "buckets":{"owned":{"charged_to":"tenant","charged_to_id":6008}}}"#;
    assert_preserves(&state, expected);
}

#[test]
fn job_commands_apply_without_losing_a_field() {
    let state = apply_commands(1000, include_str!("golden/level-9/jobs.jsonl"));
    let expected = r#"{"checkpoints":{"lifecycle/0":"[]"},
        "controls":{"budget":40,"paused":["upload-expiry"],"speeds":{"scrub":30}}}"#;
    assert_preserves(&state.jobs, expected);
}

#[test]
fn parity_commands_apply_without_losing_a_field() {
    let state = apply_commands(1000, include_str!("golden/level-9/parity.jsonl"));
    let expected = r#"{"parity":{"0":{"last_scan":2,"applied_scan":1,"generation":0,
        "applied":{"standard":2,"reduced":1},"highest":{"standard":3,"reduced":1}}}}"#;
    assert_preserves(&state.jobs, expected);
}

#[test]
fn bulk_job_commands_apply_without_losing_a_field() {
    let state = apply_commands(1000, include_str!("golden/level-9/bulk-jobs.jsonl"));
    let expected = r#"{"request":{"continueOnError":true},"bucket_ids":[null,null],
        "caller":{"session_token":""},"is_orphaned":false,"state":"stopped",
        "progress":{"after":"a/k"},"attempt":1,"started_ms":3,"updated_ms":6}"#;
    assert_preserves(&state.bulk_jobs[&0], expected);
}

#[test]
fn bulk_counts_need_level_10_and_keys_in_flight_do_not_outlast_a_stop() {
    let commands = include_str!("golden/level-10/bulk-counts.jsonl");
    let report: crate::Command = parse(commands.lines().last().unwrap());
    assert_eq!(report.required_level(), crate::FormatLevel::V10);
    let mut state = apply_commands(1000, commands);
    let job = &state.bulk_jobs[&0];
    let expected = r#"{"total":9,"inFlight":{"lastKey":"a/m","keys":2,"bytes":7}}"#;
    assert_preserves(&job.progress, expected);
    let resume = crate::BulkChange::Resume {
        caller: job.caller.clone(),
        continue_on_error: false,
    };
    state.change_bulk_job(0, &resume, 5).unwrap();
    let expected = r#"{"total":9,"inFlight":null}"#;
    assert_preserves(&state.bulk_jobs[&0].progress, expected);
}

#[test]
fn setup_commands_apply_without_losing_a_field() {
    let state = apply_commands(1000, include_str!("golden/level-9/setup.jsonl"));
    let expected = r#"{"applied":"ab","started":"ab","handled":{"1":"ab","2":"ab"}}"#;
    assert_preserves(&state.setup, expected);
}

#[test]
fn import_record_keeps_its_fields_and_is_replaced_only_by_its_successor() {
    let commands = include_str!("golden/level-10/import.jsonl");
    let mut state = apply_commands(1000, commands);
    assert_preserves(&state, r#"{"import":{"phase":"incomplete"}}"#);
    for line in commands.lines().skip(1) {
        let rejected = Err(crate::CommandError::Conflict);
        assert_eq!(state.apply(2000, &parse(line)), rejected);
    }
    let phases = r#"["none","importing","incomplete","complete","merging","freeing","freed"]"#;
    assert_preserves(
        &parse::<Vec<stored_types::import::ImportPhase>>(phases),
        phases,
    );
}

#[test]
fn secret_rotation_applies_without_losing_a_field() {
    let state = apply_commands(1000, include_str!("golden/level-10/secret-rotation.jsonl"));
    let expected = r#"{"generation":1,"version":5,"has_older_credentials":false,
        "excluded":[],"replaced":[],"installations":[]}"#;
    assert_preserves(&state.secret, expected);
    let departures = r#"["Removed","Lost","Replaced"]"#;
    assert_preserves(&parse::<Vec<crate::Departure>>(departures), departures);
    let material = format!("{:?}", [7; 32]);
    let history = format!(r#"{{"first":{material},"later":{{"5":{material}}}}}"#);
    assert_preserves(&parse::<crate::SecretHistory>(&history), &history);
}

#[test]
fn sign_out_keeps_the_name_of_its_entry() {
    let state = apply_commands(1000, include_str!("golden/level-10/sign-out.jsonl"));
    let entries = &state.identities.kind_revocations.0["user late"];
    assert_eq!(Vec::from_iter(entries.keys()), ["\n5 KEY"]);
}

#[test]
fn conditional_commands_apply_only_at_their_revision() {
    let commands = include_str!("golden/level-10/revisions.jsonl");
    let mut state = parse::<StateImage>(IMAGE).state;
    for (index, line) in (1000..).zip(commands.lines()) {
        let command: crate::Command = parse(line);
        assert_eq!(state.apply(index, &command), Ok(()), "{line}");
        assert_preserves(&command, line);
        if command.subject().is_some() {
            let mut repeated = state.clone();
            let rejected = Err(crate::CommandError::RevisionChanged);
            assert_eq!(repeated.apply(index + 100, &command), rejected, "{line}");
            assert!(repeated == state, "{line}");
        }
    }
}

#[test]
fn ldap_commands_apply_without_losing_a_field() {
    let state = apply_commands(6000, include_str!("golden/level-9/ldap.jsonl"));
    let users = &state.identities.users;
    let first = r#"{"groups":["cn=y,o=z"],"ldap_groups":["cn=x,o=z","cn=y,o=z"],
        "lookup_failure":{"since_ms":3,"count":1,"suspension":"LookupFailed"}}"#;
    assert_preserves(&users["uid=a,o=z"], first);
    let second = r#"{"lookup_failure":{"since_ms":5,"count":0,"suspension":"Outage"}}"#;
    assert_preserves(&users["uid=b,o=z"], second);
}

#[test]
fn identity_bindings_apply_without_losing_a_field() {
    let state = apply_commands(6000, include_str!("golden/level-10/identities.jsonl"));
    let expected = r#"{"users":{"cn=é,o=z":{"ldap_id":"2","ldap_spelling":"cn=É,o=z","policies":[]}},
        "groups":{"cn=g,o=z":{"ldap_id":"3"}},"issuers":{"openid":"https://b"}}"#;
    assert_preserves(&state.identities, expected);
}

#[test]
fn leveled_commands_apply_without_losing_a_field() {
    let state = apply_commands(4000, include_str!("golden/level-9/bucket-id.jsonl"));
    let bucket = &state.buckets["random"];
    assert_eq!(bucket.id().as_u64(), 72_000_000_000_000_001);
    assert!(bucket.object_lock.is_some());
    assert_eq!(
        bucket.created_epoch(),
        types::Epoch::new(state.generation, 4001)
    );
}

#[test]
fn notification_and_replication_commands_apply_without_losing_a_field() {
    let state = apply_commands(3000, include_str!("golden/level-9/replication.jsonl"));
    let rules = r#"{"notification":[{"filter":{"prefix":"p/","suffix":".jpg"}},{"id":""}]}"#;
    assert_preserves(&state.buckets["events"], rules);
    let replication = r#"{"replication":{"rules":[{"rule":{"id":"a"},"since_ms":5}],"targets":[{"id":2,
        "config":{"bucket":"copy"},"resync":{"id":"r","number":1,"before_ms":6},
        "scan":{"repeats":true,"after":"k"}}]}}"#;
    assert_preserves(&state.buckets["source"], replication);
}

/// Real chunks are too large for a golden file, so this spells out their keys and manifest.
#[tokio::test]
async fn chunked_snapshot_opens() {
    let cipher = cipher();
    let mut records = drive_records();
    let name = "raft/snapshot";
    let (sequence, snapshot) = cipher.decrypt(name.as_bytes(), &records[name]).unwrap();
    let (first, second) = snapshot.split_at(snapshot.len() / 2);
    let [a, b] = [first, second].map(blake3::hash);
    let manifest = format!("chunks 1\n{{\"id\":171,\"hashes\":[\"{a}\",\"{b}\"]}}");
    for (key, sequence, value) in [
        ("snapshot/chunk/00000000000000ab/00000000", 0, first),
        ("snapshot/chunk/00000000000000ab/00000001", 0, second),
        (name, sequence, manifest.as_bytes()),
    ] {
        let encrypted = cipher.encrypt(key.as_bytes(), sequence, value).unwrap();
        records.insert(key.to_owned(), encrypted);
    }
    assert_drive_yields_image(records).await;
}

/// Writes the files that derive from `entries.jsonl` to the directory `GOLDEN_OUTPUT`, if it is set.
#[tokio::test]
#[ignore = "a tool; see golden/README.md"]
async fn write_derived_files() {
    let Some(directory) = std::env::var_os("GOLDEN_OUTPUT").map(std::path::PathBuf::from) else {
        return;
    };
    let write = |name: &str, bytes: Vec<u8>| std::fs::write(directory.join(name), bytes).unwrap();
    let entries: Vec<Entry> = ENTRIES.lines().map(parse).collect();
    let cipher = cipher();

    let mut image = StateImage::default();
    for entry in &entries {
        image.apply(entry);
    }
    write("image.json", serde_json::to_vec(&image).unwrap());
    image.state.leases.clear();
    write(
        "backup.bin",
        encode_backup(&cipher, image.index(), &image.state).unwrap(),
    );

    let drive: Arc<dyn Drive> = Arc::new(MemoryDrive::at(0));
    let (mirror, records) = Mirror::open(vec![Arc::clone(&drive)], cipher)
        .await
        .unwrap();
    let (mut log, mut machine) = raft::open(mirror, &records).unwrap();
    let compacted = &entries[..entries.len() - 3];
    let last = compacted.last().unwrap().log_id;
    log.save_vote(&Vote::new(last.leader_id.term, last.leader_id.node_id))
        .await
        .unwrap();
    log.save_committed(Some(last)).await.unwrap();
    log.blocking_append(entries.clone()).await.unwrap();
    machine.apply_entries(compacted);
    machine.build_snapshot().await.unwrap();
    log.purge(last).await.unwrap();
    let records = drive.meta_scan(bytes::Bytes::new()).await.unwrap();
    let encoded: BTreeMap<_, _> = records
        .iter()
        .map(|(key, value)| (String::from_utf8_lossy(key), STANDARD.encode(value)))
        .collect();
    write("drive.json", serde_json::to_vec_pretty(&encoded).unwrap());
}
