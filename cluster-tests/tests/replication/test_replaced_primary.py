"""A replaced primary serves only root, until it has the users and policies of the new primary."""

import json
import os
import subprocess
import urllib.parse
from concurrent.futures import ThreadPoolExecutor

import pytest
import requests
from botocore.exceptions import ClientError

from harness import BINARY, MIB, PASSWORD, ROOT, SECRET, USER, Server, assert_equal, free_port, wait_until
from harness.advisor import findings
from harness.cluster.lab import Lab
from harness.gateway import Gateway, with_console
from harness.iam import admin, create_link, new_service_account, new_user, policy, statement
from harness.identity_providers import unsigned_sts
from harness.replication import Sites
from harness.sts import assume
from harness.website import Site, with_websites

REPLACED = "standby was promoted"


@pytest.fixture
def pair():
    with with_websites(with_console(Server(1))) as old, Server(1) as new:
        yield old, new, Sites(a=old, b=new)


def probe(server, name):
    return server.raw_request("GET", f"/minio/health/{name}")[0]


def follow(sites):
    sites.add_standby("a", "b")
    sites.wait_complete("b")


def promote(old, sites):
    sites("standby", "promote", "b")
    wait_until("the primary learns of the promotion", lambda: probe(old, "cluster") == 503)


def assert_refused(response, door):
    status, _, text = response
    assert status == 503 and REPLACED in text.decode(), (door, status, text)


def test_only_root_is_served_until_the_new_policies_have_arrived(pair):
    old, new, sites = pair
    site, deleted = Site(old, "k"), Site(old, "k")
    moved = Site(old, RoutingRules=[{"Redirect": {"HostName": "example.org"}}])
    path, (leaving, _), (staying, _) = f"/{site.bucket}/k", new_user(old, "consoleAdmin"), new_user(old, "readwrite")
    narrow = json.dumps(policy(statement("Allow", "s3:GetObject", "*")))
    callers = {
        "user": {"user": leaving, "secret": SECRET},
        "session": assume(old, leaving, SECRET),
        "root's access key": dict(zip(("user", "secret"), new_service_account(admin(old)), strict=True)),
        "root's narrow session": assume(old, Policy=narrow),
        "link": create_link(sites, f"a{path}"),
    }
    url = urllib.parse.urlsplit(old.client().generate_presigned_url("get_object", {"Bucket": site.bucket, "Key": "k"}))
    signed_in = Gateway(old).sign_in(leaving, SECRET)
    token = sites.records("admin", "prometheus", "generate", "a")[0]["bearerToken"]
    follow(sites)
    for door, caller in callers.items():
        assert_equal(old.signed_request("GET", path, **caller)[0], 200, door)
    assert findings(new)["bucket-public-read"]["remedy"].startswith("On the primary site")
    promote(old, sites)
    admin(new).user_disable(leaving)
    new.client().delete_bucket_policy(Bucket=site.bucket)
    sites("rb", "--force", f"b/{deleted.bucket}")

    for door, caller in callers.items():
        assert_refused(old.signed_request("GET", path, **caller), door)
    assert_refused(old.raw_request("GET", path), "anonymous")
    assert_refused(old.raw_request("GET", f"{url.path}?{url.query}"), "presigned URL")
    assert_refused(old.signed_request("GET", "/minio/admin/v3/info", **callers["user"]), "admin API")
    assert_refused(
        old.signed_request("GET", "/", query="events=s3%3AObjectAccessed%3A%2A", **callers["user"]), "events"
    )
    for status, text in site.get("/k"), moved.get("/k"):
        assert status == 503 and REPLACED in text, text
    with pytest.raises(ClientError, match=REPLACED):
        assume(old, leaving, SECRET)
    assert REPLACED in unsigned_sts(old, "WebIdentity", WebIdentityToken="any-token")[1]["Message"]
    for response in signed_in.get("api/admin/whoami"), Gateway(old).try_sign_in(leaving, SECRET):
        assert response.status_code == 503 and REPLACED in response.text, response.text
    assert REPLACED in old.signed_request("GET", path, user=new_user(new)[0], secret=SECRET)[2].decode()
    assert_equal(
        [probe(old, name) for name in ("live", "ready?root=true", "ready", "cluster/read")], [200, 200, 503, 503]
    )
    assert "site-replaced" in findings(old) and "bucket-public-read" not in findings(old)

    assert_equal(old.signed_request("GET", path)[0], 200)
    assert Gateway(old).sign_in().is_signed_in()
    scrape = old.raw_request("GET", "/minio/v2/metrics/node", headers={"Authorization": f"Bearer {token}"})
    assert_equal(scrape[0], 200)

    def statuses():
        users = [old.signed_request("GET", path, user=name, secret=SECRET)[0] for name in (leaving, staying)]
        return [old.raw_request("GET", path)[0], old.raw_request("GET", f"/{deleted.bucket}/k")[0], *users]

    def is_served():
        *revoked, kept = statuses()
        assert 200 not in revoked, revoked
        return kept == 200

    sites.add_standby("--force", "b", "a")
    wait_until("the former primary serves its clients", is_served)
    assert_equal((statuses(), probe(old, "ready"), probe(old, "cluster/read")), ([403, 403, 403, 200], 200, 200))
    assert_equal(old.signed_request("GET", f"/{deleted.bucket}/k")[0], 200)


