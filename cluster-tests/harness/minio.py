"""A real MinIO server on temporary drives. MinIO is only run as a binary."""

import base64
import os
import shutil
import ssl
import subprocess
from http.client import HTTPSConnection

import pytest

from harness import PASSWORD, START_SECONDS, USER, Server, wait_until
from harness.certificates import create_ca
from harness.tls import send_request

KMS_KEY_NAME = "minio-key"


def find_program(name):
    """Returns the path of `minio` or `mc`, from $MINIO or $MC or else from PATH, or None."""
    return shutil.which(os.environ.get(name.upper(), name))


# The markers of tests that need MinIO. CI and `scripts/soak` install it.
NEEDS_MINIO = [pytest.mark.slow, pytest.mark.skipif(not find_program("minio"), reason="needs minio in PATH")]


class Minio(Server):
    """A MinIO process with the interface and the root credentials of `Server`.

    `kms` configures the static master key `KMS_KEY_NAME`, for SSE-S3 and SSE-KMS. With `tls`, the
    server has a certificate for 127.0.0.1, which `ca_file` verifies.
    """

    # Enters the namespaces of a cluster node.
    command_prefix = ()

    def __init__(self, drives=1, *, program=None, kms=False, tls=False, **options):
        super().__init__(drives, **options)
        self.program = program or find_program("minio")
        assert self.program, "minio is not in PATH; conda-forge packages it as minio-server"
        if kms:
            key = base64.b64encode(os.urandom(32)).decode()
            self.variables = {"MINIO_KMS_SECRET_KEY": f"{KMS_KEY_NAME}:{key}", **self.variables}
        # MinIO trusts the certificates in the subdirectory `CAs`.
        self.certs_dir = self.home / "certs"
        (self.certs_dir / "CAs").mkdir(parents=True)
        self.ca_file = create_ca(self.home / "ca") if tls else None
        if tls:
            shutil.copy(self.home / "ca/own.crt", self.certs_dir / "public.crt")
            shutil.copy(self.home / "ca/own.key", self.certs_dir / "private.key")

    @property
    def endpoint(self):
        return f"{'https' if self.ca_file else 'http'}://{self.address}"

    def spawn(self):
        # MINIO_CI_CD allows drives on the root file system.
        variables = {
            "PATH": os.environ["PATH"],
            "HOME": str(self.home),
            "MINIO_ROOT_USER": USER,
            "MINIO_ROOT_PASSWORD": PASSWORD,
            "MINIO_UPDATE": "off",
            "MINIO_BROWSER": "off",
            "MINIO_CI_CD": "on",
            **self.variables,
        }
        options = ["--address", self.address, "--certs-dir", self.certs_dir, *self.flags]
        with open(self.log, "ab") as log:
            command = [*self.command_prefix, self.program, "server", *options, *self.drive_args]
            self.process = subprocess.Popen(command, stdout=log, stderr=log, env=variables)

    def start(self):
        self.spawn()
        wait_until("MinIO is ready", self.serves_admin_api, START_SECONDS)
        return self

    def serves_admin_api(self):
        assert self.process.poll() is None, f"MinIO exited: {self.log.read_text()[-2000:]}"
        return self.is_ready() and self.signed_request("GET", "/minio/admin/v3/list-users")[0] == 200

    def check_log(self):
        """MinIO's log is not under test."""

    def client(self, *args, **options):
        return super().client(*args, verify=self.ca_file and str(self.ca_file), **options)

    def raw_request(self, method, target, payload=None, headers=None):
        if not self.ca_file:
            return super().raw_request(method, target, payload, headers)
        context = ssl.create_default_context(cafile=self.ca_file)
        connection = HTTPSConnection("127.0.0.1", self.port, timeout=30, context=context)
        try:
            return send_request(connection, method, target, payload, headers or {})
        finally:
            connection.close()
