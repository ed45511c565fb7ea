"""Drives the console's object browser, and checks its effects through S3."""

import concurrent.futures
import io
import urllib.parse
import zipfile

from playwright.sync_api import expect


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
        """Returns the data of the first 1,000 objects by key."""
        listed = self.s3.list_objects_v2(Bucket=self.name).get("Contents", [])
        return {entry["Key"]: self.get(entry["Key"]) for entry in listed}

    def version_keys(self):
        """Returns the key of each version and delete marker."""
        listed = self.s3.list_object_versions(Bucket=self.name)
        return [entry["Key"] for entry in listed.get("Versions", []) + listed.get("DeleteMarkers", [])]

    def open_uploads(self):
        return self.s3.list_multipart_uploads(Bucket=self.name).get("Uploads", [])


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
