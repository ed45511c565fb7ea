//! Large uploads are encrypted, encoded and appended in batches of stripes.

use std::convert::Infallible;
use std::sync::mpsc;
use std::time::Duration;

use bytes::Bytes;
use crypto::{DataKey, EncryptedPart, StreamEncryptor};
use drive::UploadPool;
use store::{Body, Error, ObjectMetadata, PutOutput, Store, StoreServices, WriteError};
use types::Etag;

use crate::copy::heal;
use crate::fixture::{
    ChunkedBody, Fixture, bucket, content, get, key, newer_metadata, put, put_params,
};
use crate::width::finalized_services;

const MIB: usize = 1 << 20;
/// The frame length of a whole block with twelve data shards.
const FRAME_LEN: usize = 87_414;

/// A body that the store encrypts, and that reports how many bytes it has returned.
struct PlainBody<F> {
    bytes: Bytes,
    sent: usize,
    chunk_len: usize,
    encryptor: Option<StreamEncryptor>,
    on_sent: F,
}

impl<F: FnMut(usize) + Send> Body for PlainBody<F> {
    type Error = Infallible;

    async fn next(&mut self) -> Result<Option<Bytes>, Infallible> {
        (self.on_sent)(self.sent);
        let chunk = self.bytes.split_to(self.chunk_len.min(self.bytes.len()));
        self.sent += chunk.len();
        Ok(Some(chunk).filter(|chunk| !chunk.is_empty()))
    }

    fn take_encryptor(&mut self) -> Option<StreamEncryptor> {
        self.encryptor.take()
    }

    fn finish(&mut self, _: [u8; 16]) -> Result<ObjectMetadata, Infallible> {
        Ok(newer_metadata())
    }
}

fn encryptor(size: usize) -> StreamEncryptor {
    let part = EncryptedPart {
        number: 0,
        size: size as u64,
        salt: [2; 16],
        copied_key: None,
    };
    StreamEncryptor::new(&DataKey::new(&[1; 32]), &part)
}

/// Writes `plain` to `k` as an encrypted object of `size` bytes.
async fn put_encrypted(
    store: &Store,
    plain: &[u8],
    size: usize,
    chunk_len: usize,
    on_sent: impl FnMut(usize) + Send,
) -> Result<PutOutput, Error> {
    let mut body = PlainBody {
        bytes: Bytes::copy_from_slice(plain),
        sent: 0,
        chunk_len,
        encryptor: Some(encryptor(size)),
        on_sent,
    };
    let params = put_params(crypto::ciphertext_len(size as u64).try_into().unwrap());
    let result = store.put(bucket(), &key("k"), &params, &mut body).await;
    result.map_err(|WriteError::Store(error)| error)
}

/// Checks the ETag, the ciphertext and every frame of `k`.
async fn assert_stored(store: &Store, written: &PutOutput, plain: &[u8]) {
    assert_eq!(written.etag, Etag::Md5(store::md5_of(plain)));
    let (mut encryptor, mut rest) = (encryptor(plain.len()), Bytes::copy_from_slice(plain));
    let chunks = std::iter::from_fn(|| Some(encryptor.update(&mut rest).unwrap()?.encrypt()));
    assert!(get(store, "k").await == Ok(Vec::from_iter(chunks).concat()));
    assert_eq!(heal(store, "k").await, 0);
}

#[tokio::test(start_paused = true)]
async fn ciphertext_is_stored_wherever_chunks_shards_and_batches_end() {
    // The second size ends with a block, and the third has a block with only a part of its last tag.
    let sizes = [1, MIB - 256, MIB - 250, 200_000, 8 * MIB + 1];
    for (data, parity) in [(2, 2), (5, 1), (12, 4)] {
        let store = Fixture::new(data, parity).store_with(1, finalized_services());
        for (size, chunk_len) in sizes.into_iter().flat_map(|at| [(at, 5000), (at, 400_000)]) {
            let plain = content(size, 1);
            let written = put_encrypted(&store, &plain, size, chunk_len, |_| {}).await;
            assert_stored(&store, &written.unwrap(), &plain).await;
        }
    }
}

#[tokio::test(start_paused = true)]
async fn encrypted_body_of_another_length_is_rejected() {
    let fixture = Fixture::new(2, 2);
    let store = fixture.store(1);
    for size in [100, 1 << 16, 2 * MIB] {
        for (len, chunk_len) in [(size - 1, size), (size + 1, size), (size + 1, size + 1)] {
            let result = put_encrypted(&store, &content(len, 1), size, chunk_len, |_| {}).await;
            assert!(matches!(result, Err(Error::BodyLength { .. })), "{len}");
        }
    }
    assert_eq!(get(&store, "k").await, Err(Error::NoSuchKey));
}

#[tokio::test(start_paused = true)]
async fn fast_upload_appends_at_least_512_kib_at_a_time() {
    let fixture = Fixture::new(12, 4);
    put(&fixture.store(1), "k", &content(14 * MIB, 1)).await;
    for drive in &fixture.drives {
        let frames = [1, 6, 6, 1];
        assert_eq!(drive.append_lens(), frames.map(|count| count * FRAME_LEN));
    }
}

#[tokio::test(start_paused = true)]
async fn slow_upload_or_short_pool_appends_single_frames() {
    for (delay_ms, is_pool_short) in [(20, false), (0, true)] {
        let (fixture, upload_pool) = (Fixture::new(12, 4), UploadPool::default());
        let take = || {
            upload_pool
                .try_acquire_optional(1)
                .filter(|_| is_pool_short)
        };
        let _taken = Vec::from_iter(std::iter::from_fn(take));
        let services = StoreServices {
            upload_pool,
            ..StoreServices::fixture()
        };
        let (store, bytes) = (fixture.store_with(1, services), content(4 * MIB, 1));
        let mut body = ChunkedBody::slow(&bytes, Duration::from_millis(delay_ms));
        let params = put_params(bytes.len());
        let written = store.put(bucket(), &key("k"), &params, &mut body).await;
        assert!(written.is_ok() && get(&store, "k").await == Ok(bytes));
        assert_eq!(fixture.drives[0].append_lens(), [FRAME_LEN; 4]);
    }
}

/// The only thread for encoding is busy until the upload has received five batches beyond the first.
#[test]
fn upload_receives_while_idle_cores_encode_its_batches() {
    let runtime = tokio::runtime::Builder::new_multi_thread()
        .worker_threads(12)
        .max_blocking_threads(1)
        .enable_time()
        .build();
    runtime.unwrap().block_on(async {
        let fixture = Fixture::new(2, 2);
        let store = fixture.store_with(1, finalized_services());
        let metrics = tokio::runtime::Handle::current().metrics();
        while (0..12).any(|worker| metrics.worker_park_unpark_count(worker).is_multiple_of(2)) {
            std::thread::yield_now();
        }
        let (release, released) = mpsc::channel();
        tokio::task::spawn_blocking(move || released.recv_timeout(Duration::from_secs(20)));
        let plain = content(9 * MIB, 1);
        let on_sent = |sent| {
            if sent == 6 * MIB - MIB / 4 {
                assert_eq!(fixture.drives[0].append_lens().len(), 1);
                release.send(()).unwrap();
            }
        };
        let written = put_encrypted(&store, &plain, plain.len(), MIB / 4, on_sent).await;
        assert_stored(&store, &written.unwrap(), &plain).await;
    });
}
