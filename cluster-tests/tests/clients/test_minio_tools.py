"""What SDKs, provisioning tools and backup software that were written for MinIO expect."""

import io
import json
import urllib.parse
import xml.etree.ElementTree as ET
import zipfile

import minio
import pytest
from minio.crypto import encrypt
from minio.error import MinioAdminException

from harness import MIB, PASSWORD, REGION, SECRET, USER, Server, assert_error, wait_until
from harness.admin_api import admin_request
from harness.cli import ALIAS, client
from harness.iam import (
    admin,
    admin_get_encrypted,
    assert_admin_error,
    new_policy,
    new_service_account,
    new_user,
    policy,
    statement,
)
from harness.lifecycle import document, rule, to_xml
from harness.minio import NEEDS_MINIO, Minio
from harness.replication import add_rule

SOSAPI = ".system-d26a9498-cb7c-4a87-a44a-8ae204f5ba6c"
OLD_JAVA = {"user-agent": "MinIO (Linux; amd64) minio-java/8.5.17"}


@pytest.fixture(params=["sarsen", pytest.param("minio", marks=NEEDS_MINIO)])
def either(request, server):
    """Sarsen, and then MinIO to show that the expectations are its behaviour."""
    if request.param == "sarsen":
        yield server
    else:
        with Minio() as reference:
            yield reference


def failure(call, *arguments, **options):
    with pytest.raises(MinioAdminException) as raised:
        call(*arguments, **options)
    return "{} {Code}: {Message}".format(raised.value._code, **json.loads(raised.value._body))


def test_missing_and_duplicate_items_have_the_errors_of_minio(either):
    root = admin(either)
    no_key = "404 XMinioInvalidIAMCredentials: The specified service account is not found"
    assert failure(root.delete_service_account, "none") == no_key
    assert failure(root.get_service_account, "none") == f"{no_key} (Specified service account does not exist)"
    assert failure(root.user_info, "none").endswith("user does not exist. (Specified user does not exist)")
    assert "The canned policy does not exist." in failure(root.policy_info, "none")
    error = admin_request(either, "GET", "get-config-kv", query="key=notify_webhook%3Anone", code=400)
    assert error["Message"] == "there is no target `none` for subsystem `notify_webhook`"
    assert failure(root.config_reset, "notify_webhook:none").startswith("404 XMinioConfigNotFoundError")
    key, secret = new_service_account(root, expiration="0001-01-01T00:00:00Z")
    duplicate = failure(root.add_service_account, access_key=key, secret_key=secret)
    assert duplicate.startswith("400 XMinioIAMServiceAccountNotAllowed") and duplicate.endswith("already taken")
    root.delete_service_account(key)


def test_absent_features_are_reported_as_empty(either):
    root = admin(either)
    assert not admin_request(either, "GET", "tier")
    assert json.loads(root.get_site_replication_info()) == {"enabled": False}
    assert root.config_get("notify_mysql").startswith("notify_mysql enable=off")
    assert admin_get_encrypted(either, "idp-config/ldap/_", "")["info"] == []


def test_client_reports_no_tiers_and_no_site_replication(either):
    mc = client(either)
    assert mc("ilm", "tier", "ls", ALIAS) == "No remote tiers are configured."
    for command in "info", "status":
        assert mc("admin", "replicate", command, ALIAS) == "Site replication is not enabled."


@pytest.mark.parametrize("either", [pytest.param("minio", marks=NEEDS_MINIO)], indirect=True)
def test_client_shows_the_tiers_and_sites_of_minio(server, either):
    with Minio() as second:
        mc = client(either)
        keys = {"accessKey": USER, "secretKey": PASSWORD}
        remote = {"Endpoint": server.endpoint, "Bucket": server.bucket(), **keys}
        tier = {"Version": "v1", "Type": "minio", "Name": "COLD", "MinIO": remote}
        sites = [{"name": f"site{site.port}", "endpoints": site.endpoint, **keys} for site in (either, second)]
        for route, request in ("tier", tier), ("site-replication/add", sites):
            payload = encrypt(json.dumps(request).encode(), PASSWORD)
            status, _, text = either.signed_request("PUT", f"/minio/admin/v3/{route}", payload)
            assert status in (200, 204), text
        assert "COLD" in mc("ilm", "tier", "ls", ALIAS)
        for command in "info", "status":
            assert second.endpoint in mc("admin", "replicate", command, ALIAS)


