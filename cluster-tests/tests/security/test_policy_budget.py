"""Policy evaluation has a work bound per request, and denies when it is reached."""

import json

from harness import SECRET, Server, assert_equal
from harness.iam import admin, new_policy, new_service_account, new_user, policy, statement
from harness.processes import cpu_seconds

REFERER = {"referer": "a" * 4096}
# Matches no run of "a", but nearly does at every position.
EXPENSIVE = "*" + "a?" * 900 + "b*"
OVER_BUDGET = b"too expensive to evaluate"


def on_referer(effect, operator, patterns, *resources, **kwargs):
    return statement(effect, ["s3:*"], *resources, Condition={operator: {"aws:Referer": patterns}}, **kwargs)


def test_long_runs_of_question_marks_are_cheap_to_match():
    with Server(drives=1) as server:
        for _ in range(20):
            server.bucket()
        patterns = ["*" + "?" * 1900 + letter for letter in "bc"]
        owner = admin(server, new_user(server, "readonly")[0], SECRET)
        key, secret = new_service_account(owner, policy=policy(on_referer("Allow", "StringLike", patterns, "*")))
        before = cpu_seconds(server.process)
        status, _, text = server.signed_request("GET", "/", headers=REFERER, user=key, secret=secret)
        assert_equal((status, OVER_BUDGET in text), (403, False), text)
        used = cpu_seconds(server.process) - before
        assert_equal(used < 1, True, f"ListBuckets takes under one CPU second (used {used:.2f})")


def test_policy_that_exceeds_the_budget_denies(server):
    bucket = server.bucket()
    server.client().put_object(Bucket=bucket, Key="k", Body=b"x")
    document = b"<Delete><Object><Key>k</Key></Object></Delete>"
    for slow in (
        on_referer("Deny", "StringLike", [EXPENSIVE], "*"),
        on_referer("Allow", "StringNotLike", [EXPENSIVE], "*"),
    ):
        rest = [statement("Allow", ["s3:*"], "*")] if slow["Effect"] == "Deny" else []
        options = {"user": new_user(server, new_policy(server, slow, *rest))[0], "secret": SECRET}
        assert_equal(
            server.signed_request("GET", f"/{bucket}/k", headers={"referer": "a"}, **options)[0],
            200,
            "status with a short Referer",
        )
        for method, path, payload, query, expected in [
            ("GET", f"/{bucket}/k", b"", "", 403),
            ("GET", "/", b"", "", 403),
            ("GET", "/minio/admin/v3/accountinfo", b"", "", 403),
            ("POST", f"/{bucket}", document, "delete", 200),
        ]:
            status, _, text = server.signed_request(method, path, payload, REFERER, query, **options)
            assert_equal((status, OVER_BUDGET in text), (expected, True), f"{slow['Effect']}: {method} {path}: {text}")


def test_expensive_bucket_policy_hides_only_its_own_bucket():
    with Server(drives=1) as server:
        hostile, own = server.bucket(), server.bucket()
        slow = on_referer("Allow", "StringLike", [EXPENSIVE], hostile, Principal="*")
        server.client().put_bucket_policy(Bucket=hostile, Policy=json.dumps(policy(slow)))
        name, _ = new_user(server, new_policy(server, statement("Allow", ["s3:ListBucket"], own)))
        status, _, text = server.signed_request("GET", "/", headers=REFERER, user=name, secret=SECRET)
        assert_equal((status, own.encode() in text, hostile.encode() in text), (200, True, False), text)
