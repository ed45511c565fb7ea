"""The website API and the website listener."""

import contextlib

import pytest
import requests

from harness import PASSWORD, USER, Server, assert_error, wait_until
from harness.cli import ALIAS, client, client_and_bucket
from harness.iam import statement
from harness.metrics import MetricsPage
from harness.website import INDEX, Site, visit, with_websites

ERROR = {"ErrorDocument": {"Key": "error.html"}}
RULES = [
    {"Condition": {"KeyPrefixEquals": "old/"}, "Redirect": {"ReplaceKeyPrefixWith": "new/"}},
    {
        "Condition": {"HttpErrorCodeReturnedEquals": "404"},
        "Redirect": {"HostName": "b.test", "HttpRedirectCode": "307"},
    },
]


@pytest.fixture(scope="module")
def server():
    variables = {
        "SARSEN_DOMAIN": "example.test",
        "SARSEN_PROMETHEUS_AUTH_TYPE": "public",
        "SARSEN_TRUSTED_PROXIES": "127.0.0.1",
        "SARSEN_BROWSER_REDIRECT_URL": "https://console.corp.test",
        "SARSEN_SERVER_URL": "https://s3.corp.test",
    }
    with with_websites(Server(variables=variables)) as running:
        yield running


def test_configuration_is_stored_validated_and_deleted(server):
    site = Site(server, "index.html", RoutingRules=RULES, **ERROR)
    s3, bucket = site.s3, site.bucket
    assert_error("InvalidArgument", s3.put_bucket_website, Bucket=bucket, WebsiteConfiguration=ERROR)
    assert s3.get_bucket_website(Bucket=bucket).items() >= {**INDEX, **ERROR, "RoutingRules": RULES}.items()
    s3.delete_bucket_website(Bucket=bucket)
    assert_error("NoSuchWebsiteConfiguration", s3.get_bucket_website, Bucket=bucket)
    assert site.get() == (404, visit(server, "never-made.localhost").text)


def test_folders_serve_their_index_and_redirect_within_the_host(server):
    site = Site(server, "index.html", "a b/index.html", "/b.test/index.html", "\\b.test/index.html")
    assert site.get() == (200, "index.html")
    assert site.get("/a%20b/") == (200, "a b/index.html")
    assert site.get("/a%20b?q=1") == (302, "/a%20b/?q=1")
    assert site.get("//b.test") == (302, "/%2Fb.test/")
    assert site.get("/\\b.test") == (302, "/%5Cb.test/")
    status, page = site.get("/%3Cscript%3E")
    assert status == 404 and "&lt;script&gt;" in page
    assert server.raw_request("GET", f"/{site.bucket}/missing")[0] == 403
    assert MetricsPage(server, "v2/metrics/node").total("sarsen_website_requests_total", status="3xx") >= 3


def test_ranges_and_conditions_apply_to_the_page_but_not_to_the_error_document(server):
    site = Site(server, "error.html", **ERROR)
    site.put("page", Metadata={"author": "ann"}, CacheControl="max-age=5")
    headers = site.visit("/page", "HEAD").headers
    assert [headers[name] for name in ("Content-Length", "Cache-Control", "x-amz-meta-author")] == [
        "4",
        "max-age=5",
        None,
    ]
    assert site.get("/page", headers={"Range": "bytes=1-2"}) == (206, "ag")
    assert site.get("/page", headers={"If-None-Match": headers["ETag"]}) == (304, "")
    assert site.get("/page", headers={"Range": "bytes=9-"})[0] == 416
    assert site.get("/missing", headers={"Range": "bytes=1-2", "If-None-Match": "*"}) == (404, "error.html")
    assert site.get("/missing", "HEAD") == (404, "")


