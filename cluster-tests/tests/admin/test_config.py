"""Runtime configuration through `mc admin config`, `mc idp` and minio-py."""

import http.client
import json
import time

import pytest

from harness import MIB, Server, assert_equal, assert_error, sign, wait_until
from harness.cli import client
from harness.encryption import shard_paths
from harness.iam import admin
from harness.identity_providers import trust_ca
from harness.ldap import LdapServer, ldap_login
from harness.scenarios import admin as scenarios
from harness.scenarios.admin import ldap_args, manage_ldap_provider, manage_oidc_providers


def list_status(server):
    """Returns the status of a listing that is signed for the default region."""
    # Unlike the listing, CreateBucket accepts any region.
    server.signed_request("PUT", "/listed")
    return server.signed_request("GET", "/listed")[0]


def test_config_applies_immediately_and_persists():
    with Server(drives=1, variables={"MINIO_API_STALE_UPLOADS_EXPIRY": "9h"}) as server:
        mc = client(server)
        args = "admin", "config"
        assert_equal(
            {"api", "heal", "identity_openid", "scanner", "site"}
            <= {line.split()[0] for line in mc(*args, "get", "mycluster1").splitlines()},
            True,
            "config get lists all subsystems",
        )
        assert_equal(
            "requests_max" in mc(*args, "set", "mycluster1", "api"),
            True,
            "config set without values lists the keys of the subsystem",
        )
        assert_equal(
            mc(*args, "set", "mycluster1", "site", "region=eu-west-1"),
            "Successfully applied new settings.",
            "output of config set",
        )
        assert_equal(list_status(server), 400, "status of a request signed for another region")
        mc("ls", "mycluster1")
        mc(*args, "reset", "mycluster1", "site")
        assert_equal(list_status(server), 200, "status of a request after the region was reset")
        # An environment variable overrides the setting and is shown in the output.
        mc(*args, "set", "mycluster1", "api", "stale_uploads_expiry=1h", "requests_max=7")
        result = mc(*args, "get", "mycluster1", "api")
        assert_equal(
            result,
            "# MINIO_API_STALE_UPLOADS_EXPIRY=9h\napi requests_max=7 requests_deadline=10s stale_uploads_expiry=1h stale_uploads_cleanup_interval=6h cors_allow_origin=* root_access=on",
            "output of config get with an environment override",
        )
        for reason, *line in [
            ("notify_mysql is not supported", "notify_mysql", "table=x"),
            ("unknown key cors", "api", "cors=*"),
            ('api stale_uploads_expiry: "soon" is not a duration', "api", "stale_uploads_expiry=soon"),
            ('api requests_max: "-1" is not a number of requests', "api", "requests_max=-1"),
            ("KEY=VALUE", "api", "requests_max"),
        ]:
            mc.assert_fails(reason, *args, "set", "mycluster1", *line)
        assert_equal(mc(*args, "get", "mycluster1", "api"), result, "settings after invalid changes were rejected")
        history = mc.records(*args, "history", "mycluster1")[0]["entries"]
        assert_equal(
            [revision["targets"] for revision in history],
            ["site region=eu-west-1\n", "", "api requests_max=7 stale_uploads_expiry=1h\n"],
            "config history",
        )
        exported = mc(*args, "export", "mycluster1")
        mc.assert_fails("List the revisions with `admin config history`", *args, "restore", "mycluster1", "1")
        mc(*args, "restore", "mycluster1", history[0]["restoreId"])
        assert_equal(list_status(server), 400, "status of a request signed for another region after config restore")
        server.kill()
        server.start()
        assert_equal(list_status(server), 400, "status of a request signed for another region after a restart")
        mc(*args, "import", "mycluster1", stdin=exported.encode())
        assert_equal(list_status(server), 200, "status of a request after importing a configuration without a region")
        assert_equal(mc(*args, "get", "mycluster1", "api"), result, "settings after config import")
        mc(*args, "history", "mycluster1", "--clear")
        assert_equal(mc(*args, "history", "mycluster1"), "", "config history after --clear")


def test_minio_py_sets_resets_and_restores_config(server):
    scenarios.minio_py_sets_resets_and_restores_config(server)


