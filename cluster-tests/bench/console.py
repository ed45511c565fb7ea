"""The web console in Chromium: opening a large folder, and uploading a large file.

Run it with the Python of .venv, after `scripts/test --full` has installed Chromium. SARSEN_BINARY
selects a server binary; the load program must be in the same directory.
"""

import argparse
import os
import pathlib
import statistics
import subprocess
import time

SMALL_FOLDER_KEYS = 1000
MIB = 1 << 20


def timed(action):
    started = time.monotonic()
    action()
    return time.monotonic() - started


def measure_folders(bench, options, server, console, bucket):
    from harness import PASSWORD, USER
    from harness.object_browser import browse, listed_names

    folders = {"small/": SMALL_FOLDER_KEYS, "large/": options.keys}
    connection = ["--address", server.address, "--access", USER, "--secret", PASSWORD, "--bucket", bucket.name]
    for prefix, keys in folders.items():
        bench.load("run", "put", *connection, "--size", 1, "--clients", 64, "--prefix", prefix, "--ops", keys)

    def open_folder(prefix):
        browse(console, bucket, prefix=prefix)
        console.page.wait_for_selector(".entry-name .truncate", state="attached")

    seconds = {prefix: [] for prefix in folders}
    for _ in range(15):
        for prefix in folders:
            console.goto("/")
            console.page.reload()
            listed_names(console).first.wait_for(state="detached")
            console.region("Cluster health").wait_for()
            seconds[prefix].append(timed(lambda: open_folder(prefix)))
    small, large = (statistics.median(times) * 1000 for times in seconds.values())
    print(f"Open a folder: {small:.0f} ms with {SMALL_FOLDER_KEYS:,} keys, {large:.0f} ms with {options.keys:,}")
    print(f"  ratio {large / small:.2f}, target at most 1.5")


def measure_upload(options, server, console, bucket):
    from harness import BINARY, PASSWORD, USER
    from harness.object_browser import browse, upload

    path, block = server.home / "large.bin", os.urandom(MIB)
    with path.open("wb") as file:
        file.writelines(block for _ in range(options.upload_mib))
    variables = {"HOME": str(server.home), "MC_HOST_bench": f"http://{USER}:{PASSWORD}@{server.address}"}
    devtools, heap = console.context.new_cdp_session(console.page), []

    def with_client():
        command = [BINARY, "cp", "--quiet", path, f"bench/{bucket.name}/"]
        subprocess.run(command, env=variables, check=True, stdout=subprocess.DEVNULL)

    def with_browser():
        upload(console, path)
        while not console.page.get_by_text("Uploaded 1 file").count():
            heap.append(devtools.send("Runtime.getHeapUsage")["usedSize"])
            time.sleep(0.25)
        console.click("Dismiss")

    browse(console, bucket)
    rates = {with_client: [], with_browser: []}
    for _ in range(options.rounds):
        for action, results in rates.items():
            os.sync()
            results.append(options.upload_mib / timed(action))
            assert bucket.s3.head_object(Bucket=bucket.name, Key=path.name)["ContentLength"] == path.stat().st_size
            bucket.s3.delete_object(Bucket=bucket.name, Key=path.name)
    client, browser = map(statistics.median, rates.values())
    print(f"Upload {options.upload_mib:,} MiB: {browser:.0f} MiB/s in the browser, {client:.0f} MiB/s with sarsen cp")
    print(
        f"  ratio {browser / client:.2f}, target at least 0.7; peak heap {max(heap) / 1e6:.0f} MB, target at most 100"
    )


def main(bench, args):
    parser = argparse.ArgumentParser(prog="bench console", description=__doc__)
    parser.add_argument("--keys", type=int, default=1_000_000, help="keys in the large folder; 0 skips it")
    parser.add_argument("--upload-mib", type=int, default=5120, help="size of the file; 0 skips it")
    parser.add_argument("--rounds", type=int, default=3, help="of the upload")
    parser.add_argument("--drives", type=int, default=4)
    options = parser.parse_args(args)
    options.no_sarsen, options.no_weed = False, True
    if binary := os.environ.get("SARSEN_BINARY"):
        bench.LOAD = pathlib.Path(binary).resolve().with_name("load")
    else:
        subprocess.run([bench.ROOT / "scripts/console"], check=True)
        bench.build(options)
        os.environ["SARSEN_BINARY"] = str(bench.SARSEN)

    # The harness reads SARSEN_BINARY when it is imported.
    from harness import Server
    from harness.browser import Console, launch_chromium
    from harness.gateway import with_console
    from harness.object_browser import Bucket

    with with_console(Server(drives=options.drives)) as server, launch_chromium() as browser:
        console, bucket = Console(browser, server.console_url).sign_in(), Bucket(server)
        if options.upload_mib:
            measure_upload(options, server, console, bucket)
        if options.keys:
            measure_folders(bench, options, server, console, bucket)
        console.close()
