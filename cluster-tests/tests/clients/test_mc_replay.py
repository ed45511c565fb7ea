"""Replays mc's requests, unchanged except for signatures, and checks the responses.

`fixtures/mc/recorded-*.jsonl` come from `mc_record.py`. `fixtures/mc/written-*.jsonl` are
handwritten for releases that were not available.
"""

import json

from harness import SECRET, Server, assert_equal
from harness.iam import admin, new_service_account, new_user
from harness.mc_replay import RECORDINGS, replay


def test_requests_of_each_mc_generation_succeed():
    for recording in sorted([*RECORDINGS.glob("recorded-*"), *RECORDINGS.glob("written-*")]):
        with Server() as server:
            replay(recording, [server])


def test_responses_contain_the_exact_strings_that_mc_matches(server):
    name, _ = new_user(server)
    denied = server.signed_request(
        "GET", "/minio/admin/v3/list-access-keys-bulk", query="all=true", user=name, secret=SECRET
    )[2]
    assert_equal(
        json.loads(denied)["Message"], "Access Denied.", "message that makes mc fall back to the user's own keys"
    )
    owner = admin(server, name, SECRET)
    new_service_account(owner)
    assert_equal(
        json.loads(owner.list_service_account(name))["accounts"][0]["expiration"],
        "1970-01-01T00:00:00.000Z",
        "expiry of a non-expiring key",
    )
