use types::Geometry;

use super::*;

const MIB: u64 = 1 << 20;

/// Shard files in which each byte is the number of its stripe.
#[derive(Clone)]
struct FakeDrive {
    layout: Layout,
    /// Whether reads are pending at first, like those of a disk.
    waits: Arc<Mutex<bool>>,
    bad_stripe: Option<u8>,
    /// The extent, the number of frames and the `direct` flag of each read.
    reads: Arc<Mutex<Vec<(u8, usize, bool)>>>,
    ranges: Arc<Mutex<Vec<Range<u64>>>>,
}

impl ShardReader for FakeDrive {
    fn read(&self, read: ShardRead) -> DriveFuture<Bytes> {
        assert!(read.offset + read.len as u64 <= self.layout.file_len());
        let frame_len = self.layout.frame_len(0);
        let end = read.offset + read.len as u64;
        let stripe_at = |offset: u64| u8::try_from(offset / frame_len as u64).unwrap();
        let stripes = Vec::from_iter(stripe_at(read.offset)..=stripe_at(end - 1));
        let ends_in_frame = end < self.layout.frame_offset(u64::from(stripe_at(end - 1)) + 1);
        let frames = stripes.len() - usize::from(ends_in_frame);
        let extent = read.data.to_bytes()[0];
        self.reads.lock().push((extent, frames, read.direct));
        self.ranges.lock().push(read.offset..end);
        let is_bad = self.bad_stripe.is_some_and(|bad| stripes.contains(&bad));
        let frames: Vec<_> = stripes.iter().map(|byte| vec![*byte; frame_len]).collect();
        let start = usize::try_from(read.offset).unwrap() % frame_len;
        let bytes = Bytes::from(frames.concat()).slice(start..start + read.len);
        let waits = *self.waits.lock();
        Box::pin(async move {
            if waits {
                tokio::time::sleep(std::time::Duration::from_millis(10)).await;
            }
            (!is_bad).then_some(bytes).ok_or(Error::Corrupt("bad"))
        })
    }
}

impl FakeDrive {
    /// Creates a drive whose extents have `len` bytes in `k` data shards.
    fn new(k: u8, len: u64) -> Self {
        Self {
            layout: Layout::new(Geometry::new(k, 2).unwrap(), len),
            waits: Arc::default(),
            bad_stripe: None,
            reads: Arc::default(),
            ranges: Arc::default(),
        }
    }

    fn read_ahead(&self, extents: u8, purpose: Purpose) -> Arc<ReadAhead> {
        let extent = |index| PlannedExtent {
            data: DataId::from_bytes([index; 16]),
            layout: self.layout,
            stripes: 0..self.layout.stripes(),
        };
        let readers: ShardReaders = Arc::new([Box::new(self.clone()) as _]);
        ReadAhead::new(readers, (0..extents).map(extent), purpose)
    }

    /// Reads and checks the frames of some stripes, and returns the last.
    async fn read_frames(
        &self,
        read_ahead: &Arc<ReadAhead>,
        extent: u8,
        stripes: impl IntoIterator<Item = u8>,
    ) -> Option<Bytes> {
        let mut frame = None;
        for stripe in stripes {
            let len = self.layout.frame_len(stripe.into());
            let read = read_ahead.readers_of(extent.into())[0].read(ShardRead {
                data: DataId::from_bytes([extent; 16]),
                offset: self.layout.frame_offset(stripe.into()),
                len,
                direct: false,
            });
            frame = read.await.ok();
            let expected = (Some(stripe) != self.bad_stripe).then(|| vec![stripe; len].into());
            assert!(frame == expected, "{stripe}");
        }
        frame
    }

    fn take_frame_counts(&self) -> Vec<usize> {
        self.reads.lock().drain(..).map(|read| read.1).collect()
    }
}

fn download(memory: &Arc<Semaphore>, remote: DriveMask) -> Purpose {
    let memory = Arc::clone(memory);
    Purpose::Download { memory, remote }
}

fn repair(window_frames: u64) -> Purpose {
    Purpose::Repair {
        window_frames,
        _permit: None,
    }
}

fn memory(mib: usize) -> Arc<Semaphore> {
    Arc::new(Semaphore::new(mib << 20))
}

#[tokio::test(start_paused = true)]
async fn reads_in_windows_and_bad_sector_affects_one_frame() {
    let drive = FakeDrive {
        bad_stripe: Some(5),
        ..FakeDrive::new(4, 9 * MIB + 5)
    };
    let read_ahead = drive.read_ahead(1, repair(4));
    drive.read_frames(&read_ahead, 0, 0..10).await;
    assert!(drive.reads.lock().iter().all(|(_, _, direct)| *direct));
    // The first frame of the third window starts in the last block of the second.
    assert_eq!(drive.take_frame_counts(), [4, 4, 2, 1, 1, 1, 1, 1]);
}

