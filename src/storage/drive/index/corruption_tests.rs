//! Tests that reading a damaged run returns either correct data or an error.

use std::collections::BTreeMap;
use std::fs::File;
use std::os::unix::fs::FileExt;
use std::path::Path;
use std::sync::Arc;

use super::run::SalvageItem;
use super::testing::{TestDir, open_run, test_run_keys, write_run};
use super::{BlockCache, MergeIter, ReadMode, Run, RunId, RunKeys, RunMeta, RunWriter, salvage};
use crate::api::Error;
use crate::encryption::DriveKeys;
use crate::encryption::tests::{identity, keys, secret};

type Model = BTreeMap<Vec<u8>, Option<Vec<u8>>>;

fn small_model() -> Model {
    // Large values, so that a short file has several blocks.
    let entry = |n: u32| {
        let value = (n % 5 != 3).then(|| vec![u8::try_from(n % 251).unwrap(); 1500]);
        (format!("register-{n:05}{:032}", n % 3).into_bytes(), value)
    };
    (0..30).map(entry).collect()
}

fn write_model(path: &Path, id: RunId, model: &Model) -> RunMeta {
    write_run(
        path,
        id,
        model
            .iter()
            .map(|(key, value)| (key.as_slice(), value.as_deref())),
    )
}

/// Checks that point reads and a full scan match the model, up to the first error.
fn check_against_model(
    path: &Path,
    meta: &RunMeta,
    model: &Model,
    access: ReadMode,
) -> Result<(), Error> {
    let run = open_run(path, meta)?;
    for key in model.keys().step_by(11) {
        let key_hash = test_run_keys().filter_hash(super::filter_key(key));
        assert!(run.may_contain(key_hash), "false negative in the filter");
        let Ok(iter) = run.iter_from(key, access) else {
            continue;
        };
        assert_eq!(iter.key(), Some(key.as_slice()));
        assert_eq!(iter.value(), model[key].as_deref());
    }
    let mut merge = MergeIter::new([], [&run], &[], access)?;
    let mut expected = model.iter();
    loop {
        let found = merge.next_entry();
        if let Err(error) = found {
            assert_eq!(
                merge.next().err(),
                Some(error.clone()),
                "errors must be sticky"
            );
            return Err(error);
        }
        let expected = expected
            .next()
            .map(|(key, value)| (key.as_slice(), value.as_deref()));
        assert_eq!(found?, expected);
        if expected.is_none() {
            return Ok(());
        }
    }
}

/// Flips `bits` bits of each byte, one at a time, and expects a corruption error.
fn assert_bit_flips_detected(name: &str, model: &Model, bits: usize) {
    let dir = TestDir::new(name);
    let path = dir.path(RunId(1));
    let meta = write_model(&path, RunId(1), model);
    assert_eq!(
        check_against_model(&path, &meta, model, ReadMode::Scan),
        Ok(())
    );
    assert_eq!(
        check_against_model(&path, &meta, model, ReadMode::Point),
        Ok(())
    );
    let bytes = std::fs::read(&path).unwrap();
    let file = File::options().write(true).open(&path).unwrap();
    for (offset, byte) in bytes.iter().enumerate() {
        for bit in offset..offset + bits {
            file.write_all_at(&[byte ^ (1 << (bit % 8))], offset as u64)
                .unwrap();
            let access = [ReadMode::Scan, ReadMode::Point][bit % 2];
            let found = check_against_model(&path, &meta, model, access);
            assert!(
                matches!(found, Err(Error::Corrupt(_))),
                "byte {offset}: {found:?}"
            );
        }
        file.write_all_at(&[*byte], offset as u64).unwrap();
    }
    assert_eq!(
        check_against_model(&path, &meta, model, ReadMode::Scan),
        Ok(())
    );
}

#[test]
fn detects_bit_flip_in_every_byte() {
    assert_bit_flips_detected("flip", &small_model(), 1);
}

#[test]
fn detects_every_bit_flip_in_short_run() {
    assert_bit_flips_detected("bits", &small_model().into_iter().take(4).collect(), 8);
}

