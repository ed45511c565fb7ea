"""Attacks known from other object stores, and test coverage of `known-attacks.md`."""

import json
import re

import pytest
from minio.crypto import encrypt

from harness import PASSWORD, ROOT, SECRET, USER, Server, assert_equal, assert_error, wait_until
from harness.admin_api import admin_request, build_zip
from harness.iam import admin, assert_admin_error, new_policy, new_service_account, new_user, policy, statement
from harness.routes import ADMIN, S3, source
from harness.sts import ROLE, sts_client

# The minimum rows per table. Rows are never removed.
ROWS = {"MinIO": 35, "RustFS": 22, "Others": 22, "Classes of attacks": 22, "Further advisories of 2025 and 2026": 11}
PAYLOADS = [
    None,
    "UNSIGNED-PAYLOAD",
    "STREAMING-UNSIGNED-PAYLOAD-TRAILER",
    "STREAMING-AWS4-HMAC-SHA256-PAYLOAD",
    "STREAMING-AWS4-HMAC-SHA256-PAYLOAD-TRAILER",
]


def test_every_known_attack_has_a_test():
    def find_names(pattern, folder, files):
        return {name for path in (ROOT / folder).rglob(files) for name in re.findall(pattern, path.read_text())}

    tests = find_names(r"#\[(?:tokio::)?test.*\s+(?:async )?fn (\w+)", "src", "*.rs") | find_names(
        r"(?m)^def test_(\w+)", "cluster-tests/tests", "*.py"
    )
    tables = dict(
        part.split("\n", 1)
        for part in (ROOT / "cluster-tests/tests/security/known-attacks.md").read_text().split("\n## ")[1:]
    )
    for title, count in ROWS.items():
        rows = re.findall(r"^\| (.*) \| (.*) \|$", tables[title], re.M)[1:]
        assert_equal(len(rows) >= count, True, f"table {title} has at least {count} rows (found {len(rows)})")
        for attack, coverage in rows:
            referenced = set(re.findall(r"`(?:test_)?(\w+)`", coverage))
            assert_equal(
                bool(referenced) or coverage.startswith("Does not apply: "), True, f"{attack} has a test, or a reason"
            )
            assert_equal(referenced - tests, set(), f"missing tests referenced for {attack}")


def test_signatures_are_compared_in_constant_time():
    """Checks the source, because nanosecond differences cannot be measured on a shared machine."""
    for name in ("key.rs", "sigv2.rs", "sigv4/verify.rs", "sigv4/chunk.rs", "session.rs"):
        assert_equal(
            bool(re.search(r"\.(ct_eq|verify_slice)\(", source(f"common/auth/{name}"))),
            True,
            f"{name} uses a constant-time comparison",
        )


def test_no_private_key_is_in_the_sources():
    files = [path for path in (ROOT / "src").rglob("*.rs") if "test" not in str(path.relative_to(ROOT))]
    assert_equal(
        [path for path in files if re.search(r"PRIVATE KEY-----\W+[\w+/]{40}", source(path))],
        [],
        "source files that contain a private key",
    )


def test_copy_requires_permission_on_its_source(server):
    s3, own, other = server.client(), server.bucket(), server.bucket()
    s3.put_object(Bucket=other, Key="k", Body=b"secret")
    _, user = new_user(server, new_policy(server, statement("Allow", ["s3:*"], own, f"{own}/*")))
    part = {"UploadId": user.create_multipart_upload(Bucket=own, Key="k")["UploadId"], "PartNumber": 1}
    for code, referenced in [("AccessDenied", f"{other}/k"), ("NoSuchKey", f"{own}/../{other}/k")]:
        assert_error(code, user.copy_object, Bucket=own, Key="k", CopySource=referenced)
        assert_error(code, user.upload_part_copy, Bucket=own, Key="k", CopySource=referenced, **part)
    user.delete_objects(Bucket=own, Delete={"Objects": [{"Key": f"../{other}/k"}]})
    s3.head_object(Bucket=other, Key="k")


def test_anonymous_requests_cannot_override_response_headers(server):
    s3, bucket = server.client(), server.bucket()
    s3.put_object(Bucket=bucket, Key="k", Body=b"<script>", ContentType="text/plain")
    s3.put_bucket_policy(
        Bucket=bucket, Policy=json.dumps(policy(statement("Allow", ["s3:GetObject"], f"{bucket}/*", Principal="*")))
    )
    assert_equal(
        [server.raw_request("GET", f"/{bucket}/k{query}")[0] for query in ("", "?response-content-type=text%2Fhtml")],
        [200, 400],
        "statuses without and with a response override",
    )


@pytest.fixture
def server_behind_proxy():
    """A server that takes the client address from X-Forwarded-For."""
    with Server(variables={"SARSEN_TRUSTED_PROXIES": "127.0.0.1"}) as server:
        yield server