def test_anonymous_download_and_event_stream_end_with_the_replacement(pair):
    old, _, sites = pair
    site = Site(old)
    site.put("large", Body=bytes(64 * MIB))
    site.set_policy(statement("Allow", "s3:ListenBucketNotification", site.bucket, Principal="*"))
    follow(sites)
    with requests.Session() as http:
        http.trust_env = False
        download, events = (
            http.get(f"{old.endpoint}/{site.bucket}{target}", stream=True, timeout=30)
            for target in ("/large", "?events=s3:ObjectAccessed:*&ping=1")
        )
        assert_equal((download.status_code, events.status_code), (200, 200))
        promote(old, sites)
        keep_alives = 0
        try:
            for keep_alives, _ in enumerate(events.iter_content(None)):
                assert keep_alives < 60, "the event stream stays open"
        except requests.exceptions.ChunkedEncodingError:
            pass
        with pytest.raises(requests.exceptions.ChunkedEncodingError):
            for _ in download.iter_content(MIB):
                # Paces the download, so that it outlasts the periodic check of its caller.
                old.signed_request("GET", "/minio/admin/v3/info")


def test_error_names_the_remedy_if_root_access_is_off(pair):
    old, _, sites = pair
    new_user(old, "consoleAdmin")
    follow(sites)
    admin(old).config_set("api", {"root_access": "off"})
    promote(old, sites)
    sites.assert_fails("SARSEN_API_ROOT_ACCESS=on", "standby", "status", "a")
    old.kill()
    old.variables["SARSEN_API_ROOT_ACCESS"] = "on"
    old.start()
    assert "replaced by" in sites("standby", "status", "a")


def test_both_sites_serve_reads_throughout_a_planned_switch(pair):
    old, new, sites = pair
    site, (user, _) = Site(old, "k"), new_user(old, "readwrite")
    follow(sites)
    statuses = set()
    with ThreadPoolExecutor() as pool:
        switch = pool.submit(sites, "standby", "switch", "a", "b", "--report-seconds=1")
        while not switch.done():
            for server in old, new:
                statuses |= {server.signed_request("GET", f"/{site.bucket}/k", user=user, secret=SECRET)[0]}
                statuses |= {probe(server, "ready")}
    switch.result()
    assert_equal(statuses, {200})


def test_container_of_a_replaced_primary_stays_healthy(pair):
    old, _, sites = pair
    follow(sites)
    promote(old, sites)
    script = (ROOT / "docker/sarsen-health").read_text().replace("/proc/1/", f"/proc/{old.process.pid}/")
    assert_equal((probe(old, "ready"), subprocess.call(["sh", "-c", script], env={"PATH": os.defpath})), (503, 0))


@pytest.mark.parametrize("role", ["read-only standby", REPLACED])
def test_run_script_restarts_a_read_only_site(role, tmp_path):
    address, data = f"127.0.0.1:{free_port()}", tmp_path / "data"
    data.mkdir()
    (data / "credentials").write_text(f"SARSEN_ROOT_USER={USER}\nSARSEN_ROOT_PASSWORD={PASSWORD}\n")

    def run(*flags):
        command = [ROOT / "scripts/run", "--address", address, "--console", f"127.0.0.1:{free_port()}", "--data", data]
        variables = {**os.environ, "SARSEN_BINARY": str(BINARY), "HOME": str(tmp_path)}
        return subprocess.run([*command, *flags], env=variables, capture_output=True, text=True, timeout=300)

    with Server(1) as other:
        sites = Sites(b=other)
        sites.variables["MC_HOST_a"] = f"http://{USER}:{PASSWORD}@{address}"
        try:
            assert_equal(run().returncode, 0)
            if role == REPLACED:
                follow(sites)
                sites("standby", "promote", "b")
            else:
                sites("mb", "b/photos")
                sites.add_standby("--force", "b", "a")
            result = run()
            assert result.returncode == 0 and role in result.stdout + result.stderr, result.stderr
            assert "first-bucket" in sites("ls", "a")
        finally:
            run("--demo")


@pytest.mark.slow
def test_replaced_cluster_passes_the_gates_of_a_rolling_restart():
    with Lab(3, 1) as lab, Server(1) as new:
        nodes = lab.start().nodes
        sites = Sites(a=nodes[0], b=new)
        follow(sites)
        promote(nodes[0], sites)
        code, output, stderr = sites.run("admin", "service", "restart", "--wait", "a", seconds=300)
        assert code == 0, (output, stderr)
        for node in nodes:
            assert_equal((node.log.read_text().count("S3 API: ready"), probe(node, "ready")), (2, 503))
