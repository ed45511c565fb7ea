//! The packages that an object's bytes travel in: AES-256-GCM in the form of STREAM (Hoang, Reyhanitabar, Rogaway and
//! Vizár, "Online Authenticated-Encryption and its Nonce-Reuse Misuse-Resistance", 2015).

use bytes::{Buf, Bytes, BytesMut};
use types::ByteRange;

use crate::SealError;
use crate::key::{Cipher, DataKey, Salt};

/// Bytes of an object in each package but the last.
pub(crate) const PACKAGE_LEN: u64 = 64 << 10;
/// Behind each package.
pub(crate) const TAG_LEN: usize = 16;

const TAG: u64 = TAG_LEN as u64;

/// How long so many bytes are once they are encrypted.
pub fn sealed_len(size: u64) -> u64 {
    size.saturating_add(size.div_ceil(PACKAGE_LEN).saturating_mul(TAG))
}

/// How many bytes were encrypted, if they are so long now.
pub fn opened_len(sealed: u64) -> Result<u64, SealError> {
    let tags = sealed.div_ceil(PACKAGE_LEN + TAG) * TAG;
    let size = sealed.checked_sub(tags).ok_or(SealError)?;
    match sealed_len(size) == sealed {
        true => Ok(size),
        false => Err(SealError),
    }
}

/// Bytes that were encrypted by themselves: those of an object, or of one of its parts.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub struct Run {
    /// The part's number; 0 for an object that was written whole.
    pub number: u16,
    /// How many bytes there are.
    pub size: u64,
    /// Used for nothing else.
    pub salt: Salt,
}

/// What a range of an object has of each of its runs.
fn cuts(runs: &[Run], range: ByteRange) -> impl Iterator<Item = (Run, ByteRange)> {
    let mut start = 0;
    runs.iter().map(move |run| {
        let end = start + run.size;
        let cut = ByteRange {
            start: range.start.clamp(start, end) - start,
            end: range.end.clamp(start, end) - start,
        };
        start = end;
        (*run, cut)
    })
}

/// The packages in which a range of an object lies: bytes of what its runs became, one behind the other.
pub fn sealed_range(runs: &[Run], range: ByteRange) -> ByteRange {
    let (mut before, mut within) = (0, ByteRange::whole(0));
    for (run, cut) in cuts(runs, range) {
        let sealed = sealed_len(run.size);
        if !cut.is_empty() {
            let package = PACKAGE_LEN + TAG;
            let behind = cut.end.div_ceil(PACKAGE_LEN) * package;
            if within.is_empty() {
                within.start = before + cut.start / PACKAGE_LEN * package;
            }
            within.end = before + behind.min(sealed);
        }
        before += sealed;
    }
    within
}

/// The packages of a run, one after the other.
struct Packages {
    cipher: Cipher,
    size: u64,
    /// The number of the next one.
    next: u64,
}

impl Packages {
    fn new(key: &DataKey, run: &Run) -> Self {
        Self {
            cipher: key.of_run(run),
            size: run.size,
            next: 0,
        }
    }

    /// The bytes of the object that the next one has; none behind the last.
    fn range(&self) -> ByteRange {
        let start = (self.next * PACKAGE_LEN).min(self.size);
        let end = (start + PACKAGE_LEN).min(self.size);
        ByteRange { start, end }
    }

    fn len(&self) -> usize {
        usize::try_from(self.range().len()).unwrap_or(0)
    }

    /// `0 (7) ‖ number (4, big endian) ‖ whether it is the last (1)`. Each key has one run to encrypt, so no nonce comes twice.
    fn nonce(&self) -> Result<[u8; 12], SealError> {
        let number = u32::try_from(self.next).map_err(|_| SealError)?;
        let mut nonce = [0; 12];
        nonce[7..11].copy_from_slice(&number.to_be_bytes());
        nonce[11] = u8::from(self.range().end == self.size);
        Ok(nonce)
    }
}

/// Encrypts a run as its bytes come.
pub struct Sealing {
    /// Until the last one is made: key and buffer are wiped while they are in a core's cache, and not after the commit.
    packages: Option<Packages>,
    package: BytesMut,
}

impl Sealing {
    /// Of a run with this key.
    pub fn new(key: &DataKey, run: &Run) -> Self {
        Self {
            packages: (run.size > 0).then(|| Packages::new(key, run)),
            package: BytesMut::new(),
        }
    }

