"""The import of MinIO's drives in the browser."""

from playwright.sync_api import expect

from harness.drive_import import admin_client, successor, wait_for_result
from harness.gateway import with_console
from harness.minio import NEEDS_MINIO, Minio

pytestmark = NEEDS_MINIO


def test_console_waits_for_the_import_and_then_lists_what_is_missing(open_console):
    with Minio(kms=True) as minio, successor(minio) as server:
        bucket = minio.bucket()
        minio.client().put_object(Bucket=bucket, Key="secret", Body=b"data", ServerSideEncryption="AES256")
        minio.stop()
        del server.variables["MINIO_KMS_SECRET_KEY"]
        with_console(server).spawn()
        status = wait_for_result(server, "incomplete")
        console = open_console(server.console_url)
        console.page.goto(server.console_url)
        console.expect_text("not everything on MinIO's drives was imported")
        admin_client(server)("admin", "import", "accept", "new", status["listId"])
        console.sign_in()
        console.click("Settings", "link")
        console.click("Migration", "link")
        expect(console.region("Import of MinIO's drives")).to_contain_text("Phase: complete")
        expect(console.row(f"{bucket}/secret")).to_contain_text("MINIO_KMS_SECRET_KEY")
