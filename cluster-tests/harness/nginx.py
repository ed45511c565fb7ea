"""Runs the system's nginx on loopback."""

import contextlib
import subprocess

from harness import wait_until

CONFIG = """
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
    {directives}
}}
"""


@contextlib.contextmanager
def run_nginx(home, directives):
    """Runs nginx in the directory `home`, with `directives` in its `http` block."""
    (home / "nginx.conf").write_text(CONFIG.format(directives=directives))
    with subprocess.Popen(["/usr/sbin/nginx", "-p", home, "-c", "nginx.conf", "-e", "stderr"]) as process:
        try:
            wait_until("nginx listens", (home / "nginx.pid").exists)
            yield
        finally:
            process.kill()