def test_website_serves_only_what_an_anonymous_user_may_read(server):
    site = Site(server, "index.html", "error.html", "private/index.html", **ERROR)
    site.deny("private*")
    assert {site.get(path) for path in ("/private", "/private/", "/private/missing")} == {(403, "error.html")}
    site.put("tagged", Tagging="secret=yes")
    site.deny(Condition={"StringEquals": {"s3:ExistingObjectTag/secret": "yes"}})
    assert site.get("/tagged") == site.get("/missing") == (403, "error.html")
    for condition, headers in [
        ({"IpAddress": {"aws:SourceIp": "192.0.2.1/32"}}, {"X-Forwarded-For": "192.0.2.1"}),
        ({"StringLike": {"aws:Referer": "*b.test*"}}, {"Referer": "http://b.test/"}),
    ]:
        site.deny(Condition=condition)
        assert (site.get()[0], site.get(headers=headers)[0]) == (200, 403)
    site.s3.put_public_access_block(Bucket=site.bucket, PublicAccessBlockConfiguration={"RestrictPublicBuckets": True})
    status, page = site.get()
    assert status == 403 and "AccessDenied" in page


def test_acls_publish_single_objects_without_revealing_the_others(server):
    site = Site(server, "private", "error.html", **ERROR)
    site.s3.delete_bucket_policy(Bucket=site.bucket)
    ownership = {"Rules": [{"ObjectOwnership": "ObjectWriter"}]}
    site.s3.put_bucket_ownership_controls(Bucket=site.bucket, OwnershipControls=ownership)
    site.put("index.html", ACL="public-read")
    assert site.get() == (200, "index.html")
    for status, page in site.get("/private"), site.get("/missing"):
        assert status == 403 and "AccessDenied" in page


def test_website_port_reaches_no_other_bucket_or_operation(server):
    site, other = Site(server, "index.html"), Site(server, "page").bucket
    site.set_policy(statement("Allow", "s3:*", site.bucket, f"{site.bucket}/*", Principal="*"))
    for query in "list-type=2", "policy", "tagging", "versionId=x", "Action=AssumeRole", "X-Amz-Signature=x":
        assert site.get(f"/?{query}", headers={"Authorization": "AWS a:b"}) == (200, "index.html")
    paths = "// /.. /%2F /%3Fpolicy /minio/health/live /../minio/v2/metrics/node /minio/admin/v3/info"
    for path in *paths.split(), f"/../{other}/page", f"/..%2F{other}/page", f"http://{other}.example.test/page":
        assert site.get(path)[0] == 404, path
    assert {site.get(path)[0] for path in ("/%00", "/%ff", "/" + "a" * 1025, "*")} == {400}
    assert {site.get("/index.html", method)[0] for method in ("PUT", "POST", "DELETE", "OPTIONS")} == {405}
    assert visit(server, "minio.localhost", "/health/live").status == 404
    assert visit(server, "127.0.0.1", f"/{other}/page").status == 404


def test_bucket_cors_rules_apply(server):
    site, origin = Site(server, "index.html"), "http://a.test"
    rules = [{"AllowedOrigins": [origin], "AllowedMethods": ["GET"]}]
    site.s3.put_bucket_cors(Bucket=site.bucket, CORSConfiguration={"CORSRules": rules})
    for sent, allowed in (origin, origin), ("http://b.test", None):
        for request in ("/", "OPTIONS"), ("/", "GET"), ("/missing", "GET"):
            response = site.visit(*request, headers={"Origin": sent, "Access-Control-Request-Method": "GET"})
            assert response.headers["Access-Control-Allow-Origin"] == allowed


def test_routing_rules_redirect(server):
    site = Site(server, "page", RoutingRules=RULES)
    assert site.get("/page") == (200, "page")
    assert site.get("/old/a?q") == (301, "/new/a?q")
    assert site.get("/missing", headers={"X-Forwarded-Proto": "https"}) == (307, "https://b.test/missing")


def test_every_kind_of_upload_stores_a_redirect(server):
    site, redirect = Site(server, "copy"), {"WebsiteRedirectLocation": "/target"}
    s3, bucket = site.s3, site.bucket
    site.put("put", **redirect)
    s3.copy_object(Bucket=bucket, Key="copy", CopySource=f"{bucket}/copy", **redirect)
    upload = {"Bucket": bucket, "Key": "multipart"}
    upload["UploadId"] = s3.create_multipart_upload(**upload, **redirect)["UploadId"]
    part = {"PartNumber": 1, "ETag": s3.upload_part(PartNumber=1, Body=b"x", **upload)["ETag"]}
    s3.complete_multipart_upload(MultipartUpload={"Parts": [part]}, **upload)
    field = {"x-amz-website-redirect-location": "/target"}
    form = s3.generate_presigned_post(bucket, "post", dict(field), [field])
    assert requests.post(form["url"], form["fields"], files={"file": b"x"}, timeout=60).ok
    for key in "put", "copy", "multipart", "post":
        assert site.get(f"/{key}") == (301, "/target"), key
        assert s3.head_object(Bucket=bucket, Key=key)["WebsiteRedirectLocation"] == "/target"
    s3.copy_object(Bucket=bucket, Key="plain", CopySource=f"{bucket}/put")
    assert site.get("/plain") == (200, "put")
    assert_error("InvalidRedirectLocation", site.put, key="bad", WebsiteRedirectLocation="javascript:x")


