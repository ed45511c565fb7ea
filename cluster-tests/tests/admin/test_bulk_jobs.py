"""Point-in-time restore, and bulk undelete, delete, copy and move."""

import json
import random
from concurrent.futures import ThreadPoolExecutor

import pytest

from harness import SECRET, Server, wait_until
from harness.admin_api import admin_request
from harness.bulk import BulkApi, job_request, mark_time, paused
from harness.cluster.lab import Lab
from harness.iam import admin, new_policy, new_service_account, new_user, policy, statement
from harness.jobs import ITEMS, JOB_SECONDS, Job, create_items
from harness.multipart import complete_upload, create_upload, upload_parts
from harness.replication import site_client
from harness.s3 import get_tags, list_keys, put, set_versioning, versioned_bucket
from harness.sts import assume, revoke_user_sessions


def contents(s3, bucket):
    return {key: s3.get_object(Bucket=bucket, Key=key)["Body"].read() for key in list_keys(s3, bucket)}


def versions(s3, bucket):
    pages = s3.get_paginator("list_object_versions").paginate(Bucket=bucket)
    return {
        (version["Key"], version["VersionId"])
        for page in pages
        for version in page.get("Versions", []) + page.get("DeleteMarkers", [])
    }


def filled_bucket(server, *keys, is_versioned=False):
    s3 = server.client()
    bucket = versioned_bucket(server, s3) if is_versioned else server.bucket(s3)
    for key in keys:
        put(s3, bucket, key, key.encode())
    return s3, bucket


def transfer(kind, bucket, path, to_bucket, prefix, overwrite=False):
    destination = {"bucket": to_bucket, "stripPrefix": path, "prefix": prefix, "overwrite": overwrite}
    return job_request(bucket, kind, [path], destination=destination)


def test_restore_reaches_any_earlier_state_by_adding_versions_and_can_be_undone(server):
    keys = ["a", "a/", "a/b", "a b+%2F?versionId=x", "../ü\n", "/z//"]
    (s3, bucket), api, rng = filled_bucket(server, *keys[:3]), BulkApi(server), random.Random(1)
    set_versioning(s3, bucket, "Enabled")
    states = []
    for _ in range(4):
        states.append((mark_time(), contents(s3, bucket)))
        for key in rng.choices(keys, k=8):
            if rng.random() < 0.3:
                s3.delete_object(Bucket=bucket, Key=key)
            else:
                put(s3, bucket, key, bytes(rng.randrange(3)))
    for time_ms, expected in states:
        before, stored = contents(s3, bucket), versions(s3, bucket)
        request = job_request(bucket, "restore", timeMs=time_ms)
        changes = {key: "written" if key in expected else "deleted" for key, _ in before.items() ^ expected.items()}
        assert api.preview(request) == changes
        status = api.run(request)
        assert contents(s3, bucket) == expected
        assert stored <= versions(s3, bucket) and len(versions(s3, bucket)) == len(stored) + len(changes)
        api.run(request, written=0, deleted=0)
        api.run(status["undo"])
        assert contents(s3, bucket) == before


def test_undoing_a_deletion_keeps_what_others_wrote_during_it(server):
    (s3, bucket), api = filled_bucket(server, "earlier", "k", is_versioned=True), BulkApi(server)
    s3.delete_object(Bucket=bucket, Key="earlier")
    with paused(server):
        job = api.start(job_request(bucket, "delete", mode="reversible"))
        put(s3, bucket, "new", b"")
    api.run(api.wait(job, "incomplete")["undo"])
    assert list_keys(s3, bucket) == ["k", "new"]


def test_restore_keeps_attributes_encryption_and_etag(server):
    s3, bucket = filled_bucket(server, is_versioned=True)
    s3.put_bucket_ownership_controls(Bucket=bucket, OwnershipControls={"Rules": [{"ObjectOwnership": "ObjectWriter"}]})
    common = {"ContentType": "a/b", "Metadata": {"m": "1"}, "Tagging": "t=1", "StorageClass": "REDUCED_REDUNDANCY"}
    put(s3, bucket, "kms", b"data", ServerSideEncryption="aws:kms", **common)
    put(s3, bucket, "public", b"data", ACL="public-read", WebsiteRedirectLocation="/other")
    for key, checksum in ("parts", {}), ("sha", {"ChecksumAlgorithm": "SHA256"}):
        upload = create_upload(s3, bucket, key, ServerSideEncryption="AES256", **checksum, **common)
        parts = upload_parts(s3, bucket, key, upload, {1: bytes(5 << 20), 3: b"end"}, **checksum)
        complete_upload(s3, bucket, key, upload, parts)

    def describe(key):
        head = s3.head_object(Bucket=bucket, Key=key, ChecksumMode="ENABLED")
        head |= dict.fromkeys(["ResponseMetadata", "LastModified", "VersionId"] + ["ETag"] * (key == "kms"))
        return head | {
            "tags": get_tags(s3, bucket, key),
            "anonymous": server.raw_request("HEAD", f"/{bucket}/{key}")[0],
        }

    expected, time_ms = {key: describe(key) for key in list_keys(s3, bucket)}, mark_time()
    for key in expected:
        put(s3, bucket, key, b"data")
    BulkApi(server).run(job_request(bucket, "restore", timeMs=time_ms), written=4)
    for key in expected:
        # An object without a checksum gains one.
        assert describe(key).items() >= expected[key].items()


