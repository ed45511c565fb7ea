#!/usr/bin/env python3
"""Compares mc against MinIO with our client against MinIO and Sarsen, using the commands in
`fixtures/mc/`.

    mc_compare.py PATH-OF-MC PATH-OF-MINIO [--keep]

Both are only run as binaries. `--keep` saves mc's output for `test_mc_output.py`.
"""

import json
import sys
from concurrent.futures import ThreadPoolExecutor
from functools import partial

from harness import BINARY, Server
from harness.mc_output import (
    OLDER,
    RECORDED_OUTPUT_FILE,
    differences,
    for_any_server,
    is_accepted,
    recorded_output,
    run_commands,
)
from harness.minio import Minio


def main(mc, minio, keep=None):
    minio = partial(Minio, 4, program=minio)
    with ThreadPoolExecutor() as threads:
        reference, on_minio, on_sarsen = threads.map(run_commands, [mc, BINARY, BINARY], [minio, minio, Server])
    if keep == "--keep":
        RECORDED_OUTPUT_FILE.write_text(
            "".join(f"{json.dumps(one, ensure_ascii=False)}\n" for one in for_any_server(reference))
        )
    for one, portable, recorded in zip(reference, for_any_server(reference), recorded_output()):
        if one["failure"]:
            print(f"skipped, unsupported by these releases: {one['command']}")
        elif is_accepted(OLDER, one["command"], "") and portable != recorded:
            one["records"] = None
    mismatches = [
        *(f"MinIO: {line}" for line in differences(on_minio, reference)),
        *(f"Sarsen: {line}" for line in differences(on_sarsen, for_any_server(reference))),
    ]
    print(*mismatches, f"{len(reference)} commands, {len(mismatches)} differences", sep="\n")
    sys.exit(bool(mismatches))


if __name__ == "__main__":
    main(*sys.argv[1:])
