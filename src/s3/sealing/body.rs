//! A body that is encrypted on its way into the store, and its envelope if keys are rotated meanwhile.

use access::of_kms;
use bytes::Bytes;
use md5::{Digest, Md5};
use s3wire::S3Error;
use seal::{DataKey, Envelope, Kind, OuterKey, Place, Run, Salt};
use store::{Body, Properties};
use types::{BucketId, Etag, Timestamp, VersionId};

use super::plain::Plain;
use super::{At, Lock, halves, random};
use crate::door::{Door, now};
use crate::error::of_store;

/// A body on its way into the store: encrypted, if there is a key.
pub(crate) struct Sealing<'a, B> {
    door: &'a Door,
    at: At<'a>,
    body: B,
    size: u64,
    with: Option<With<'a>>,
    ended: Option<Timestamp>,
}

struct With<'a> {
    lock: &'a Lock,
    run: Run,
    sealing: seal::Sealing,
    /// What came and is not encrypted yet.
    rest: Bytes,
    /// Of what came, if somebody will ask for it, and the store does not know it.
    md5: Option<Md5>,
    of_sum: Salt,
    /// What the store summed, once it has.
    sum: [u8; 16],
    /// What came since the store asked last, if the entity tag is made of that.
    plain: Option<Plain>,
    renewed: Option<Box<Renewal>>,
    /// The envelope that the store got, if it is not the lock's.
    kept: Option<Box<Envelope>>,
}

/// What an envelope is to be made of anew.
type Renewal = (Kind, OuterKey, [u8; 32]);

impl<'a, B: Body> Sealing<'a, B> {
    /// Of a body of `size` bytes that is an object or one of its parts; `summed` says whether its MD5 is checked in the end.
    pub(crate) fn new(
        door: &'a Door,
        (at, lock): (At<'a>, Option<&'a mut Lock>),
        body: B,
        (number, size): (u16, u64),
        summed: bool,
    ) -> Result<Self, S3Error> {
        let Some(lock) = lock else {
            let with = None;
            return Ok(Self {
                door,
                at,
                ended: None,
                body,
                size,
                with,
            });
        };
        let [salt, of_sum] = match lock.salts.take() {
            Some(salts) => salts,
            None => halves(&random()?),
        };
        let lock = &*lock;
        let run = Run { number, size, salt };
        let with = With {
            sealing: seal::Sealing::new(&lock.key, &run),
            lock,
            run,
            rest: Bytes::new(),
            md5: (summed && !lock.veils()).then(Md5::new),
            of_sum,
            sum: [0; 16],
            plain: lock.veils().then(Plain::default),
            renewed: None,
            kept: None,
        };
        Ok(Self {
            door,
            at,
            ended: None,
            body,
            size: seal::sealed_len(size),
            with: Some(with),
        })
    }

    /// How many bytes the store gets.
    pub(crate) fn size(&self) -> u64 {
        self.size
    }

    /// The entity tag of what was written, as clients know it.
    pub(crate) fn shown(&self, kept: Etag) -> Etag {
        self.with.as_ref().map_or(kept, |with| Etag::Md5(with.sum))
    }

    /// Between the commit and its acknowledgement: a re-wrap that began by now may have passed this key before the version
    /// was there, so the writer does its work. One that begins later meets it.
    pub(crate) async fn catch_up(&mut self, version: VersionId) -> Result<(), S3Error> {
        let (door, at) = (self.door, self.at);
        let Some(with) = self.with.as_ref().filter(|it| it.lock.is_overtaken(door)) else {
            return Ok(());
        };
        match with.kept.as_deref().or(with.lock.new.as_ref()) {
            Some(old) => Box::pin(rewrap(door, at, version, old, &with.lock.key)).await,
            None => Ok(()),
        }
    }
}

