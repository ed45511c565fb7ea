"""A user with full access to one bucket, and the requests that such a user can send."""

import urllib.parse

from harness import NO_RETRIES, SECRET
from harness.iam import new_policy, new_user, statement
from harness.raw_http import request_head


class Tenant:
    """A user with `s3:*` on a new bucket. `denials` returns further statements for the bucket's name."""

    def __init__(self, server, denials=lambda bucket: []):
        self.server, self.bucket = server, server.bucket()
        allow = statement("Allow", ["s3:*"], self.bucket, f"{self.bucket}/*")
        self.name, _ = new_user(server, new_policy(server, allow, *denials(self.bucket)))
        self.credentials = {"user": self.name, "secret": SECRET}
        self.s3 = server.client(signature_version="s3v4", **self.credentials, **NO_RETRIES)

    def status(self, method="HEAD", key="", payload=b"", **kwargs):
        return self.server.signed_request(method, f"/{self.bucket}/{key}", payload, **self.credentials, **kwargs)[0]

    def request(self, method, path, query="", payload=b"", headers=None):
        """Returns the bytes of a signed request."""
        head = request_head(self.server, method, path, headers, payload, query, **self.credentials)
        return head + f"Content-Length: {len(payload)}\r\n\r\n".encode() + payload

    def stalled_upload(self, presigned=False):
        """Returns a PUT without the last byte of its body."""
        if not presigned:
            return self.request("PUT", f"/{self.bucket}/stalled", payload=b"xx")[:-1]
        url = urllib.parse.urlsplit(self.s3.generate_presigned_url("put_object", {"Bucket": self.bucket, "Key": "k"}))
        return f"PUT {url.path}?{url.query} HTTP/1.1\r\nHost: {url.netloc}\r\nContent-Length: 1\r\n\r\n".encode()

    def listen(self, events="s3:ObjectAccessed:*", prefix=""):
        """Returns a request for an event stream."""
        return self.request("GET", f"/{self.bucket}", urllib.parse.urlencode({"events": events, "prefix": prefix}))

    def expensive_dry_run(self, versions):
        """Stores versions of one key, and returns a request that evaluates 1,000 tag rules for each."""
        self.s3.put_bucket_versioning(Bucket=self.bucket, VersioningConfiguration={"Status": "Enabled"})
        for _ in range(versions):
            self.s3.put_object(Bucket=self.bucket, Key="history", Tagging="a=b")
        rules = "".join(
            f"<Rule><ID>{number}</ID><Status>Enabled</Status><Filter><Tag><Key>a</Key><Value>{number}</Value></Tag>"
            "</Filter><NoncurrentVersionExpiration><NoncurrentDays>1</NoncurrentDays></NoncurrentVersionExpiration></Rule>"
            for number in range(1000)
        )
        document = f"<LifecycleConfiguration>{rules}</LifecycleConfiguration>".encode()
        return self.request("POST", "/minio/admin/v3/lifecycle/dry-run", f"bucket={self.bucket}", document)