def test_help_of_settings_has_only_the_fields_that_mc_accepts(server):
    for subsystem in ("", "api"):
        for key in admin_request(server, "GET", "help-config-kv", query=f"key=&subSys={subsystem}")["keysHelp"]:
            assert key.keys() <= {"key", "type", "description", "optional", "multipleTargets"}


def test_presigned_upload_may_have_its_type_in_the_query_and_an_escaped_slash(either):
    bucket = either.bucket()
    sdk = minio.Minio(either.address, access_key=USER, secret_key=PASSWORD, secure=False, region=REGION)
    url = sdk.get_presigned_url("PUT", bucket, "d/k", extra_query_params={"Content-Type": "image/png"})
    query = urllib.parse.urlsplit(url).query
    assert either.raw_request("PUT", f"/{bucket}/d%2Fk?{query}", b"1")[0] == 200
    assert sdk.stat_object(bucket, "d/k").content_type == "image/png"
    for altered in (f"d%252Fk?{query}", f"d/k?{query.replace('png', 'gif')}"):
        assert either.raw_request("PUT", f"/{bucket}/{altered}", b"1")[0] == 403


def test_null_is_absent_except_in_policies(server):
    user = json.dumps({"secretKey": SECRET, "status": "enabled", "policy": None}).encode()
    admin_request(server, "PUT", "add-user", encrypt(user, PASSWORD), "accessKey=with-nulls")
    for is_remove in (None, True):
        group = {"group": "with-nulls", "members": None, "groupStatus": None, "isRemove": is_remove}
        admin_request(server, "PUT", "update-group-members", json.dumps(group).encode())
    root = admin(server)
    root.user_remove("with-nulls")
    limited = statement("Allow", "s3:*", "*", Condition={"IpAddress": None, "Bool": {"aws:SecureTransport": False}})
    for invalid in (policy(limited), {"Statement": None}):
        assert_admin_error("XMinioMalformedIAMPolicy", root.add_service_account, policy=invalid)


def test_tuning_and_unsent_events_are_stored_with_a_warning():
    with Server(1, variables={"MINIO_NOTIFY_WEBHOOK_ENDPOINT_B": "http://127.0.0.1:1"}) as server:
        mc, root = client(server), admin(server)
        code, _, warning = mc.run("admin", "config", "set", ALIAS, "heal", "max_sleep=250ms", "bitrotscan=off")
        assert code == 0 and "no effect: heal max_sleep." in warning
        assert "heal max_sleep" in server.log.read_text()
        root.config_set("compression enable=on\nnotify_webhook:A endpoint=http://127.0.0.1:1 enable=off")
        exported = mc.raw("admin", "config", "export", ALIAS)
        assert mc.run("admin", "config", "import", ALIAS, stdin=exported)[0] == 0
        assert root.config_get("heal") == "heal bitrotscan=off max_sleep=250ms\n"
        assert root.config_get("compression").startswith("compression enable=on")
        assert root.config_get("notify_webhook:A").startswith("notify_webhook:A enable=off")
        mc.assert_fails("not supported", "admin", "config", "set", ALIAS, "policy_plugin", "url=http://opa")
        path = f"{ALIAS}/{server.bucket()}"
        code, _, warning = mc.run("event", "add", path, "arn:minio:sqs::b:webhook", "--event=put,ilm,scanner")
        assert code == 0 and "never sent: s3:ObjectRestore:*" in warning