def test_wrong_secret_is_rejected_on_every_route_and_payload_type(server_behind_proxy):
    server = server_behind_proxy
    s3, bucket = server.client(), server.bucket()
    routes = [(method, path.replace("B", bucket, 1), query) for _, method, path, query, _ in S3]
    routes += [
        (method, path if path.startswith("/") else f"/minio/admin/v3/{path}", query) for method, path, query, _ in ADMIN
    ]
    links = [
        server.client("wrong", signature_version=version).generate_presigned_url("list_buckets").partition("?")[2]
        for version in ("s3", "s3v4")
    ]
    for number, (method, path, query) in enumerate(routes):
        # One address per route stays below the sign-in throttle.
        client = {"x-forwarded-for": f"2001:db8:{number:x}::1"}
        for content in PAYLOADS:
            assert_equal(
                server.signed_request(method, path, headers=client, query=query, secret="wrong", payload_hash=content)[
                    0
                ],
                403,
                f"{method} {path}?{query} with {content}",
            )
            for link in links:
                headers = {**client, "x-amz-content-sha256": content} if content else client
                status = server.raw_request(method, f"{path}?{link}&{query}", headers=headers)[0]
                assert_equal(
                    status in (400, 403),
                    True,
                    f"presigned {method} {path}?{query} with {content} is rejected (status {status})",
                )
    assert_equal(s3.list_objects_v2(Bucket=bucket)["KeyCount"], 0, "objects written")


def test_anonymous_requests_leak_no_information(server):
    bucket = server.bucket()
    etag = server.client().put_object(Bucket=bucket, Key="k", Body=b"x")["ETag"]
    conditions = [{name: value} for name in ("if-match", "if-none-match") for value in (etag, '"other"')]
    conditions += [
        {name: f"Sat, 01 Jan {year} 00:00:00 GMT"}
        for name in ("if-modified-since", "if-unmodified-since")
        for year in (2000, 2050)
    ]
    for headers in [*conditions, {"range": "bytes=5-"}]:
        for method, key in [("GET", "k"), ("HEAD", "k"), ("GET", "none")]:
            status, response_headers, _ = server.raw_request(method, f"/{bucket}/{key}", headers=headers)
            assert_equal(
                (status, {"etag", "last-modified"} & set(response_headers)),
                (403, set()),
                f"{method} {key} with {headers}",
            )
    for path in (
        "/minio/bootstrap/v1/verify",
        "/minio/storage/v1/readall",
        "/debug/pprof/",
        "/.minio.sys/config/config.json",
    ):
        for method in ("GET", "POST"):
            status, _, text = server.raw_request(method, path)
            assert_equal((status >= 400, PASSWORD.encode() in text), (True, False), f"{method} {path}")


def test_users_cannot_escalate_their_privileges(server):
    name, user = new_user(server, new_policy(server, {"Effect": "Allow", "Action": ["admin:ImportIAM"]}))
    credentials = {"user": name, "secret": SECRET}
    for method, path, query, document, code in [
        (
            "PUT",
            "add-user",
            f"accessKey={name}",
            {"secretKey": SECRET, "status": "enabled", "policy": "consoleAdmin"},
            403,
        ),
        ("PUT", "add-service-account", "", {"targetUser": USER}, 403),
    ]:
        admin_request(server, method, path, encrypt(json.dumps(document).encode(), SECRET), query, code, **credentials)
    key, secret = new_service_account(admin(server), policy=policy(statement("Allow", ["s3:*"], "one-bucket/*")))
    assert_admin_error(
        "AccessDenied",
        admin(server, key, secret).update_service_account,
        access_key=key,
        policy=policy(statement("Allow", ["s3:*"], "*")),
    )
    documents = {
        "policies": {"readonly": policy(statement("Allow", ["s3:*"], "*"))},
        "users": {"planted": {"secretKey": SECRET, "status": "enabled"}},
        "groups": {"planted": {"members": [name]}},
        "svcaccts": {"planted": {"parent": USER, "secretKey": SECRET}},
        "user_mappings": {name: {"policy": "consoleAdmin"}},
    }
    result = admin_request(
        server,
        "PUT",
        "import-iam-v2",
        build_zip({f"iam-assets/{kind}.json": document for kind, document in documents.items()}),
        **credentials,
    )
    assert_equal(
        (result["added"], len(result["failed"]), result["failed"]["userPolicies"][0]["name"]),
        ({}, len(documents), name),
        "result of an import with only admin:ImportIAM",
    )
    assert_error("AccessDenied", user.list_buckets)
    assert_error("InvalidAccessKeyId", server.client(user="planted", secret=SECRET).list_buckets)


