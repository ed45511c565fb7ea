"""Credentials have the same rights after a migration from a real MinIO, or the report names them.

RIGHTS_SEED and RIGHTS_USERS choose other and more random policies. None has `NotAction`, with which
MinIO cannot export its policies.
"""

import json
import os
import random
import re

from harness import USER, Server, assert_equal
from harness.admin_api import admin_request
from harness.iam import policy, statement, user_arn
from harness.migration import ADD_IMPLIED, Migration, assert_found
from harness.minio import NEEDS_MINIO, Minio
from harness.rights import BUCKET, fill, find_allowed, import_identities, is_allowed, requests

pytestmark = NEEDS_MINIO

SEED, RANDOM_USERS = int(os.environ.get("RIGHTS_SEED", "1")), int(os.environ.get("RIGHTS_USERS", "8"))


def rule(effect, actions, resources="*", condition=None, **fields):
    names = [name if ":" in name else f"s3:{name}" for name in actions.split()]
    result = statement(effect, names, *resources.split(), **fields)
    if condition:
        operator, key, *values = condition
        result["Condition"] = {operator: {key: values}}
    return {name: value for name, value in result.items() if value}


def allow(*arguments, **fields):
    return rule("Allow", *arguments, **fields)


def deny(*arguments, **fields):
    return rule("Deny", *arguments, **fields)


def outside(item):
    return {"NotResource" if name == "Resource" else name: value for name, value in item.items()}


EVERYTHING = allow("*")
IN_FOLDER = ("StringLike", "s3:prefix", "a/*")
# Each is the only policy of the user with its name.
ORDINARY = {
    "reader": [allow("GetObject", "data/*"), allow("ListBucket", "data")],
    "tenant": [allow("*", "data/* fresh/*")],
    "home": [allow("GetObject PutObject DeleteObject", "data/a/*"), allow("ListBucket", "data", IN_FOLDER)],
    "auditor": [allow("Get* List*", "data data/*"), deny("GetObject", "data/b/*")],
    "no-versions": [EVERYTHING, deny("GetObjectVersion", "data/b/*"), deny("DeleteObjectVersion")],
    "no-listing": [allow("ListBucket"), deny("ListBucket", "data", IN_FOLDER)],
    "listener": [allow("Listen*"), deny("ListBucket")],
    "confined": [EVERYTHING, outside(deny("*", "data/*"))],
    "aws-style": [allow("DeleteObjectVersion GetObjectAttributes GetObjectVersionTagging ListBucket", "*ta *ta/b/*")],
    "operator": [allow("admin:EnableUser admin:RemoveUserFromGroup", "")],
    "no-referer": [EVERYTHING, deny("GetObject", "*", ("StringEquals", "aws:Referer", ""))],
}
ACTIONS = (
    "* * Get* List* Put* Delete* GetObject* GetObjectV* GetObject GetObject GetObjectVersion GetObjectAttributes"
    " GetObjectVersionAttributes GetObjectTagging GetObjectVersionTagging PutObjectTagging DeleteObjectTagging"
    " PutObjectVersionTagging PutObject DeleteObject DeleteObjectVersion ListBucket ListBucket ListBucketVersions"
    " ListAllMyBuckets GetBucketLocation GetBucketPolicy PutBucketPolicy CreateBucket DeleteBucket ForceDeleteBucket"
).split()
RESOURCES = "* * * data data/* data/* data/a/* data/b/* d* *ta *ta/* */* fresh/* data/*c".split()
CONDITIONS = [
    IN_FOLDER,
    ("StringNotLike", "s3:prefix", "a/*"),
    ("IpAddress", "aws:SourceIp", "127.0.0.0/8"),
    ("Bool", "aws:SecureTransport", "true"),
    ("StringEquals", "s3:ExistingObjectTag/team", "a"),
    ("StringNotEquals", "s3:ExistingObjectTag/team", "a"),
    ("StringLike", "aws:Referer", "*"),
    ("StringNotEquals", "aws:Referer", ""),
    ("Null", "aws:Referer", "true"),
    ("Null", "aws:Referer", "false"),
]
COPY = "copies of tagged objects|s3:GetObject|s3:PutObject"
# What the report may name for a lost request. The default is the action with the request's name.
NAMED_AS = {
    "GetObject/current": "s3:GetObject|s3:GetObjectVersion",
    "HeadObjectVersion": "s3:GetObjectVersion",
    "MissingKey": "missing keys",
    "PutObject/tagged": "uploads with tags|s3:PutObject",
    "CopyObject": COPY,
    "CopyObjectVersion": f"{COPY}|s3:GetObjectVersion",
    "CreateMultipartUpload": "s3:PutObject",
    "ListParts": "s3:ListMultipartUploadParts",
    "DeleteObjectsVersion": "s3:DeleteObjectVersion",
    "ListObjects": "s3:ListBucket",
    "HeadBucket": "s3:ListBucket",
    "ListObjects/metadata": "listings with metadata|s3:ListBucket",
    "ListObjectVersions": "s3:ListBucketVersions",
    "ListMultipartUploads": "s3:ListBucketMultipartUploads",
    "ListBuckets": "list of their buckets|s3:ListAllMyBuckets|s3:ListBucket|s3:GetBucketLocation",
    **{it: f"streamed events|s3:{it}" for it in ("ListenBucketNotification", "ListenNotification")},
    "ForceDeleteBucket": "s3:ForceDeleteBucket|s3:DeleteBucket",
    "DeleteBucketTagging": "s3:PutBucketTagging",
    "PutBucketLifecycle": "s3:PutLifecycleConfiguration",
    "DeleteBucketLifecycle": "s3:PutLifecycleConfiguration",
    "DeleteBucketEncryption": "s3:PutEncryptionConfiguration",
    "DeleteBucketReplication": "s3:PutReplicationConfiguration",
    "PutObjectLockConfiguration": "s3:PutBucketObjectLockConfiguration",
    "GetBucket/object-lock": "s3:GetBucketObjectLockConfiguration",
    **{f"GetBucket/{it}": f"s3:Get{it}Configuration" for it in "lifecycle encryption replication accelerate".split()},
}


