"""Limits on the cluster state: no tenant can exhaust it or keep root from taking access away."""

import json

import pytest

from harness import SECRET, Server, assert_equal, assert_error
from harness.admin_api import admin_request
from harness.iam import admin, assert_admin_error, new_policy, new_service_account, new_user, policy, statement

TOO_LARGE = "XMinioAdminConfigTooLarge"
PUBLIC_METRICS = {"MINIO_PROMETHEUS_AUTH_TYPE": "public"}


def new_tenant(server):
    """A user who may do everything with the buckets named tenant-*."""
    return new_user(server, new_policy(server, statement("Allow", ["s3:*"], "tenant-*")))


def bucket_policy(bucket, effect="Allow", size=0):
    """A policy of at least `size` bytes about anonymous and signed reads."""
    rule = statement(effect, ["s3:GetObject"], f"{bucket}/*", Principal="*")
    return {"Bucket": bucket, "Policy": json.dumps(policy(rule)).ljust(size)}


def gauge(server, name, limit):
    return server.sample("cluster", f'sarsen_cluster_state_{name}{{limit="{limit}",')


def test_control_characters_are_rejected(server):
    name, _ = new_user(server)
    user, text = admin(server, name, SECRET), "\x01" * 256
    assert_admin_error("XMinioAdminInvalidArgument", user.add_service_account, name=text)
    assert_admin_error("XMinioAdminInvalidArgument", user.add_service_account, description=text)
    assert_admin_error("XMinioAdminInvalidSecretKey", user.add_service_account, access_key="program", secret_key=text)
    assert_admin_error("XMinioAdminInvalidSecretKey", user.user_add, name, text)
    admin_request(server, "POST", "revoke-tokens/builtin", query=f"tokenRevokeType=%01&user={name}", code=400)


def test_user_shares_limits_with_their_service_accounts():
    with Server(variables=PUBLIC_METRICS) as server:
        root, (name, s3) = admin(server), new_tenant(server)
        root.config_set("limits", {"user_access_keys": "1", "user_buckets": "2", "user_bucket_size": "8KiB"})
        user = admin(server, name, SECRET)
        key, secret = new_service_account(user)
        assert_admin_error(TOO_LARGE, user.add_service_account)
        service_account = server.client(user=key, secret=secret)
        s3.create_bucket(Bucket="tenant-1")
        service_account.create_bucket(Bucket="tenant-2")
        for client in (s3, service_account):
            assert_error("TooManyBuckets", client.create_bucket, Bucket="tenant-3")
            assert_error("TooManyBuckets", client.put_bucket_policy, **bucket_policy("tenant-1", size=9000))
        tags = [{"Key": str(number), "Value": "v" * 256} for number in range(50)]
        assert_error("TooManyBuckets", s3.put_bucket_tagging, Bucket="tenant-1", Tagging={"TagSet": tags})
        s3.put_bucket_policy(**bucket_policy("tenant-1", "Deny", 9000))
        assert_equal([gauge(server, name, "user_buckets") for name in ("limit", "limit_used")], [2, 2])

        new_tenant(server)[1].create_bucket(Bucket="tenant-other")
        for number in range(3):
            server.client().create_bucket(Bucket=f"root-{number}")
        server.stop()
        server.start()
        s3 = server.client(user=name, secret=SECRET)
        assert_error("TooManyBuckets", s3.create_bucket, Bucket="tenant-3")
        s3.delete_bucket(Bucket="tenant-1")
        s3.create_bucket(Bucket="tenant-3")


def test_root_works_after_tenants_have_filled_the_state():
    with Server(variables={"SARSEN_LIMITS_STATE_SIZE": "100KiB", **PUBLIC_METRICS}) as server:
        root, s3, (name, tenant) = admin(server), server.client(), new_tenant(server)
        with pytest.raises(tenant.exceptions.ClientError, match="TooManyBuckets.*reserved for administrators"):
            for number in range(10):
                tenant.create_bucket(Bucket=f"tenant-{number}")
                tenant.put_bucket_policy(**bucket_policy(f"tenant-{number}", size=19_000))
        assert 70_000 < gauge(server, "limit_used", "state_size") <= gauge(server, "limit", "tenant_state_size")

        first, second = server.bucket(), server.bucket()
        s3.put_bucket_policy(**bucket_policy(first, size=19_000))
        assert_error("TooManyBuckets", s3.put_bucket_policy, **bucket_policy(second, size=19_000))
        s3.put_bucket_policy(**bucket_policy(second, "Deny", 19_000))
        assert gauge(server, "limit_used", "state_size") > gauge(server, "limit", "state_size")

        denial = new_policy(server, statement("Deny", ["s3:*"], "*"))
        root.attach_policy([denial], user=name)
        assert_error("AccessDenied", tenant.list_objects_v2, Bucket="tenant-0")
        root.detach_policy([denial], user=name)
        admin_request(server, "POST", "revoke-tokens/builtin", query=f"tokenRevokeType=web&user={name}", code=204)
        root.user_disable(name)
        root.user_remove(name)


def test_tenant_stops_at_the_default_size_limit_and_root_goes_beyond_it():
    with Server(drives=1) as server:
        _, tenant = new_tenant(server)
        # About 75 KB per bucket.
        tags = [{"Key": f"{number:02}" + "\U00020000" * 126, "Value": "\U00020000" * 256} for number in range(50)]
        with pytest.raises(tenant.exceptions.ClientError, match="TooManyBuckets.*limits user_bucket_size"):
            for number in range(120):
                tenant.create_bucket(Bucket=f"tenant-{number}")
                tenant.put_bucket_tagging(Bucket=f"tenant-{number}", Tagging={"TagSet": tags})
        s3, bucket = server.client(), server.bucket()
        s3.put_bucket_tagging(Bucket=bucket, Tagging={"TagSet": tags})
        s3.put_bucket_policy(**bucket_policy("tenant-0", "Deny", 19_000))