def test_clients_cannot_inject_internal_headers_or_condition_keys(server):
    bucket, keys = server.bucket(), ("username", "userid", "groups", "principaltype")
    allowed = [
        statement("Allow", ["s3:ListBucket"], bucket, Condition={"StringEquals": {f"aws:{key}": "chief"}})
        for key in keys
    ]
    name, _ = new_user(server, new_policy(server, *allowed))
    query = "&".join(f"{prefix}{key}=chief" for key in keys for prefix in ("", "aws%3A"))
    assert_equal(
        server.signed_request(
            "GET", f"/{bucket}", headers=dict.fromkeys(keys, "chief"), query=query, user=name, secret=SECRET
        )[0],
        403,
        "status with condition keys injected as headers and query parameters",
    )
    internal = {f"x-minio-{kind}-server-side-encryption-sealed-key": "planted" for kind in ("internal", "replication")}
    assert_equal(server.signed_request("PUT", f"/{bucket}/k", b"plain")[0], 200, "status of an ordinary PUT")
    assert_equal(
        server.signed_request("PUT", f"/{bucket}/k", b"other", internal)[0],
        501,
        "status of a PUT with MinIO's internal headers",
    )
    _, headers, text = server.signed_request(
        "GET", f"/{bucket}/k", query="response-content-language=a%0D%0Aplanted%3A%20b"
    )
    assert_equal("planted" in headers, False, "a query parameter injected a response header")
    _, headers, text = server.signed_request("GET", f"/{bucket}/k", headers={"origin": "https://planted.example"})
    assert_equal(
        (text, "planted" in str(headers)), (b"plain", False), f"body, and whether Origin is reflected in {headers}"
    )


def test_update_url_reaches_no_local_file_or_metadata_service(server):
    for url, error in [
        ("%2Fetc%2Fpasswd", b"not an http or https URL"),
        ("file%3A%2F%2F%2Fetc%2Fpasswd", b"not an http or https URL"),
        ("http%3A%2F%2F%5Bfe80%3A%3A1%5D%2F", b"link-local"),
    ]:
        status, _, text = server.signed_request("POST", "/minio/admin/v3/update", query=f"updateURL={url}")
        assert status == 400 and error in text, text


def test_features_exploited_elsewhere_are_not_implemented(server):
    """Implementing one of these requires tests for its rows in `known-attacks.md`."""
    bucket = server.bucket()
    for method, path, query in [
        ("POST", f"/{bucket}/k", "select&select-type=2"),
    ]:
        assert_equal(server.signed_request(method, path, query=query)[0], 501, f"{method} {path}?{query}")


def test_failed_sign_ins_are_logged_counted_and_audited_in_a_file():
    server = Server(
        drives=1,
        flags=["--json"],
        variables={"SARSEN_PROMETHEUS_AUTH_TYPE": "public", "SARSEN_TRUSTED_PROXIES": "127.0.0.1"},
    )
    audit = server.home / "audit.log"
    server.variables["SARSEN_AUDIT_FILE"] = str(audit)
    with server:
        assert_equal(
            server.signed_request("GET", "/", headers={"x-forwarded-for": "192.0.2.7"}, user="mallory")[0],
            403,
            "status with an unknown access key",
        )
        assert_admin_error("SignatureDoesNotMatch", admin(server, secret="wrong").group_list)
        assert_error("SignatureDoesNotMatch", sts_client(server, secret="wrong").assume_role, **ROLE)
        assert_equal(server.raw_request("GET", "/")[0], 403, "status of an anonymous request")
        assert_equal(
            server.sample("node", "minio_s3_requests_rejected_auth_total{"), 3, "count of all authentication rejections"
        )
        assert_equal(
            server.sample("node", 'sarsen_auth_failures_total{reason="SignatureDoesNotMatch"'),
            2,
            "count of SignatureDoesNotMatch failures",
        )
        wait_until("all four requests are audited", lambda: audit.read_text().count("\n") == 4)
        rotated = audit.rename(server.home / "audit.log.1")
        assert_equal(
            sorted(json.loads(line).get("accessKey", "") for line in rotated.read_text().splitlines()),
            ["", USER, USER, "mallory"],
            "audited access keys",
        )
        # Records are queued while the file is unwritable.
        audit.mkdir()
        server.bucket()
        wait_until("the write failure is logged", lambda: "failed to write records to file" in server.log.read_text())
        audit.rmdir()
        wait_until("queued records are written", lambda: audit.exists() and "CreateBucket" in audit.read_text())
        assert_equal(audit.stat().st_mode & 0o777, 0o600, "file mode")
        lines = [json.loads(line) for line in server.log.read_text().splitlines() if "authentication failed" in line]
        assert_equal(
            [(line["from"], line["name"]) for line in lines],
            [("192.0.2.7", "mallory"), ("127.0.0.1", USER), ("127.0.0.1", USER)],
            "addresses and names of the logged failures",
        )
