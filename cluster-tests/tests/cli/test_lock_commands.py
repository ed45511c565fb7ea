"""`retention`, `legalhold` and the object lock flags of other commands."""

import shutil

import pytest

from harness import assert_error
from harness.cli import ALIAS, client


def manage_locks(server, mc, bucket):
    """Runs the commands that MinIO's `mc` and this client have in common."""
    s3, remote, file = server.client(), f"{ALIAS}/{bucket}", mc.home / "file"
    file.write_text("kept")

    def lock(key):
        head = s3.head_object(Bucket=bucket, Key=key)
        return head.get("ObjectLockMode"), head.get("ObjectLockLegalHoldStatus")

    def fails(*args):
        return mc.run(*args)[0] == 1

    mc("mb", "--with-lock", remote)
    assert "'GOVERNANCE' is configured for 30DAYS" in mc("retention", "set", "--default", "governance", "30d", remote)
    default = {"op": "info", "enabled": "Enabled", "mode": "GOVERNANCE", "validity": "30DAYS", "status": "success"}
    assert mc.records("retention", "info", "--default", remote) == [default]
    assert "30DAYS" in mc("stat", remote)
    for _ in range(2):
        mc("cp", file, f"{remote}/dir/default")
    mc("retention", "clear", "--default", remote)
    mc("cp", file, f"{remote}/dir/plain")
    flags = ["--retention-mode", "compliance", "--retention-duration", "1d", "--legal-hold", "on"]
    mc("cp", *flags, file, f"{remote}/flags")
    assert [lock(key) for key in ("dir/default", "dir/plain")] == [("GOVERNANCE", None), (None, None)]
    assert lock("flags") == ("COMPLIANCE", "ON")
    assert mc.records("stat", f"{remote}/flags")[0]["metadata"]["X-Amz-Object-Lock-Mode"] == "COMPLIANCE"
    listed = mc.records("retention", "info", "--recursive", "--versions", f"{remote}/dir")
    assert [record["mode"] for record in listed] == ["GOVERNANCE", "GOVERNANCE", ""]

    assert fails("retention", "set", "governance", "1d", f"{remote}/dir/default")
    mc("retention", "set", "--bypass", "governance", "1d", f"{remote}/dir/default")
    mc("retention", "clear", f"{remote}/dir/default")
    assert lock("dir/default") == (None, None)
    assert fails("retention", "clear", f"{remote}/flags")
    mc("retention", "set", "--recursive", "--versions", "governance", "1y", f"{remote}/dir")

    assert "Not set" in mc("legalhold", "info", f"{remote}/dir/plain")
    mc("legalhold", "set", "--recursive", f"{remote}/dir")
    assert mc.records("legalhold", "info", f"{remote}/dir/plain")[0]["legalhold"] == "ON"
    mc("legalhold", "clear", "--recursive", "--versions", f"{remote}/dir")
    assert lock("dir/plain") == ("GOVERNANCE", "OFF")

    version = s3.head_object(Bucket=bucket, Key="dir/plain")["VersionId"]
    assert fails("rm", "--version-id", version, f"{remote}/dir/plain")
    mc("rm", "--bypass", "--version-id", version, f"{remote}/dir/plain")
    mc("rm", "--bypass", "--recursive", "--versions", "--force", f"{remote}/dir")
    assert fails("rb", "--force", remote)
    assert [entry["Key"] for entry in s3.list_object_versions(Bucket=bucket)["Versions"]] == ["flags"]


def test_commands_manage_locks(server):
    manage_locks(server, client(server), f"{server.bucket()}-locked")


@pytest.mark.slow
def test_minios_mc_manages_locks(server):
    mc = client(server)
    mc.program.unlink()
    mc.program.symlink_to(shutil.which("mc"))
    manage_locks(server, mc, f"{server.bucket()}-locked")


def test_ambiguous_targets_change_nothing(server):
    mc, bucket = client(server), server.bucket()
    remote = f"{ALIAS}/{bucket}"
    mc("version", "enable", remote)
    mc.assert_fails("--recursive", "retention", "set", "compliance", "1d", remote)
    mc.assert_fails("applies to a bucket", "retention", "set", "--default", "compliance", "1d", f"{remote}/k")
    mc.assert_fails("ObjectLockConfigurationNotFoundError", "retention", "clear", "--default", remote)
    mc.assert_fails("cannot be locked", "cp", "--legal-hold", "on", f"{remote}/k", mc.home)
    assert_error("ObjectLockConfigurationNotFoundError", server.client().get_object_lock_configuration, Bucket=bucket)
