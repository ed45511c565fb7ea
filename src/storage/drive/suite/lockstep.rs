//! Differential testing: applies random operations to the drive under test and to an in-memory
//! drive, and compares the results.

use std::sync::Arc;

use types::{RecordKind, SequenceNumber};

use super::DriveFactory;
use super::fixture::{Harness, RecordBuilder, data, identity, object, prefix_scan, seq_at};
use crate::api::{Drive, DriveRecord, Scan, VersionSelector};
use crate::memory::MemoryDrive;
use crate::record_key::RecordKey;

const HISTORIES: u64 = 4;
const STEPS: u64 = 300;
const KEY_COUNT: u64 = 24;

/// A deterministic random number generator (xorshift).
struct Rng(u64);

impl Rng {
    fn below(&mut self, bound: u64) -> u64 {
        self.0 ^= self.0 << 13;
        self.0 ^= self.0 >> 7;
        self.0 ^= self.0 << 17;
        self.0 % bound
    }
}

struct Pair {
    tested: Harness,
    model: Harness,
    sequence: u64,
    committed: u64,
}

fn numbered_key(number: u64) -> Arc<RecordKey> {
    object(&format!(
        "{}/{}/{number}",
        ["a", "b", "bb"][usize::try_from(number % 3).unwrap_or(0)],
        number % 4
    ))
}

impl Pair {
    async fn step(&mut self, rng: &mut Rng) {
        let record_key = numbered_key(rng.below(KEY_COUNT));
        match rng.below(20) {
            0..=9 => self.create(&record_key, rng).await,
            10..=12 => self.change(&record_key, rng).await,
            13 => self.repeat(&record_key).await,
            14 => self.discard(&record_key, rng).await,
            15..=16 => {
                self.committed += rng.below(self.sequence - self.committed + 1);
                self.tested.mark_committed(self.committed).await;
                self.model.mark_committed(self.committed).await;
            }
            17 => self.compare_scans(rng).await,
            _ => self.compare(&record_key).await,
        }
    }

    fn next_seq(&mut self) -> SequenceNumber {
        self.sequence += 1;
        seq_at(self.sequence)
    }

    async fn create(&mut self, record_key: &Arc<RecordKey>, rng: &mut Rng) {
        let seq = self.next_seq();
        let builder = RecordBuilder::with_seqs(seq, seq);
        let builder = if rng.below(2) == 0 {
            builder.null()
        } else {
            builder
        };
        let builder = match rng.below(8) {
            0 => builder.kind(RecordKind::DeleteMarker),
            1..=2 => builder.file(data(seq.sequence)),
            _ => builder.inline(usize::try_from(rng.below(3000)).unwrap_or(0)),
        };
        for harness in [&self.tested, &self.model] {
            for file in &builder.files {
                harness
                    .stage(*file, record_key, &seq.sequence.to_be_bytes())
                    .await;
            }
            harness.commit(record_key, &builder).await;
        }
    }

    /// Updates the metadata of the newest version, or deletes it.
    async fn change(&mut self, record_key: &Arc<RecordKey>, rng: &mut Rng) {
        let records = self.model.records(record_key, VersionSelector::All).await;
        let Some(newest) = records
            .first()
            .filter(|record| record.header.kind == RecordKind::Object)
        else {
            return;
        };
        let mut builder = RecordBuilder {
            header: newest.header,
            files: Vec::new(),
            inline: newest.inline.clone(),
        };
        builder.header.seq = self.next_seq();
        if rng.below(2) == 0 {
            builder.header.kind = RecordKind::Tombstone;
            builder.header.location = types::DataLocation::None;
            builder.inline = None;
        } else if let Some(record) = &newest.record {
            builder.files = record.files.to_vec();
        }
        self.commit_both(record_key, &builder).await;
    }

    /// Commits an existing record again, as heal does.
    async fn repeat(&mut self, record_key: &Arc<RecordKey>) {
        let records = self.model.records(record_key, VersionSelector::All).await;
        if let Some(DriveRecord {
            header,
            record: Some(record),
            inline,
            ..
        }) = records.first()
        {
            let builder = RecordBuilder {
                header: *header,
                files: record.files.to_vec(),
                inline: inline.clone(),
            };
            self.commit_both(record_key, &builder).await;
        }
    }