def random_policy(servers, generator):
    """Returns a policy that both servers accept."""

    def random_rule(effect):
        actions, resources = (" ".join(generator.sample(it, generator.randint(1, 3))) for it in (ACTIONS, RESOURCES))
        condition = generator.choice(CONDITIONS) if generator.random() < 0.3 else None
        item = rule(effect, actions, resources, condition)
        return outside(item) if generator.random() < 0.1 else item

    while True:
        effects = ["Allow"] * generator.randint(1, 3) + ["Deny"] * generator.choice([0, 0, 1, 2])
        document = policy(*map(random_rule, effects))
        body, path = json.dumps(document).encode(), "/minio/admin/v3/add-canned-policy"
        if all(server.signed_request("PUT", path, body, query="name=trial")[0] == 200 for server in servers):
            for server in servers:
                admin_request(server, "DELETE", "remove-canned-policy", query="name=trial")
            return document


def create_credentials(old, new):
    """Returns the policies of each credential, for messages."""
    generator = random.Random(SEED)
    policies = {name: policy(*rules) for name, rules in ORDINARY.items()}
    users = {name: [name] for name in [*policies, "readonly", "readwrite"]}
    users |= {"member": ["writeonly"], "suspended": ["readwrite"]}
    groups = {"team": (["member"], ["auditor"]), "former": (["suspended"], ["reader"])}
    keys = {"reader-key": ("reader", None), "root-key": (USER, policies["reader"])}
    for number in range(RANDOM_USERS):
        name, other = f"random-{number}", f"other-{number}"
        policies |= {it: random_policy([old, new], generator) for it in (name, other)}
        users[name] = [name]
        if number % 2:
            groups[other] = ([name], [other])
        else:
            keys[f"key-{number}"] = (name, policies.pop(other))
    import_identities(old, policies, users, groups, keys)
    admin_request(old, "PUT", "set-group-status", query="group=former&status=disabled")
    for members, names in groups.values():
        users[members[0]] += names
    described = {user: [policies.get(name, name) for name in names] for user, names in users.items()}
    return described | {key: [described.get(parent), inline] for key, (parent, inline) in keys.items()}


def is_harmless_gain(name, before):
    """Returns whether a request reveals only what those that MinIO allowed do."""
    kind, _, folder = name.partition(" ")
    if kind in ("ListBuckets", "HeadBucket", "GetBucket/location", "MissingKey"):
        return any(it.startswith("ListObjects") for it in before)
    return kind.startswith("CopyObject") and {f"GetObject {folder}", f"PutObject {folder}"} <= before


