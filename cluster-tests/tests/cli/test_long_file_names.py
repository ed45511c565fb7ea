"""Local file names at the file system's limit of 255 bytes."""

import os

import pytest

from harness.cli import ALIAS, client_and_bucket


@pytest.mark.parametrize("name", ["n" * 255, "報" * 84 + ".md"], ids=["ascii", "japanese"])
def test_commands_write_files_with_the_longest_name(server, tmp_path, name):
    mc, bucket, remote = client_and_bucket(server)
    server.client().put_object(Bucket=bucket, Key=name, Body=b"data")
    commands = {
        "mirror": lambda path: mc("mirror", remote, path.parent),
        "cp": lambda path: mc("cp", f"{remote}/{name}", path),
        "cp --no-clobber": lambda path: mc("cp", "--no-clobber", f"{remote}/{name}", path),
        "get": lambda path: mc("get", f"{remote}/{name}", path),
        "od": lambda path: mc("od", f"if={remote}/{name}", f"of={path}"),
        "pipe": lambda path: mc("pipe", path, stdin=b"data"),
        "export": lambda path: mc("admin", "cluster", "iam", "export", ALIAS, "--output", path),
        "mv": lambda path: mc("mv", f"{remote}/{name}", path),
    }
    for command, write in commands.items():
        (directory := tmp_path / command).mkdir()
        write(directory / name)
        assert os.listdir(directory) == [name], command
        assert (directory / name).read_bytes().startswith(b"PK" if command == "export" else b"data"), command


def test_longer_name_is_rejected_with_the_limit(server, tmp_path):
    mc, bucket, remote = client_and_bucket(server)
    server.client().put_object(Bucket=bucket, Key="n" * 256, Body=b"data")
    mc.assert_fails("255 bytes", "mirror", remote, tmp_path)
    assert os.listdir(tmp_path) == []
