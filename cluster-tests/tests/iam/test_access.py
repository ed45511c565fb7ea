"""whoami, access checks, policy validation and explain, compared with real requests."""

import itertools
import json
import random

from harness import SECRET, USER
from harness.admin_api import admin_request
from harness.iam import admin, new_policy, new_service_account, new_user, policy, statement


def post(server, route, body, caller=None, **kwargs):
    credentials = {"user": caller, "secret": SECRET} if caller else {}
    return admin_request(server, "POST", route, json.dumps(body).encode(), **credentials, **kwargs)


def explain(server, caller=None, code=200, **body):
    return post(server, "access/explain", {"action": "s3:GetObject", **body}, caller, code=code)


def set_bucket_policy(server, bucket, *statements):
    server.client().put_bucket_policy(Bucket=bucket, Policy=json.dumps(policy(*statements)))


def test_prefix_only_user_is_shown_their_prefix(server):
    bucket, home = server.bucket(), "home/${aws:username}/*"
    name = new_policy(
        server,
        statement("Allow", ["s3:GetObject", "s3:PutObject"], f"{bucket}/{home}", f"{bucket}/denied/*"),
        statement("Allow", "s3:ListBucket", bucket, Condition={"StringLike": {"s3:prefix": home}}),
        statement("Deny", "s3:*", f"{bucket}/denied/*"),
        {"Effect": "Deny", "Action": "admin:*"},
    )
    user, _ = new_user(server, name)
    caller = admin_request(server, "GET", "whoami", user=user, secret=SECRET)
    assert (caller["user"], caller["provider"], caller["policies"], caller["actions"]) == (user, "builtin", [name], [])
    access = {"bucket": bucket, "prefix": f"home/{user}/", "list": True, "read": True, "write": True, "delete": False}
    assert [one for one in caller["locations"] if one["bucket"] == bucket] == [access]
    entries = admin_request(server, "GET", "access/bucket", query=f"bucket={bucket}")["entries"]
    assert [one for one in entries if one["user"] in (user, None)] == [{"user": user, **access}]


def test_whoami_does_not_reveal_public_prefixes(server):
    bucket, (user, _) = server.bucket(), new_user(server)
    set_bucket_policy(
        server,
        bucket,
        statement("Allow", "s3:GetObject", f"{bucket}/unguessable/*", Principal="*"),
        statement("Allow", "s3:GetObject", f"{bucket}/granted/*", Principal={"AWS": f"arn:aws:iam:::user/{user}"}),
    )
    locations = admin_request(server, "GET", "whoami", user=user, secret=SECRET)["locations"]
    assert [one["prefix"] for one in locations if one["bucket"] == bucket] == ["granted/"]


def test_explain_quotes_a_bounded_number_of_conditions(server):
    spellings = map("".join, itertools.product(*zip("referer", "REFERER", strict=True)))
    condition = {"StringEquals": {f"aws:{name}": "" for name in spellings}}
    draft = json.dumps(policy(*[statement("Allow", "s3:*", "*", Condition=condition)] * 4))
    request = {"bucket": "any", "draftPolicies": {"draft": draft}, "context": {"aws:Referer": ["x" * 256] * 16}}
    statements = explain(server, new_user(server)[0], **request)["statements"]
    assert [one["outcome"] for one in statements] == ["condition"] * 4
    assert sum(len(one.get("failedConditions", [])) for one in statements) == 32


def test_simulated_decisions_match_real_requests_under_random_policies(server):
    rng, root, bucket = random.Random(47), admin(server), server.bucket()
    requests = {
        "s3:GetObject": ("GET", ""),
        "s3:GetObjectTagging": ("GET", "tagging"),
        "s3:GetObjectVersionTagging": ("GET", "tagging&versionId=null"),
    }
    user, _ = new_user(server)
    keys = ["a/1", f"{user}/1"]
    for key in keys:
        server.client().put_object(Bucket=bucket, Key=key)

    def random_statements(**extra):
        return [
            statement(
                rng.choice(["Allow", "Allow", "Deny"]),
                rng.choice([*requests, "s3:GetObject*"]),
                f"{bucket}/" + rng.choice(["*", "a/*", "${aws:username}/*"]),
                Condition=rng.choice(
                    [{}, {}, {rng.choice(["IpAddress", "NotIpAddress"]): {"aws:SourceIp": "127.0.0.0/8"}}]
                ),
                **extra,
            )
            for _ in range(2)
        ]

    root.group_add(f"{user}-group", [user])
    root.group_disable(f"{user}-group")
    narrow = policy(statement("Allow", "s3:*", f"{bucket}/a/*"))
    account, _ = new_service_account(
        admin(server, user, SECRET), access_key=f"{user}-key", secret_key=SECRET, policy=narrow
    )
    reasons = set()
    for _ in range(15):
        root.policy_set(new_policy(server, *random_statements()), user=user)
        root.policy_set(new_policy(server, *random_statements()), group=f"{user}-group")
        set_bucket_policy(server, bucket, *random_statements(Principal="*"))
        for caller, action, key in itertools.product([user, account, None], requests, keys):
            (method, query), check = requests[action], {"action": action, "bucket": bucket, "key": key}
            result = explain(server, user=caller, anonymous=not caller, **check)
            if caller:
                status = server.signed_request(method, f"/{bucket}/{key}", query=query, user=caller, secret=SECRET)[0]
                assert post(server, "access/check", {"checks": [check]}, caller)["allowed"] == [status == 200]
            else:
                status = server.raw_request(method, f"/{bucket}/{key}?{query}")[0]
            assert status == (200 if result["allowed"] else 403), (check, result)
            decisive = {one["effect"] for one in result["statements"] if one["decisive"]}
            assert decisive == {"allowed": {"Allow"}, "explicitDeny": {"Deny"}}.get(result["reason"], set())
            reasons.add(result["reason"])
    assert reasons == {"allowed", "explicitDeny", "implicitDeny", "inlinePolicy"}