def is_named(findings, user, name):
    holders = {f"user {user}", f"access key {user}"} if user else {f"anonymous access to bucket {BUCKET}"}
    kind = name.partition(" ")[0]
    labels = NAMED_AS.get(kind, kind if ":" in kind else f"s3:{kind.replace('/', '')}")
    lines = (line.split(": ", 2) for line in findings)
    return any(holders & set(who.split(", ")) and re.search(rf"(?i)({labels})\b", text) for _, who, text in lines)


def find_faults(before, after, findings, described):
    """Returns the gains, and the losses that the report does not name."""
    faults = []
    for user, allowed in before.items():
        # A signed caller can also send a public request without the signature.
        possible = allowed | before.get(None, set())
        gained = sorted(name for name in after[user] - possible if not is_harmless_gain(name, possible))
        lost = sorted(name for name in allowed - after[user] if not is_named(findings, user, name))
        if gained or lost:
            faults.append(f"{user} gains {gained} and silently loses {lost}: {json.dumps(described.get(user))}")
    return faults


def run_pass(migration, *flags):
    """Runs a pass whose only differences may be lost rights. Returns its findings."""
    return migration.migrate("--accept-differences", *flags)[1]


def test_no_credential_gains_a_right_and_each_loss_is_named():
    with Minio() as old, Server(1) as plain, Server(1) as repaired:
        all_requests = requests(fill(old))
        described = create_credentials(old, plain)
        before = find_allowed(old, all_requests, described)
        for new, flags in (plain, []), (repaired, [ADD_IMPLIED]):
            findings = run_pass(Migration(old, new), *flags)
            after = find_allowed(new, all_requests, described)
            faults = find_faults(before, after, findings, described)
            assert not faults, "\n".join([f"with {flags}:", *faults])
        # These need a right that the user lacked on MinIO.
        unavoidable = {"MissingKey a", "ListObjects/metadata a"}
        for user in "reader reader-key root-key tenant home readonly readwrite operator no-listing".split():
            assert before[user], user
            assert_equal(before[user] - after[user] - unavoidable, set(), user)


def test_bucket_policies_keep_applying_to_anonymous_callers_only():
    def public(item, principal="*"):
        return {**item, "Principal": {"AWS": [principal]}}

    download = [public(allow("GetObject", "data/*")), public(allow("ListBucket", "data"))]
    documents = [
        [*download, public(deny("GetObjectVersion", "data/b/*")), public(deny("ListBucket", "data", IN_FOLDER))],
        [public(allow("*", "data data/*")), public(deny("PutObject", "data/*"), user_arn("writer"))],
        [
            public(allow("DeleteObjectVersion GetObject", "data/*"), user_arn("nobody")),
            public(allow("GetObject", "data/*", ("StringEquals", "aws:username", "nobody"))),
            public(allow("PutObject", "data/*", ("StringNotEquals", "aws:Referer", ""))),
        ],
    ]
    with Minio() as old, Server(1) as plain, Server(1) as repaired:
        all_requests = {name: it for name, it in requests(fill(old)).items() if not name.startswith("Listen")}
        import_identities(old, {}, {"nobody": [], "writer": ["readwrite"]})
        users = [None, "nobody", "writer"]
        for document in documents:
            old.client().put_bucket_policy(Bucket=BUCKET, Policy=json.dumps(policy(*document)))
            before = find_allowed(old, all_requests, users)
            for new, flags in (plain, []), (repaired, [ADD_IMPLIED]):
                findings = run_pass(Migration(old, new), "--overwrite", "--force", *flags)
                after = find_allowed(new, all_requests, users)
                assert_equal(find_faults(before, after, findings, {}), [], f"{flags} {document}")
            assert_equal(after["writer"], before["writer"], document)


def test_credential_that_would_gain_through_a_condition_is_disabled():
    with Minio() as old, Server(1) as new:
        read = requests(fill(old))["GetObject a"]
        policies = {
            "by-group": policy(allow("GetObject", "*", ("StringEquals", "aws:groups", "staff"))),
            "by-type": policy(allow("GetObject", "*", ("StringEquals", "aws:principaltype", "User"))),
        }
        users = {"ann": ["by-group"], "bob": ["by-type"]}
        import_identities(old, policies, users, {"staff": (["ann"], [])}, {"bob-key": ("bob", None)})
        _, findings = Migration(old, new).migrate(ADD_IMPLIED, code=1)
        for subject in "user ann", "access key bob-key":
            assert_found(findings, f"difference: {subject}: is copied as disabled", "s3:GetObject")
        for server in old, new:
            assert_equal([is_allowed(server, read, user) for user in ("ann", "bob", "bob-key")], [False, True, False])


