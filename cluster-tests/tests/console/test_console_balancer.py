"""The console behind nginx: a sub-path, a rewritten Host header, a body limit and round robin."""

import re

import pytest

from harness import MIB, assert_same_tree, body, free_port
from harness.cluster.lab import Lab
from harness.gateway import HOST, with_console
from harness.nginx import run_nginx
from harness.object_browser import Bucket, download, upload

NGINX_CONFIG = """
    client_max_body_size 20m;
    upstream consoles {{ {servers} }}
    server {{
        listen 127.0.0.1:{port};
        location /storage/ {{
            proxy_pass http://consoles/;
            proxy_http_version 1.1;
            # The page must retry by itself.
            proxy_next_upstream off;
        }}
    }}
"""


def run_balancer(home, port, nodes):
    servers = " ".join(f"server 127.0.0.1:{node.console_port} fail_timeout=1h;" for node in nodes)
    return run_nginx(home, NGINX_CONFIG.format(port=port, servers=servers))


@pytest.mark.slow
def test_upload_survives_a_node_failure_behind_a_load_balancer(open_console, tmp_path):
    port, path = free_port(), tmp_path / "large.bin"
    url = f"http://{HOST}:{port}/storage/"
    path.write_bytes(body("balanced", 96 * MIB))
    with Lab(nodes=4, drives=1) as lab:
        for node in lab.nodes:
            with_console(node).variables["SARSEN_BROWSER_REDIRECT_URL"] = url
        bucket = Bucket(lab.start().nodes[0])
        with run_balancer(tmp_path, port, lab.nodes):
            console = open_console(url).sign_in()
            console.click(bucket.name, "link")
            with console.page.expect_response(re.compile("partNumber=")):
                upload(console, path)
            lab.nodes[-1].kill()
            console.expect_text("Uploaded 1 file")
            assert re.search(r'partNumber=\d+ HTTP/1.1" 502', (tmp_path / "access.log").read_text())
            assert_same_tree(bucket.contents(), {path.name: path.read_bytes()}, "bucket")
            assert len(download(console, f"Download {path.name}")) == 96 * MIB

            console.click(f"Share {path.name}")
            console.click("Create link")
            assert console.field("Link").input_value().startswith(f"{url}s/")
            console.submit("Done")
            console.click("Buckets", "link")
            console.expect_text("Needs attention")
            console.expect_text("is offline")
            console.audit("home-degraded")
