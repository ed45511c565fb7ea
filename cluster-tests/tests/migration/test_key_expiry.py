"""`scripts/soak import` repeats this for each release of MinIO, since the older ones export no expiry."""

import datetime
import json

from harness import SECRET, Server
from harness.migration import UNTIL, Migration
from harness.minio import NEEDS_MINIO, Minio

pytestmark = NEEDS_MINIO


def test_access_keys_keep_their_expiry():
    with Minio() as old, Server(1) as new:
        mc = Migration(old, new)
        mc("admin", "user", "add", "old", "alice", SECRET)
        add = ("admin", "user", "svcacct", "add", "old", "alice", "--secret-key", SECRET, "--access-key")
        mc(*add, "expiring", "--expiry", f"{UNTIL:%Y-%m-%dT%H:%M:%SZ}")
        mc(*add, "permanent")
        mc.migrate()

        def read_expiry(key):
            text = json.loads(mc("admin", "user", "svcacct", "info", "--json", "new", key)).get("expiration")
            return datetime.datetime.fromisoformat(text).timestamp() if text else 0

        assert (read_expiry("expiring"), read_expiry("permanent")) == (UNTIL.timestamp(), 0)
