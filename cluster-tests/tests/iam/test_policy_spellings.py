"""Policies with element names in another case, zone offsets, or keys that are given twice."""

import json
from datetime import datetime, timedelta, timezone

import pytest

from harness import PASSWORD, SECRET, USER, Server, assert_error
from harness.cli import ALIAS, client, client_and_bucket
from harness.iam import admin, assert_admin_error, new_service_account, new_user, policy, statement
from harness.minio import NEEDS_MINIO, Minio
from harness.mounts import status_of
from harness.sts import assume


def in_minutes(minutes, zone_hours):
    return (datetime.now(timezone(timedelta(hours=zone_hours))) + timedelta(minutes=minutes)).isoformat()


def lower(document):
    """Returns a policy with its element names in lower case."""
    statements = [{name.lower(): value for name, value in one.items()} for one in document["Statement"]]
    return {"version": document["Version"], "statement": statements}


def until(time):
    return {"DateLessThan": {"aws:CurrentTime": time}}


@pytest.mark.parametrize("kind", [Server, pytest.param(Minio, marks=NEEDS_MINIO)])
def test_case_and_zone_offsets_mean_what_they_mean_on_minio(kind):
    with kind(drives=1) as server:
        s3, bucket = server.client(), server.bucket()
        s3.put_object(Bucket=bucket, Key="k", Body=b"data")
        allow = statement("Allow", "s3:GetObject", f"{bucket}/*", Principal={"aws": "*"})
        deny = allow | {"Effect": "Deny"}
        for statements, status in [
            ([allow], 200),
            ([allow, deny], 403),
            ([allow | {"Condition": until(in_minutes(30, -5.5))}], 200),
            ([allow | {"Condition": until(in_minutes(-30, 5.5))}], 403),
            ([allow | {"Condition": until("9999-12-31T23:59:59-10:00")}], 200),
            ([allow, deny | {"Condition": until([in_minutes(30, -11)])}], 403),
            ([allow, deny | {"Condition": until([in_minutes(-30, 13)])}], 200),
        ]:
            s3.put_bucket_policy(Bucket=bucket, Policy=json.dumps(lower(policy(*statements))))
            assert server.raw_request("GET", f"/{bucket}/k")[0] == status, statements
            stored = json.loads(s3.get_bucket_policy(Bucket=bucket)["Policy"])["Statement"]
            assert [one["Effect"] for one in stored] == [one["Effect"] for one in statements]
        for invalid in {"Effect": "allow"}, {"Condition": until("2040-05-06T00:00:00")}:
            document = json.dumps(policy(allow | invalid))
            assert_error("MalformedPolicy", s3.put_bucket_policy, Bucket=bucket, Policy=document)


def test_every_kind_of_policy_may_use_these_spellings(server, tmp_path):
    s3, (mc, bucket, _) = server.client(), client_and_bucket(server)
    for key in "open", "closed":
        s3.put_object(Bucket=bucket, Key=key, Body=b"data")
    deny = statement("Deny", "s3:GetObject", f"{bucket}/closed", Condition=until(in_minutes(30, -8)))
    document = lower(policy(statement("Allow", "s3:GetObject", f"{bucket}/*"), deny))
    file, setup = tmp_path / "policy.json", tmp_path / "setup.json"
    file.write_text(json.dumps(document))
    setup.write_text(json.dumps({"policies": [{"name": "from-setup", "document": document}]}))
    admin(server).policy_add("from-api", policy=document)
    mc("admin", "policy", "create", ALIAS, "from-file", file)
    mc("admin", "apply", ALIAS, setup)
    callers = [new_user(server, name)[1] for name in ("from-api", "from-file", "from-setup")]
    owner = new_user(server, "readwrite")[0]
    key, secret = new_service_account(admin(server, owner, SECRET), policy=document)
    callers.append(server.client(user=key, secret=secret))
    callers.append(server.client(**assume(server, owner, SECRET, Policy=json.dumps(document))))
    for caller in callers:
        assert [status_of(caller.get_object, Bucket=bucket, Key=key) for key in ("open", "closed")] == [200, 403]


@pytest.mark.parametrize(
    "template",
    [
        '{"Statement": [DENY], "statement": [ALLOW]}',
        '{"Statement": [DENY], "Statement": [ALLOW]}',
        '{"Statement": [{"Effect": "Deny", "effect": "Allow", REST}]}',
        '{"Statement": [{"Effect": "Deny", "Effect": "Allow", REST}]}',
    ],
)
def test_repeated_key_does_not_hide_a_deny(server, tmp_path, template):
    mc, bucket, path = client_and_bucket(server)
    rest = f'"Principal": "*", "Action": "s3:GetObject", "Resource": "arn:aws:s3:::{bucket}/*"'
    text = template.replace("DENY", '{"Effect": "Deny", REST}').replace("ALLOW", '{"Effect": "Allow", REST}')
    text, file = text.replace("REST", rest), tmp_path / "policy.json"
    file.write_text(text)
    owner = new_user(server, "readwrite")[0]
    assert_error("MalformedPolicy", server.client().put_bucket_policy, Bucket=bucket, Policy=text)
    assert_admin_error("XMinioMalformedIAMPolicy", admin(server).policy_add, "twice", policy_file=str(file))
    mc.assert_fails("duplicate field", "anonymous", "set-json", file, path)
    mc.assert_fails("duplicate field", "admin", "policy", "create", ALIAS, "twice", file)
    mc.assert_fails("duplicate field", "admin", "user", "svcacct", "add", ALIAS, owner, "--policy", file)


@pytest.mark.parametrize("source", [pytest.param(Minio, marks=NEEDS_MINIO)])
def test_policies_with_zone_offsets_migrate(source):
    with source() as old, Server(drives=1) as new:
        bucket = old.bucket()
        old.client().put_object(Bucket=bucket, Key="k", Body=b"data")
        allow = statement("Allow", "s3:GetObject", f"{bucket}/*", Condition=until(in_minutes(30, -8)))
        old.client().put_bucket_policy(Bucket=bucket, Policy=json.dumps(policy(allow | {"Principal": "*"})))
        admin(old).policy_add("timed", policy=policy(allow))
        user = new_user(old, "timed")[0]
        mc = client(new)
        mc("alias", "set", "old", old.endpoint, USER, PASSWORD)
        code, output, stderr = mc.run("migrate", "--add-implied-actions", "old", ALIAS)
        assert code == 0, (output, stderr)
        assert new.raw_request("GET", f"/{bucket}/k")[0] == 200
        new.client().delete_bucket_policy(Bucket=bucket)
        assert status_of(new.client(user=user, secret=SECRET).get_object, Bucket=bucket, Key="k") == 200
