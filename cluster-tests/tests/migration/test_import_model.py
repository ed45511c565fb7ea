"""Random histories on MinIO's drives, imported under damage and kills. Run by `scripts/soak import`.

`--seed` repeats a history and its damage, and MINIO selects the release.
"""

import pathlib
import re
import time

import pytest

from harness import KIB, body
from harness.cluster.lab import Lab
from harness.drive_import import DATA_DIR, MinioCluster, backdate, minio_files, successor, wait_for_result
from harness.migration import Migration
from harness.minio import NEEDS_MINIO, Minio
from harness.minio_damage import Damage
from harness.minio_history import COMPRESSION, History, optional_attributes

pytestmark = NEEDS_MINIO

KILLS = 10
STEP_SECONDS = 180
COUNTING, COPIED = 'progress="counting', 'progress="making sure that MinIO has stopped'


@pytest.fixture
def rng(plan, request):
    print(f"--seed {plan.seed}")
    return plan.rng(request.node.name)


def written_bytes(nodes):
    counters = (pathlib.Path(f"/proc/{node.process.pid}/io").read_text() for node in nodes)
    return sum(int(re.search(r"wchar: (\d+)", text)[1]) for text in counters)


def has_logged(nodes, text):
    return any(text in node.log.read_text() for node in nodes)


def poll(nodes, label, condition):
    """Waits for `condition`, and notices it sooner than `wait_until`."""
    deadline = time.monotonic() + STEP_SECONDS
    while not condition():
        assert all(node.process.poll() is None for node in nodes), f"a node exited before {label}"
        assert time.monotonic() < deadline, f"timed out before {label}"
        time.sleep(0.005)


def import_with_kills(nodes, drives, size, rng):
    """Kills nodes once in their first start, once after the copy, and otherwise while they copy `size` bytes."""
    interrupted = 0
    for number in range(KILLS):
        # Clients are admitted only 70 s after MinIO's last sign of life, so no kill comes too late.
        backdate(drives, -10)
        for node in nodes:
            node.clear_log()
            node.spawn()
        if number == 0:
            poll(nodes, "the first write", lambda: any(any(drive.glob(f"{DATA_DIR}/*")) for drive in drives))
            time.sleep(rng.uniform(0, 0.3))
        elif number == KILLS - 1:
            poll(nodes, "the end of the copy", lambda: has_logged(nodes, COPIED))
        else:
            poll(nodes, "the survey", lambda: has_logged(nodes, COUNTING))
            limit = written_bytes(nodes) + 20 * KIB + size / 6 * rng.random() ** 2
            poll(nodes, "the copy", lambda: written_bytes(nodes) > limit or has_logged(nodes, COPIED))
            interrupted += not has_logged(nodes, COPIED)
        for node in nodes:
            node.kill()
        assert not has_logged(nodes, "S3 API: ready")
    assert interrupted >= KILLS // 2, "too few kills interrupted the copy"
    backdate(drives)
    for node in nodes:
        node.spawn()
    for node in nodes:
        wait_for_result(node)


def assert_no_difference(got, want, names):
    differences = [f"{it}:\n got {got.get(it)}\nwant {want.get(it)}" for it in names if got.get(it) != want.get(it)]
    assert not differences, "\n".join([f"{len(differences)} differences", *sorted(differences)[:20]])


def check_import(minio, old, nodes, damages, rng):
    """`old` is a running node of `minio`. `nodes` are those of Sarsen, which are not started."""
    history = History(Migration(old, nodes[0]), rng)
    history.start()
    for damage in damages:
        damage.mark()
    history.finish()
    # Many small objects, so that kills also fall between them.
    history.s3.create_bucket(Bucket="bulk")
    for number in range(100):
        history.s3.put_object(Bucket="bulk", Key=f"{number % 7}/{number}", Body=body(number, 5 * KIB))
    buckets = [model.name for model in history.models]
    served, attributes = history.describe(old), optional_attributes(old, buckets)
    assert any(value for name, value in served.items() if name.startswith("rights of"))
    minio.stop()
    for damage in damages:
        damage.apply()
    files = minio_files(minio.drives)

    size = sum(value["ContentLength"] for name, value in served.items() if "@" in name)
    import_with_kills(nodes, minio.drives, size, rng)
    imported = history.describe(nodes[-1]) | {
        name: value for name, value in optional_attributes(nodes[-1], buckets).items() if name in attributes
    }
    assert_no_difference(imported, served | attributes, {*imported, *served, *attributes})
    for node in nodes:
        node.kill()

    remaining = minio_files(minio.drives)
    assert_no_difference(remaining, files, {*remaining, *files})
    assert remaining.keys() == files.keys()
    for damage in damages:
        damage.undo()
    again = history.describe(minio.start())
    assert_no_difference(again, served, {*again, *served})


def test_history_on_one_drive_survives_ten_kills(rng):
    with Minio(1, kms=True, variables=COMPRESSION) as minio, successor(minio) as server:
        check_import(minio, minio, [server], [], rng)


@pytest.mark.parametrize("kinds", ["stale-rotten", "wiped-rotten", "stale-wiped"])
def test_history_on_four_damaged_drives_survives_ten_kills(kinds, rng, tmp_path):
    with Minio(4, kms=True, variables=COMPRESSION) as minio, successor(minio) as server:
        damage = Damage(minio.drives, kinds.split("-"), rng, tmp_path)
        check_import(minio, minio, [server], [damage], rng)


@pytest.mark.root
def test_history_on_a_cluster_with_two_damaged_pools_survives_ten_kills(rng, tmp_path):
    with Lab(2, 4, network=True) as lab, MinioCluster(lab, pools=True, kms=True, variables=COMPRESSION) as minio:
        damages = [
            Damage(node.drives, [kind, "rotten"], rng, tmp_path / kind)
            for node, kind in zip(lab.nodes, ["stale", "wiped"], strict=True)
        ]
        check_import(minio, minio.start(), lab.nodes, damages, rng)
