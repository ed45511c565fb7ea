"""Measurements of running processes."""

import time


def cpu_seconds(process):
    """Returns the CPU time that a `subprocess.Popen` has used so far, without its children."""
    # The value that clock_getcpuclockid(3) returns on Linux. /proc has a resolution of only 10 ms.
    return time.clock_gettime(~process.pid << 3 | 2)
