"""A quota spans the buckets with one tag, and tenants cannot leave or join it."""

import json

from harness import KIB, Server, assert_error, wait_until
from harness.admin_api import admin_request
from harness.cli import ALIAS, client
from harness.iam import new_user
from harness.replication import Sites
from harness.scenarios.admin import QUOTA_EXCEEDED


def set_tags(s3, bucket, **tags):
    s3.put_bucket_tagging(Bucket=bucket, Tagging={"TagSet": [{"Key": key, "Value": tags[key]} for key in tags]})


def limits(server):
    return {status["tag"]: status["quota"] for status in admin_request(server, "GET", "tag-quotas")}


def test_buckets_share_a_quota_that_their_owner_cannot_escape(tmp_path):
    with Server(1, variables={"SARSEN_PROMETHEUS_AUTH_TYPE": "public"}) as server:
        mc, (_, s3) = client(server), new_user(server, "readwrite")
        first, second, outside = (server.bucket(s3) for _ in range(3))
        for bucket in first, second:
            set_tags(s3, bucket, team="web")
        assert "has a quota of 10KiB" in mc("quota", "set", ALIAS, "--tag", "team=web", "--size", "10KiB")
        s3.put_object(Bucket=first, Key="k", Body=bytes(10 * KIB))
        error = assert_error(QUOTA_EXCEEDED, s3.put_object, Bucket=second, Key="k")
        assert "team=web" in error["Error"]["Message"]
        assert_error(QUOTA_EXCEEDED, s3.copy_object, Bucket=second, Key="k", CopySource=f"{first}/k")
        assert_error(QUOTA_EXCEEDED, s3.create_multipart_upload, Bucket=second, Key="k")
        s3.put_object(Bucket=outside, Key="k")

        assert_error("AccessDenied", s3.delete_bucket_tagging, Bucket=second)
        assert_error("AccessDenied", set_tags, s3, second, team="other")
        assert_error("AccessDenied", set_tags, s3, outside, team="web")
        tagged = {"Tags": [{"Key": "team", "Value": "web"}]}
        assert_error("AccessDenied", s3.create_bucket, Bucket="joined", CreateBucketConfiguration=tagged)
        assert_error("NoSuchBucket", s3.list_objects_v2, Bucket="joined")
        assert "`team=web` has a quota of 10KiB" in mc("quota", "info", f"{ALIAS}/{second}")
        assert mc("quota", "info", f"{ALIAS}/{outside}").endswith("has no quota.")
        set_tags(s3, second, team="web", env="test")
        for arguments in {}, {"CreateBucketConfiguration": tagged}:
            s3.delete_bucket(Bucket=second)
            s3.create_bucket(Bucket=second, **arguments)
            assert_error(QUOTA_EXCEEDED, s3.put_object, Bucket=second, Key="k")

        def used():
            return mc.records("quota", "ls", ALIAS)[0]["quotas"][0]["used"]

        wait_until("the object is counted", lambda: used() == {"size": 10 * KIB, "objects": 1})
        assert server.sample("bucket", "sarsen_tag_quota_used_bytes{") == 10 * KIB
        wait_until("the advisor names it", lambda: "team=web" in json.dumps(admin_request(server, "GET", "advisor")))
        server.client().delete_bucket_tagging(Bucket=second)
        s3.put_object(Bucket=second, Key="k")

        mc("admin", "cluster", "bucket", "export", ALIAS, tmp_path / "buckets.zip")
        mc("quota", "clear", ALIAS, "--tag", "team=web")
        assert limits(server) == {}
        mc("admin", "cluster", "bucket", "import", ALIAS, tmp_path / "buckets.zip")
        assert limits(server) == {"team=web": {"size": 10 * KIB, "objects": None}}
        (tmp_path / "setup.yaml").write_text("tagQuotas: [{tag: team=web, objects: 5}]")
        mc("admin", "apply", ALIAS, tmp_path / "setup.yaml")
        assert limits(server) == {"team=web": {"size": None, "objects": 5}}
        mc.assert_fails("KEY=VALUE", "quota", "set", ALIAS, "--tag", "team", "--size", "1")


def test_standby_follows_the_tag_quotas():
    with Server(1) as primary, Server(1) as standby:
        sites = Sites(a=primary, b=standby)
        sites.add_standby("a", "b")
        for quota in {"size": KIB, "objects": 2}, {}:
            admin_request(primary, "PUT", "tag-quota", json.dumps(quota).encode(), "tag=team%3Dweb")
            wait_until("the standby has it", lambda quota=quota: limits(standby).get("team=web", {}) == quota)
        admin_request(standby, "PUT", "tag-quota", b'{"size":1}', "tag=team%3Dweb", 403)
