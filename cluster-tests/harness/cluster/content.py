"""Data and load that must survive changes of the layout."""

import datetime

from harness import assert_equal
from harness.cluster.load import SHORT_TIMEOUTS, Load
from harness.dataset import fill, verify
from harness.events import event_rule, put_event_rules

VERSIONS = [b"small", bytes(range(256)) * 5000]


def new_load(nodes, **options):
    return Load({str(node): node.client(**SHORT_TIMEOUTS) for node in nodes}, nodes[0].bucket(), "layout", **options)


class Content:
    """Plain objects, locked and encrypted versions, open uploads, and events that their webhook has not accepted."""

    def __init__(self, node, receiver):
        s3, self.receiver, self.stored = node.client(), receiver, fill(node, 40)
        s3.create_bucket(Bucket="locked", ObjectLockEnabledForBucket=True)
        put_event_rules(s3, "locked", event_rule(receiver.arn))
        receiver.is_up = False
        until = datetime.datetime.now(datetime.UTC) + datetime.timedelta(days=1)
        lock = {"ObjectLockMode": "COMPLIANCE", "ObjectLockRetainUntilDate": until}
        self.versions, self.uploads = [], []
        for number in range(12):
            key = {"Bucket": "locked", "Key": f"key-{number}"}
            encryption = {"ServerSideEncryption": "aws:kms" if number % 2 else "AES256"}
            for data in VERSIONS:
                version = s3.put_object(Body=data, **key, **lock, **encryption)["VersionId"]
                self.versions.append((key | {"VersionId": version}, data))
        self.open_uploads(node, 12)
        self.complete(s3, self.uploads[:6])

    def open_uploads(self, node, count=6):
        s3 = node.client()
        for _ in range(count):
            key = {"Bucket": "locked", "Key": f"key-{len(self.uploads) % 12}"}
            upload = key | {"UploadId": s3.create_multipart_upload(**key, ServerSideEncryption="AES256")["UploadId"]}
            self.uploads.append((upload, s3.upload_part(PartNumber=1, Body=VERSIONS[1], **upload)["ETag"]))

    def complete_open_uploads(self, node):
        s3 = node.client()
        assert_equal(len(s3.list_multipart_uploads(Bucket="locked")["Uploads"]), 6, "open uploads")
        self.complete(s3, self.uploads[-6:])

    def complete(self, s3, uploads):
        for upload, etag in uploads:
            s3.complete_multipart_upload(MultipartUpload={"Parts": [{"PartNumber": 1, "ETag": etag}]}, **upload)

    def check(self, node):
        s3 = node.client()
        verify(node, *self.stored, "after the changes")
        for version, data in self.versions:
            response = s3.get_object(**version)
            assert (response["Body"].read(), response["ObjectLockMode"]) == (data, "COMPLIANCE"), version
        self.complete_open_uploads(node)
        for upload, _ in self.uploads:
            assert s3.get_object(Bucket="locked", Key=upload["Key"])["Body"].read() == VERSIONS[1], upload
        self.receiver.is_up = True
        self.receiver.wait_for("locked", len(self.versions) + len(self.uploads))