#[test]
fn rejects_file_with_wrong_length() {
    let dir = TestDir::new("length");
    let path = dir.path(RunId(1));
    let model = small_model();
    let meta = write_model(&path, RunId(1), &model);
    let mut bytes = std::fs::read(&path).unwrap();
    let file = File::options().write(true).open(&path).unwrap();
    for len in (0..meta.bytes).rev() {
        file.set_len(len).unwrap();
        let short = RunMeta {
            bytes: len,
            ..meta.clone()
        };
        assert!(
            matches!(open_run(&path, &meta).err(), Some(Error::Corrupt(_))),
            "{len} bytes"
        );
        assert!(
            matches!(open_run(&path, &short).err(), Some(Error::Corrupt(_))),
            "{len} bytes"
        );
    }
    bytes.push(0);
    std::fs::write(&path, &bytes).unwrap();
    assert!(matches!(
        open_run(&path, &meta).err(),
        Some(Error::Corrupt(_))
    ));
    std::fs::remove_file(&path).unwrap();
    assert_eq!(
        open_run(&path, &meta).err(),
        Some(Error::Io(std::io::ErrorKind::NotFound))
    );
}

/// A read error must be reported as corruption, or the block would never be repaired.
#[test]
fn unreadable_block_marks_run_damaged() {
    let dir = TestDir::new("unreadable");
    let path = dir.path(RunId(1));
    let model = small_model();
    let meta = write_model(&path, RunId(1), &model);
    let mut run = open_run(&path, &meta).unwrap();
    Arc::get_mut(&mut run).unwrap().make_unreadable();
    for access in [ReadMode::Point, ReadMode::Scan] {
        let found = run.iter_from(b"register", access).err();
        assert!(matches!(found, Some(Error::Corrupt(_))), "{found:?}");
    }
    assert!(run.is_damaged());
}

/// Returns an index key: bucket ID, key space, name and sequence numbers.
fn index_key(bucket: u64, space: u8, name: u8) -> Vec<u8> {
    [&bucket.to_be_bytes()[..], &[space, name], &[7; 32]].concat()
}

/// Writes a run that overwrites the `newer` keys, damages the byte at `offset`, and salvages it.
/// Returns the keys of `older` that are lost.
fn keys_lost_by_salvage(older: &[Vec<u8>], newer: &[Vec<u8>], offset: u64) -> Vec<Vec<u8>> {
    let dir = TestDir::new(&format!("salvage-{}-{offset}", newer.len()));
    let write = |id, keys: &[Vec<u8>]| {
        let model = keys.iter().map(|key| (key.clone(), Some(vec![1; 1000])));
        let meta = write_model(&dir.path(id), id, &model.collect());
        open_run(&dir.path(id), &meta).unwrap()
    };
    let older_runs = [write(RunId(1), older)];
    let damaged = write(RunId(2), newer);
    let file = File::options().write(true).open(dir.path(RunId(2)));
    file.unwrap().write_all_at(&[0; 16], offset).unwrap();
    let path = dir.path(RunId(3));
    let writer = RunWriter::create(&path, RunId(3), &test_run_keys(), 100).unwrap();
    let meta = salvage(&damaged, &older_runs, writer, &|_, _| true).unwrap();
    let salvaged = open_run(&path, &meta).unwrap();
    let mut merge = MergeIter::new([], [&salvaged, &older_runs[0]], &[], ReadMode::Scan).unwrap();
    let mut lost = older.to_vec();
    while let Some((key, _)) = merge.next().unwrap() {
        lost.retain(|other| other != key);
    }
    lost
}

#[test]
fn salvage_loses_no_keys_between_metadata_and_records() {
    let spaces = [(0, 8), (0, 9), (0, 10), (1, 1), (9, 1)];
    let keys = |(bucket, space)| b"az".map(|name| index_key(bucket, space, name));
    let older: Vec<_> = spaces.into_iter().flat_map(keys).collect();
    let newer = [(0, 8), (0, 10), (9, 1)].map(|(bucket, space)| index_key(bucket, space, b'z'));
    for (key, offset) in newer.iter().zip([500, 1600, 2700]) {
        let lost = keys_lost_by_salvage(&older, &newer, offset);
        assert_eq!(lost, std::slice::from_ref(key));
    }
    let only_records = &newer[2..];
    assert_eq!(
        keys_lost_by_salvage(&older, only_records, 500),
        only_records
    );
}

