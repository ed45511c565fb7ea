"""Measures the web console in Chromium.

Signs in, opens a large folder, uploads and downloads a large file, and uploads and deletes a folder.
Needs Chromium, which `scripts/test --more` installs.
"""

import filecmp
import os
import statistics
import subprocess
import tempfile
import time

from bench.deployment import require_success, run_load
from bench.report import spread
from bench.row import SMALL, verify
from harness import BINARY, MIB, PASSWORD, USER, Server
from harness.browser import Console, launch_chromium
from harness.gateway import with_console
from harness.object_browser import Bucket, browse, choose, listed_names, upload

SMALL_FOLDER_KEYS = 1000
TRANSFER_TIMEOUT_MS = 600_000
FOLDER_TARGET, UPLOAD_TARGET, HEAP_MB_TARGET = 1.5, 0.7, 100


def timed(action):
    started = time.monotonic()
    action()
    return time.monotonic() - started


def run_client(server, command, *arguments):
    variables = {"HOME": str(server.home), "MC_HOST_bench": f"http://{USER}:{PASSWORD}@{server.address}"}
    subprocess.run([BINARY, command, "--quiet", *arguments], env=variables, check=True, stdout=subprocess.DEVNULL)


def add_ratio(report, label, client_seconds, browser_seconds):
    client, browser = map(statistics.median, (client_seconds, browser_seconds))
    report.add(
        f"{label}: seconds of the client / the console", f"{client:.2f} / {browser:.2f} = {client / browser:.2f}"
    )


def measure_sign_in(options, report, server, browser):
    def sign_in():
        console.sign_in().region("Cluster health").wait_for()

    milliseconds = []
    for _ in range(options.rounds):
        console = Console(browser, server.console_url)
        milliseconds.append(timed(sign_in) * 1000)
        console.close()
    report.add("Load, sign in and show the first page, ms", spread(milliseconds))


def measure_tree(options, report, server, console):
    bucket, tree = Bucket(server), server.home / "tree"
    tree.mkdir()
    contents = {f"tree/{number:06}": os.urandom(SMALL) for number in range(options.files)}
    for key, data in contents.items():
        (server.home / key).write_bytes(data)

    def upload_with_browser():
        console.click("Folder actions")
        upload(console, tree, "Upload folder", "menuitem")
        console.page.get_by_text(f"Uploaded {options.files:,} file").wait_for(timeout=TRANSFER_TIMEOUT_MS)
        console.click("Dismiss")

    def delete_with_browser():
        choose(console, "Actions for tree", "Delete")
        console.fill(f"Type {bucket.name} to confirm", bucket.name)
        console.dialog.get_by_role("button", name="Delete", exact=True).click()
        console.dialog.wait_for(state="detached", timeout=TRANSFER_TIMEOUT_MS)

    browse(console, bucket)
    remote = f"bench/{bucket.name}/tree/"
    # Each upload is followed by its deletion.
    steps = [
        (lambda: run_client(server, "mirror", tree, remote), contents),
        (lambda: run_client(server, "rm", "--recursive", "--force", remote), {}),
        (upload_with_browser, contents),
        (delete_with_browser, {}),
    ]
    seconds = [[] for _ in steps]
    for _ in range(options.rounds):
        for (action, expected), times in zip(steps, seconds):
            os.sync()
            times.append(timed(action))
            verify(bucket.contents() == expected, "the bucket has other contents than expected")
    add_ratio(report, f"Upload a folder of {options.files:,} files", *seconds[0::2])
    add_ratio(report, f"Delete a folder of {options.files:,} objects", *seconds[1::2])


def measure_download(options, report, server, console, bucket, path):
    remote = f"bench/{bucket.name}/{path.name}"
    run_client(server, "cp", path, remote)
    console.page.reload()

    def with_client():
        run_client(server, "cp", remote, copy := server.home / "copy.bin")
        return copy

    def with_browser():
        with console.page.expect_download() as download:
            console.click(f"Download {path.name}")
        return download.value.path()

    seconds = {with_client: [], with_browser: []}
    for _ in range(options.rounds):
        for action, times in seconds.items():
            os.sync()
            started, copy = time.monotonic(), action()
            times.append(time.monotonic() - started)
            verify(filecmp.cmp(path, copy, shallow=False), "the download differs from the file")
            copy.unlink()
    add_ratio(report, f"Download {options.upload_mib:,} MiB", *seconds.values())


def measure_folders(options, report, server, console, bucket):
    folders = {"small/": SMALL_FOLDER_KEYS, "large/": options.keys}
    connection = ["--address", server.address, "--access", USER, "--secret", PASSWORD, "--bucket", bucket.name]
    for prefix, keys in folders.items():
        workload = ["--size", 1, "--clients", 64, "--prefix", prefix, "--ops", keys]
        require_success(run_load(options.load, "run", "put", *connection, *workload))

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
    label = f"Open a folder of {options.keys:,} keys, relative to {SMALL_FOLDER_KEYS:,} keys"
    figure = f"{large:.0f} / {small:.0f} ms = {large / small:.2f}"
    report.add(label, figure, f"≤ {FOLDER_TARGET}", large / small <= FOLDER_TARGET)


def measure_upload(options, report, server, console, bucket, path):
    devtools, heap = console.context.new_cdp_session(console.page), []

    def with_client():
        run_client(server, "cp", path, f"bench/{bucket.name}/")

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
    label = f"Upload {options.upload_mib:,} MiB, relative to `sarsen cp`"
    figure = f"{browser:.0f} / {client:.0f} MiB/s = {browser / client:.2f}"
    report.add(label, figure, f"≥ {UPLOAD_TARGET}", browser / client >= UPLOAD_TARGET)
    peak = max(heap, default=0) / 1e6
    report.add(
        "Peak JavaScript heap during the upload, MB", f"{peak:.0f}", f"≤ {HEAP_MB_TARGET}", peak <= HEAP_MB_TARGET
    )


def add_arguments(parser):
    parser.add_argument("--keys", type=int, default=1_000_000, help="keys in the large folder; 0 skips it")
    parser.add_argument("--upload-mib", type=int, default=5120, help="size of the file; 0 skips it")
    parser.add_argument("--files", type=int, default=1000, help="files in the uploaded folder; 0 skips it")
    parser.add_argument("--rounds", type=int, default=3, help="of each transfer")
    parser.add_argument("--drives", type=int, default=4, help="of the server")


def run(options, report):
    # The harness creates its drives in the temporary directory.
    tempfile.tempdir = str(options.dir)
    with with_console(Server(drives=options.drives)) as server, launch_chromium() as browser:
        console, bucket = Console(browser, server.console_url).sign_in(), Bucket(server)
        measure_sign_in(options, report, server, browser)
        if options.upload_mib:
            path, block = server.home / "large.bin", os.urandom(MIB)
            with path.open("wb") as file:
                file.writelines(block for _ in range(options.upload_mib))
            measure_upload(options, report, server, console, bucket, path)
            measure_download(options, report, server, console, bucket, path)
        if options.files:
            measure_tree(options, report, server, console)
        if options.keys:
            measure_folders(options, report, server, console, bucket)
        console.close()
