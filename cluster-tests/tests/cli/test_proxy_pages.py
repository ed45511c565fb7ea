"""A proxy's page with status 200 never counts as a completed operation."""

import pytest

from harness import PASSWORD, USER
from harness.cli import client_and_bucket
from harness.proxy import FaultyProxy


@pytest.mark.parametrize(
    ("methods", "command"),
    [
        ("PUT", "mv up/file {}/new"),
        ("PUT", "pipe {}/new"),
        ("PUT", "mirror --remove up {}"),
        ("GET", "mv {}/k down"),
        ("GET HEAD", "cp {}/k up/file"),
        ("DELETE", "rm {}/k"),
    ],
)
def test_command_fails_and_keeps_its_source(server, methods, command):
    mc, bucket, remote = client_and_bucket(server)
    mc("pipe", f"{remote}/k", stdin=b"object")
    mc("pipe", "./up/file", stdin=b"file")
    with FaultyProxy(server) as proxy:
        proxy.choose_fault = lambda method: 200 if method in methods else None
        mc.variables["MC_HOST_proxy"] = f"http://{USER}:{PASSWORD}@127.0.0.1:{proxy.server_port}"
        mc.assert_fails("invalid response", *command.format(f"proxy/{bucket}").split())
    assert (mc("cat", f"{remote}/k"), mc("cat", "up/file")) == ("object", "file")