#[test]
fn rejects_valid_data_from_another_run_or_drive() {
    let dir = TestDir::new("foreign");
    let path = dir.path(RunId(1));
    let other_path = dir.path(RunId(2));
    let model = small_model();
    let meta = write_model(&path, RunId(1), &model);
    let other = write_model(&other_path, RunId(2), &model);
    assert!(open_run(&path, &other).is_err(), "another run's number");
    let foreign = RunKeys::new(&keys(1, 9));
    assert!(Run::open(&path, &meta, &foreign, Arc::new(BlockCache::new(0))).is_err());
    let renamed = RunMeta {
        last: (*b"zz").into(),
        ..meta.clone()
    };
    assert!(
        open_run(&path, &renamed).is_err(),
        "the run differs from the manifest"
    );
    // Copy the first block of run 2 into run 1. Its content and offset are the same.
    let mut bytes = std::fs::read(&path).unwrap();
    let other_bytes = std::fs::read(&other_path).unwrap();
    bytes[..20_000].copy_from_slice(&other_bytes[..20_000]);
    std::fs::write(&path, &bytes).unwrap();
    let found = check_against_model(&path, &meta, &model, ReadMode::Scan);
    assert!(matches!(found, Err(Error::Corrupt(_))), "{found:?}");
}

#[test]
fn writer_rejects_unsorted_keys_and_existing_file() {
    let dir = TestDir::new("disorder");
    let path = dir.path(RunId(1));
    let mut writer = RunWriter::create(&path, RunId(1), &test_run_keys(), 9).unwrap();
    writer.add(b"b", Some(b"1")).unwrap();
    assert!(writer.add(b"b", Some(b"2")).is_err());
    assert!(writer.add(b"a", None).is_err());
    let again = RunWriter::create(&path, RunId(1), &test_run_keys(), 9).err();
    assert_eq!(again, Some(Error::Io(std::io::ErrorKind::AlreadyExists)));
}

#[test]
fn empty_run_has_no_entries() {
    let dir = TestDir::new("empty");
    let path = dir.path(RunId(5));
    let meta = write_model(&path, RunId(5), &Model::new());
    assert_eq!((meta.entries, meta.first.len()), (0, 0));
    assert_eq!(
        check_against_model(&path, &meta, &Model::new(), ReadMode::Point),
        Ok(())
    );
}

#[test]
fn run_matches_fixture() {
    let entry = |n: u32| {
        let key = format!("bucket/key-{:03}{:032}", n / 2, n % 2).into_bytes();
        (key, (n % 7 != 3).then(|| n.to_le_bytes().repeat(3)))
    };
    let model: Model = (0..40).map(entry).collect();
    let fixture = include_bytes!("fixtures/sample.run");
    let dir = TestDir::new("fixture");
    let run_keys = RunKeys::new(&DriveKeys::new(&identity(1, 2), &secret()));
    let path = dir.path(RunId(7));
    let mut writer = RunWriter::create(&path, RunId(7), &run_keys, 1000).unwrap();
    for (key, value) in &model {
        writer.add(key, value.as_deref()).unwrap();
    }
    let meta = writer.finish().unwrap();
    let written = std::fs::read(&path).unwrap();
    assert!(written == fixture, "the on-disk format has changed");
    let run = Run::open(&path, &meta, &run_keys, Arc::new(BlockCache::new(0)));
    let mut read = Model::new();
    let collect = |item: SalvageItem<'_>| {
        if let SalvageItem::Entry(key, value) = item {
            read.insert(key.to_vec(), value.map(<[u8]>::to_vec));
        }
        Ok(())
    };
    run.unwrap().for_each_salvageable(collect).unwrap();
    assert_eq!(read, model);
}
