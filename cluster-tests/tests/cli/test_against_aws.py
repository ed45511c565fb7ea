"""Runs the client against moto's S3 with signature verification, and checks the results with boto3."""

import json

import boto3

from harness import MIB, assert_equal, assert_same_tree, body, read_tree
from harness.cli import Client
from harness.key_servers import Moto

REGION, BUCKET = "eu-west-1", "bucket"
# Without the crc32c package, moto returns a CRC32 for CRC32C, which the client reports as corruption.
CHECKSUM_FLAG = "--checksum=CRC32"
FILES = {"empty": b"", "a/b.txt": b"one\ntwo\n", "a/ü +&=.bin": body("aws", 1000), "large": body("aws", 16 * MIB + 1)}


class Aws(Moto):
    def prepare(self):
        iam = boto3.client(
            "iam", REGION, endpoint_url=self.url, aws_access_key_id="admin", aws_secret_access_key="admin"
        )
        policy = {"Version": "2012-10-17", "Statement": [{"Effect": "Allow", "Action": "*", "Resource": "*"}]}
        iam.create_user(UserName="ann")
        iam.put_user_policy(UserName="ann", PolicyName="all", PolicyDocument=json.dumps(policy))
        key = iam.create_access_key(UserName="ann")["AccessKey"]
        self.keys = key["AccessKeyId"], key["SecretAccessKey"]
        self.s3 = boto3.Session(*self.keys, region_name=REGION).client("s3", endpoint_url=self.url)

    def verify_after(self, requests):
        assert_equal(
            self.http.request("POST", f"{self.url}/moto-api/reset-auth", body=requests).status,
            200,
            "status of the request that enables authentication in moto",
        )

    def objects(self, prefix):
        keys = [found["Key"] for found in self.s3.list_objects_v2(Bucket=BUCKET, Prefix=prefix).get("Contents", [])]
        return {key.removeprefix(prefix): self.s3.get_object(Bucket=BUCKET, Key=key)["Body"].read() for key in keys}


def single_objects(mc, aws):
    mc.assert_fails("SignatureDoesNotMatch", "alias", "set", "aws", aws.url, aws.keys[0], "a-wrong-secret")
    mc("alias", "set", "aws", aws.url, *aws.keys)
    mc("mb", "--region", REGION, "--with-versioning", "aws/bucket")
    assert_equal(aws.s3.get_bucket_location(Bucket=BUCKET)["LocationConstraint"], REGION, "bucket region")
    assert_equal(aws.s3.get_bucket_versioning(Bucket=BUCKET)["Status"], "Enabled", "versioning status")
    for data in FILES.values():
        mc("pipe", CHECKSUM_FLAG, "--attr", "colour=blue", "--enc-kms=aws/bucket=master", "aws/bucket/k", stdin=data)
        got = aws.s3.get_object(Bucket=BUCKET, Key="k")
        assert_equal(
            (got["Body"].read(), got["Metadata"], got["SSEKMSKeyId"]),
            (data, {"colour": "blue"}, "master"),
            "content, metadata and KMS key ID read by boto3",
        )
        assert_equal(mc.raw("cat", "aws/bucket/k"), data, "output of cat")
        assert_equal(mc.records("stat", "aws/bucket/k")[0]["etag"], got["ETag"].strip('"'), "ETag")
    mc("tag", "set", "aws/bucket/k", "a=b")
    assert_equal(aws.s3.get_object_tagging(Bucket=BUCKET, Key="k")["TagSet"], [{"Key": "a", "Value": "b"}], "tags")
    assert_equal(
        {record["versionId"] for record in mc.records("ls", "--versions", "aws/bucket")},
        {version["VersionId"] for version in aws.s3.list_object_versions(Bucket=BUCKET)["Versions"]},
        "versions",
    )


def folders(mc, aws):
    (mc.home / "up/a").mkdir(parents=True)
    for name, data in FILES.items():
        (mc.home / "up" / name).write_bytes(data)
    mc("cp", CHECKSUM_FLAG, "--recursive", "up", "aws/bucket")
    assert_same_tree(aws.objects("up/"), FILES, "uploaded files")
    assert_equal(
        [record["key"] for record in mc.records("ls", "--recursive", "aws/bucket/up/")], sorted(FILES), "listed keys"
    )
    mc("mirror", "aws/bucket/up", "down")
    assert_same_tree(read_tree(mc.home / "down"), FILES, "downloaded files")
    mc("mv", "--recursive", "aws/bucket/up/", "aws/bucket/moved/")
    assert_same_tree(aws.objects("moved/"), FILES, "moved files")
    mc("rm", "--recursive", "--force", "aws/bucket/moved/")
    assert_equal(list(aws.objects("")), ["k"], "remaining objects")
    mc("rb", "--force", "aws/bucket")
    assert_equal(aws.s3.list_buckets()["Buckets"], [], "buckets")


def test_client_works_against_an_emulator_of_aws(server):
    mc = Client(server)
    with Aws(mc.home) as aws:
        aws.verify_after("0")
        single_objects(mc, aws)
        folders(mc, aws)
