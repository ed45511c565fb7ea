//! Errands and their outcomes on their way, whole and damaged.

use proptest::collection::vec;
use proptest::prelude::*;
use types::{Epoch, Geometry, Kind, ObjectKey, Slot};

use super::*;
use crate::error::Cause;
use crate::expect::Tags;
use crate::holder::{FENCED, GONE, NOT_MINE, is_unordered};
use crate::properties::ChecksumKind;
use crate::wire::{pack, unpack};

type Answer = Result<Outcome, Error>;

fn register(name: &str) -> Arc<Register> {
    let key = ObjectKey::parse(name).unwrap();
    Arc::new(Register::object(BucketId::from_u64(7), &key))
}

fn expects() -> impl Strategy<Value = Expect> {
    let tags = vec(any::<String>(), 0..3).prop_map(Tags::OneOf);
    let tags = prop_oneof![Just(Tags::Any), tags];
    prop_oneof![
        Just(Expect::Anything),
        tags.clone().prop_map(Expect::Match),
        tags.prop_map(Expect::NoneMatch),
    ]
}

fn orders() -> impl Strategy<Value = Order> {
    any::<[u8; 16]>().prop_map(Order::from_bytes)
}

fn extents() -> impl Strategy<Value = Extent> {
    let sums = vec(any::<u8>(), 0..40);
    let code = (1..9u8, 0..8u8);
    let it = (
        any::<u16>(),
        any::<u64>(),
        code,
        any::<[u8; 16]>(),
        proptest::option::of(sums),
    );
    it.prop_map(|(number, size, (data, parity), id, sum)| Extent {
        number,
        size,
        data: types::DataId::from_bytes(id),
        geometry: Geometry::new(data, parity.min(data)).unwrap(),
        rotation: data,
        placed: Placed::File,
        crc: size ^ 5,
        md5: id,
        checksum: sum.map(checksum),
        salt: (size % 2 == 0).then_some(id),
    })
}

fn checksum(sum: Vec<u8>) -> Checksum {
    Checksum {
        kind: ChecksumKind::Sha1,
        composite: None,
        sum,
    }
}

fn drafts() -> impl Strategy<Value = Box<Draft>> {
    let frames = proptest::option::of(vec(any::<u8>(), 0..99));
    let it = (
        expects(),
        vec(extents(), 0..2),
        any::<u64>(),
        frames,
        any::<u16>(),
    );
    it.prop_map(|(expect, extents, now, frames, ready)| {
        Box::new(Draft {
            versioning: Versioning::Suspended,
            expect,
            etag: Etag::Parts([3; 16], ready),
            class: StorageClass::Reduced,
            now: Timestamp::from_millis(now),
            properties: Properties {
                extents,
                ..Properties::default()
            },
            placed: Placed::Inline,
            ready: (0..16).filter(|place| ready >> place & 1 == 1).collect(),
            frames: frames.map(Bytes::from),
        })
    })
}

fn works() -> impl Strategy<Value = Work> {
    let now = Timestamp::from_millis(9);
    let delete = (expects(), orders()).prop_map(move |(expect, born)| {
        let (versioning, version) = (Versioning::Enabled, Some(VersionId::Born(born)));
        Work::Delete(Delete {
            versioning,
            version,
            expect,
            now,
        })
    });
    let begin = any::<String>().prop_map(move |name| {
        let user = vec![(name, String::new())];
        let properties = Properties {
            user,
            ..Properties::default()
        };
        Work::Begin(Box::new(NewUpload {
            properties,
            class: StorageClass::Standard,
            now,
        }))
    });
    let complete = (vec(extents(), 0..4), expects()).prop_map(move |(extents, expect)| {
        let parts = extents.into_iter().map(|extent| Part {
            modified: now,
            extent,
        });
        Work::Complete(Box::new(Complete {
            versioning: Versioning::Off,
            expect,
            parts: parts.collect(),
            etag: Etag::Md5([1; 16]),
            checksum: Some(checksum(vec![4; 20])),
            now,
        }))
    });
    prop_oneof![
        drafts().prop_map(Work::Order),
        drafts().prop_map(Work::Part),
        delete,
        begin,
        complete,
        vec(any::<(String, String)>(), 0..3)
            .prop_map(|tags| Work::Amend(None, Amendment::Tags(tags))),
        Just(Work::Completed(Etag::Md5([2; 16]), now)),
        Just(Work::GiveUp(now)),
        (orders(), orders()).prop_map(|(born, order)| Work::Look(Want::Exact(born, order))),
        Just(Work::History),
        Just(Work::Heal(Depth::Shards)),
        Just(Work::Examine(Depth::Rows)),
    ]
}

