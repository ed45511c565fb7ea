"""Helpers for root credential rotation."""

import json
import threading

from minio.crypto import encrypt

from harness import PASSWORD, SECRET, USER, assert_equal
from harness.iam import admin, new_service_account, new_user
from harness.sts import assume

ROOT = (USER, PASSWORD)


def rotate(server, old, new, signed_by=None):
    """Rotates the root credential from `old` to `new`. Returns the status and error code."""
    name, secret = signed_by or old
    payload = encrypt(json.dumps({"accessKey": new[0], "secretKey": new[1]}).encode(), secret)
    status, _, text = server.signed_request("PUT", "/minio/admin/v3/rotate-root", payload, user=name, secret=secret)
    return status, json.loads(text)["Code"] if text else ""


def is_valid_root(server, root):
    """Returns whether the credential is accepted. Any failure must be an authentication error."""
    client = server.client(user=root[0], secret=root[1])
    try:
        client.list_buckets()
        return True
    except client.exceptions.ClientError as error:
        assert_equal(
            error.response["Error"]["Code"] in ("InvalidAccessKeyId", "SignatureDoesNotMatch"),
            True,
            f"authentication error code in {error}",
        )
        return False


class BackgroundClients:
    """Continuous requests by a user, a root service account and an STS session, which root rotation must not affect."""

    def __init__(self, server, root=ROOT):
        name, _ = new_user(server, "readwrite")
        key, secret = new_service_account(admin(server, *root))
        self.credentials = [
            {"user": name, "secret": SECRET},
            {"user": key, "secret": secret},
            assume(server, name, SECRET),
        ]
        self.failed, self.served, self.stopped = [], 0, threading.Event()
        self.threads = []

    def run_clients(self, clients):
        while not self.stopped.is_set():
            for client in clients:
                try:
                    client.list_buckets()
                    self.served += 1
                except Exception as error:
                    self.failed.append(error)

    def __enter__(self):
        return self

    def start_on(self, server):
        clients = [server.client(**identity, retries={"max_attempts": 0}) for identity in self.credentials]
        self.threads.append(threading.Thread(target=self.run_clients, args=[clients]))
        self.threads[-1].start()
        return self

    def __exit__(self, *error):
        self.stopped.set()
        for thread in self.threads:
            thread.join()
        if not error[0]:
            assert_equal((self.failed[:3], self.served > 0), ([], True), "(failures, any success) of non-root requests")