def test_limits_and_intervals_apply_at_runtime():
    with Server(drives=1, variables={"SARSEN_PROMETHEUS_AUTH_TYPE": "public"}) as server:
        mc, s3, bucket = client(server), server.client(retries={"max_attempts": 0}), server.bucket()
        mc("admin", "config", "set", "mycluster1", "api", "requests_max=1", "requests_deadline=200ms")
        # This request stays in flight until its body arrives.
        slow = http.client.HTTPConnection("127.0.0.1", server.port, timeout=30)
        path = f"/{bucket}/slow"
        slow.putrequest("PUT", path, skip_host=True)
        for name, value in {**sign("PUT", server.address, path, "", {}, b"x" * 10), "content-length": "10"}.items():
            slow.putheader(name, value)
        slow.endheaders(b"x")
        time.sleep(0.5)
        assert_error("SlowDown", s3.list_buckets)
        mc("admin", "config", "set", "mycluster1", "api", "requests_max=2")
        s3.list_buckets()
        slow.send(b"x" * 9)
        assert_equal(slow.getresponse().status, 200, "status of the slow PUT")
        upload = s3.create_multipart_upload(Bucket=bucket, Key="k")["UploadId"]
        mc(
            "admin",
            "config",
            "set",
            "mycluster1",
            "api",
            "stale_uploads_expiry=1s",
            "stale_uploads_cleanup_interval=1s",
        )
        wait_until("the upload is aborted", lambda: not s3.list_multipart_uploads(Bucket=bucket).get("Uploads"))
        assert_error("NoSuchUpload", s3.list_parts, Bucket=bucket, Key="k", UploadId=upload)
        before = server.metric("sarsen_scrubs_total")
        mc("admin", "config", "set", "mycluster1", "heal", "bitrotscan=on")
        wait_until("a scrub runs after bitrotscan is enabled", lambda: server.metric("sarsen_scrubs_total") > before)


@pytest.mark.slow
def test_oidc_provider_is_managed_at_runtime():
    with Server(drives=1) as server:
        manage_oidc_providers(server)


@pytest.mark.slow
def test_ldap_provider_is_managed_at_runtime():
    with Server(drives=1) as server:
        manage_ldap_provider(server)


def test_unreachable_provider_is_rejected():
    with Server(drives=1) as server:
        mc, directory = client(server), LdapServer(server.home / "directory")
        dead = "config_url=http://127.0.0.1:1/openid", "client_id=sarsen"
        mc.assert_fails("failed to query the", "idp", "openid", "add", "mycluster1", *dead)
        mc.assert_fails("failed to query the", "admin", "config", "set", "mycluster1", "identity_openid", *dead)
        mc("idp", "openid", "add", "mycluster1", *dead, "enable=off")
        mc.assert_fails("failed to query the", "idp", "openid", "enable", "mycluster1")
        trust_ca(server, directory.ca_file, "directory")
        with directory:
            mc("idp", "ldap", "add", "mycluster1", *ldap_args(directory))
            mc.assert_fails(
                "failed to query the", "idp", "ldap", "update", "mycluster1", "lookup_bind_password=a-wrong-one"
            )
            mc("idp", "ldap", "policy", "attach", "mycluster1", "readwrite", "--user", "ann")
            assert_equal("token" in ldap_login(server, "ann"), True, "login with the previous configuration")
        # An unreachable provider does not block other changes.
        mc("admin", "config", "set", "mycluster1", "scanner", "speed=slow")
        mc("idp", "ldap", "disable", "mycluster1")
        mc.assert_fails("failed to query the", "idp", "ldap", "enable", "mycluster1")


def test_new_objects_use_the_configured_parity():
    def shards(key):
        """The length of the shard files of a new object, in MiB."""
        before = shard_paths(server.drives[0])
        s3.put_object(Bucket=bucket, Key=key, Body=bytes(12 * MIB))
        wait_until("the shard is written", lambda: shard_paths(server.drives[0]) - before)
        return [path.stat().st_size // MIB for path in shard_paths(server.drives[0]) - before]

    with Server() as server:
        s3, bucket, mc = server.client(), server.bucket(), client(server)
        args = "admin", "config", "set", "mycluster1", "storage_class"
        assert_equal(shards("two"), [6], "shard size in MiB with the default parity")
        mc.assert_fails("takes at most EC:2", *args, "standard=EC:3")
        mc(*args, "standard=EC:1", "--force")
        assert_equal(shards("one"), [4], "shard size in MiB with EC:1")
        server.stop()
        server.start()
        assert_equal(shards("later"), [4], "shard size in MiB with EC:1 after a restart")
        assert_equal(json.loads(admin(server).info())["backend"]["standardSCParity"], 1, "parity in server info")
        assert_equal(
            s3.get_object(Bucket=bucket, Key="two")["Body"].read(),
            bytes(12 * MIB),
            "content of the object written with the previous parity",
        )


def test_webhook_and_provider_urls_must_not_point_to_a_node(server):
    for host in ("127.0.0.1", "localhost", "0.0.0.0", "127.0.0.9"):
        url = f"http://{host}:{server.port}/"
        for args in [
            ("audit_webhook:self", f"endpoint={url}"),
            ("identity_plugin", f"url={url}", "role_policy=readonly"),
            ("identity_openid", f"config_url={url}", "client_id=sarsen"),
        ]:
            client(server).assert_fails("is a node of this deployment", "admin", "config", "set", "mycluster1", *args)
