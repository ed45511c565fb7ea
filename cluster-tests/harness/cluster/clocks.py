"""Adjustable wall clocks, one per node."""

import subprocess

from harness import FIXTURES

HOUR = 3600


class Clock:
    """A node's wall clock. Must be created before the node starts."""

    def __init__(self, node):
        library, self.file = node.home / "clock.so", node.home / "clock"
        subprocess.run(["cc", "-O1", "-shared", "-fPIC", "-o", library, FIXTURES / "clock.c"], check=True)
        self.file.write_bytes(bytes(8))
        node.variables |= {"LD_PRELOAD": str(library), "CLOCK_OFF_BY": str(self.file)}

    def set(self, seconds):
        """Sets the offset from the real time."""
        # Write in place, because the node has the file memory-mapped.
        with open(self.file, "r+b") as file:
            file.write(seconds.to_bytes(8, "little", signed=True))
