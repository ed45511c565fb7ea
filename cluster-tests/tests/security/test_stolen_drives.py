"""Drives reveal nothing without the cluster secret, and the secret is stored safely."""

import subprocess
import sys

from harness import KIB, MIB, PASSWORD, ROOT, Server, assert_equal, body, layout, wait_until
from harness.encryption import assert_not_on_disk, assert_start_fails
from harness.healing import PUBLIC_METRICS, run_census, wait_healed, wipe_drive
from harness.layout import decommission
from harness.objects import assert_bucket_contents, fill

SHARE = "sarsen.secret"


def census_output(*drives, password=PASSWORD):
    """Returns the output of `scripts/census` when it has only these drives and a root password."""
    command = [sys.executable, ROOT / "scripts/census", "--all", *drives]
    return subprocess.run(command, env={"SARSEN_ROOT_PASSWORD": password}, capture_output=True, text=True).stdout


def write_canaries(s3, bucket, round_):
    """Writes each kind of record, with `telltale` in every client-controlled field."""
    params = {
        "Bucket": bucket,
        "ContentType": "text/telltale",
        "Metadata": {"telltale": "telltale"},
        "Tagging": "telltale=telltale",
    }
    for size in (0, KIB, MIB):
        for key in (f"telltale/{round_}/kept {size}", f"telltale/{round_}/gone {size}"):
            for _ in range(2):
                s3.put_object(Key=key, Body=body(key, size), **params)
        s3.delete_object(Bucket=bucket, Key=key)
    key = f"telltale/{round_}/open"
    upload = s3.create_multipart_upload(Key=key, **params)["UploadId"]
    s3.upload_part(Bucket=bucket, Key=key, UploadId=upload, PartNumber=1, Body=body(key, MIB))


def test_drives_reveal_no_names_or_metadata():
    with Server(variables=PUBLIC_METRICS) as server:
        s3 = server.client()
        s3.create_bucket(Bucket="telltale")
        write_canaries(s3, "telltale", "in runs")
        wait_until(
            "index files are written",
            lambda: all(any((drive / "index/runs").iterdir()) for drive in server.drives),
            120,
        )
        write_canaries(s3, "telltale", "in the log")
        wait_healed(server)
        server.kill()
        assert_not_on_disk(server, b"telltale", roots=server.drives)
        assert_equal(
            census_output(server.drives[0]).splitlines()[0].endswith("the cluster secret is unavailable"),
            True,
            "census cannot recover the secret from one drive",
        )
        assert_equal(
            census_output(*server.drives, password="a-wrong-password").count("the cluster secret is unavailable"),
            4,
            "drives that census cannot decrypt without the root password",
        )
        for key in ("in runs/kept 1024", "in the log/open"):
            assert_equal(
                f"telltale/{key}" in census_output(*server.drives[:2]),
                True,
                f"census lists {key} from half of the drives",
            )


def test_configured_secret_replaces_all_copies_on_the_drives():
    with Server(variables=dict(PUBLIC_METRICS)) as server:
        s3, bucket = server.client(), server.bucket()
        stored = fill(s3, bucket, 10)
        server.stop()
        [file] = server.home.glob(".sarsen/nodes/*/*/cluster-secret")
        secret = file.read_text()
        assert_not_on_disk(server, bytes.fromhex(secret), secret.encode(), roots=server.drives)
        server.remove_records()
        server.variables["SARSEN_CLUSTER_SECRET"] = "5a" * 32
        assert_start_fails(server, "the cluster secret in SARSEN_CLUSTER_SECRET does not decrypt the drives")
        server.variables["SARSEN_CLUSTER_SECRET"] = secret
        wipe_drive(server.drives[0])
        wait_healed(server.start())
        assert_bucket_contents(s3, bucket, stored, "with the secret in SARSEN_CLUSTER_SECRET")
        server.stop()
        run_census(server)
        assert_equal([*server.home.rglob("cluster-secret*"), *server.home.rglob(f"{SHARE}*")], [], "stored copies")
        del server.variables["SARSEN_CLUSTER_SECRET"]
        assert_start_fails(server, "the drives hold no copy of it: set SARSEN_CLUSTER_SECRET")


def test_damaged_or_foreign_shares_are_rewritten():
    with Server() as server, Server(drives=2) as other:
        s3, bucket = server.client(), server.bucket()
        stored = fill(s3, bucket, 5)
        server.stop()
        server.remove_records()
        share_files = [drive / SHARE for drive in server.drives]
        original = [file.read_bytes() for file in share_files]
        share_files[0].write_bytes((other.drives[0] / SHARE).read_bytes())
        share_files[1].write_bytes(original[1][:30] + bytes([original[1][30] ^ 1]) + original[1][31:])
        share_files[2].unlink()
        assert_start_fails(server, "too few shares on the drives are readable")
        share_files[2].write_bytes(original[2])
        server.start()
        assert_bucket_contents(s3, bucket, stored, "with two intact shares")
        assert_equal([file.read_bytes() for file in share_files], original, "rewritten share files")


def test_secret_shares_move_to_the_remaining_group_after_a_decommission():
    with Server(groups=(8,), variables={"SARSEN_ERASURE_SET_DRIVE_COUNT": "2"}) as server:
        s3, bucket = server.client(), server.bucket()
        stored = fill(s3, bucket, 20)
        server.stop()
        server.add_group(3)
        layout.wait_until_filled(server.start(), 11)
        stolen = [*server.drives[:3], server.drives[8]]
        assert_equal(
            census_output(*stolen).count("the cluster secret is unavailable"),
            4,
            "drives that census cannot decrypt when given fewer than half of them",
        )
        decommission(server, "start", 0)
        layout.wait_until_decommissioned(server, 0)
        server.stop()
        del server.drive_args[0]
        assert_equal(
            [(drive / SHARE).exists() for drive in server.drives], [False] * 8 + [True] * 3, "drives that store a share"
        )
        wipe_drive(server.drives[-1])
        next(server.home.glob(".sarsen/nodes/*/*/cluster-secret")).unlink()
        server.start()
        assert_bucket_contents(s3, bucket, stored, "without the larger group and with one drive replaced")
