"""The daily usage by bucket, tag and user, and its monthly report."""

import csv
import functools
import io
import json
from datetime import UTC, datetime, timedelta
from urllib.parse import quote, urlencode

import pytest

from harness import KIB, SECRET, Server, assert_error, wait_until
from harness.admin_api import admin_request
from harness.cli import ALIAS, client
from harness.cluster.clocks import Clock
from harness.cluster.lab import Lab
from harness.iam import admin, new_service_account, new_user, policy, statement
from harness.s3 import set_versioning
from harness.sts import assume

HISTORY_ON = {"SARSEN_USAGE_HISTORY": "on"}


def ask(server, route, identity=None, **query):
    return admin_request(server, "GET", f"usage/{route}", query=urlencode(query, quote_via=quote), **(identity or {}))


def rows(server, identity=None, **query):
    """Returns the rows of a report by name, or by value for tags."""
    return {row["value"] or row["name"]: row for row in ask(server, "report", identity, **query)["rows"]}


def wait_for_bytes(server, name, size, identity=None, **query):
    def stored():
        return rows(server, identity, **query).get(name, {}).get("last") or {}

    wait_until(f"{name} stores {size} bytes", lambda: stored().get("bytes") == size, 60)
    return stored()


def set_team(s3, bucket, team):
    s3.put_bucket_tagging(Bucket=bucket, Tagging={"TagSet": [{"Key": "team", "Value": team}]})


def test_report_charges_owner_and_caller_and_survives_a_restart():
    with Server(1, variables=dict(HISTORY_ON)) as server:
        ann, s3 = new_user(server, "readwrite")
        bob, other = new_user(server, "readwrite")
        bucket, foreign = server.bucket(s3), server.bucket(other)
        set_versioning(s3, bucket, "Enabled")
        set_team(s3, bucket, "=1+1")
        for size in 3000, 5000:
            s3.put_object(Bucket=bucket, Key="k", Body=bytes(size))
        upload = s3.create_multipart_upload(Bucket=bucket, Key="big")["UploadId"]
        s3.upload_part(Bucket=bucket, Key="big", UploadId=upload, PartNumber=1, Body=bytes(2 * KIB))
        key, secret = new_service_account(admin(server, bob, SECRET))
        for reader in server.client(user=key, secret=secret), server.client(**assume(server, bob, SECRET)):
            reader.get_object(Bucket=bucket, Key="k")["Body"].read()
        assert_error("NoSuchBucket", s3.get_object, Bucket="missing", Key="k")
        assert_error("InvalidAccessKeyId", server.client(user="invented").get_object, Bucket=bucket, Key="k")
        assert server.raw_request("GET", f"/{bucket}/k")[0] == 403

        size = 8000 + 2 * KIB
        last = wait_for_bytes(server, bucket, size)
        assert [last[name] for name in ("currentBytes", "noncurrentBytes", "uploadBytes")] == [5000, 3000, 2 * KIB]
        assert [last[name] for name in ("currentObjects", "noncurrentObjects", "uploads")] == [1, 1, 1]
        buckets, users = rows(server), rows(server, by="user")
        assert set(buckets) == {bucket, foreign} and set(users) - {"(root)"} == {ann, bob}
        # The owner has read the versioning status.
        assert (buckets[bucket]["owner"], buckets[bucket]["requests"]["reads"]) == (ann, 3)
        assert (users[ann]["last"]["bytes"], users[bob]["last"]["bytes"]) == (size, 0)
        assert (users[bob]["requests"]["reads"], users[bob]["requests"]["sentBytes"]) == (2, 10000)

        usage = functools.partial(client(server), "admin", "usage")
        largest = usage("report", ALIAS).splitlines()[2].split()
        assert (largest[0], largest[-1]) == (bucket, ann)
        assert "-" not in usage("history", ALIAS, "--bucket", bucket).split()
        assert usage("history", ALIAS, "--bucket", "mistyped").startswith("No usage was recorded")
        client(server).assert_fails("only the key", "admin", "usage", "report", ALIAS, "--tag", "team=web")
        client(server).assert_fails("only the alias", "admin", "usage", "history", f"{ALIAS}/{bucket}")
        text = usage("report", ALIAS, "--tag", "team", "--csv")
        teams = {row["tag_value"]: row["last_bytes"] for row in csv.DictReader(io.StringIO(text))}
        assert teams == {"'=1+1": str(size), "": "0"}

        as_ann = {"user": ann, "secret": SECRET}
        assert set(rows(server, as_ann)) == {bucket} and set(rows(server, as_ann, by="user")) == {ann}
        only_objects = json.dumps(policy(statement("Allow", "s3:*", foreign, f"{foreign}/*")))
        session = assume(server, ann, SECRET, Policy=only_objects)
        admin_request(server, "GET", "usage/report", code=403, **session)
        for _ in range(2):
            server.stop()
            server.start()
            assert rows(server)[bucket]["requests"] == buckets[bucket]["requests"]

        root = admin(server)
        root.user_remove(ann)
        root.user_add(ann, SECRET)
        root.policy_set("readwrite", user=ann)
        assert rows(server, as_ann) == rows(server, as_ann, by="user") == {}
        assert rows(server, by="user")[ann]["deleted"]
        other.delete_bucket(Bucket=foreign)
        other.create_bucket(Bucket=foreign)
        other.head_bucket(Bucket=foreign)
        named = [row for row in ask(server, "report")["rows"] if row["name"] == foreign]
        assert sorted((row["deleted"], row["requests"]["deletes"]) for row in named) == [(False, 0), (True, 1)]
        for query in "month=2020-01", "month=1", "by=color", "tag=team":
            admin_request(server, "GET", "usage/report", query=query, code=400)