    /// Takes from the front of `piece` what the next package still needs, and returns that once it is full. Fails if there are
    /// more bytes than were announced.
    pub fn next(&mut self, piece: &mut Bytes) -> Result<Option<Bytes>, SealError> {
        let Some(packages) = &mut self.packages else {
            return piece.is_empty().then_some(None).ok_or(SealError);
        };
        // With room for a tag, or it would be moved to get one.
        let lacking = packages.len() + TAG_LEN - self.package.len();
        self.package.reserve(lacking);
        if !fill(&mut self.package, piece, packages.len()) {
            return Ok(None);
        }
        let nonce = packages.nonce()?;
        let tag = packages.cipher.seal(nonce, &[], &mut self.package);
        self.package.extend_from_slice(&tag);
        packages.next += 1;
        if packages.range().is_empty() {
            self.packages = None;
            return Ok(Some(std::mem::take(&mut self.package).freeze()));
        }
        Ok(Some(self.package.split().freeze()))
    }
}

/// Decrypts a range of an object.
pub struct Opening {
    key: DataKey,
    runs: std::vec::IntoIter<(Run, ByteRange)>,
    run: Option<(Packages, ByteRange)>,
    /// Between two pieces: the begin of a package.
    buffer: BytesMut,
}

impl Opening {
    /// Of an object that these runs make. What comes are the packages of [`sealed_range`].
    pub fn new(key: &DataKey, runs: &[Run], range: ByteRange) -> Self {
        let cuts: Vec<_> = cuts(runs, range)
            .filter(|(_, cut)| !cut.is_empty())
            .collect();
        Self {
            key: key.clone(),
            runs: cuts.into_iter(),
            run: None,
            buffer: BytesMut::new(),
        }
    }

    /// Takes the next sealed bytes, and returns what the range has of all packages that they make whole, if each is true. In
    /// one piece, since each piece may cost a write to the client.
    pub fn next(&mut self, mut piece: Bytes) -> Result<Bytes, SealError> {
        let mut opened = 0;
        while !piece.is_empty() {
            if self.run.is_none() {
                self.run = self.runs.next().map(|(run, cut)| {
                    let mut packages = Packages::new(&self.key, &run);
                    packages.next = cut.start / PACKAGE_LEN;
                    (packages, cut)
                });
            }
            let (packages, cut) = self.run.as_mut().ok_or(SealError)?;
            let (at, end) = (packages.range(), opened + packages.len() + TAG_LEN);
            if opened == 0 {
                self.buffer
                    .reserve(piece.len().max(end - self.buffer.len()));
            }
            if !fill(&mut self.buffer, &mut piece, end) {
                break;
            }
            let package = self.buffer.get_mut(opened..).ok_or(SealError)?;
            let (text, tag) = package.split_last_chunk_mut().ok_or(SealError)?;
            packages.cipher.open(packages.nonce()?, &[], text, *tag)?;
            packages.next += 1;
            let within = |bound: u64| {
                usize::try_from(bound.clamp(at.start, at.end) - at.start).map_err(|_| SealError)
            };
            self.buffer.truncate(opened + within(cut.end)?);
            // Only the first package of a range begins before it.
            self.buffer.advance(within(cut.start)?);
            opened = self.buffer.len();
            if at.end >= cut.end {
                self.run = None;
            }
        }
        Ok(self.buffer.split_to(opened).freeze())
    }
}

/// Moves bytes from the front of a piece until there are `len`, and says whether there are.
fn fill(buffer: &mut BytesMut, piece: &mut Bytes, len: usize) -> bool {
    let taken = piece.split_to(piece.len().min(len - buffer.len()));
    buffer.extend_from_slice(&taken);
    buffer.len() == len
}

#[cfg(test)]
mod tests {
    use proptest::prelude::*;
    use zeroize::Zeroizing;

    use super::*;

    fn key() -> DataKey {
        DataKey(Box::new(Zeroizing::new([5; 32])))
    }

    /// Runs of these sizes, and their bytes.
    fn object(sizes: &[u64]) -> (Vec<Run>, Vec<u8>) {
        let run = |(number, size): (u16, &u64)| Run {
            number,
            size: *size,
            salt: [number as u8; 16],
        };
        let size: u64 = sizes.iter().sum();
        let plain = (0..size).map(|at| (at % 251) as u8).collect();
        ((1..).zip(sizes).map(run).collect(), plain)
    }

