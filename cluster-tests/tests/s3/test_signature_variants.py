"""Signatures as real clients write them and real proxies deliver them. No variant may widen access."""

import base64
import email.utils
import hashlib
import hmac
import http.client
import time
import urllib.parse
from datetime import UTC, datetime, timedelta, timezone

import pytest
from minio import Minio

from harness import PASSWORD, REGION, USER, Server, free_port, mac, sha256, sign, signing_key
from harness.nginx import run_nginx

# The settings of the manual, except that bodies are buffered, as they are by default.
PROXY = """
server {{
    listen 127.0.0.1:{port};
    location / {{
        proxy_pass {endpoint};
        proxy_http_version 1.1;
        proxy_set_header Host $http_host;
    }}
    location ~ /no-port$ {{
        proxy_pass {endpoint};
        proxy_set_header Host $host;
    }}
    location ~ /gzip$ {{
        proxy_pass {endpoint};
        proxy_set_header Host $http_host;
        proxy_set_header Accept-Encoding gzip;
    }}
}}
"""


def send(port, method, target, headers, payload=None):
    """Sends exactly these headers, and returns the status."""
    connection = http.client.HTTPConnection("127.0.0.1", port, timeout=30)
    try:
        connection.putrequest(method, target, skip_host=True, skip_accept_encoding=True)
        for name, value in headers.items():
            connection.putheader(name, value)
        connection.endheaders(payload, encode_chunked="transfer-encoding" in headers)
        return connection.getresponse().status
    finally:
        connection.close()


def signature_v4(date, canonical):
    text = f"AWS4-HMAC-SHA256\n{date}\n{date[:8]}/{REGION}/s3/aws4_request\n{sha256(canonical.encode())}"
    return mac(signing_key(date[:8]), text).hex()


def presign(server, method, path, headers):
    """Returns a presigned target that signs `headers` and repeats them in its query."""
    date, signed = time.strftime("%Y%m%dT%H%M%SZ", time.gmtime()), {"host": server.address, **headers}
    names = ";".join(sorted(signed))
    fields = {
        "X-Amz-Algorithm": "AWS4-HMAC-SHA256",
        "X-Amz-Credential": f"{USER}/{date[:8]}/{REGION}/s3/aws4_request",
        "X-Amz-Date": date,
        "X-Amz-Expires": "600",
        "X-Amz-SignedHeaders": names,
        **headers,
    }
    query = urllib.parse.urlencode(sorted(fields.items()), quote_via=urllib.parse.quote)
    lines = "".join(f"{name}:{value}\n" for name, value in sorted(signed.items()))
    canonical = f"{method}\n{path}\n{query}\n{lines}\n{names}\nUNSIGNED-PAYLOAD"
    return f"{path}?{query}&X-Amz-Signature={signature_v4(date, canonical)}"


def send_v2(server, method, target, signed_target, date=None):
    date = date or email.utils.formatdate(usegmt=True)
    digest = hmac.digest(PASSWORD.encode(), f"{method}\n\n\n{date}\n{signed_target}".encode(), "sha1")
    headers = {"date": date, "authorization": f"AWS {USER}:{base64.b64encode(digest).decode()}"}
    return server.raw_request(method, target, headers=headers)[0]


@pytest.fixture
def proxy_port(server, tmp_path):
    port = free_port()
    with run_nginx(tmp_path, PROXY.format(port=port, endpoint=server.endpoint)):
        yield port


def test_signatures_survive_nginx(server, proxy_port):
    s3, bucket, host = server.client(), server.bucket(), f"127.0.0.1:{proxy_port}"
    length = {"content-length": "4"}
    for key, signed_host, headers in [
        ("expect", host, {"expect": "100-continue", **length}),
        ("chunked", host, {"transfer-encoding": "chunked"}),
        ("connection", host, {"connection": "keep-alive", "te": "trailers", **length}),
        ("gzip", host, {"accept-encoding": "identity", "expect": "100-continue", **length}),
        ("no-port", "s3.example.test:443", length),
    ]:
        path = f"/{bucket}/{key}"
        for secret, status in [("a-wrong-secret", 403), (PASSWORD, 200)]:
            signed = sign("PUT", signed_host, path, "", headers, b"data", secret=secret)
            assert send(proxy_port, "PUT", path, signed, b"data") == status, key
        assert s3.get_object(Bucket=bucket, Key=key)["Body"].read() == b"data"
    # Another port may be another server.
    path = f"/{bucket}/no-port"
    assert send(proxy_port, "GET", path, sign("GET", "s3.example.test:9000", path, "", {}, b"")) == 403


