"""Damages the drives of a stopped MinIO."""

import shutil

from harness.drive_import import DATA_DIR
from harness.healing import flip_bit, wipe_drive

# What a running MinIO rewrites by itself.
VOLATILE = shutil.ignore_patterns("tmp", ".usage*", ".bloomcycle.bin", ".metacache", ".background-heal.json")


def replace_files(drive, source):
    """Replaces MinIO's files with those in `source`."""
    for path in drive.iterdir():
        if path.name != DATA_DIR:
            shutil.rmtree(path)
    shutil.copytree(source, drive, dirs_exist_ok=True)


class Damage:
    """Faults of one erasure set. Each of `kinds` (`wiped`, `stale` or `rotten`) costs one shard of every object."""

    def __init__(self, drives, kinds, rng, directory):
        self.kinds, self.rng, self.directory = kinds, rng, directory
        self.wiped, self.stale, *self.others = rng.sample(drives, len(drives))
        self.others += [drive for kind, drive in (("wiped", self.wiped), ("stale", self.stale)) if kind not in kinds]
        self.originals = {}

    def mark(self):
        """Notes the state to which the stale drive returns. MinIO may be running."""
        if "stale" in self.kinds:
            shutil.copytree(self.stale, self.directory / "earlier", ignore=VOLATILE)

    def apply(self):
        if "wiped" in self.kinds:
            wipe_drive(self.wiped)
        if "stale" in self.kinds:
            shutil.copytree(self.stale, self.directory / "current")
            replace_files(self.stale, self.directory / "earlier")
        if "rotten" in self.kinds:
            for metadata in sorted(self.others[0].rglob("xl.meta")):
                self.rot(self.rng.choice(self.others) / metadata.parent.relative_to(self.others[0]))
            assert self.originals

    def rot(self, directory):
        """Flips a bit in, truncates or deletes files of one object on one drive."""
        files = [*sorted(directory.glob("*/part.*")), *[directory / "xl.meta"] * (self.rng.random() < 0.5)]
        for path in filter(lambda path: path.is_file(), files):
            data = self.originals[path] = path.read_bytes()
            offset = self.rng.randrange(len(data) or 1)
            if not data or self.rng.random() < 0.1:
                path.unlink()
            else:
                path.write_bytes(self.rng.choice([data[:offset], flip_bit(data, offset), flip_bit(data, offset)]))

    def undo(self):
        """Repairs all but the wiped drive. MinIO's own listings are unreliable with two faults."""
        if "stale" in self.kinds:
            replace_files(self.stale, self.directory / "current")
        for path, data in self.originals.items():
            path.write_bytes(data)