    fn seal(runs: &[Run], mut plain: &[u8], pieces: usize) -> Vec<u8> {
        let mut sealed = Vec::new();
        for run in runs {
            let (of_run, rest) = plain.split_at(run.size as usize);
            plain = rest;
            let mut sealing = Sealing::new(&key(), run);
            for piece in of_run.chunks(pieces) {
                let mut piece = Bytes::copy_from_slice(piece);
                while !piece.is_empty() {
                    sealed.extend(sealing.next(&mut piece).unwrap().into_iter().flatten());
                }
            }
        }
        sealed
    }

    fn open(
        runs: &[Run],
        sealed: &[u8],
        range: ByteRange,
        pieces: usize,
    ) -> Result<Vec<u8>, SealError> {
        let mut opening = Opening::new(&key(), runs, range);
        let mut opened = Vec::new();
        for piece in sealed.chunks(pieces) {
            opened.extend(opening.next(Bytes::copy_from_slice(piece))?);
        }
        Ok(opened)
    }

    proptest! {
        #![proptest_config(ProptestConfig::with_cases(128))]
        #[test]
        fn any_range_is_what_was_there(
            sizes in proptest::collection::vec(
                prop_oneof![0..200u64, 65_500..65_600u64, 131_000..200_000u64],
                1..4,
            ),
            ends in any::<(u64, u64)>(),
            pieces in prop_oneof![1_000..100_000usize, 100_000..400_000usize],
        ) {
            let (runs, plain) = object(&sizes);
            let sealed = seal(&runs, &plain, pieces);
            let lens = sizes.iter().map(|size| sealed_len(*size));
            prop_assert_eq!(sealed.len() as u64, lens.clone().sum::<u64>());
            for (len, size) in lens.zip(&sizes) {
                prop_assert_eq!(opened_len(len), Ok(*size));
            }
            let size = plain.len() as u64 + 1;
            let (one, other) = (ends.0 % size, ends.1 % size);
            let range = ByteRange { start: one.min(other), end: one.max(other) };
            let within = sealed_range(&runs, range);
            let within = &sealed[within.start as usize..within.end as usize];
            let opened = open(&runs, within, range, pieces).unwrap();
            prop_assert_eq!(&opened[..], &plain[range.start as usize..range.end as usize]);
        }
    }

    #[test]
    fn what_is_cut_swapped_or_changed_does_not_open() {
        let size = 2 * PACKAGE_LEN + 5;
        let whole = (PACKAGE_LEN + TAG) as usize;
        let (runs, plain) = object(&[size]);
        let sealed = seal(&runs, &plain, 70_000);
        let all = |sealed: &[u8]| open(&runs, sealed, ByteRange::whole(size), 50_000);
        assert_eq!(all(&sealed).unwrap(), plain);
        let mut swapped = sealed.clone();
        swapped[..2 * whole].rotate_left(whole);
        assert!(all(&swapped).is_err());
        for at in [0, whole - 1, whole, sealed.len() - 17, sealed.len() - 1] {
            let mut flipped = sealed.clone();
            flipped[at] ^= 1;
            assert!(all(&flipped).is_err(), "{at}");
        }
        // Whoever says that it is shorter or longer, or another part, has another key for all of it.
        let first = |run: Run| open(&[run], &sealed[..whole], ByteRange::whole(1), whole);
        let run = runs[0];
        assert!(first(run).is_ok());
        assert!(
            first(Run {
                size: size + 1,
                ..run
            })
            .is_err()
        );
        assert!(
            first(Run {
                size: PACKAGE_LEN,
                ..run
            })
            .is_err()
        );
        assert!(first(Run { number: 2, ..run }).is_err());
        for len in [1, TAG, PACKAGE_LEN + TAG + 1] {
            assert_eq!(opened_len(len), Err(SealError), "{len}");
        }
    }

    #[test]
    fn more_bytes_than_announced_are_refused() {
        let (runs, _) = object(&[2]);
        let mut sealing = Sealing::new(&key(), &runs[0]);
        let mut piece = Bytes::from_static(b"abc");
        assert!(sealing.next(&mut piece).unwrap().is_some());
        assert_eq!(sealing.next(&mut piece), Err(SealError));
    }
}
