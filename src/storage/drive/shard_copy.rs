//! Copies a shard file under another data ID and part number.

use bytes::BytesMut;
use erasure::{FRAME_HEADER_LEN, FrameFormat, FrameId, Layout, ShardKey};
use types::{DataId, DeploymentId, DriveNumber, Geometry};

use crate::api::{DriveFuture, Error, ShardRead, ShardReader, ShardStager, StagedShard};

/// The bytes of one read, if the frames are smaller. A copy has one in memory for each shard.
const WINDOW_LEN: usize = 256 << 10;

const INVALID_FRAME: Error = Error::Corrupt("the shard file to copy has a corrupt frame");

/// A shard file to copy.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub struct ShardCopy {
    /// The number of the drive that has the file.
    pub drive: DriveNumber,
    /// The file's data ID.
    pub data: DataId,
    /// Its part number, which is 0 for a single-part object.
    pub part: u16,
    /// The part number of the copy.
    pub target_part: u16,
    /// The index of its shard.
    pub shard: u8,
    /// The erasure code.
    pub geometry: Geometry,
    /// The stored size of the object or part in bytes.
    pub size: u64,
    /// The format of its frames, which the copy keeps.
    pub format: FrameFormat,
}

impl ShardCopy {
    /// Reads the file from `source`, and writes it to `stager` with the frame checksums of `target`.
    /// Each frame is verified first, so that no damage receives a valid checksum.
    ///
    /// # Errors
    ///
    /// [`Error::Corrupt`] or [`Error::Missing`] if the source is, and those of either drive.
    pub fn run(
        self,
        deployment: DeploymentId,
        source: Box<dyn ShardReader>,
        target: DataId,
        stager: DriveFuture<Box<dyn ShardStager>>,
    ) -> DriveFuture<StagedShard> {
        Box::pin(async move {
            let layout = Layout::new(self.geometry, self.size);
            let [old, new] = [(self.data, self.part), (target, self.target_part)]
                .map(|(data, part)| ShardKey::new(self.format, deployment, data, part.into()));
            let mut stager = stager.await?;
            for (stripes, offset, len) in layout.windows(WINDOW_LEN) {
                let read = source.read(ShardRead {
                    data: self.data,
                    offset,
                    len,
                    direct: false,
                });
                let mut window = BytesMut::from(read.await?);
                if window.len() != len {
                    return Err(INVALID_FRAME);
                }
                for (stripe, frame) in stripes.zip(window.chunks_mut(layout.frame_len(0))) {
                    let id = FrameId {
                        stripe,
                        shard: self.shard,
                        geometry: self.geometry,
                    };
                    let checksum = old.checksum_for(&new, id, layout.shard_len(stripe), frame);
                    frame[..FRAME_HEADER_LEN].copy_from_slice(&checksum.ok_or(INVALID_FRAME)?);
                }
                stager.append(window.freeze()).await?;
                // Neither a cached read nor a buffered write waits.
                tokio::task::yield_now().await;
            }
            stager.finish().await
        })
    }
}