def stored_policies(migration, alias, names):
    """Returns the actions that each policy, the key's policy and the bucket policy name."""
    commands = [("admin", "policy", "info", alias, name) for name in names]
    commands += [
        ("admin", "user", "svcacct", "info", "--policy", alias, "key"),
        ("anonymous", "get-json", f"{alias}/data"),
    ]
    return [sorted(re.findall(r"s3:[A-Z*]\w*", migration(*command))) for command in commands]


def test_additions_are_offered_and_survive_later_passes_but_no_rollback(tmp_path):
    names = ["reader", "no-versions", "aws-style", "readonly"]
    with Minio() as old, Server(1) as new, Minio() as empty:
        forward, back = Migration(old, new), Migration(new, old)
        old_version = requests(fill(old))["GetObjectVersion a"]
        policies = {name: policy(*ORDINARY[name]) for name in names[:3]}
        import_identities(old, policies, {it: [it] for it in names}, keys={"key": (USER, policies["reader"])})
        forward("anonymous", "set", "download", "old/data")
        originals = stored_policies(forward, "old", names)

        _, findings = forward.migrate("--check", code=1)
        for subject in "user reader", "user readonly", "access key key":
            assert_found(findings, f"difference: {subject}: loses", "s3:GetObjectVersion", ADD_IMPLIED)
        assert_found(findings, "warning: anonymous access to bucket data: will lose s3:GetObjectVersion")
        assert_found(findings, "warning: policy no-versions", "also denies s3:GetObject on data/b/*")
        forward.migrate(code=1)
        assert not is_allowed(new, old_version, "reader")

        assert_found(
            forward.migrate(ADD_IMPLIED)[1], "warning: policy readonly", "also allows s3:GetObjectVersion on *"
        )
        translated = stored_policies(forward, "new", names)
        for migration in forward, back, back, forward:
            assert_equal(migration.migrate()[0]["settingsChanged"], 0)
        assert_equal(stored_policies(forward, "old", names), originals)
        assert_equal(stored_policies(forward, "new", names), translated)
        assert all(is_allowed(new, old_version, user) for user in ("reader", "readonly", "key"))
        assert not is_allowed(new, old_version, None)
        text = forward("migrate", "old", "new")
        assert "missing keys" in text and "found no other differences" in text, text

        # A change on either side is copied, and only Sarsen gets the additions.
        def add_rule(alias, item):
            document = forward.records("admin", "policy", "info", alias, "reader")[0]["policyInfo"]["Policy"]
            (tmp_path / "policy").write_text(json.dumps(policy(*document["Statement"], item)))
            forward("admin", "policy", "create", alias, "reader", str(tmp_path / "policy"))

        add_rule("new", allow("PutObject"))
        assert_equal(back.migrate()[0]["settingsChanged"], 1)
        assert_equal(stored_policies(forward, "old", names)[0], [*originals[0], "s3:PutObject"])
        add_rule("old", allow("DeleteObject"))
        assert_equal(forward.migrate()[0]["settingsChanged"], 1)
        assert "s3:DeleteObjectVersion" in stored_policies(forward, "new", names)[0]

        elsewhere = Migration(new, empty)
        elsewhere.migrate()
        copies, originals = stored_policies(elsewhere, "new", names), stored_policies(forward, "old", names)
        # The restriction of `aws-style` is no addition, and has no effect on MinIO.
        del copies[2], originals[2]
        assert_equal(copies, originals)
        assert is_allowed(empty, old_version, "readonly")


def test_check_says_how_much_compressed_objects_grow():
    with Minio() as old, Server(1) as new:
        migration, s3 = Migration(old, new), old.client(request_checksum_calculation="when_required")
        s3.create_bucket(Bucket="logs")
        s3.put_object(Bucket="logs", Key="plain.log", Body=b"x" * (3 << 20))
        assert_equal(migration.migrate("--check")[1], [])
        migration("admin", "config", "set", "old", "compression", "enable=on")
        for number in range(2):
            s3.put_object(Bucket="logs", Key=f"{number}.log", Body=b"x" * (1 << 20))
        assert_found(migration.migrate("--check")[1], "warning: compression", "grow by about 2", "to 2MiB")
