"""Lost and undecidable versions are reported by name, block nothing else, and can be reverted or deleted."""

import time

import pytest
from botocore.exceptions import BotoCoreError, ClientError

from harness import Server, layout, wait_until
from harness.advisor import wait_for_findings
from harness.cli import ALIAS, client
from harness.healing import HEAL_SECONDS, PUBLIC_METRICS, wait_healed, wipe_drive

KEY = "dir/a b"


def interrupt_overwrite(server):
    """Crashes when a 7+1 overwrite of a 4+4 object has reached the first six drives. Returns the bucket."""
    trigger = server.home / "failpoint"
    server.stop()
    server.variables = {**PUBLIC_METRICS, "DRIVE_FAILPOINT": str(trigger)}
    server.start()
    s3, bucket = server.client(), server.bucket()
    target = {"Bucket": bucket, "Key": KEY, "ServerSideEncryption": "AES256"}
    wait_healed(server)
    s3.put_object(**target, Body=b"old")
    s3.put_object(Bucket=bucket, Key="other", Body=b"other")
    # The failpoint counts all batches, so background writes must have ended.
    time.sleep(3)
    trigger.write_text("commit.before-write:1:6")
    with pytest.raises(BotoCoreError):
        s3.put_object(**target, Body=b"newer", StorageClass="REDUCED_REDUNDANCY")
    server.kill()
    trigger.unlink()
    return bucket


def wait_for_damage(server, bucket, state):
    s3, mc = server.client(), client(server)
    with pytest.raises(ClientError, match="ServiceUnavailable|InternalError"):
        s3.get_object(Bucket=bucket, Key=KEY)
    assert [entry["Key"] for entry in s3.list_objects_v2(Bucket=bucket)["Contents"]] == [KEY, "other"]
    assert server.signed_request("GET", f"/{bucket}", query="list-type=2&metadata=true")[0] == 200
    wait_until(
        f"one {state} version",
        lambda: (server.metric("sarsen_drives_rebuilding"), server.metric(f"sarsen_versions_{state}")) == (0, 1),
        HEAL_SECONDS,
    )
    wait_for_findings(server, "objects-lost")
    code, output, _ = mc.run("admin", "heal", "-r", ALIAS)
    assert code != 0
    assert f"{bucket}/{KEY}: a version is {state}" in output.decode()
    [entry] = mc.records("admin", "damage", "list", ALIAS)
    assert (entry["bucket"], entry["key"], entry["state"], entry["previous"]["size"]) == (bucket, KEY, state, 3)
    assert mc("admin", "damage", "list", f"{ALIAS}/{bucket}/other") == ""
    assert f"{bucket}/{KEY}" in server.log.read_text()
    mc("admin", "kms", "key", "rotate", ALIAS)
    mc.assert_fails(f"{bucket}/{KEY}", "admin", "kms", "rewrap", ALIAS)


def revert(server, bucket):
    client(server)("admin", "damage", "revert", f"{ALIAS}/{bucket}/{KEY}")
    assert server.client().get_object(Bucket=bucket, Key=KEY)["Body"].read() == b"old"
    wait_healed(server)
    assert server.metric("sarsen_versions_lost") == 0


def test_interrupted_overwrite_is_reported_and_reverted():
    with Server(drives=8) as server:
        bucket = interrupt_overwrite(server)
        for drive in server.drives[6:]:
            drive.rename(drive.with_suffix(".offline"))
        server.start()
        wait_for_damage(server, bucket, "undecidable")
        mc = client(server)
        mc.assert_fails("--force", "admin", "damage", "revert", f"{ALIAS}/{bucket}/{KEY}")
        mc.assert_fails("No lost or undecidable", "admin", "damage", "delete", f"{ALIAS}/{bucket}/other")
        server.stop()
        for drive in server.drives[6:]:
            drive.mkdir()
        server.start()
        wait_for_damage(server, bucket, "lost")
        revert(server, bucket)


@pytest.mark.slow
@pytest.mark.parametrize("width", [8, 9])
def test_lost_version_moves_to_other_drives(width):
    with Server(groups=[8]) as server:
        bucket = interrupt_overwrite(server)
        for drive in server.drives[6:]:
            wipe_drive(drive)
        server.start()
        wait_for_damage(server, bucket, "lost")
        layout.run(server, "add", *server.add_group(width))
        layout.wait_until_online(server)
        layout.apply(server, "--width", width, *(f"--drain={drive}" for drive in server.drives[:8]))
        layout.wait_for_reason(server, "arguments")
        wait_for_damage(server, bucket, "lost")
        revert(server, bucket)
