//! Encrypted objects: what the S3 door does for them, with the same `seal`.

use std::convert::Infallible;

use bytes::Bytes;
use seal::{Context, DataKey, Envelope, Kind, Opening, OuterKey, Run, Salt, Sealing};
use store::{Body, Error, Extent, Properties};
use types::ByteRange;

use crate::clients::{Client, key};
use crate::world::deployment;

/// One for all envelopes, so that only salts keep their ciphers apart.
const OUTER: [u8; 32] = [9; 32];

/// The key of a new object and its envelope; neither in a plain world.
#[derive(Default)]
pub(crate) struct Lock {
    key: Option<DataKey>,
    pub(crate) properties: Properties,
}

impl Lock {
    /// The body of a part, or with the number 0 that of a whole object.
    pub(crate) fn body(&self, number: u16, mut plain: Bytes) -> Text {
        let Some(key) = &self.key else {
            return Text {
                bytes: plain,
                ..Text::default()
            };
        };
        let (size, salt) = (plain.len() as u64, random());
        let mut sealing = Sealing::new(key, &Run { number, size, salt });
        let (summed, mut bytes) = (vec![plain.clone()], Vec::<u8>::new());
        while !plain.is_empty() {
            let package = watched(|| sealing.next(&mut plain).unwrap().unwrap());
            bytes.extend_from_slice(&package);
        }
        Text {
            bytes: bytes.into(),
            salt: Some(salt),
            summed: Some(summed),
            properties: match number {
                0 => self.properties.clone(),
                _ => Properties::default(),
            },
        }
    }
}

/// What the store gets.
#[derive(Default)]
pub(crate) struct Text {
    pub(crate) bytes: Bytes,
    salt: Option<Salt>,
    summed: Option<Vec<Bytes>>,
    properties: Properties,
}

impl Body for Text {
    type Error = Infallible;

    async fn next(&mut self) -> Result<Option<Bytes>, Infallible> {
        self.bytes.next().await
    }

    fn salt(&self) -> Option<Salt> {
        self.salt
    }

    fn summed(&mut self) -> Option<Vec<Bytes>> {
        self.summed.as_mut().map(std::mem::take)
    }

    fn finish(&mut self, _: [u8; 16]) -> Result<Properties, Infallible> {
        Ok(self.properties.clone())
    }
}

impl Client {
    pub(crate) fn new_lock(&self, number: usize) -> Lock {
        if !self.world.plan.sealed {
            return Lock::default();
        }
        let data_key = DataKey::new(&random());
        let properties = Properties {
            envelope: Some(self.wrap(number, &data_key).to_bytes()),
            ..Properties::default()
        };
        Lock {
            key: Some(data_key),
            properties,
        }
    }

    /// What was written, of all that the store gave of a version.
    pub(crate) fn decrypt(&self, number: usize, of: &Properties, stored: Vec<u8>) -> Vec<u8> {
        if !self.world.plan.sealed {
            return stored;
        }
        let (_, data_key) = self.open(number, of);
        let runs: Vec<Run> = of.extents.iter().map(Extent::run).collect();
        let mut opening = Opening::new(&data_key, &runs, ByteRange::whole(u64::MAX));
        let (len, plain) = (stored.len() as u64, opening.next(stored.into()));
        let plain = plain.expect("each package opens");
        let sealed: u64 = runs.iter().map(|run| seal::sealed_len(run.size)).sum();
        assert_eq!(len, sealed, "each package is whole");
        plain.into()
    }

    /// Gives the current version another envelope, of which no reader may notice anything.
    pub(crate) async fn rewrap(&self, number: usize) -> Result<(), Error> {
        let name = key(number);
        let found = self.store.find(self.bucket, &name, None).await?;
        let (old, data_key) = self.open(number, &found.properties);
        let (new, version) = (self.wrap(number, &data_key), found.head.version);
        let done = self.store.rewrap(self.bucket, &name, version, &old, &new);
        done.await
    }

    fn wrap(&self, number: usize, data_key: &DataKey) -> Envelope {
        let (outer, context) = (OuterKey::new(OUTER), self.context(number));
        watched(|| Envelope::seal(Kind::Customer, &outer, &context, data_key, random()))
    }

    fn open(&self, number: usize, of: &Properties) -> (Envelope, DataKey) {
        assert!(of.binding.is_some(), "key {number} is bound to no version");
        let envelope = Envelope::from_bytes(of.envelope.as_deref().unwrap()).unwrap();
        let data_key = envelope.open(&OuterKey::new(OUTER), &self.context(number));
        (envelope, data_key.expect("an envelope opens"))
    }

    fn context(&self, number: usize) -> Context {
        Properties::default().context(deployment(), self.bucket, &key(number))
    }
}

/// Encrypts one text, which the recorder must see: one that is blind finds nothing twice.
fn watched<T>(encrypt: impl FnOnce() -> T) -> T {
    let before = seal::pairs_watched();
    let encrypted = encrypt();
    assert_eq!(seal::pairs_watched(), before + 1, "pairs recorded");
    encrypted
}

fn random<const LEN: usize>() -> [u8; LEN] {
    let mut bytes = [0; LEN];
    getrandom::fill(&mut bytes).unwrap();
    bytes
}
