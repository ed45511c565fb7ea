"""Calibration of the emulated hard disk."""

import os
import pathlib
import random
import time

import pytest

from harness import KIB, MIB
from harness.failing_disk import Actuator
from harness.hard_disk import HardDisks


class OversleepingClock:
    now = 0

    def monotonic(self):
        return self.now

    def sleep(self, seconds):
        self.now += seconds + 0.003


@pytest.mark.parametrize(("stride", "seconds"), [(100_000, 0.5), (200_000, 8.492)])
def test_oversleeping_does_not_add_up_and_idle_time_is_not_saved(stride, seconds):
    clock = OversleepingClock()
    actuator = Actuator(clock)
    actuator.has_delays = True
    for number in range(1000):
        clock.now += 60 * (number == 500)
        actuator.access("reads", number * stride, 100_000)
    assert actuator.counters["busy_seconds"] == pytest.approx(seconds)
    assert clock.now - 60 == pytest.approx(seconds, abs=0.004)


@pytest.mark.root
@pytest.mark.slow
def test_counters_match_random_reads_sequential_reads_and_syncs(tmp_path):
    path, data = tmp_path / "drive/file", random.randbytes(64 * MIB)

    def count_cold(action):
        disks.remount()
        with open(path, "r+b", buffering=0) as file:
            before, started = disks.read_counters(), time.monotonic()
            action(file)
            [counters] = disks.count_since(before)
            # A busy machine can only add time.
            assert time.monotonic() - started > 0.8 * counters.busy_seconds
            return counters

    def read_randomly(file):
        for block in random.Random(1).sample(range(1, 256), 100):
            os.pread(file.fileno(), 4 * KIB, block * 256 * KIB)

    def read_sequentially(file):
        assert file.read() == data

    def write_and_sync(file):
        for _ in range(50):
            file.write(bytes(4 * KIB))
            os.fdatasync(file)

    with HardDisks(tmp_path, [path.parent]) as disks:
        queue = pathlib.Path("/sys/block", disks.members[0].device.name, "queue")
        assert "[mq-deadline]" in (queue / "scheduler").read_text() and (queue / "rotational").read_text() == "1\n"
        path.write_bytes(data)
        disks.set_delays(True)
        assert count_cold(read_randomly) == pytest.approx((100, 0, 400 * KIB, 0, 0.802), rel=0.03)
        counters = count_cold(read_sequentially)
        assert counters.seeks <= 5 and counters.bytes_read == pytest.approx(len(data), rel=0.01)
        assert counters.busy_seconds == pytest.approx(0.36, abs=0.02)
        assert count_cold(write_and_sync) == pytest.approx((1, 50, 0, 200 * KIB, 0.409), rel=0.03)
    assert list(tmp_path.rglob("*")) == [path.parent]
    assert str(tmp_path) not in pathlib.Path("/proc/self/mounts").read_text()