def test_reversible_job_never_replaces_a_null_version(server):
    (s3, bucket), api = filled_bucket(server, "k", "tmp/k"), BulkApi(server)
    request = job_request(bucket, "delete", mode="reversible")
    assert api.start(request, code=409)["Code"] == "InvalidBucketState"
    set_versioning(s3, bucket, "Enabled")
    with paused(server):
        job = api.start(request)
        set_versioning(s3, bucket, "Suspended")
    api.wait(job, "stopped", deleted=0)
    site_client(server)("version", "enable", f"site/{bucket}", "--excluded-prefixes", "tmp/")
    status = api.wait(api.control("resume", job), "incomplete", deleted=1, skipped=1)
    assert [problem["key"] for problem in status["progress"]["problems"]] == ["tmp/k"]
    api.run(job_request(bucket, "undelete"), written=1)
    assert contents(s3, bucket) == {"k": b"k", "tmp/k": b"tmp/k"}


@pytest.mark.also_on_cluster
def test_condition_on_modification_time_detects_a_rewrite_of_the_same_data(server):
    s3, bucket = filled_bucket(server, "k")

    def condition():
        modified = s3.list_objects_v2(Bucket=bucket)["Contents"][0]["LastModified"]
        return {"x-sarsen-if-modified-at": modified.isoformat(timespec="milliseconds")}

    def send(method, headers):
        return server.signed_request(method, f"/{bucket}/k", b"k" * (method == "PUT"), headers)[0]

    first = condition()
    assert [send("PUT", first), send("PUT", first), send("DELETE", first)] == [200, 412, 412]
    assert send("DELETE", {"x-sarsen-if-modified-at": "now"}) == 400
    assert [send("DELETE", condition()), send("PUT", first)] == [204, 412]


def test_move_keeps_sources_that_it_did_not_copy_and_later_changes(server):
    s3, bucket = filled_bucket(server, "a/1", "a/2", "a/3", "a/4", "ab", "b/2")
    api = BulkApi(server)
    api.run(transfer("move", bucket, "a/2", bucket, "b/2"), "incomplete", skipped=1)
    api.run(transfer("move", bucket, "a/", "missing", ""), "stopped", written=0)
    api.start(transfer("move", bucket, "a/", bucket, "a/a/"), code=400)
    with paused(server):
        job = api.start(transfer("move", bucket, "a/", bucket, "b/", overwrite=True))
        put(s3, bucket, "a/3", b"new")
        put(s3, bucket, "b/4", b"new")
    assert "undo" not in api.wait(job, "incomplete", written=2, skipped=2)
    expected = {"a/3": b"new", "a/4": b"a/4", "ab": b"ab", "b/1": b"a/1", "b/2": b"a/2", "b/4": b"new"}
    other = server.bucket()
    api.run(transfer("copy", bucket, "", other, ""), written=6)
    assert contents(s3, bucket) == contents(s3, other) == expected


def test_permanent_deletion_covers_only_its_paths_and_respects_object_lock(server):
    s3, bucket = server.client(), server.bucket(ObjectLockEnabledForBucket=True)
    kept = {("ab", put(s3, bucket, "ab", b""))}
    kept |= {("d/held", put(s3, bucket, "d/held", b"", ObjectLockLegalHoldStatus=hold)) for hold in ("ON", "OFF")}
    for key in "a", "a", "d/k":
        put(s3, bucket, key, b"")
    s3.delete_object(Bucket=bucket, Key="d/k")
    BulkApi(server).run(
        job_request(bucket, "delete", ["d/", "a"], mode="allVersions"), "incomplete", deleted=2, failed=1
    )
    assert versions(s3, bucket) == kept


