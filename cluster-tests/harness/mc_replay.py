"""Replays recorded requests of MinIO's `mc`."""

import base64
import io
import json
import re
import urllib.parse

from minio.crypto import decrypt
from urllib3 import HTTPResponse

from harness import FIXTURES, PASSWORD, REGION, USER, assert_equal, mac, sha256, sign, signing_key

RECORDINGS = FIXTURES / "mc"
# Responses whose fields vary with the deployment and over time.
VOLATILE_RESPONSE_PATHS = re.compile(r"/v3/(info|healthinfo|datausageinfo|background-heal/status|export-[\w-]+)(\?|$)")


def secret_of(user):
    return PASSWORD if user == USER else f"secret-of-{user}"


def fields(target, response, user):
    """Returns the paths of all values in an admin API response."""

    def paths(value, path):
        if isinstance(value, dict):
            return {found for name, inner in value.items() for found in paths(inner, f"{path}.{name}")}
        return {found for inner in value for found in paths(inner, path)} if isinstance(value, list) else {path}

    if not response or not target.startswith("/minio/admin/") or VOLATILE_RESPONSE_PATHS.search(target):
        return set()
    if response[32:33] in (b"\0", b"\1", b"\2"):
        response = decrypt(HTTPResponse(io.BytesIO(response), preload_content=False), secret_of(user))
    return paths(json.loads(response), "") if response.startswith((b"{", b"[")) else set()


def sign_chunks(payload, headers, secret):
    """Re-signs the chunks, starting from the signature in `headers`."""
    stamp, signature, signed = headers["x-amz-date"], headers["authorization"][-64:], b""
    while payload:
        head, _, payload = payload.partition(b"\r\n")
        size = int(head.partition(b";")[0], 16)
        text = [
            "AWS4-HMAC-SHA256-PAYLOAD",
            stamp,
            f"{stamp[:8]}/{REGION}/s3/aws4_request",
            signature,
            sha256(b""),
            sha256(payload[:size]),
        ]
        signature = mac(signing_key(stamp[:8], secret), "\n".join(text)).hex()
        signed, payload = signed + head[:-64] + signature.encode() + b"\r\n" + payload[: size + 2], payload[size + 2 :]
    return signed


def replay(recording, nodes):
    """Sends the recorded requests to `nodes` in round-robin order."""
    for number, record in enumerate(map(json.loads, recording.read_text().splitlines())):
        node, user, target, payload = (
            nodes[number % len(nodes)],
            record["user"],
            record["target"],
            base64.b64decode(record["body"]),
        )
        (path, _, query), content = target.partition("?"), record["headers"].get("x-amz-content-sha256", "")
        headers = sign(
            record["method"],
            node.address,
            urllib.parse.unquote(path),
            query,
            record["headers"],
            payload,
            secret_of(user),
            user,
            content,
        )
        if content.startswith("STREAMING-AWS4"):
            payload = sign_chunks(payload, headers, secret_of(user))
        status, _, response = node.raw_request(record["method"], target, payload, headers)
        label = f"{recording.name}: mc {record['command']}: {record['method']} {target}"
        assert_equal(status, record["status"], f"{label}: {response[:200]}")
        if record["fields"]:
            assert_equal(set(record["fields"]) - fields(target, response, user), set(), f"{label}: missing fields")