def test_explain_names_the_false_condition_and_evaluates_drafts(server):
    bucket, office = server.bucket(), {"IpAddress": {"aws:SourceIp": "10.0.0.0/8"}}
    read = statement("Allow", "s3:GetObject", f"{bucket}/*")
    name = new_policy(
        server, statement("Allow", "s3:ListBucket", bucket), {**read, "Sid": "Office", "Condition": office}
    )
    request = {"user": new_user(server, name)[0], "bucket": bucket, "key": "k"}
    assert explain(server, **request)["statements"][0]["failedConditions"] == [
        {"operator": "IpAddress", "key": "aws:SourceIp", "expected": ["10.0.0.0/8"], "actual": ["127.0.0.1"]}
    ]
    result = explain(server, **request, context={"aws:sourceip": ["10.1.1.1"]})
    assert result["summary"] == f"Allowed by statement 2 (Office) of policy {name}."
    result = explain(server, **request, draftPolicies={name: json.dumps(policy(read))})
    assert result["allowed"] and [one["draft"] for one in result["statements"]] == [True]
    assert explain(server, **request, draftBucketPolicy=json.dumps(policy({**read, "Principal": "*"})))["allowed"]
    assert explain(server, **request)["reason"] == "implicitDeny"
    admin(server).user_disable(request["user"])
    assert explain(server, **request)["reason"] == "disabled"


def test_explain_hides_other_users_and_unreadable_policies(server):
    bucket, (user, _) = server.bucket(), new_user(server, "readonly")
    referer = {"StringNotEquals": {"aws:Referer": "confidential"}}
    deny = statement("Deny", "s3:GetObject", f"{bucket}/*", Principal="*", Sid="confidential", Condition=referer)
    set_bucket_policy(server, bucket, deny)
    result = explain(server, user, bucket=bucket)
    assert result["summary"] == f"Denied by the policy of bucket {bucket}."
    assert "confidential" not in json.dumps(result)
    assert explain(server, user=user, bucket=bucket)["statements"][0]["statement"] == deny
    for action in "admin:GetUser", "admin:GetPolicy":
        caller, _ = new_user(server, new_policy(server, {"Effect": "Allow", "Action": action}))
        for subject in {"user": user}, {"user": "missing"}, {"anonymous": True}:
            explain(server, caller, code=403, **subject)


def test_invalid_simulations_are_rejected(server):
    for body in [
        {"action": "s3:*"},
        {"bucket": "A"},
        {"bucket": "abc", "key": "k" * 2000},
        {"context": {"aws:Typo": ["x"]}},
        {"context": {"aws:Referer": ["x" * 5000]}},
        {"user": "ann", "anonymous": True},
        {"draftPolicies": {"p": "{"}},
        {"draftBucketPolicy": "{}"},
    ]:
        explain(server, code=400, **body)
    explain(server, code=404, user="missing")
    post(server, "access/check", {"checks": [{"action": "s3:GetObject"}] * 201}, code=400)


def test_validation_reports_syntax_errors_invalid_statements_and_public_access(server):
    result = admin_request(server, "POST", "validate-policy", b'{\n  "Statement": ]')
    assert (result["valid"], result["line"], result["column"]) == (False, 2, 16)
    assert "invalid action" in post(server, "validate-policy", policy(statement("Allow", "s3:Typo", "*")))["error"]
    public = policy(statement("Allow", "s3:GetObject", "abc/*", Principal="*"))
    assert post(server, "validate-policy", public, query="bucket=abc")["public"]
    assert not post(server, "validate-policy", public, query="bucket=other")["valid"]


def test_key_with_its_own_policy_learns_nothing_about_its_owner(server):
    bucket = server.bucket()
    denial = new_policy(server, statement("Deny", "s3:GetObject", f"{bucket}/*"))
    user, _ = new_user(server, "readwrite", denial)
    probe = policy(statement("Allow", "s3:GetObject", "*", Condition={"StringEquals": {"aws:username": "guess"}}))
    for owner, client in (user, admin(server, user, SECRET)), (USER, admin(server)):
        key, _ = new_service_account(
            client, access_key=f"key-{len(owner)}-{bucket}"[:20], secret_key=SECRET, policy=probe
        )
        caller = admin_request(server, "GET", "whoami", user=key, secret=SECRET)
        shown = json.dumps([caller, explain(server, key, bucket=bucket, key="k")])
        assert caller["user"] == key and f'"{owner}"' not in shown and denial not in shown, shown
        explain(server, key, 403, bucket=bucket, key="k", draftPolicies={"draft": json.dumps(probe)})
