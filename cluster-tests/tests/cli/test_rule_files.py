"""Lifecycle, CORS and website rules from the files that users write."""

import json

from harness.cli import client_and_bucket


def test_invalid_lifecycle_rule_is_refused_with_its_field(server):
    mc, _, path = client_and_bucket(server)
    for fields, cause in [
        ({"Status": "enabled"}, "Status of Enabled or Disabled"),
        ({"Status": None}, "Rule needs Status"),
        ({"Expiration": {"Date": "31.01.2040"}}, "Date must be a time such as"),
        ({"Expiration": {"Days": 1, "Date": "2040-01-31T00:00:00Z"}}, "exactly one of Days, Date"),
        ({"Expiration": {"Days": 2**40}}, "Days has the wrong type, or is out of range"),
        ({"Prefix": "a", "Filter": {"Prefix": "b"}}, "has a Prefix and a Filter"),
        ({"Filter": {"Tag": {"Value": "v"}}}, "Tag needs Key"),
        ({"AllVersionsExpiration": {"Days": 1}}, "cannot have AllVersionsExpiration"),
    ]:
        rule = {"Status": "Enabled", "Expiration": {"Days": 1}} | fields
        mc.assert_fails(cause, "ilm", "import", path, stdin=json.dumps({"Rules": [rule]}).encode())
    twice = b'[{"Status": "Enabled", "Filter": {"Prefix": "tmp/"}, "Expiration": {"Days": 1}, "Filter": {}}]'
    mc.assert_fails("duplicate field `Filter`", "ilm", "import", path, stdin=twice)


def test_cors_rules_may_be_json(server):
    mc, bucket, path = client_and_bucket(server)
    rule = {
        "ID": "web",
        "AllowedHeaders": ["*"],
        "AllowedMethods": ["GET", "PUT"],
        "AllowedOrigins": ["https://a.test"],
        "ExposeHeaders": ["ETag"],
        "MaxAgeSeconds": 60,
    }
    for document in {"CORSRules": [rule]}, [rule]:
        mc("cors", "set", path, "-", stdin=json.dumps(document).encode())
        assert server.client().get_bucket_cors(Bucket=bucket)["CORSRules"] == [rule]
        mc("cors", "remove", path)
    for document, cause in [
        ([rule | {"AllowedOrigins": []}], "needs an AllowedOrigin"),
        ([rule | {"AllowedMethods": [1]}], "`CORSRules[0].AllowedMethods` must be a list of strings"),
        ([rule | {"Origins": ["*"]}], "unknown field `CORSRules[0].Origins`"),
        ({}, "no `CORSRules`"),
    ]:
        mc.assert_fails(cause, "cors", "set", path, "-", stdin=json.dumps(document).encode())
    mc.assert_fails("not valid JSON", "cors", "set", path, "-", stdin=b"// rules\n[]")


def test_website_in_json_is_refused_with_the_required_format(server):
    mc, _, path = client_and_bucket(server)
    document = b'{"IndexDocument": {"Suffix": "index.html"}}'
    mc.assert_fails("XML is required", "website", "set", path, "--file", "-", stdin=document)