def test_second_port_cannot_redirect_a_signature_to_another_bucket():
    with Server(drives=1, variables={"SARSEN_DOMAIN": "s3.test"}) as server:
        s3, host = server.client(), "photos.s3.test:9000"
        for bucket in ("photos", "private"):
            s3.create_bucket(Bucket=bucket)
        s3.put_object(Bucket="private", Key="k")
        signed = sign("GET", host, "/private/k", "", {}, b"")
        assert send(server.port, "GET", "/private/k", signed) == 404
        assert send(server.port, "GET", "/private/k", {**signed, "host": f"{host}:80"}) == 403


def test_sdks_work_through_nginx(server, proxy_port, tmp_path):
    bucket, file = server.bucket(), tmp_path / "file"
    file.write_bytes(b"data")
    client = Minio(f"127.0.0.1:{proxy_port}", access_key=USER, secret_key=PASSWORD, secure=False)
    client.fput_object(bucket, "a b+ü", str(file))
    url = urllib.parse.urlsplit(client.presigned_get_object(bucket, "a b+ü"))
    assert send(proxy_port, "GET", f"{url.path}?{url.query}", {"host": url.netloc}) == 200


def test_headers_with_a_meaning_cannot_be_removed(server):
    path = f"/{server.bucket()}/k"
    for name, value in [("if-none-match", "*"), ("content-type", "text/plain"), ("x-amz-meta-a", "b")]:
        signed = sign("PUT", server.address, path, "", {name: value, "expect": "100-continue"}, b"")
        del signed[name], signed["expect"]
        assert server.raw_request("PUT", path, b"", signed)[0] == 403, name
    # A signed length of zero may be omitted, but not in order to send a body.
    signed = sign("PUT", server.address, path, "", {"content-length": "0"}, b"", payload_hash="UNSIGNED-PAYLOAD")
    del signed["content-length"]
    assert send(server.port, "PUT", path, {**signed, "transfer-encoding": "chunked"}, b"data") == 403
    signed = sign("DELETE", server.address, path, "", {"content-length": "0"}, b"")
    del signed["content-length"]
    assert send(server.port, "DELETE", path, signed) == 204


def test_signed_query_values_act_as_headers(server):
    s3, bucket = server.client(), server.bucket()
    path = f"/{bucket}/k"
    headers = {"x-amz-acl": "private", "x-amz-meta-a": "b c", "content-type": "text/plain", "if-none-match": "*"}
    target = presign(server, "PUT", path, headers)
    assert server.raw_request("PUT", target, b"data")[0] == 200
    head = s3.head_object(Bucket=bucket, Key="k")
    assert (head["ContentType"], head["Metadata"]) == ("text/plain", {"a": "b c"})
    assert server.raw_request("PUT", target, b"again")[0] == 412
    assert server.raw_request("GET", presign(server, "GET", path, {"range": "bytes=0-1"}))[::2] == (206, b"da")
    for override in ({"if-none-match": ""}, {"content-type": "text/html"}, {"x-amz-acl": "public-read"}):
        assert server.raw_request("PUT", target, b"evil", override)[0] == 403, override
    for changed in (target.replace("plain", "html"), target.replace("&if-none-match=%2A", "")):
        assert server.raw_request("PUT", changed, b"evil")[0] == 403, changed
    for restriction, status in [
        ({"content-md5": base64.b64encode(hashlib.md5(b"data").digest()).decode()}, 400),
        ({"x-amz-checksum-crc32": "AAAAAA=="}, 400),
        ({"content-length": "1"}, 403),
    ]:
        assert server.raw_request("PUT", presign(server, "PUT", path, restriction), b"evil")[0] == status, restriction
    assert s3.get_object(Bucket=bucket, Key="k")["Body"].read() == b"data"


