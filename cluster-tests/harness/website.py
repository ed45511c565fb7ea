"""Creates website buckets, and visits them."""

import contextlib
import http.client
import json

from harness import free_port
from harness.iam import policy, statement

INDEX = {"IndexDocument": {"Suffix": "index.html"}}


def with_websites(server):
    """Enables the website listener of a server that has not started."""
    server.website_port = free_port()
    server.flags = (*server.flags, "--website-address", f"127.0.0.1:{server.website_port}")
    return server


def visit(server, host, target="/", method="GET", headers=None):
    """Sends a request without normalizing it. The response has the further attribute `text`."""
    with contextlib.closing(http.client.HTTPConnection("127.0.0.1", server.website_port, timeout=60)) as connection:
        connection.request(method, target, headers={"Host": host, **(headers or {})})
        response = connection.getresponse()
        response.text = response.read().decode()
        return response


class Site:
    """A website bucket whose policy allows only GetObject. Each object contains its key."""

    def __init__(self, server, *keys, name=None, **configuration):
        self.server, self.s3, self.bucket = server, server.client(), name or server.bucket()
        if name:
            self.s3.create_bucket(Bucket=name)
        self.s3.put_bucket_website(Bucket=self.bucket, WebsiteConfiguration={**INDEX, **configuration})
        self.set_policy()
        for key in keys:
            self.put(key)

    def set_policy(self, *further):
        allow = statement("Allow", "s3:GetObject", f"{self.bucket}/*", Principal="*")
        self.s3.put_bucket_policy(Bucket=self.bucket, Policy=json.dumps(policy(allow, *further)))

    def deny(self, pattern="*", **fields):
        self.set_policy(statement("Deny", "s3:GetObject", f"{self.bucket}/{pattern}", Principal="*", **fields))

    def put(self, key, **fields):
        self.s3.put_object(Bucket=self.bucket, Key=key, **{"Body": key, "ContentType": "text/html", **fields})

    def visit(self, *request, **options):
        return visit(self.server, f"{self.bucket}.localhost", *request, **options)

    def get(self, *request, **options):
        """Returns the status, and the location or else the body."""
        response = self.visit(*request, **options)
        return response.status, response.headers.get("Location", response.text)