def test_policy_can_restrict_redirect_locations(server):
    site, name = Site(server), "x-amz-website-redirect-location"
    condition = {"StringLike": {f"s3:{name}": "/docs/*"}}
    site.set_policy(statement("Allow", "s3:PutObject", f"{site.bucket}/*", Principal="*", Condition=condition))
    for location, status in ("/docs/a", 200), ("http://b.test", 403):
        assert server.raw_request("PUT", f"/{site.bucket}/k", b"", {name: location})[0] == status


def test_bucket_names_cannot_claim_aliases_or_the_hosts_of_the_deployment(server):
    for host in "www.corp.test", "console.corp.test", "s3.corp.test", "a.example.test", "intranet":
        Site(server, "index.html", name=host)
        assert visit(server, host).status == (200 if host == "www.corp.test" else 404), host
    mc, setting = client(server), ("admin", "config", "set", ALIAS, "website")
    mc(*setting, f"aliases=www.corp.test={Site(server, 'chosen').bucket}")
    mc.assert_fails("HOST=BUCKET", *setting, "aliases=www.corp.test")
    assert visit(server, "WWW.corp.test:80", "/chosen").text == "chosen"


def test_client_shows_the_url_and_warns_until_the_index_is_public(server):
    mc, bucket, path = client_and_bucket(server)
    mc("pipe", f"{path}/home.html", stdin=b"home")
    code, _, warning = mc.run("website", "set", "--index", "home.html", path)
    assert code == 0 and "anonymous users cannot read `home.html`" in warning
    mc("anonymous", "set", "download", path)
    mc("website", "set", "--file", "-", path, stdin=mc.raw("website", "info", "--xml", path))
    assert mc.records("website", "info", path)[0]["url"] == f"http://{bucket}.localhost:{server.website_port}/"
    assert visit(server, f"{bucket}.localhost").text == "home"
    mc("website", "rm", path)
    assert "no website" in mc("website", "info", path)


def test_server_errors_are_not_replaced_by_the_error_document(server):
    site = Site(server, "index.html", "error.html", **ERROR)
    client(server)("admin", "limit", "set", ALIAS, "--bucket", site.bucket, "--requests", "1")
    status, page = max(site.get() for _ in range(20))
    assert status == 503 and "SlowDown" in page


@pytest.mark.slow
def test_listener_refuses_no_connection_during_a_restart(server):
    site, starts = Site(server, "index.html"), server.log.read_text().count("S3 API: ready")
    with client(server).spawn("admin", "service", "restart", ALIAS):

        def has_restarted():
            # The stopping process closes connections whose request it has not read yet.
            with contextlib.suppress(ConnectionResetError):
                assert site.get("/minio/health/live")[0] == 404
            return server.log.read_text().count("S3 API: ready") > starts

        wait_until("the restart", has_restarted, 60)
    assert site.get() == (200, "index.html")


@pytest.mark.slow
def test_migration_copies_the_configuration_and_object_redirects(server):
    with Server(drives=1) as source:
        site, mc = Site(source, name="migrated", RoutingRules=RULES), client(source)
        site.put("page", WebsiteRedirectLocation="/target")
        assert "--website-address" in mc.run("website", "info", f"{ALIAS}/migrated")[2]
        mc("alias", "set", "new", f"http://{server.address}", USER, PASSWORD)
        result = mc.run("migrate", "--bucket", "migrated", ALIAS, "new")
        assert result[0] == 0, result
    site.server = server
    assert (site.get("/page"), site.get("/old/")) == ((301, "/target"), (301, "/new/"))
