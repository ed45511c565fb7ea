//! Known-answer tests that run at server startup.

use types::{DataId, DeploymentId, Geometry};

use crate::codec::Codec;
use crate::error::Error;
use crate::frame::{FrameFormat, FrameId, ShardKey};
use crate::kernel::Kernel;
use crate::md5::Md5;

/// Odd and longer than two vectors of any kernel, so that the tail handling runs too.
const SHARD_LEN: usize = 333;

/// `(k, m, BLAKE3 of the concatenated parity shards)`, as computed by reed-solomon-erasure 6.
const PARITY_VECTORS: [(u8, u8, &str); 6] = [
    (
        1,
        2,
        "63b9569a4eba01321db07e98c904b5cf87c118cc0d5621922d206b6ee9895466",
    ),
    (
        2,
        2,
        "e846246c8671a921eaafa4d8a56af8d6bd9fa9ed3691275a7a5e2ab7e52a8009",
    ),
    (
        4,
        2,
        "38878f3e9f7e6da8ac60d19ae95fa9a2ab22c544c3f051ed7b79ed1f65048ce7",
    ),
    (
        5,
        3,
        "1b018cc499354da338a817b3cf023d998a6e4d3d8cadd39a84032e510115208b",
    ),
    (
        8,
        8,
        "cff4bb209c9034d97a129a287e3012a4477312febc678a006d019a75a732e4e1",
    ),
    (
        12,
        4,
        "b7490aa6d758919cfdc7a70238fa89c52cb473c91ba1ab43266abd181c5ccc51",
    ),
];

/// The frame checksums of the first data shard, as the documentation of frames defines them.
const FRAME_VECTORS: [(FrameFormat, &str, &str); 2] = [
    (
        FrameFormat::Blake3,
        "blake3",
        "0038a4587448c7c17ddd63dfb97158556c398713b479ad58594a2e912e33c75c",
    ),
    (
        FrameFormat::Crc64,
        "crc64",
        "bc844fbc3ba7ba59b51c5ca166220326571ab5c7bed9e640d2dde1caea36cd78",
    ),
];

/// The MD5 hash of the first data shard.
const EXPECTED_MD5: u128 = 0xa280_41f5_0ff9_fc59_e1b4_9f7f_ca78_72db;

/// Checks encoding and reconstruction on every available kernel, frame checksums and MD5 against
/// known answers. Takes less than a millisecond.
///
/// # Errors
///
/// [`Error::SelfTest`] if the CPU, compiler or build produces a different result. The caller must
/// then not write any data.
pub fn self_test() -> Result<(), Error> {
    for kernel in Kernel::available() {
        for (k, m, parity) in PARITY_VECTORS {
            let failed = |what| Error::SelfTest {
                what,
                kernel: kernel.name(),
            };
            let geometry = Geometry::new(k, m).map_err(|_| failed("geometry"))?;
            check_code(&Codec::with_kernel(geometry, kernel), parity).map_err(failed)?;
        }
    }
    for (format, kernel, expected) in FRAME_VECTORS {
        check_frame(format, kernel, expected)?;
    }
    check_md5()
}

/// Returns deterministic test data that varies by shard and offset.
fn pattern(shard: usize) -> [u8; SHARD_LEN] {
    let mut state = shard.wrapping_add(1);
    [0; SHARD_LEN].map(|_: u8| {
        state = state.wrapping_mul(0x0019_660d).wrapping_add(0x3c6e_f35f) & 0xffff_ffff;
        (state >> 16).to_le_bytes()[0]
    })
}

fn check_code(codec: &Codec, parity_hash: &str) -> Result<(), &'static str> {
    let k = codec.geometry().data();
    let n = codec.geometry().drives();
    let mut shards: Vec<[u8; SHARD_LEN]> = (0..n).map(pattern).collect();
    let (data, parity) = shards.split_at_mut(k);
    let data: Vec<&[u8]> = data.iter().map(|shard| shard.as_slice()).collect();
    let mut outputs: Vec<&mut [u8]> = parity
        .iter_mut()
        .map(|shard| shard.as_mut_slice())
        .collect();
    codec.encode(&data, &mut outputs).map_err(|_| "encoding")?;
    let mut hasher = blake3::Hasher::new();
    for shard in parity {
        hasher.update(shard);
    }
    if hasher.finalize().to_hex().as_str() != parity_hash {
        return Err("parity bytes");
    }

    let lost: Vec<usize> = (0..n - k).collect();
    let present: Vec<Option<&[u8]>> = shards
        .iter()
        .enumerate()
        .map(|(index, shard)| (index >= n - k).then_some(shard.as_slice()))
        .collect();
    let mut rebuilt = vec![[0u8; SHARD_LEN]; n - k];
    let mut outputs: Vec<&mut [u8]> = rebuilt
        .iter_mut()
        .map(|shard| shard.as_mut_slice())
        .collect();
    codec
        .rebuild(&present, &lost, &mut outputs)
        .map_err(|_| "rebuilding")?;
    if rebuilt
        .iter()
        .zip(&shards)
        .all(|(rebuilt, shard)| rebuilt == shard)
    {
        Ok(())
    } else {
        Err("rebuilt bytes")
    }
}

fn check_frame(format: FrameFormat, kernel: &'static str, expected: &str) -> Result<(), Error> {
    let failed = |what| Error::SelfTest { what, kernel };
    let geometry = Geometry::new(2, 2).map_err(|_| failed("geometry"))?;
    let key = ShardKey::new(
        format,
        DeploymentId::from_bytes([0x11; 16]),
        DataId::from_bytes([0x22; 16]),
        1,
    );
    let id = FrameId {
        stripe: 7,
        shard: 0,
        geometry,
    };
    let shard = pattern(0);
    let checksum = key.checksum(id, &shard);
    if blake3::Hash::from_bytes(checksum).to_hex().as_str() != expected
        || !key.verify(id, &checksum, &shard)
    {
        return Err(failed("frame hash"));
    }
    Ok(())
}

fn check_md5() -> Result<(), Error> {
    // One stream more than there are lanes, so that the single-stream path runs too.
    let mut streams = vec![Md5::new(); Md5::lanes() + 1];
    let pieces = [pattern(0)];
    Md5::update_many(streams.iter_mut().map(|stream| (stream, &pieces[..])));
    let all_match = streams
        .into_iter()
        .all(|stream| stream.finalize() == EXPECTED_MD5.to_be_bytes());
    all_match.then_some(()).ok_or(Error::SelfTest {
        what: "hash",
        kernel: "md5",
    })
}

#[cfg(test)]
mod tests {
    use reed_solomon_erasure::galois_8::ReedSolomon;

    use super::*;

    #[test]
    fn self_test_passes() {
        assert_eq!(self_test(), Ok(()));
    }

    #[test]
    fn detects_wrong_parity() {
        let codec = Codec::new(Geometry::new(2, 2).unwrap());
        assert_eq!(check_code(&codec, PARITY_VECTORS[0].2), Err("parity bytes"));
    }

    #[test]
    fn parity_vectors_match_reference() {
        for (k, m, hash) in PARITY_VECTORS {
            let k = usize::from(k);
            let m = usize::from(m);
            let mut shards: Vec<Vec<u8>> =
                (0..k + m).map(|index| pattern(index).to_vec()).collect();
            ReedSolomon::new(k, m).unwrap().encode(&mut shards).unwrap();
            let parity: Vec<u8> = shards[k..].concat();
            assert_eq!(blake3::hash(&parity).to_hex().as_str(), hash, "{k}+{m}");
        }
    }
}