fn answers() -> impl Strategy<Value = Answer> {
    let head = |(born, size): (Order, u64)| Head {
        kind: Kind::Marker,
        version: VersionId::Born(born),
        born,
        order: born,
        prev: Order::ZERO,
        size,
        modified: Timestamp::from_millis(size),
        etag: Etag::Md5([5; 16]),
        geometry: Geometry::new(2, 2).unwrap(),
        rotation: 3,
        write_set: types::WriteSet::Any,
        class: StorageClass::Standard,
        placed: Placed::Parts,
        data: types::DataId::from_bytes([6; 16]),
    };
    let heads = vec((orders(), any::<u64>()).prop_map(head), 0..5).boxed();
    let written = orders().prop_map(|order| Written {
        version: VersionId::Null,
        etag: Etag::Md5([7; 16]),
        order,
        checksums: vec![checksum(vec![8]), checksum(Vec::new())],
    });
    let healed = Healed {
        undecidable: 7,
        rows: 1,
        whole: 2,
        lost: 3,
        repaired: 4,
        collected: 5,
        discarded: 6,
        lacked: Places::all(2),
        lacking: Places::all(3),
        clean: true,
    };
    let slots: Slots = [Slot::new(0), Slot::new(1023)].into_iter().collect();
    let seat = Seat {
        set: 1,
        place: 2,
        membership: Epoch::new(3, 4),
    };
    let (version, marker) = (Some(VersionId::Null), true);
    let modified = Timestamp::from_millis(1);
    let outcome = prop_oneof![
        Just(Outcome::Done),
        written.prop_map(Outcome::Written),
        Just(Outcome::Deleted(Deleted { version, marker })),
        orders().prop_map(|order| Outcome::Version(VersionId::Born(order))),
        orders().prop_map(Outcome::Upload),
        heads
            .clone()
            .prop_map(|heads| Outcome::Current(heads.first().copied())),
        heads.prop_map(Outcome::History),
        Just(Outcome::Healed(healed)),
        Just(Outcome::Drained(slots)),
        Just(Outcome::Told(vec![Share { seat, slots }])),
    ];
    let error = prop_oneof![
        Just(Error::NoSuchKey),
        Just(Error::DeleteMarker {
            version: VersionId::Null,
            modified
        }),
        any::<u16>().prop_map(Error::InvalidPart),
        Just(Error::BodyLength { got: 1, want: 2 }),
        Just(Error::Name(BucketId::from_u64(3))),
        Just(Error::Unavailable(Cause::ReadQuorum)),
    ];
    prop_oneof![outcome.prop_map(Ok), error.prop_map(Err)]
}

/// Reads it as everything that may come, and uses what can be read.
fn read_any(bytes: &[u8]) {
    let bytes = Bytes::copy_from_slice(bytes);
    let _ = unpack::<Answer>(bytes.clone());
    if let Ok(Errand::Work {
        work: Work::Order(draft) | Work::Part(draft),
        ..
    }) = unpack(bytes)
    {
        let content = draft.content();
        let Some(frames) = content.ok().and_then(|content| content.frames) else {
            return;
        };
        let drives = draft.change().properties.extents[0].geometry.drives();
        (0..drives).for_each(|shard| drop(frames.frame(shard)));
    }
}

proptest! {
    #[test]
    fn what_travels_comes_back_equal(work in works(), set in 1..9usize, answer in answers()) {
        let errand = Errand::Work { set, register: register("a/b"), work };
        prop_assert_eq!(unpack::<Errand>(pack(&errand)), Ok(errand));
        prop_assert_eq!(unpack::<Answer>(pack(&answer)), Ok(answer));
    }

    #[test]
    fn what_was_cut_or_damaged_on_its_way_breaks_nothing(
        work in works(),
        answer in answers(),
        at in any::<prop::sample::Index>(),
        bit in 0..8u8,
        garbage in vec(any::<u8>(), 0..200),
    ) {
        let errand = Errand::Work { set: 1, register: register("k"), work };
        let (errand, answer) = (pack(&errand), pack(&answer));
        prop_assert!(unpack::<Errand>(errand.slice(..at.index(errand.len()))).is_err());
        prop_assert!(unpack::<Answer>(answer.slice(..at.index(answer.len()))).is_err());
        for whole in [errand, answer] {
            let mut flipped = whole.to_vec();
            flipped[at.index(whole.len())] ^= 1u8 << bit;
            read_any(&flipped);
        }
        read_any(&garbage);
        read_any(&[&[1, 1], garbage.as_slice()].concat());
    }
}

/// Fails if a process that refuses an errand is not understood: its sender would not look for the
/// holder again.
#[test]
fn that_nothing_was_ordered_is_understood_wherever_it_is_said() {
    for error in [NOT_MINE, GONE, FENCED] {
        let told: Answer = unpack(pack(&Answer::Err(error.clone()))).unwrap();
        assert!(is_unordered(&error) && told == Err(error));
    }
}

/// Only codes 1 to 3 allow a retry. A code of a later release must not.
#[test]
fn retry_decision_depends_on_the_numeric_code() {
    for code in 0..=u8::MAX {
        let decoded = unpack::<Answer>(vec![1, 0, 7, code].into());
        let error = decoded.unwrap_or(Err(crate::travel::ODD)).unwrap_err();
        assert!(matches!(error, Error::Unavailable(_)), "{code}");
        assert_eq!(is_unordered(&error), (1..=3).contains(&code), "{code}");
    }
}