@pytest.mark.parametrize("revocation", ["policy", "user", "secret", "session", "cancel"])
def test_job_stops_when_its_rights_are_revoked_and_resumes_with_new_ones(server, revocation):
    (s3, bucket), root, (name, _) = filled_bucket(server, "k"), admin(server), new_user(server, "readwrite")
    owner = BulkApi(server, user=name, secret=SECRET)
    api = BulkApi(server, **assume(server, name, SECRET)) if revocation == "session" else owner
    with paused(server):
        job = api.start(job_request(bucket, "delete", mode="current"))
        {
            "policy": lambda: root.policy_set(
                new_policy(server, statement("Allow", "s3:ListBucket", bucket)), user=name
            ),
            "user": lambda: root.user_disable(name),
            "secret": lambda: root.user_add(name, SECRET + "2"),
            "session": lambda: revoke_user_sessions(server, name),
            "cancel": lambda: BulkApi(server).control("cancel", job),
        }[revocation]()
    BulkApi(server).wait(job, "cancelled" if revocation == "cancel" else "stopped")
    assert list_keys(s3, bucket) == ["k"]
    BulkApi(server).control("resume", job, code=404)
    root.user_add(name, SECRET)
    root.user_enable(name)
    root.policy_set("readwrite", user=name)
    owner.wait(owner.control("resume", job), deleted=1)


def test_jobs_are_private_and_limited_by_the_policy_of_their_key(server):
    s3, bucket = filled_bucket(server, "a", "b", "c")
    (name, _), (other, _) = new_user(server, "readwrite"), new_user(server, "writeonly")
    limits = policy(
        statement("Allow", "s3:*", "*"), statement("Deny", ["s3:DeleteObject", "s3:GetObject"], f"{bucket}/b")
    )
    key, secret = new_service_account(admin(server, name, SECRET), policy=limits)
    owner, limited = BulkApi(server, user=name, secret=SECRET), BulkApi(server, user=key, secret=secret)
    other_api, request = BulkApi(server, user=other, secret=SECRET), job_request(bucket, "delete", mode="current")
    other_api.start(request, code=403)
    other_api.call("POST", "/preview", request, code=403)

    job = limited.run(transfer("copy", bucket, "", server.bucket(), ""), "stopped", written=2)
    limited.wait(limited.control("resume", job, "continueOnError=true&"), "incomplete", failed=1, written=2, scanned=3)
    job = limited.run(request, "stopped", deleted=2)
    limited.wait(limited.control("resume", job, "continueOnError=true&"), "incomplete", failed=1, deleted=2)
    assert list_keys(s3, bucket) == ["b"]

    job = owner.run(request)
    assert len(owner.call("GET")["jobs"]) == 3 and SECRET not in json.dumps(job)
    limited.status(job, code=404)
    admin(server).user_remove(name)
    for user, api in (other, other_api), (name, owner):
        admin(server).user_add(user, SECRET)
        assert api.call("GET")["jobs"] == []
        api.control("cancel", job, code=404)


def owner_and_listing_key(server):
    name, _ = new_user(server, "readwrite")
    limits = policy(statement("Allow", "s3:ListBucket", "*"))
    key, secret = new_service_account(admin(server, name, SECRET), policy=limits)
    return BulkApi(server, user=name, secret=SECRET), BulkApi(server, user=key, secret=secret)


def test_job_of_a_limited_key_cannot_be_resumed_with_the_rights_of_its_user(server):
    (_, bucket), (owner, limited) = filled_bucket(server, "k"), owner_and_listing_key(server)
    job = limited.run(job_request(bucket, "delete", mode="current"), "stopped")
    assert limited.caller["user"] in owner.control("resume", job, code=403)["Message"]


def test_limited_key_neither_blocks_nor_evicts_the_jobs_of_its_user(server):
    owner, limited = owner_and_listing_key(server)
    request = job_request(server.bucket(), "delete", mode="current")
    first = owner.run(request)
    with paused(server):
        for _ in range(12):
            limited.control("cancel", limited.start(request))
        for _ in range(8):
            limited.start(request)
        limited.start(request, code=409)
        second = owner.start(request)
    owner.wait(second)
    owner.status(first)


