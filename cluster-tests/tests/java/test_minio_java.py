"""minio-java 8.5.17 and its admin client, whose parsers reject unknown and missing elements."""

import os
import pathlib
import subprocess

from harness import PASSWORD, USER, Server
from harness.lifecycle import put_rules, rule
from harness.replication import add_rule


def test_sdk_and_admin_client_parse_every_response():
    webhook = {"MINIO_NOTIFY_WEBHOOK_ENDPOINT_HOOK": "http://127.0.0.1:1"}
    with Server(variables=webhook) as server, Server(1) as target:
        bucket, replica = (site.bucket(ObjectLockEnabledForBucket=True) for site in (server, target))
        add_rule(server, bucket, target, replica)
        add_rule(server, bucket, target, replica, "--priority=7", "--tags=a=1&b=2", "--replicate=existing-objects")
        days = {"Status": "Enabled", "Expiration": {"Days": 3}}
        tags = {"And": {"Tags": [{"Key": "a", "Value": "1"}, {"Key": "b", "Value": "2"}]}}
        filters = [{}, {"ObjectSizeLessThan": 5}, tags]
        rules = [rule(str(number), conditions, **days) for number, conditions in enumerate(filters)]
        put_rules(server.client(), bucket, *rules, {"Prefix": "old/", **days}, days)
        encryption = {"ApplyServerSideEncryptionByDefault": {"SSEAlgorithm": "AES256"}, "BucketKeyEnabled": True}
        server.client().put_bucket_encryption(Bucket=bucket, ServerSideEncryptionConfiguration={"Rules": [encryption]})
        source = pathlib.Path(__file__).with_name("SdkChecks.java")
        java = ["java", "-ea", "-XX:TieredStopAtLevel=1", "-cp", f"{os.environ['MINIO_JAVA_LIBS']}/*", source]
        result = subprocess.run([*java, server.endpoint, USER, PASSWORD, bucket], capture_output=True, text=True)
        # The SDK only logs some of the responses that it cannot parse.
        assert result.returncode == 0 and "WARNING" not in result.stderr, result.stderr