#[tokio::test(start_paused = true)]
async fn repair_reads_each_block_once() {
    for (window_frames, reads) in [(3, 4), (4, 3), (5, 2), (10, 1)] {
        let drive = FakeDrive::new(12, 9 * MIB + 99_999);
        let read_ahead = drive.read_ahead(1, repair(window_frames));
        drive.read_frames(&read_ahead, 0, 0..10).await;
        let ranges = drive.ranges.lock();
        assert_eq!(ranges.len(), reads);
        for pair in ranges.windows(2) {
            assert!(pair[0].end == pair[1].start && pair[0].end.is_multiple_of(4096));
        }
    }
}

#[tokio::test(start_paused = true)]
async fn remote_windows_grow_as_far_as_memory_allows() {
    let drive = FakeDrive::new(12, 32 * MIB + 5);
    for (mib, expected) in [
        (56, vec![3, 6, 11, 11, 2]),
        (14, vec![3, 6, 6, 6, 6, 6]),
        (1, vec![3; 11]),
        (0, vec![1; 33]),
    ] {
        let read_ahead = drive.read_ahead(1, download(&memory(mib), DriveMask::all(1)));
        drive.read_frames(&read_ahead, 0, 0..33).await;
        assert!(drive.reads.lock().iter().all(|(_, _, direct)| !direct));
        assert_eq!(drive.take_frame_counts(), expected, "{mib} MiB");
    }
}

#[tokio::test(start_paused = true)]
async fn local_drive_is_read_in_windows_only_while_it_waits() {
    let drive = FakeDrive::new(12, 90 * MIB);
    let read_ahead = drive.read_ahead(1, download(&memory(56), DriveMask::NONE));
    drive.read_frames(&read_ahead, 0, 0..4).await;
    assert_eq!(drive.take_frame_counts(), [1; 4]);
    *drive.waits.lock() = true;
    drive.read_frames(&read_ahead, 0, 4..20).await;
    assert_eq!(drive.take_frame_counts(), [1, 3, 6, 11, 11]);
    *drive.waits.lock() = false;
    drive.read_frames(&read_ahead, 0, 20..59).await;
    assert_eq!(drive.take_frame_counts(), [11, 6, 3, 1, 1, 1]);
}

#[tokio::test(start_paused = true)]
async fn only_first_window_of_multipart_object_is_awaited() {
    let drive = FakeDrive::new(12, 8 * MIB);
    *drive.waits.lock() = true;
    let read_ahead = drive.read_ahead(3, download(&memory(56), DriveMask::all(1)));
    let mut delays = 0;
    for (extent, stripe) in (0..3).flat_map(|extent| (0..8).map(move |stripe| (extent, stripe))) {
        let started = tokio::time::Instant::now();
        drive.read_frames(&read_ahead, extent, [stripe]).await;
        delays += usize::from(!started.elapsed().is_zero());
        // The client receives a stripe in half the time of a read.
        tokio::time::sleep(std::time::Duration::from_millis(5)).await;
    }
    assert_eq!(delays, 1);
    let reads = [(0, 3, false), (0, 5, false), (1, 8, false), (2, 8, false)];
    assert_eq!(*drive.reads.lock(), reads);
}

#[tokio::test(start_paused = true)]
async fn reordered_frames_are_not_read_twice() {
    let drive = FakeDrive::new(12, 20 * MIB);
    let read_ahead = drive.read_ahead(1, download(&memory(56), DriveMask::all(1)));
    let order = [1, 0, 4, 3, 2, 5, 9, 8, 7, 6].into_iter().chain(10..20);
    drive.read_frames(&read_ahead, 0, order).await;
    assert_eq!(drive.take_frame_counts().iter().sum::<usize>(), 20);
}

#[tokio::test(start_paused = true)]
async fn drive_that_covers_for_another_reads_short_windows() {
    let drive = FakeDrive::new(12, 64 * MIB);
    let read_ahead = drive.read_ahead(1, download(&memory(56), DriveMask::all(1)));
    drive.read_frames(&read_ahead, 0, [0, 20, 40]).await;
    assert_eq!(drive.take_frame_counts(), [3; 3]);
}

#[tokio::test(start_paused = true)]
async fn window_is_charged_until_its_last_frame_is_dropped() {
    let (drive, memory) = (FakeDrive::new(12, 64 * MIB), memory(56));
    let used_frames = || ((56 << 20) - memory.available_permits()) / drive.layout.frame_len(0);
    let read_ahead = drive.read_ahead(1, download(&memory, DriveMask::all(1)));
    let frame = drive.read_frames(&read_ahead, 0, 0..4).await;
    assert_eq!(used_frames(), 6 + 11);
    drop(read_ahead);
    assert_eq!(used_frames(), 6);
    drop(frame);
    assert_eq!(used_frames(), 0);
}
