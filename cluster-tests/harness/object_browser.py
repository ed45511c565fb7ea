"""Drives the console's object browser, and checks its effects through S3."""

import concurrent.futures
import datetime
import io
import urllib.parse
import zipfile

from playwright.sync_api import expect

from harness.bulk import mark_time


class Bucket:
    """A new bucket, accessed as root."""

    def __init__(self, server, objects=None, versioned=False):
        self.s3 = server.client()
        self.name = server.bucket(self.s3)
        if versioned:
            self.s3.put_bucket_versioning(Bucket=self.name, VersioningConfiguration={"Status": "Enabled"})
        with concurrent.futures.ThreadPoolExecutor(8) as pool:
            list(pool.map(lambda item: self.put(*item), (objects or {}).items()))

    def put(self, key, data, **options):
        return self.s3.put_object(Bucket=self.name, Key=key, Body=data, **options)

    def get(self, key):
        return self.s3.get_object(Bucket=self.name, Key=key)["Body"].read()

    def contents(self):
        """Returns the data of all objects by key."""
        pages = self.s3.get_paginator("list_objects_v2").paginate(Bucket=self.name)
        return {entry["Key"]: self.get(entry["Key"]) for page in pages for entry in page.get("Contents", [])}

    def version_keys(self):
        """Returns the key of each version and delete marker."""
        listed = self.s3.list_object_versions(Bucket=self.name)
        return [entry["Key"] for entry in listed.get("Versions", []) + listed.get("DeleteMarkers", [])]

    def open_uploads(self):
        return self.s3.list_multipart_uploads(Bucket=self.name).get("Uploads", [])


def mark_iso_time():
    """As `mark_time`, in ISO 8601."""
    return datetime.datetime.fromtimestamp(mark_time() / 1000, datetime.UTC).isoformat(timespec="milliseconds")


class DamagedBucket(Bucket):
    """A versioned bucket that contained `GOOD` at `good_time`, and now contains `BAD`."""

    GOOD = {"docs/a": b"a", "docs/b": b"b", "docs2": b"2", "kept/a": b"kept", "plan": b"good"}
    BAD = {"kept/a": b"kept", "new": b"new", "plan": b"bad"}

    def __init__(self, server):
        super().__init__(server, self.GOOD, versioned=True)
        self.good_time = mark_iso_time()
        for key in self.GOOD.keys() - self.BAD.keys():
            self.s3.delete_object(Bucket=self.name, Key=key)
        for key, data in self.BAD.items() - self.GOOD.items():
            self.put(key, data)


def browse(console, bucket, **view):
    """Opens the object browser. `view` holds URL parameters such as `prefix` and `key`."""
    console.goto("/objects?" + urllib.parse.urlencode({"bucket": bucket.name, **view}))


def listed_names(console):
    return console.page.get_by_role("table", name="Objects").locator(".entry-name .truncate")


def expect_listing(console, *names):
    expect(listed_names(console)).to_have_text(list(names))


def choose(console, menu, item):
    console.click(menu)
    console.click(item, "menuitem")


def upload(console, files, button="Upload", role="button"):
    """Picks files for upload. `files` is a path, or a dictionary of contents by name."""
    if isinstance(files, dict):
        files = [{"name": name, "mimeType": "text/plain", "buffer": data} for name, data in files.items()]
    with console.page.expect_file_chooser() as chooser:
        console.click(button, role)
    chooser.value.set_files(files)


def download(console, name, role="button"):
    """Clicks a control and returns the bytes that the browser saves."""
    with console.page.expect_download() as started:
        console.click(name, role)
    return started.value.path().read_bytes()


def unzip(data):
    with zipfile.ZipFile(io.BytesIO(data)) as archive:
        return {name: archive.read(name) for name in archive.namelist()}


def record_requests(console, fragment):
    """Returns a list that collects the query parameters of later requests whose URL contains `fragment`."""
    queries = []

    def record(request):
        if fragment in request.url:
            queries.append(dict(urllib.parse.parse_qsl(urllib.parse.urlsplit(request.url).query)))

    console.page.on("request", record)
    return queries
