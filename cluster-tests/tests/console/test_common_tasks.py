"""Eight common tasks from the first page: within a budget of clicks, and by keyboard alone."""

import urllib.parse

import pytest
import urllib3
from playwright.sync_api import expect

from harness import SECRET, Server, assert_error
from harness.gateway import with_console
from harness.input_devices import Keyboard, Pointer
from harness.object_browser import Bucket

pytestmark = pytest.mark.slow


def create_bucket(user, server, bucket):
    user.activate("Create bucket")
    user.type("Bucket name", "created")
    user.activate("Create")
    user.console.expect_text("No objects")
    bucket.s3.head_bucket(Bucket="created")


def upload_file(user, server, bucket):
    user.activate(bucket.name, "link")
    with user.console.page.expect_file_chooser() as chooser:
        user.activate("Upload")
    chooser.value.set_files({"name": "notes.txt", "mimeType": "text/plain", "buffer": b"hello"})
    expect(user.console.row("notes.txt")).to_be_visible()
    assert bucket.get("notes.txt") == b"hello"


def share_object(user, server, bucket):
    user.activate(bucket.name, "link")
    user.activate("Share plan")
    user.activate("Create link")
    path = urllib.parse.urlsplit(user.console.field("Link").input_value()).path
    assert urllib3.request("GET", f"http://127.0.0.1:{server.console_port}{path}").data == b"second"


def restore_version(user, server, bucket):
    for link in (bucket.name, "plan", "Versions"):
        user.activate(link, "link")
    user.activate("Restore")
    user.console.expect_text("Version restored")
    assert bucket.get("plan") == b"first"


def create_user_with_policy(user, server, bucket):
    user.activate("Identity", "link")
    user.activate("Create user")
    user.type("User name", "alice")
    user.type("Password", SECRET)
    user.activate("readwrite", "checkbox")
    user.activate("Create")
    user.console.expect_text("User created")
    server.client(user="alice", secret=SECRET).put_object(Bucket=bucket.name, Key="file")


def create_key_for_bucket(user, server, bucket):
    user.activate(bucket.name, "link")
    user.activate("Connect")
    user.activate("Create access key")
    access_key, secret = (user.console.field(label).input_value() for label in ("Access key", "Secret key"))
    s3 = server.client(user=access_key, secret=secret)
    s3.put_object(Bucket=bucket.name, Key="file")
    assert_error("AccessDenied", s3.put_object, Bucket=server.bucket(), Key="file")


def make_prefix_public(user, server, bucket):
    bucket.put("assets/logo", b"")
    user.activate(f"Settings of {bucket.name}", "link")
    user.activate("Access", "link")
    user.activate("Add public prefix")
    user.type("Prefix", "assets/")
    user.activate("Make public")
    expect(user.console.dialog).to_have_count(0)
    assert [server.raw_request("GET", f"/{bucket.name}/{key}")[0] for key in ("assets/logo", "plan")] == [200, 403]


def check_drive_health(user, server, bucket):
    expect(user.console.region("Cluster health")).to_contain_text("Drives online4 of 4")


CLICK_BUDGETS = {
    create_bucket: 2,
    upload_file: 2,
    share_object: 3,
    restore_version: 4,
    create_user_with_policy: 4,
    create_key_for_bucket: 3,
    make_prefix_public: 4,
    check_drive_health: 0,
}


@pytest.mark.parametrize("device", [Pointer, Keyboard])
@pytest.mark.parametrize("task", CLICK_BUDGETS)
def test_task_takes_effect_within_its_click_budget(open_console, task, device):
    # A server for each task keeps the first page, and so the number of tab stops, the same.
    with with_console(Server()) as server:
        bucket = Bucket(server, {"plan": b"first"}, versioned=True)
        bucket.put("plan", b"second")
        user = device(open_console(server.console_url).sign_in())
        task(user, server, bucket)
        assert user.activations <= CLICK_BUDGETS[task]