@pytest.mark.slow
def test_days_keep_their_tags_and_gaps_until_they_expire():
    server = Server(1, variables=dict(HISTORY_ON))
    clock, now = Clock(server), datetime.now(UTC)
    # The test starts at noon, so that no real midnight falls into it.
    noon = now.replace(hour=12, minute=0, second=0, microsecond=0)

    def go_to(days):
        """Sets the clock, and returns the arguments that sign a request for it."""
        offset = noon - now + timedelta(days=days)
        clock.set(int(offset.total_seconds()))
        return {"age": -offset}

    def send(signing, method, path, payload=b"", query=""):
        assert server.signed_request(method, path, payload, query=query, **signing)[0] in (200, 204)

    def tag(signing, team):
        document = f"<Tagging><TagSet><Tag><Key>team</Key><Value>{team}</Value></Tag></TagSet></Tagging>"
        send(signing, "PUT", "/logs", document.encode(), "tagging")

    def stored_bytes(signing, **query):
        days = ask(server, "history", signing, **{"from": f"{noon:%F}"}, **query)["days"]
        return [day["stored"] and day["stored"]["bytes"] for day in days]

    with server:
        # Today may have a sample of the real time, which is later than noon.
        noon += timedelta(days=1)
        signing = go_to(0)
        send(signing, "PUT", "/logs")
        tag(signing, "old")
        send(signing, "PUT", "/logs/k", bytes(100))
        wait_for_bytes(server, "old", 100, signing, by="tag")
        signing = go_to(2)
        wait_until("the new day has a sample", lambda: stored_bytes(signing) == [100, None, 100])
        tag(signing, "new")
        wait_for_bytes(server, "new", 100, signing, by="tag")
        assert stored_bytes(signing, by="tag", name="team", value="old") == [100, None, 0]
        assert stored_bytes(signing, by="tag", name="team", value="new") == [0, None, 100]

        def first_day_after(days):
            """Lets `days` pass, and then returns to read the first day."""
            later = go_to(days)
            wait_for_bytes(server, "logs", 100, later)
            return stored_bytes(later)[0] if days < 390 else stored_bytes(go_to(0))[0]

        assert first_day_after(389) == 100
        wait_until("the first day is deleted", lambda: first_day_after(430) is None, 90)


@pytest.mark.slow
def test_counts_of_a_stopped_node_stay_and_its_absence_is_reported():
    with Lab(nodes=3, drives=2) as lab:
        for node in lab.nodes:
            node.variables |= HISTORY_ON
        first, _, last = lab.start().nodes
        bucket = first.bucket()
        for number, node in enumerate(lab.nodes):
            node.s3.put_object(Bucket=bucket, Key=str(number), Body=bytes(100))
        wait_for_bytes(last, bucket, 300)
        assert rows(first)[bucket]["requests"]["writes"] == 3

        last.stop()

        def warnings(node):
            return " ".join(ask(node, "report")["coverage"]["warnings"])

        wait_until("the node is missed", lambda: last.address in warnings(first))
        assert rows(first)[bucket]["requests"]["writes"] == 3
        lab.start(last)
        wait_until("all nodes respond", lambda: not warnings(first) and not warnings(last))
        assert rows(last)[bucket]["requests"]["writes"] == 3