    async fn commit_both(&self, record_key: &Arc<RecordKey>, builder: &RecordBuilder) {
        self.tested.commit(record_key, builder).await;
        self.model.commit(record_key, builder).await;
    }

    async fn discard(&mut self, record_key: &Arc<RecordKey>, rng: &mut Rng) {
        let records = self.model.records(record_key, VersionSelector::All).await;
        let targets = records.iter().filter(|_| rng.below(3) == 0);
        let targets: Vec<_> = targets
            .map(|record| (record.header.created_seq, record.header.seq))
            .collect();
        for harness in [&self.tested, &self.model] {
            harness
                .discard(record_key, &targets, &[])
                .await
                .expect("a discard");
        }
    }

    async fn compare(&self, record_key: &Arc<RecordKey>) {
        let found = self.tested.records(record_key, VersionSelector::All).await;
        let expected = self.model.records(record_key, VersionSelector::All).await;
        assert_eq!(found, expected, "{record_key:?}");
        for data in expected
            .iter()
            .flat_map(|record| record.record.iter().flat_map(|record| record.files.iter()))
        {
            let found = self.tested.read(*data, 0, 8).await;
            let expected = self.model.read(*data, 0, 8).await;
            assert_eq!(found, expected, "file {data} of {record_key:?}");
        }
        for selector in [VersionSelector::Latest, VersionSelector::Null] {
            let found = self.tested.summary(record_key, selector).await;
            let expected = self.model.summary(record_key, selector).await;
            assert_eq!(
                found.get(..expected.len()),
                Some(&expected[..]),
                "{record_key:?}, {selector:?}"
            );
        }
    }

    async fn compare_scans(&self, rng: &mut Rng) {
        let prefix = ["", "a/", "b", "bb/1"][usize::try_from(rng.below(4)).unwrap_or(0)];
        let start = numbered_key(rng.below(KEY_COUNT)).as_bytes().to_vec();
        let max_records = usize::try_from(1 + rng.below(40)).unwrap_or(1);
        let scan = Scan {
            start,
            max_records,
            selector: VersionSelector::All,
            ..prefix_scan(prefix)
        };
        let found = self.tested.scan(scan.clone()).await;
        let expected = self.model.scan(scan.clone()).await;
        assert_eq!(found, expected, "{scan:?}");
        // With a delimiter a drive may return more records than the model, but not fewer.
        let delimiter = Some(Arc::from(&b"/"[..]));
        let scan = Scan {
            delimiter,
            selector: VersionSelector::Latest,
            ..scan
        };
        let found = self.tested.scan(scan.clone()).await;
        let expected = self.model.scan(scan.clone()).await;
        for record in &expected {
            assert!(
                found.contains(record),
                "{record:?} of {scan:?} in {found:?}"
            );
        }
    }
}

pub(super) async fn random_histories_match_memory_drive(factory: &mut impl DriveFactory) {
    for history in 1..=HISTORIES {
        let mut rng = Rng(history.wrapping_mul(0x9e37_79b9_7f4a_7c15));
        let drive = factory.create().await;
        let model: Arc<dyn Drive> = Arc::new(MemoryDrive::new(identity(), history));
        let mut pair = Pair {
            tested: Harness::new(drive),
            model: Harness::new(model),
            sequence: 0,
            committed: 0,
        };
        for step in 0..STEPS {
            pair.step(&mut rng).await;
            if step % 200 == 150 {
                pair.tested = Harness::new(factory.reopen(pair.tested.drive).await);
                // Apply the last watermark to both drives again.
                pair.sequence += 1;
                pair.tested.mark_committed(pair.committed).await;
                pair.model.mark_committed(pair.committed).await;
            }
        }
        for number in 0..KEY_COUNT {
            pair.compare(&numbered_key(number)).await;
        }
    }
}