impl<B: Body<Error = S3Error>> Body for Sealing<'_, B> {
    type Error = S3Error;

    async fn next(&mut self) -> Result<Option<Bytes>, S3Error> {
        let Some(with) = &mut self.with else {
            return self.body.next().await;
        };
        loop {
            while !with.rest.is_empty() {
                match with.sealing.next(&mut with.rest) {
                    Ok(None) => {}
                    Ok(package) => return Ok(package),
                    // More than was announced: one byte too many is what the store refuses, too.
                    Err(_) => return Ok(Some(Bytes::from_static(&[0]))),
                }
            }
            let Some(piece) = self.body.next().await? else {
                with.renewed = renewed(self.door, self.at.0, with.lock.new_kind()).await?;
                return Ok(None);
            };
            if let Some(md5) = &mut with.md5 {
                md5.update(&piece);
            }
            if let Some(plain) = &mut with.plain {
                plain.push(&piece);
            }
            with.rest = piece;
        }
    }

    fn salt(&self) -> Option<Salt> {
        self.with.as_ref().map(|with| with.run.salt)
    }

    fn summed(&mut self) -> Option<Vec<Bytes>> {
        self.with.as_mut()?.plain.as_mut().map(Plain::take)
    }

    fn etag(&self, md5: [u8; 16]) -> Etag {
        let Some(with) = self.with.as_ref().filter(|with| with.lock.veils()) else {
            return Etag::Md5(md5);
        };
        let place = Place {
            bucket: self.at.0,
            key: self.at.1.as_str(),
            part: with.run.number,
        };
        self.door.veil.hide(place, Etag::Md5(md5))
    }

    fn ended(&self) -> Option<Timestamp> {
        self.ended
    }

    fn finish(&mut self, md5: [u8; 16]) -> Result<Properties, S3Error> {
        self.ended = Some(now());
        let Some(with) = &mut self.with else {
            return self.body.finish(md5);
        };
        with.sum = md5;
        let of_plain = match (&with.plain, with.md5.take()) {
            (Some(_), _) => md5,
            (None, Some(own)) => own.finalize().into(),
            (None, None) => [0; 16],
        };
        let mut properties = self.body.finish(of_plain)?;
        if let Some(renewed) = with.renewed.take() {
            let (kind, outer, salt) = *renewed;
            let context = properties.context(self.door.store.deployment(), self.at.0, self.at.1);
            let envelope = Envelope::seal(kind, &outer, &context, &with.lock.key, salt);
            properties.envelope = Some(envelope.to_bytes());
            with.kept = Some(Box::new(envelope));
        }
        for sum in &mut properties.checksums {
            sum.sum = with.lock.key.seal(&with.of_sum, &sum.sum);
            // Each has a salt of its own.
            with.of_sum[0] = with.of_sum[0].wrapping_add(1);
        }
        Ok(properties)
    }
}

/// A newer bucket key and a salt, if a rotation or a re-wrap began during a write: that one may not see this object.
/// Without it the write fails: the re-wrap may be over, and have said that nothing needs the old key.
async fn renewed(
    door: &Door,
    bucket: BucketId,
    kind: Option<&Kind>,
) -> Result<Option<Box<Renewal>>, S3Error> {
    let Some(kind) = kind else {
        return Ok(None);
    };
    let era = door.ledger.view().keys.era;
    let Some(had) = kind.key().filter(|had| had.era < era) else {
        return Ok(None);
    };
    let found = Box::pin(door.keyring.bucket_key(bucket, Some(&had.master), era)).await;
    let (key, outer) = found.map_err(of_kms)?;
    let context = kind.context().map(str::to_owned);
    let kind = Kind::of_server(key, context);
    Ok(Some(Box::new((kind, outer, random()?))))
}

/// Replaces the envelope that a version was committed with, if that is of an earlier era.
async fn rewrap(
    door: &Door,
    (bucket, key): At<'_>,
    version: VersionId,
    old: &Envelope,
    data_key: &DataKey,
) -> Result<(), S3Error> {
    use store::Error::{DeleteMarker, NoSuchKey, NoSuchVersion, PreconditionFailed};
    let Some(renewed) = renewed(door, bucket, Some(old.kind())).await? else {
        return Ok(());
    };
    let (kind, outer, salt) = *renewed;
    let store = &door.store;
    let found = store.find(bucket, key, Some(version)).await;
    let context = found.map(|found| found.properties.context(store.deployment(), bucket, key));
    let done = match context {
        Ok(context) => {
            let new = Envelope::seal(kind, &outer, &context, data_key, salt);
            store.rewrap(bucket, key, version, old, &new).await
        }
        Err(error) => Err(error),
    };
    match done {
        // It is gone or replaced, or the job did meet it.
        Err(NoSuchKey | NoSuchVersion | DeleteMarker { .. } | PreconditionFailed) => Ok(()),
        done => done.map_err(|error| of_store(&error)),
    }
}
