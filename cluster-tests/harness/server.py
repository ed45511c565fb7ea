"""A single-node server process on temporary drives."""

import copy
import http.client
import os
import pathlib
import shutil
import signal
import subprocess
import tempfile
import time
import urllib.parse

import boto3
from botocore.config import Config

from harness.assertions import assert_equal
from harness.headers import response_headers
from harness.logs import PANIC, LogFile, ServerLog, read_file
from harness.ports import free_port
from harness.settings import (
    BINARY,
    CLOCK_ENV,
    HISTORY_OFF,
    LOG_ENV,
    PASSWORD,
    REGION,
    SECRET,
    SECRET_NAME,
    START_SECONDS,
    TOOLS,
    USER,
)
from harness.signing import sign


class Server:
    """A server process with drives in a temporary directory. `groups` gives the drive count of each pattern."""

    host = "127.0.0.1"
    # Whether the audit history and the usage history are on, as by default. conftest.py sets this for each test.
    keeps_history = False

    def __init__(self, drives=4, flags=(), variables=None, groups=(), files=None):
        drives = 0 if groups else drives
        self.flags, self.variables = flags, variables or {}
        # The open file limit.
        self.limits = ["prlimit", f"--nofile={files}"] if files else []
        self.home = pathlib.Path(tempfile.mkdtemp(prefix="sarsen-clients-"))
        self.drives = [self.home / f"drive{number}" for number in range(1, drives + 1)]
        self.drive_args = list(self.drives)
        for drive in self.drives:
            drive.mkdir()
        for count in groups:
            self.add_group(count)
        self.port = free_port()
        self.log = LogFile(self.home / "server.log")
        self.cleared_log = ""
        self.full_log = ServerLog(f"server-{self.port}", lambda: self.cleared_log + read_file(self.log))
        self.process = None
        self.buckets = 0

    def __enter__(self):
        try:
            return self.start()
        except BaseException:
            self.kill()
            self.remove_home()
            raise

    def __exit__(self, kind, error, trace):
        self.kill()
        try:
            if kind:
                print(f"--- end of {self.log}\n{read_file(self.log)[-3000:]}---", flush=True)
            else:
                self.check_log()
        finally:
            self.remove_home()

    def remove_home(self):
        self.full_log.close()
        shutil.rmtree(self.home, ignore_errors=True)

    def clear_log(self):
        """Empties the log file. Its text is still checked, and saved if the test fails."""
        self.cleared_log += read_file(self.log)
        self.log.write_text("")

    def check_log(self):
        """Fails if the log contains a panic or a secret."""
        log = self.full_log.read()
        if panic := PANIC.search(log):
            raise AssertionError(f"the server {panic[0]}")
        configured = [value for name, value in self.variables.items() if SECRET_NAME.search(name) and len(value) >= 8]
        leaked = [secret for secret in (PASSWORD, SECRET, *configured) if secret in log]
        if leaked:
            raise AssertionError(
                f"secrets in the log: {next(line for line in log.splitlines() if leaked[0] in line)[:500]}"
            )

    def add_group(self, count):
        """Appends a drive pattern for the next start, and returns its drives."""
        group = self.home / f"group{len(self.drive_args) + 1}"
        drives = [group / f"drive{number}" for number in range(1, count + 1)]
        for drive in drives:
            drive.mkdir(parents=True)
        self.drives += drives
        self.drive_args.append(f"{group}/drive{{1...{count}}}")
        return drives

    @property
    def address(self):
        return f"{self.host}:{self.port}"

    @property
    def endpoint(self):
        return f"http://{self.address}"

    def spawn(self):
        """Starts the process without waiting for readiness."""
        inherited = {
            name: value for name, value in os.environ.items() if not name.startswith(("SARSEN_", "MINIO_", "AWS_"))
        }
        # SARSEN_DEV allows drives on tmpfs, which the temporary directory may be.
        environment = {
            **inherited,
            "HOME": str(self.home),
            "SARSEN_DEV": "on",
            **LOG_ENV,
            **({} if self.keeps_history else HISTORY_OFF),
            "SARSEN_ROOT_USER": USER,
            "SARSEN_ROOT_PASSWORD": PASSWORD,
            **self.variables,
        }
        command = [*self.limits, BINARY, "server", "--address", self.address, *self.flags, *self.drive_args]
        with open(self.log, "ab") as log:
            self.process = self.log.process = subprocess.Popen(command, stdout=log, stderr=log, env=environment)

    def start(self):
        self.spawn()
        deadline = time.monotonic() + START_SECONDS
        while not self.is_ready():
            if self.process.poll() is not None:
                raise AssertionError(f"the server exited: {self.log.read_text()[-2000:]}")
            if time.monotonic() > deadline:
                raise AssertionError(f"not ready in {START_SECONDS} s: {self.log.read_text()[-2000:]}")
            time.sleep(0.02)
        return self

    def is_ready(self):
        try:
            return self.raw_request("GET", "/minio/health/ready?root=true")[0] == 200
        except OSError:
            return False

    def secret_variables(self):
        """Returns the variables with which `scripts/census` finds the cluster secret."""
        return {"HOME": str(self.home), "SARSEN_ROOT_PASSWORD": PASSWORD, **self.variables}

    def remove_records(self):
        """Removes what the server has recorded off its drives, as if they had moved to a new machine."""
        shutil.rmtree(self.home / ".sarsen/nodes", ignore_errors=True)

    def passes_check(self):
        """Runs `server --check` with the arguments of the next start."""
        checker = copy.copy(self)
        checker.flags, checker.log = [*self.flags, "--check"], LogFile(self.home / "check.log")
        checker.spawn()
        return checker.process.wait(START_SECONDS) == 0

    def kill(self):
        if self.process and self.process.poll() is None:
            self.log.flush()
            self.process.kill()
            self.process.wait()

    def stop(self):
        self.process.send_signal(signal.SIGTERM)
        assert_equal(self.process.wait(30), 0, "exit code after SIGTERM")

    def metric(self, name):
        """Returns a cluster metric. Requires public metrics."""
        return self.sample("cluster", name + "{")

    def drive_metric(self, name, drive):
        """Returns a metric of one drive. Requires public metrics."""
        return self.sample("node", f'{name}{{drive="{drive}",')

    def sample(self, page, start, headers=None):
        page = self.raw_request("GET", f"/minio/v2/metrics/{page}", headers=headers)[2].decode()
        values = [line.rpartition(" ")[2] for line in page.splitlines() if line.startswith(start)]
        assert_equal(len(values), 1, f"samples of {start}")
        return float(values[0])

    def client(self, secret=PASSWORD, user=USER, token=None, verify=None, **options):
        options = {
            "retries": {"max_attempts": 1},
            "s3": {"addressing_style": "path"},
            "max_pool_connections": 64,
            "connect_timeout": 5,
            "read_timeout": 60,
            **options,
        }
        return boto3.client(
            "s3",
            endpoint_url=self.endpoint,
            region_name=REGION,
            aws_access_key_id=user,
            aws_secret_access_key=secret,
            aws_session_token=token,
            verify=verify,
            config=Config(**options),
        )

    def bucket(self, client=None, **options):
        """Creates a bucket and returns its name. `options` are passed to CreateBucket."""
        self.buckets += 1
        name = f"bucket-{self.buckets}"
        (client or self.client()).create_bucket(Bucket=name, **options)
        return name

    def raw_request(self, method, target, payload=None, headers=None):
        """Sends a request without signing it. Returns the status, headers and body."""
        connection = http.client.HTTPConnection(self.host, self.port, timeout=30)
        try:
            connection.request(method, target, payload, headers or {})
            response = connection.getresponse()
            return response.status, response_headers(response), response.read()
        finally:
            connection.close()

    def signed_request(self, method, path, payload=b"", headers=None, query="", token=None, **kwargs):
        """Sends a signed request. Extra keyword arguments are passed to `sign`."""
        headers = {**(headers or {}), **({"x-amz-security-token": token} if token else {})}
        signed = sign(method, self.address, path, query, headers, payload, **kwargs)
        target = urllib.parse.quote(path) + (f"?{query}" if query else "")
        return self.raw_request(method, target, payload, signed)

    def tool(self, *command, **environment):
        """Runs awscli, s5cmd or rclone against this server; returns what it printed."""
        (self.home / "rclone.conf").touch()
        config = self.home / "aws.config"
        config.write_text("[default]\ns3 =\n  addressing_style = path\n")
        variables = {
            "PATH": os.environ["PATH"],
            "HOME": str(self.home),
            "LANG": "C.UTF-8",
            **CLOCK_ENV,
            "AWS_ACCESS_KEY_ID": USER,
            "AWS_SECRET_ACCESS_KEY": PASSWORD,
            "AWS_DEFAULT_REGION": REGION,
            "AWS_REGION": REGION,
            "AWS_CONFIG_FILE": str(config),
            "AWS_EC2_METADATA_DISABLED": "true",
            "AWS_ENDPOINT_URL": self.endpoint,
            "S3_ENDPOINT_URL": self.endpoint,
            "RCLONE_CONFIG": str(self.home / "rclone.conf"),
            "RCLONE_CONFIG_S_TYPE": "s3",
            "RCLONE_CONFIG_S_PROVIDER": "Other",
            "RCLONE_CONFIG_S_ACCESS_KEY_ID": USER,
            "RCLONE_CONFIG_S_SECRET_ACCESS_KEY": PASSWORD,
            "RCLONE_CONFIG_S_REGION": REGION,
            "RCLONE_CONFIG_S_ENDPOINT": self.endpoint,
            "RCLONE_CONFIG_S_FORCE_PATH_STYLE": "true",
            **environment,
        }
        name, *arguments = map(str, command)
        result = subprocess.run(
            [TOOLS / name, *arguments],
            env=variables,
            timeout=600,
            stdout=subprocess.PIPE,
            stderr=subprocess.STDOUT,
            text=True,
        )
        if result.returncode:
            raise AssertionError(f"{' '.join(map(str, command))}: exit {result.returncode}\n{result.stdout[-2000:]}")
        return result.stdout
