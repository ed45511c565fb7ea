"""Users, groups and access keys whose names have inner spaces."""

import json

import urllib3

from harness import PASSWORD, SECRET, Server, assert_error
from harness.cli import ALIAS, client
from harness.iam import admin, grant, new_policy, new_service_account, statement, user_arn
from harness.sts import assume

JANE, TWIN, GROUP = "Jane Doe", "Jane  Doe", "Sales Team"


def test_user_signs_in_every_way_and_is_matched_exactly(server):
    mc, bucket, shared = client(server), server.bucket(), server.bucket()
    for name in JANE, TWIN, "JaneDoe":
        mc("admin", "user", "add", ALIAS, name, f"{name}{SECRET}")
    secret = f"{JANE}{SECRET}"
    mc("admin", "group", "add", ALIAS, GROUP, JANE, TWIN)
    home = new_policy(server, statement("Allow", ["s3:*"], f"{bucket}/${{aws:username}}/*"))
    mc("admin", "policy", "attach", ALIAS, home, "--group", GROUP)
    grant(server, shared, {"Principal": {"AWS": user_arn(JANE)}})
    own = {"Bucket": bucket, "Key": f"{JANE}/k"}

    for version in "s3", "s3v4":
        s3 = server.client(secret, JANE, signature_version=version)
        s3.put_object(**own, Body=b"header")
        assert urllib3.request("GET", s3.generate_presigned_url("get_object", own)).data == b"header"
        form = s3.generate_presigned_post(bucket, own["Key"])
        assert urllib3.request("POST", form["url"], fields={**form["fields"], "file": ("f", b"form")}).status == 204
    key, key_secret = new_service_account(admin(server, JANE, secret), access_key="Key of Jane", secret_key=SECRET)
    for s3 in server.client(key_secret, key), server.client(**assume(server, JANE, secret)):
        assert s3.get_object(**own)["Body"].read() == b"form"
        s3.list_objects_v2(Bucket=shared)
    for name in TWIN, "JaneDoe":
        s3 = server.client(f"{name}{SECRET}", name)
        assert_error("AccessDenied", s3.get_object, **own)
        assert_error("AccessDenied", s3.list_objects_v2, Bucket=shared)

    mc("alias", "set", "jane", server.endpoint, JANE, secret)
    assert mc("cat", f"jane/{bucket}/{JANE}/k") == "form"
    link = mc.records("share", "download", f"jane/{bucket}/{JANE}/k")[0]["share"]
    assert urllib3.request("GET", link).data == b"form"

    mc("admin", "cluster", "iam", "export", ALIAS, "--output", "iam.zip")
    with Server(1) as other:
        client(other)("admin", "cluster", "iam", "import", ALIAS, mc.home / "iam.zip")
        assert json.loads(admin(other).user_info(JANE))["memberOf"] == [GROUP]
        other.client().create_bucket(Bucket=bucket)
        other.client(key_secret, key).put_object(**own)

    mc("admin", "user", "remove", ALIAS, JANE)
    assert_error("InvalidAccessKeyId", server.client(key_secret, key).get_object, **own)


def test_root_name_can_have_a_space():
    with Server(1, variables={"SARSEN_ROOT_USER": "Store Admin"}) as server:
        assert server.client(PASSWORD, "Store Admin").list_buckets()["Buckets"] == []
