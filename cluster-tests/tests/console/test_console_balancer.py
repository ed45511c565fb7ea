"""The console behind nginx: a sub-path, a rewritten Host header, a body limit and round robin."""

import contextlib
import re
import subprocess

import pytest

from harness import MIB, assert_same_tree, body, free_port, wait_until
from harness.cluster.lab import Lab
from harness.gateway import HOST, with_console
from harness.object_browser import Bucket, download, upload

NGINX_CONFIG = """
daemon off;
master_process off;
pid nginx.pid;
events {{}}
http {{
    access_log access.log;
    client_body_temp_path body;
    proxy_temp_path proxy;
    fastcgi_temp_path unused;
    scgi_temp_path unused;
    uwsgi_temp_path unused;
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
}}
"""


@contextlib.contextmanager
def run_nginx(home, port, nodes):
    servers = " ".join(f"server 127.0.0.1:{node.console_port} fail_timeout=1h;" for node in nodes)
    (home / "nginx.conf").write_text(NGINX_CONFIG.format(port=port, servers=servers))
    with subprocess.Popen(["/usr/sbin/nginx", "-p", home, "-c", "nginx.conf", "-e", "stderr"]) as process:
        try:
            wait_until("nginx listens", (home / "nginx.pid").exists)
            yield
        finally:
            process.kill()


@pytest.mark.slow
def test_upload_survives_a_node_failure_behind_a_load_balancer(open_console, tmp_path):
    port, path = free_port(), tmp_path / "large.bin"
    url = f"http://{HOST}:{port}/storage/"
    path.write_bytes(body("balanced", 96 * MIB))
    with Lab(nodes=4, drives=1) as lab:
        for node in lab.nodes:
            with_console(node).variables["SARSEN_BROWSER_REDIRECT_URL"] = url
        bucket = Bucket(lab.start().nodes[0])
        with run_nginx(tmp_path, port, lab.nodes):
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
            console.expect_text("Degraded")
            console.audit("home-degraded")