def test_v2_url_supplies_its_content_type(server):
    s3, bucket = server.client(signature_version="s3"), server.bucket()

    def target(**params):
        return s3.generate_presigned_url("put_object", {"Bucket": bucket, "Key": "k", **params})[len(server.endpoint) :]

    assert server.raw_request("PUT", target(ContentType="text/plain"), b"data")[0] == 200
    assert server.raw_request("PUT", target() + "&content-type=text%2Fhtml", b"evil")[0] == 403
    assert s3.head_object(Bucket=bucket, Key="k")["ContentType"] == "text/plain"


def test_v2_accepts_both_spellings_of_a_subresource(server):
    bucket = server.bucket()
    for sent in ("uploads", "uploads="):
        for signed in ("uploads", "uploads="):
            assert send_v2(server, "POST", f"/{bucket}/k?{sent}", f"/{bucket}/k?{signed}") == 200, (sent, signed)
    assert send_v2(server, "GET", f"/{bucket}?encryption=", f"/{bucket}?encryption") == 200
    for added in ("acl=", "encryption", "AWSAccessKey%49d=x&Signature=x&content-type=a"):
        assert send_v2(server, "GET", f"/{bucket}?{added}", f"/{bucket}") == 403, added


def test_every_form_of_date_is_accepted_within_the_clock_skew(server):
    path = f"/{server.bucket()}"
    for age, status in [(timedelta(), 200), (timedelta(hours=2), 403)]:
        now = datetime.now(UTC) - age
        for date in [
            now.strftime("%a, %d %b %Y %H:%M:%S +0000"),
            now.strftime("%A, %d-%b-%y %H:%M:%S GMT"),
            now.ctime(),
            now.strftime("%Y-%m-%dT%H:%M:%SZ"),
            email.utils.format_datetime(now.astimezone(timezone(timedelta(hours=2)))),
        ]:
            assert send_v2(server, "GET", path, path, date) == status, date
        date, stamp = email.utils.format_datetime(now, usegmt=True), now.strftime("%Y%m%dT%H%M%SZ")
        canonical = f"GET\n{path}\n\ndate:{date}\nhost:{server.address}\n\ndate;host\n{sha256(b'')}"
        authorization = (
            f"AWS4-HMAC-SHA256 Credential={USER}/{stamp[:8]}/{REGION}/s3/aws4_request, "
            f"SignedHeaders=date;host, Signature={signature_v4(stamp, canonical)}"
        )
        assert server.raw_request("GET", path, headers={"date": date, "authorization": authorization})[0] == status


def test_only_requests_that_find_the_region_may_name_another():
    with Server(drives=1, variables={"MINIO_REGION": "eu-west-1"}) as server:
        for method, path in [("PUT", "/photos"), ("HEAD", "/photos"), ("GET", "/")]:
            assert server.signed_request(method, path)[0] == 200, method
        assert b"eu-west-1" in server.signed_request("GET", "/photos", query="location")[2]
        assert server.signed_request("GET", "/photos", query="location", secret="a-wrong-secret")[0] == 403
        for method, path in [("GET", "/photos"), ("PUT", "/photos/k"), ("HEAD", "/photos/k"), ("DELETE", "/photos")]:
            status, headers, _ = server.signed_request(method, path)
            assert (status, headers["x-amz-bucket-region"]) == (400, "eu-west-1"), method
        assert server.signed_request("PUT", "/photos/k", region="eu-west-1")[0] == 200
        assert server.raw_request("HEAD", "/photos")[1]["x-amz-bucket-region"] == "eu-west-1"
        client = Minio(server.address, access_key=USER, secret_key=PASSWORD, secure=False)
        assert [item.object_name for item in client.list_objects("photos")] == ["k"]
        assert server.client().list_objects_v2(Bucket="photos")["KeyCount"] == 1
