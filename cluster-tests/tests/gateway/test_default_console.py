"""The console of a server that has no `--console-address`."""

import random
import re
import socket

import pytest
import requests

from harness import START_SECONDS, Server, wait_until
from harness.cli import client


def standard_server(**options):
    """Returns a server for port 9000 of a loopback address that no other test uses."""
    server = Server(drives=1, **options)
    server.host, server.port = f"127.90.{random.randrange(256)}.{random.randrange(1, 255)}", 9000
    return server


def console_port(server):
    """Returns the port in the banner, after checking that a browser gets there from the S3 port."""
    pattern = re.compile(rf"^Console +(http://{server.host}:(\d+))$", re.MULTILINE)
    wait_until("the banner is printed", lambda: "Try it" in server.log.read_text())
    [(url, port)] = pattern.findall(server.log.read_text())
    with requests.Session() as browser:
        browser.trust_env = False
        page = browser.get(server.endpoint, headers={"Accept": "text/html"}, timeout=60)
    assert (page.status_code, page.url.rstrip("/")) == (200, url)
    return int(port)


def test_console_is_on_port_9001_of_the_s3_host_only():
    with standard_server() as server:
        assert console_port(server) == 9001
        socket.create_server((server.host.replace("127.90.", "127.91."), 9001)).close()


def test_taken_default_port_is_replaced_by_one_that_survives_a_restart():
    server = standard_server()
    with socket.create_server((server.host, 9001)) as other_program, server:
        port = console_port(server)
        assert port != 9001 and "falls back to a free port" in server.log.read_text()
        other_program.close()
        server.clear_log()
        client(server)("admin", "service", "restart", "mycluster1", "--yes")
        assert console_port(server) == port

        server.stop()
        server.flags = ["--console-address", f"{server.host}:9001"]
        with socket.create_server((server.host, 9001)):
            server.spawn()
            assert server.process.wait(START_SECONDS) != 0 and "in use" in server.log.read_text()


def test_next_port_stays_free_with_another_s3_port():
    with Server(drives=1) as server:
        assert console_port(server) not in (9001, server.port + 1)


@pytest.mark.parametrize(("variable", "has_console"), [("MINIO_BROWSER", False), ("MINIO_BROWSER_REDIRECT", True)])
def test_console_and_redirect_can_be_turned_off(variable, has_console):
    with standard_server(variables={variable: "off"}) as server, socket.socket() as probe:
        assert server.raw_request("GET", "/", headers={"Accept": "text/html"})[0] == 403
        assert (probe.connect_ex((server.host, 9001)) == 0) == has_console
