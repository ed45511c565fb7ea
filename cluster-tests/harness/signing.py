"""AWS Signature Version 4, implemented independently of any SDK."""

import hashlib
import hmac
import urllib.parse
from datetime import UTC, datetime, timedelta

from harness.settings import PASSWORD, REGION, USER


def sha256(data):
    return hashlib.sha256(data).hexdigest()


def mac(key, text):
    return hmac.new(key, text.encode(), hashlib.sha256).digest()


def signing_key(day, secret=PASSWORD, region=REGION):
    key = f"AWS4{secret}".encode()
    for step in (day, region, "s3", "aws4_request"):
        key = mac(key, step)
    return key


def sign(
    method,
    host,
    path,
    query,
    headers,
    payload,
    secret=PASSWORD,
    user=USER,
    payload_hash=None,
    age=timedelta(),
    region=REGION,
):
    """Returns the headers of a SigV4 request.

    `payload_hash` overrides x-amz-content-sha256, and `age` backdates the signature.
    """
    amz_date = (datetime.now(UTC) - age).strftime("%Y%m%dT%H%M%SZ")
    payload_hash = payload_hash or sha256(payload)
    headers = {
        **{name.lower(): value for name, value in headers.items()},
        "host": host,
        "x-amz-date": amz_date,
        "x-amz-content-sha256": payload_hash,
    }
    names = sorted(headers)
    fields = sorted(tuple(pair.partition("=")[::2]) for pair in query.split("&") if pair)
    canonical = "\n".join(
        [
            method,
            urllib.parse.quote(path),
            "&".join(f"{name}={value}" for name, value in fields),
            *(f"{name}:{headers[name].strip()}" for name in names),
            "",
            ";".join(names),
            payload_hash,
        ]
    )
    scope = f"{amz_date[:8]}/{region}/s3/aws4_request"
    string_to_sign = f"AWS4-HMAC-SHA256\n{amz_date}\n{scope}\n{sha256(canonical.encode())}"
    signature = mac(signing_key(amz_date[:8], secret, region), string_to_sign).hex()
    headers["authorization"] = (
        f"AWS4-HMAC-SHA256 Credential={user}/{scope}, SignedHeaders={';'.join(names)}, Signature={signature}"
    )
    return headers