def test_job_has_the_address_of_its_caller_and_ends_with_its_bucket():
    with Server(drives=1, variables={"SARSEN_TRUSTED_PROXIES": "127.0.0.1"}) as server:
        s3, bucket = filled_bucket(server, "k")
        condition = {"IpAddress": {"aws:SourceIp": "10.0.0.0/8"}, "Bool": {"aws:SecureTransport": "true"}}
        name, _ = new_user(server, new_policy(server, statement("Allow", "s3:*", "*", Condition=condition)))
        headers = {"x-forwarded-for": "10.1.2.3", "x-forwarded-proto": "https"}
        api, target = BulkApi(server, user=name, secret=SECRET, headers=headers), server.bucket()
        request = transfer("move", bucket, "", target, "")
        BulkApi(server, user=name, secret=SECRET).start(request, code=403)
        with paused(server):
            job = api.start(request)
            s3.delete_bucket(Bucket=target)
            s3.create_bucket(Bucket=target)
        api.wait(job, "stopped", written=0)
        api.run(request, written=1)


@pytest.mark.slow
def test_restore_stops_at_the_quota(server):
    (s3, bucket), api = filled_bucket(server, is_versioned=True), BulkApi(server)
    put(s3, bucket, "k", bytes(1 << 20))
    admin_request(server, "PUT", "set-bucket-quota", b'{"size":4096}', f"bucket={bucket}")
    undo = api.run(job_request(bucket, "delete", mode="reversible"), deleted=1)["undo"]
    assert "quota" in api.run(undo, "stopped")["progress"]["error"]


@pytest.mark.slow
def test_histories_and_selections_can_span_listing_pages(server):
    (s3, bucket), api = filled_bucket(server, "deep", "deeper", is_versioned=True), BulkApi(server)
    time_ms, keys = mark_time(), [f"{number:04}" for number in range(1100)]
    with ThreadPoolExecutor(8) as pool:
        list(pool.map(lambda key: put(s3, bucket, key, b"new"), keys + ["deep"] * 1100 + ["deeper"]))
    request = job_request(bucket, "restore", timeMs=time_ms)
    assert api.preview(request) == dict.fromkeys(keys, "deleted") | {"deep": "written", "deeper": "written"}
    api.run(transfer("copy", bucket, "", server.bucket(), ""), written=1102)
    api.run(request | {"paths": ["deep", *keys[:600]]}, scanned=601, written=1, deleted=600)
    api.run(request, written=1, deleted=500)
    assert contents(s3, bucket) == {"deep": b"deep", "deeper": b"deeper"}
    api.run(job_request(bucket, "delete", mode="allVersions"), deleted=1102)
    assert versions(s3, bucket) == set()


@pytest.mark.parametrize("kind", ["copy", "move"])
def test_transfer_has_a_total_and_counts_each_key_once_across_a_crash(kind):
    with Server(1) as server:
        s3, bucket, target = server.client(), server.bucket(), server.bucket()
        create_items(s3.put_object, bucket, Body=b"data")
        api, jobs = BulkApi(server), Job(server, "bulk")
        # The job must outlast its first batch.
        jobs.control("speed", percent=10)
        job = api.start(transfer(kind, bucket, "", target, ""))
        wait_until("the job has a total", lambda: jobs.status()["total"] == ITEMS, JOB_SECONDS)
        wait_until("the job has written", lambda: len(list_keys(s3, target)) > 64, JOB_SECONDS)
        server.kill()
        server.start()
        jobs.control("speed", percent=100)
        status = api.wait(job, scanned=ITEMS, written=ITEMS, bytes=4 * ITEMS)
        assert status["request"]["expectedKeys"] == ITEMS and len(list_keys(server.client(), target)) == ITEMS


@pytest.mark.slow
def test_undo_applies_once_to_each_key_when_its_node_is_killed():
    with Lab(nodes=4, drives=1) as lab:
        first = lab.start().nodes[0]
        lab.wait_healed()
        s3, bucket = filled_bucket(first, is_versioned=True)
        for body in b"old", b"new":
            create_items(s3.put_object, bucket, Body=body, ServerSideEncryption="aws:kms")
        job, kind = BulkApi(first).start(job_request(bucket, "undo", last=1)), Job(first, "bulk")
        wait_until(
            "the job has written", lambda: s3.get_object(Bucket=bucket, Key="0100")["Body"].read() == b"old", 120
        )
        status = kind.status()
        runner = next(node for node in lab.nodes if node.address == status["node"])
        runner.kill()
        assert status["hasWork"]
        survivor = lab.others(runner)[0]
        BulkApi(survivor).wait(job, written=ITEMS)
        s3 = survivor.client()
        assert list(contents(s3, bucket).values()) == [b"old"] * ITEMS
        assert len(versions(s3, bucket)) == 3 * ITEMS
