"""A server whose master key is in an external key server."""

import time
from concurrent.futures import ThreadPoolExecutor

from botocore.exceptions import ClientError

from harness import NO_RETRIES, Server, assert_equal, body, wait_until
from harness.certificates import create_ca
from harness.cli import client

UNAVAILABLE, MISSING, WRONG = "ServiceUnavailable", "KMS.NotFoundException", "KMS.InvalidCiphertextException"


class Node(Server):
    """A server that caches keys for one second and tracks its encrypted objects. `use` starts it."""

    def __enter__(self):
        self.tls, self.s3, self.mc, self.written = self.home / "tls", self.client(**NO_RETRIES), None, []
        create_ca(self.tls)
        self.log.touch()
        return self

    def settings(self, prefix, endpoint, **kwargs):
        params = {"ENDPOINT": endpoint, "KEY_NAME": "main", "CAPATH": self.tls / "ca.crt", **kwargs}
        return {f"{prefix}_{name}": str(value) for name, value in params.items()}

    def file(self, name, text):
        (self.home / name).write_text(text)
        return str(self.home / name)

    def use(self, variables, **kwargs):
        self.kill()
        self.variables = {"SARSEN_KMS_CACHE_EXPIRY": "1s", "SARSEN_KMS_AUTO_ENCRYPTION": "off", **variables, **kwargs}
        self.start()
        if not self.mc:
            self.mc, self.name = client(self), self.bucket(self.s3)

    def key(self, verb, *name):
        return self.mc("admin", "kms", "key", verb, "mycluster1", *name)

    def assert_key_command_fails(self, message, verb, *name):
        self.mc.assert_fails(message, "admin", "kms", "key", verb, "mycluster1", *name)

    def put(self, master=None):
        """Writes a new object. Returns the error code, or None."""
        key = f"object-{time.monotonic_ns()}"
        options = (
            {"ServerSideEncryption": "aws:kms", "SSEKMSKeyId": master} if master else {"ServerSideEncryption": "AES256"}
        )
        try:
            self.s3.put_object(Bucket=self.name, Key=key, Body=body(key, 1000), **options)
        except ClientError as error:
            return error.response["Error"]["Code"]
        self.written.append(key)

    def get(self):
        """Reads all objects. Returns the first error code, or None."""
        try:
            for key in self.written:
                assert_equal(self.s3.get_object(Bucket=self.name, Key=key)["Body"].read(), body(key, 1000), key)
        except ClientError as error:
            return error.response["Error"]["Code"]

    def wait_working(self):
        wait_until("objects are written and read", lambda: not self.put() and not self.get(), 40)

    def wait_failing(self, code, reason):
        """Waits until encrypted requests fail with `code`, and checks that unencrypted ones succeed."""
        with ThreadPoolExecutor() as pool:
            calls = [self.get, self.put, lambda: self.assert_key_command_fails(reason, "status")]
            wait_until(
                f"{code}: {reason}", lambda: list(pool.map(lambda call: call(), calls)) == [code, code, None], 40
            )
        self.s3.put_object(Bucket=self.name, Key="plain", Body=b"plain")
        assert_equal(
            self.s3.get_object(Bucket=self.name, Key="plain")["Body"].read(),
            b"plain",
            "content of an unencrypted object",
        )

    def race(self, verb, name):
        """Runs a command four times at once, and writes after each; returns how many succeeded."""

        def run(_):
            code = self.mc.run("admin", "kms", "key", verb, "mycluster1", name)[0]
            self.put(name)
            return code == 0

        with ThreadPoolExecutor(4) as pool:
            return sum(pool.map(run, range(4)))

    def create_keys(self, is_new=True):
        """Creates `main` and `other`. A new deployment must have created `main` at startup."""
        if not is_new:
            assert_equal(self.key("list"), "", "master keys before any is created")
            assert_equal(self.put(), MISSING, "error code of PUT before the master key is created")
            self.key("create", "main")
        assert_equal(self.key("list"), "main", "master keys after the first is created")
        self.wait_working()
        self.assert_key_command_fails("KMS.AlreadyExistsException", "create", "main")
        self.assert_key_command_fails("name", "create", "../main")
        assert self.race("create", "other")
        for name in ("absent", "x/../main", "main?x=1", "m%61in", "MAIN"):
            assert_equal(self.put(name), MISSING, name)
        assert_equal(self.key("list").split(), ["main", "other"], "master key names")

    def rotate_keys(self):
        """Rotates concurrently. Only a restart shows whether all versions are still readable."""
        self.assert_key_command_fails(MISSING, "rotate", "absent")
        rotations = self.race("rotate", "main")
        assert rotations
        return rotations

    def assert_unusable(self, name, expected, *secrets):
        """Checks that the key causes a permanent error, which names the format and none of `secrets`."""
        assert_equal(self.put(name), "KMS.InvalidKeyUsageException", f"error code of PUT with the key {name}")
        code, output, error = self.mc.run("admin", "kms", "key", "status", "mycluster1", name)
        assert code and expected in error, error
        assert not any(secret in output.decode() + error for secret in secrets)
        self.assert_not_logged(*secrets)

    def assert_not_logged(self, *secrets):
        assert_equal([secret for secret in secrets if secret in self.log.read_text()], [], "secrets in the log")