def test_replication_reads_back_as_written(server):
    with Server(1) as source:
        mc = client(source)
        bucket, replica = (site.bucket(ObjectLockEnabledForBucket=True) for site in (source, server))
        add_rule(source, bucket, server, replica, "--id=r")

        def is_proxy_disabled():
            return admin_request(source, "GET", "list-remote-targets", query=f"bucket={bucket}")[0]["disableProxy"]

        assert not is_proxy_disabled()
        update = ["replicate", "update", f"{ALIAS}/{bucket}", "--id=r", "--proxy"]
        mc(*update, "disable")
        assert is_proxy_disabled()
        assert "never proxied" in mc.run(*update, "enable")[2]
        assert not is_proxy_disabled()
        archive = admin_request(source, "GET", "export-bucket-metadata")
        assert b"<ID>r</ID>" in zipfile.ZipFile(io.BytesIO(archive)).read(f"{bucket}/replication.xml")
        assert "error" not in admin_request(source, "PUT", "import-bucket-metadata", archive)["buckets"][bucket]


def test_only_old_minio_java_gets_simplified_documents(server):
    s3, bucket = server.client(request_checksum_calculation="when_required"), server.bucket()
    minimum = {"x-amz-transition-default-minimum-object-size": "varies_by_storage_class"}
    server.signed_request("PUT", f"/{bucket}", document(rule("a", Expiration={"Days": 9})), minimum, "lifecycle")
    for agent in (OLD_JAVA, {"user-agent": "minio-java/8.6.0"}):
        _, headers, text = server.signed_request("GET", f"/{bucket}", headers=agent, query="lifecycle")
        assert (b"<Prefix>" in text) == (agent == OLD_JAVA)
        assert minimum.items() <= headers.items()
        upload = s3.create_multipart_upload(Bucket=bucket, Key="k")["UploadId"]
        etag = s3.upload_part(Bucket=bucket, Key="k", UploadId=upload, PartNumber=1, Body=b"1")["ETag"]
        parts = to_xml("CompleteMultipartUpload", {"Part": {"PartNumber": 1, "ETag": etag}}).encode()
        status, _, text = server.signed_request("POST", f"/{bucket}/k", parts, agent, f"uploadId={upload}")
        assert (status, b"Checksum" in text) == (200, agent != OLD_JAVA)


@pytest.mark.also_on_cluster
def test_veeam_reads_the_capacity_of_a_bucket(server):
    bucket = server.bucket()
    _, s3 = new_user(server, new_policy(server, statement("Allow", "s3:GetObject", f"{bucket}/*")))
    system = {"Bucket": bucket, "Key": f"{SOSAPI}/system.xml"}
    text = s3.get_object(**system)["Body"].read()
    assert ET.fromstring(text).findtext("ProtocolCapabilities/CapacityInfo") == "true"
    assert s3.head_object(**system)["ContentLength"] == len(text)
    assert s3.get_object(**system, Range="bytes=5-9")["Body"].read() == text[5:10]
    assert_error("AccessDenied", s3.get_object, **system | {"Bucket": server.bucket()})

    def capacity():
        response = s3.get_object(Bucket=bucket, Key=f"{SOSAPI}/capacity.xml")
        return {child.tag: int(child.text) for child in ET.parse(response["Body"]).getroot()}

    assert capacity()["Available"] > 10 * MIB
    admin(server).bucket_quota_set(bucket, 10 * MIB)
    server.client().put_object(Bucket=bucket, Key="k", Body=bytes(MIB))
    wait_until("the object is counted", lambda: capacity()["Used"] >= MIB)
    report = capacity()
    assert report["Capacity"] == report["Used"] + report["Available"] == 10 * MIB
    client(server).run("anonymous", "set", "download", f"{ALIAS}/{bucket}")
    assert server.raw_request("GET", f"/{bucket}/{SOSAPI}/capacity.xml")[0] == 404


def test_directory_in_a_running_single_drive_becomes_a_bucket():
    with Server(1) as server:
        s3, mc = server.client(), client(server)
        mc.home = server.drives[0]
        assert "local directory" in mc.run("mb", "-p", "photos")[2]
        wait_until("the bucket exists", lambda: s3.list_buckets()["Buckets"])
        s3.delete_bucket(Bucket="photos")
        wait_until("the directory is removed", lambda: not (mc.home / "photos").exists())
        assert not s3.list_buckets()["Buckets"]
