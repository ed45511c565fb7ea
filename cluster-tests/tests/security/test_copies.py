"""A standby, a migration, an import or a setup file never grants more than its source."""

import io
import itertools
import json
import os
import random
import time
import zipfile
from concurrent.futures import ThreadPoolExecutor

import pytest

from harness import PASSWORD, SECRET, Server, assert_equal, assert_error, wait_until
from harness.access_model import BUCKETS, CheckingProxy, History, alias_url, decisions
from harness.admin_api import admin_request, build_zip
from harness.cli import ALIAS, client
from harness.foreign import Foreign, at
from harness.iam import admin, create_link, new_policy, new_service_account, new_user, policy, statement
from harness.ldap import ANN, STAFF, LdapServer, ldap_login, person
from harness.migration import Migration, assert_found, set_versioning
from harness.proxy import FaultyProxy
from harness.replication import Sites
from harness.sts import assume, revoke_user_sessions, session_admin

SEEDS = [int(seed) for seed in os.environ.get("COPY_SEEDS", "1").split(",")]
# The share of writes that the target rejects, and the number after which the copier is killed.
FAULTS = [(0, -1), (0, 2), (0.3, -1), (0, 1), (0.3, 3), (0, 4), (0.5, -1), (0, -1)]


class Copy:
    """Two servers, and either a migration or a standby site between them."""

    def __init__(self, kind, source, target):
        self.kind, self.source, self.target = kind, source, target
        self.sites, self.migration, self.is_paired = Sites(a=source, b=target), Migration(source, target), False

    def is_complete(self, since_ms):
        status = admin_request(self.source, "GET", "standby/status")["standby"]
        return (status["completeMs"] or 0) > since_ms

    def sync(self, *flags, code=0):
        """Copies everything. Returns the findings or exceptions."""
        if self.kind == "migrate":
            return self.migration.migrate(*flags, code=code)[1]
        if not self.is_paired:
            self.sites.add_standby("a", "b", *flags)
            self.is_paired = True
        since_ms = time.time() * 1000
        wait_until("the standby is current", lambda: self.is_complete(since_ms), 100)
        exceptions = admin_request(self.source, "GET", "standby/status")["standby"]["exceptions"]
        assert_equal(int(bool(exceptions)), code, exceptions)
        return exceptions

    def statuses(self, path, **caller):
        """Returns the status of a GET on the source and on the target."""
        send = Server.signed_request if caller else Server.raw_request
        return [send(server, "GET", path, **caller)[0] for server in (self.source, self.target)]


@pytest.fixture(params=["standby", "migrate"])
def copy(request):
    with Server(1) as source, Server(1) as target:
        yield Copy(request.param, source, target)


@pytest.fixture
def standby():
    with Server(1) as source, Server(1) as target:
        yield Copy("standby", source, target)


def public_bucket(server):
    s3, bucket = server.client(), server.bucket()
    s3.put_object(Bucket=bucket, Key="k")
    s3.put_bucket_policy(Bucket=bucket, Policy=json.dumps(public_policy(bucket)))
    return bucket


def public_policy(bucket):
    return policy(statement("Allow", "s3:GetObject", f"{bucket}/*", Principal="*"))


def run_migration(copy, proxy):
    """Runs a pass, and kills it if the proxy is cut off. Returns whether it has closed the target."""
    process = copy.migration.spawn("migrate", "--presync", "--quiet", "old", "new")
    wait_until("the pass ends", lambda: process.poll() is not None or proxy.is_cut_off, 200)
    process.kill()
    output = b"".join(process.communicate())
    return process.returncode >= 0 and b"rejects the restrictions" not in output and b"<ERROR>" not in output


def run_round(copy, proxy):
    """Lets the primary copy, and kills it if the proxy is cut off. Returns whether it has finished."""
    since_ms = time.time() * 1000
    wait_until("the round ends", lambda: proxy.is_cut_off or copy.is_complete(since_ms), 200)
    if is_killed := proxy.is_cut_off:
        copy.source.kill()
        copy.source.start()
    return not is_killed


@pytest.mark.slow
@pytest.mark.parametrize("seed", SEEDS)
def test_target_never_allows_more_during_random_histories_with_rejections_and_kills(copy, seed):
    history = History(copy.source, random.Random(seed))
    run = run_migration if copy.kind == "migrate" else run_round
    with CheckingProxy(copy.target, random.Random(seed), history.log) as proxy:
        copy.migration.variables["MC_HOST_new"] = alias_url(proxy, PASSWORD)
        copy.sync(*(["--presync"] if copy.kind == "migrate" else ["--address", proxy.endpoint]))
        for number, faults in enumerate(FAULTS):
            proxy.cut_off()
            history.advance(10)
            # No earlier state of the source excuses access to an object that is written now.
            for bucket in BUCKETS:
                history.s3.put_object(Bucket=bucket, Key=f"new-{number}")
            proxy.begin(copy.source, ["a", "b", f"new-{number}"], *faults)
            proxy.assert_safe(run(copy, proxy))
        proxy.cut_off()
        history.remove_what_copies_omit()
        # A new leader compares everything at once.
        copy.source.stop()
        copy.source.start()
        proxy.begin(copy.source, ["a", "b"])
        copy.sync()
        proxy.assert_safe(True)
        assert_equal(decisions(copy.target, ["a", "b"]), proxy.wanted, "\n".join(history.log[-70:]))
        assert proxy.checks > len(FAULTS) and proxy.wanted


def test_block_of_the_deployment_keeps_the_copy_private(copy):
    bucket, root = public_bucket(copy.source), admin(copy.source)
    for value, status in ("on", 403), ("off", 200), ("on", 403):
        root.config_set("limits", {"block_public_access": value})
        findings = copy.sync()
        assert_equal(copy.statuses(f"/{bucket}/k"), [status] * 2, value)
    if copy.kind == "migrate":
        assert_found(findings, "warning: limits block_public_access")
    else:
        copy.sites("standby", "promote", "b")
        assert_equal(copy.target.raw_request("GET", f"/{bucket}/k")[0], 403)
        assert "block_public_access=on" in admin(copy.target).config_get("limits")


def test_standby_keeps_a_block_of_its_own(standby):
    bucket = public_bucket(standby.source)
    admin(standby.target).config_set("limits", {"block_public_access": "on"})
    for value in "on", "off":
        admin(standby.source).config_set("limits", {"block_public_access": value})
        standby.sync()
    assert_equal(standby.statuses(f"/{bucket}/k"), [200, 403])


def test_policies_near_their_size_limit_replace_the_wider_ones(copy):
    def denials(size, **fields):
        rules = (
            {"Effect": "Deny", "Action": "s3:GetObject", "Resource": f"arn:aws:s3:::{bucket}/{n or 'k'}", **fields}
            for n in itertools.count()
        )
        document = policy()
        while len(json.dumps(document, separators=",:")) < size - 120:
            document["Statement"].append(next(rules))
        return json.dumps(document, separators=",:")

    source, root, bucket = copy.source, admin(copy.source), public_bucket(copy.source)
    private = source.bucket()
    name = new_policy(source, statement("Allow", "s3:*", "*"))
    (user, _), (owner, _) = new_user(source, name), new_user(source, "readwrite")
    key, secret = new_service_account(admin(source, owner, SECRET))
    callers = [{"user": key, "secret": secret}, {"user": user, "secret": SECRET}]
    copy.sync()
    assert_equal([copy.statuses(f"/{private}", **caller) for caller in callers], [[200, 200]] * 2)
    root.update_service_account(access_key=key, policy=json.loads(denials(4096)), status="off")
    admin_request(source, "PUT", "add-canned-policy", denials(20 << 10).encode(), f"name={name}")
    source.client().put_bucket_policy(Bucket=bucket, Policy=denials(20 << 10, Principal="*"))
    copy.sync()
    assert_equal([copy.statuses(f"/{private}", **caller) for caller in callers], [[403, 403]] * 2)
    for caller in {}, {"user": owner, "secret": SECRET}:
        assert_equal(copy.statuses(f"/{bucket}/k", **caller), [403, 403])


def test_share_link_is_not_copied(copy):
    bucket = public_bucket(copy.source)
    link = create_link(copy.sites, f"a/{bucket}/")
    findings = copy.sync()
    assert_equal(copy.statuses(f"/{bucket}", **link), [200, 403])
    if copy.kind == "migrate":
        assert_found(findings, f"warning: access key {link['user']}", "share link")
    archive = admin_request(copy.source, "GET", "export-iam")
    assert link["secret"].encode() not in zipfile.ZipFile(io.BytesIO(archive)).read("iam-assets/svcaccts.json")
    report = admin_request(copy.source, "PUT", "import-iam-v2", archive)
    assert_equal(report["skipped"], {"serviceAccounts": [link["user"]]})


def test_sessions_on_the_standby_end_with_those_on_the_primary(standby):
    source, root = standby.source, admin(standby.source)
    users = [new_user(source, "readwrite")[0] for _ in range(3)]
    standby.sync()
    sessions = [standby.target.client(**assume(standby.target, user, SECRET)) for user in users]
    standby.target.kill()
    assert_equal(revoke_user_sessions(source, users[0])[0], 204)
    root.user_remove(users[1])
    root.user_add(users[1], SECRET)
    root.policy_set("readwrite", user=users[1])
    source.stop()
    for server in standby.target, source:
        server.start()
    standby.sync()
    for session in sessions[:2]:
        assert_error("InvalidTokenId", session.list_buckets)
    sessions[2].list_buckets()


def test_standby_follows_a_primary_without_root_access(standby):
    source, root = standby.source, admin(standby.source)
    (operator, _), (user, _) = new_user(source, "consoleAdmin"), new_user(source, "readwrite")
    callers = [dict(zip(("user", "secret"), new_service_account(root), strict=True)), {"user": user, "secret": SECRET}]
    standby.sync()
    root.config_set("api", {"root_access": "off"})
    admin(source, operator, SECRET).user_remove(user)
    wait_until("both are rejected", lambda: all(standby.statuses("/", **it) == [403, 403] for it in callers))


@pytest.mark.parametrize("origin", ["client", "imported_null", "imported_version"])
def test_object_waits_for_the_policy_that_it_was_written_under(standby, origin):
    s3, bucket = standby.source.client(), public_bucket(standby.source)
    if is_versioned := origin == "imported_version":
        set_versioning(s3, bucket, "Enabled")
    with CheckingProxy(standby.target, random.Random(), []) as proxy:
        standby.sync("--address", proxy.endpoint)
        proxy.rejection_rate = 1
        s3.delete_bucket_policy(Bucket=bucket)
        if origin == "client":
            s3.put_object(Bucket=bucket, Key="secret")
        else:
            old = Foreign(standby.source, bucket, at(0), None if is_versioned else "null", "secret", replica=False)
            assert_equal(old.send("PUT", {"x-minio-source-mtime": old.mtime}, b"migrated")[0], 200)
        wait_until("the primary retries", lambda: len(proxy.log) > 3)
        assert "rejects the restrictions" in standby.sites.run("standby", "status", "a")[1].decode()
        assert standby.statuses(f"/{bucket}/secret")[1] != 200
        proxy.rejection_rate = 0
        standby.sync()
    standby.target.client().head_object(Bucket=bucket, Key="secret")


def test_former_primary_does_not_serve_by_acls_that_its_successor_lacks(standby):
    s3 = standby.source.client()
    bucket = standby.source.bucket(ObjectOwnership="ObjectWriter")
    s3.put_object(Bucket=bucket, Key="k", ACL="public-read")
    assert_found(standby.sync(code=1), bucket, "ACLs of objects")
    standby.sites("standby", "switch", "--force", "a", "b", "--report-seconds=1")
    assert_equal(standby.statuses(f"/{bucket}/k"), [403, 403])


def test_migration_disables_a_user_whose_deny_it_cannot_copy():
    with Server(1) as old, Server(1) as new:
        migration, bucket = Migration(old, new), public_bucket(old)
        admin(new).policy_add("careful", policy=policy(statement("Allow", "s3:ListBucket", "other")))
        admin(old).policy_add("careful", policy=policy(statement("Deny", "s3:ListBucket", bucket)))
        (denied, _), (other, _) = new_user(old, "readwrite"), new_user(old, "readwrite")
        admin(old).group_add("team", [denied])
        admin(old).policy_set("careful", group="team")
        assert_found(migration.migrate("--trust-admins", code=1)[1], f"user {denied}", "stays disabled")
        statuses = [new.signed_request("GET", f"/{bucket}", user=it, secret=SECRET)[0] for it in (denied, other)]
        assert_equal(statuses, [403, 200])


def test_migration_withholds_a_public_policy_if_the_target_rejects_its_block():
    with Server(1) as old, Server(1) as new, FaultyProxy(new) as proxy:
        migration, bucket = Migration(old, new), public_bucket(old)
        migration.variables["MC_HOST_new"] = alias_url(proxy, PASSWORD)
        migration.migrate("--presync")
        block = {"RestrictPublicBuckets": True}
        old.client().put_public_access_block(Bucket=bucket, PublicAccessBlockConfiguration=block)

        class WithoutBlocks(proxy.RequestHandlerClass):
            def do_PUT(self):
                self.path = self.path.replace("publicAccessBlock", "logging")
                self.relay()

        proxy.RequestHandlerClass = WithoutBlocks
        assert_found(migration.migrate(code=1)[1], "failure: publicAccessBlock")
        assert_equal(new.raw_request("GET", f"/{bucket}/k")[0], 403)


def set_block(server, bucket, *flags):
    server.client().put_public_access_block(Bucket=bucket, PublicAccessBlockConfiguration=dict.fromkeys(flags, True))


@pytest.mark.parametrize("earlier", ["none", "presync", "merge"])
def test_migration_withholds_a_public_policy_if_the_target_keeps_a_weaker_block(earlier):
    with Server(1) as old, Server(1) as new:
        migration, bucket = Migration(old, new), public_bucket(old)
        flags = ["--merge"] if earlier == "merge" else []
        if earlier == "none":
            new.client().create_bucket(Bucket=bucket)
        else:
            migration.migrate("--presync")
        set_block(old, bucket, "RestrictPublicBuckets")
        set_block(new, bucket, "BlockPublicAcls")
        for _ in range(2):
            findings = migration.migrate("--presync", *flags, code=1)[1]
            assert_equal([it.raw_request("GET", f"/{bucket}/k")[0] for it in (old, new)], [403, 403])
            assert_found(findings, f"policy of bucket {bucket}", "would grant more")
        set_block(new, bucket, "RestrictPublicBuckets")
        migration.migrate(*flags)
        assert_equal(json.loads(new.client().get_bucket_policy(Bucket=bucket)["Policy"]), public_policy(bucket))


@pytest.mark.parametrize("kept", ["block", "policy"])
def test_migration_withholds_a_public_acl_if_the_target_keeps_a_weaker_restriction(kept):
    with Server(1) as old, Server(1) as new:
        bucket = old.bucket(ObjectOwnership="ObjectWriter")
        old.client().put_bucket_acl(Bucket=bucket, ACL="public-read")
        new.client().create_bucket(Bucket=bucket)
        for server, flag, action in (old, "IgnorePublicAcls", "ListBucket"), (new, "BlockPublicPolicy", "DeleteBucket"):
            if kept == "block":
                set_block(server, bucket, flag)
            else:
                document = policy(statement("Deny", f"s3:{action}", bucket, Principal="*"))
                server.client().put_bucket_policy(Bucket=bucket, Policy=json.dumps(document))
        Migration(old, new).migrate(code=1)
        assert_equal([it.raw_request("GET", f"/{bucket}")[0] for it in (old, new)], [403, 403])


@pytest.mark.parametrize("flags", ["", "--presync", "--merge", "--move --accept-only-copy"])
@pytest.mark.parametrize("kept", ["policy", "acl", "policy without a Deny"])
def test_migration_copies_nothing_into_a_bucket_that_only_the_target_makes_public(kept, flags):
    with Server(1) as old, Server(1) as new:
        migration, bucket, other, s3 = Migration(old, new), old.bucket(), old.bucket(), new.client()
        for name in bucket, other:
            old.client().put_object(Bucket=name, Key="secret")
        s3.create_bucket(Bucket=bucket, ObjectOwnership="ObjectWriter")
        document = public_policy(bucket)
        if kept == "acl":
            s3.put_bucket_acl(Bucket=bucket, ACL="public-read")
        else:
            s3.put_bucket_policy(Bucket=bucket, Policy=json.dumps(document))
        if "Deny" in kept:
            document["Statement"].append(statement("Deny", "s3:GetObject", f"{bucket}/secret", Principal="*"))
            old.client().put_bucket_policy(Bucket=bucket, Policy=json.dumps(document))
        for arguments in ["--check"], flags.split():
            findings = migration.migrate(*arguments, code=1)[1]
            assert_found(findings, f"difference: bucket {bucket}", "no objects are copied", kept.split()[0], "Remove")
        assert_equal([s3.list_objects_v2(Bucket=name)["KeyCount"] for name in (bucket, other)], [0, 1])
        old.client().head_object(Bucket=bucket, Key="secret")
        s3.delete_bucket_policy(Bucket=bucket)
        s3.put_bucket_acl(Bucket=bucket, ACL="private")
        migration.migrate(*flags.split())
        assert_equal(
            [send("GET", f"/{bucket}/secret")[0] for send in (new.signed_request, new.raw_request)], [200, 403]
        )


@pytest.mark.parametrize("reason", ["as public as the source", "bucket's block", "deployment's block"])
def test_migration_copies_into_a_bucket_whose_own_policy_publishes_nothing_more(reason):
    with Server(1) as old, Server(1) as new:
        bucket = public_bucket(old)
        new.client().create_bucket(Bucket=bucket)
        document = public_policy(bucket)
        document["Statement"].append(statement("Allow", "s3:*", bucket, Principal={"AWS": "arn:aws:iam:::user/own"}))
        new.client().put_bucket_policy(Bucket=bucket, Policy=json.dumps(document))
        if "block" in reason:
            old.client().delete_bucket_policy(Bucket=bucket)
        if reason == "bucket's block":
            set_block(new, bucket, "RestrictPublicBuckets")
        elif reason == "deployment's block":
            admin(new).config_set("limits", {"block_public_access": "on"})
        Migration(old, new).migrate("--merge")
        new.client().head_object(Bucket=bucket, Key="k")


def test_migration_leaves_an_object_that_is_newer_than_its_settings_to_the_next_pass():
    with Server(1) as old, Server(1) as new, FaultyProxy(new) as proxy:
        migration, bucket, s3 = Migration(old, new), public_bucket(old), old.client()
        migration.variables["MC_HOST_new"] = alias_url(proxy, PASSWORD)

        class Interfering(proxy.RequestHandlerClass):
            def do_PUT(self):
                if "?policy" in self.path:
                    s3.delete_bucket_policy(Bucket=bucket)
                    s3.put_object(Bucket=bucket, Key="secret")
                self.relay()

        proxy.RequestHandlerClass = Interfering
        migration.migrate("--presync")
        assert_equal([new.raw_request("GET", f"/{bucket}/{key}")[0] == 200 for key in ("k", "secret")], [True, False])
        migration.migrate()
        new.client().head_object(Bucket=bucket, Key="secret")


@pytest.mark.parametrize("is_suspended", [False, True], ids=["before_its_turn", "during_its_turn"])
def test_move_does_not_publish_an_object_of_a_bucket_that_became_private(is_suspended):
    with Server(1) as old, Server(1) as new, FaultyProxy(new) as proxy:
        migration, s3 = Migration(old, new), old.client()
        first, second = sorted(public_bucket(old) for _ in range(2))
        migration.variables["MC_HOST_new"] = alias_url(proxy, PASSWORD)
        pending, statuses = [f"/{second if is_suspended else first}/k"], []

        class Interfering(proxy.RequestHandlerClass):
            def do_PUT(self):
                if pending and self.path.startswith(pending[0]):
                    pending.clear()
                    s3.delete_bucket_policy(Bucket=second)
                    # This stands in for the writes that the quota of a suspended bucket does not stop.
                    admin_request(old, "PUT", "set-bucket-quota", b'{"quota": 0}', f"bucket={second}")
                    s3.put_object(Bucket=second, Key="secret", Body=b"secret")
                self.relay()
                statuses.append(new.raw_request("GET", f"/{second}/secret")[0])

        proxy.RequestHandlerClass = Interfering
        move = "--move", "--accept-only-copy"
        code = migration.run("migrate", *move, "old", "new")[0]
        assert not pending and 200 not in statuses, statuses
        assert_equal(code, int(is_suspended))
        migration.migrate(*move)
        new.client().head_object(Bucket=second, Key="secret")
        assert_equal(new.raw_request("GET", f"/{second}/secret")[0], 403)


def import_iam(server, **files):
    archive = build_zip({f"iam-assets/{name}.json": entries for name, entries in files.items()})
    report = admin_request(server, "PUT", "import-iam-v2", archive)
    return {kind: [entry["name"] for entry in entries] for kind, entries in report["failed"].items()}


def test_rejected_iam_entry_ends_its_predecessor(server):
    bucket, name = server.bucket(), new_policy(server, statement("Allow", "s3:*", "*"))
    (by_policy, _), (by_secret, _), (owner, _), (demoted, _) = (
        new_user(server, it) for it in (name, *["readwrite"] * 3)
    )
    key, secret = new_service_account(admin(server, owner, SECRET))
    invalid = policy(statement("Allow", "s3:NoSuchAction", bucket))
    failed = import_iam(
        server,
        policies={name: invalid},
        users={by_secret: {"secretKey": "short"}},
        user_mappings={demoted: {"policy": "missing"}},
        svcaccts={key: {"parent": owner, "secretKey": secret, "sessionPolicy": invalid}},
    )
    assert_equal(
        failed, {"policies": [name], "users": [by_secret], "userPolicies": [demoted], "serviceAccounts": [key]}
    )
    callers = [(by_policy, SECRET), (by_secret, SECRET), (demoted, SECRET), (key, secret), (owner, SECRET)]
    statuses = [server.signed_request("GET", f"/{bucket}", user=user, secret=secret)[0] for user, secret in callers]
    assert_equal(statuses, [403, 403, 403, 403, 200])


def test_iam_import_with_a_missing_deny_only_takes_access_away(server):
    bucket = server.bucket()
    (promoted, _), (leaving, _) = new_user(server), new_user(server, "readwrite")
    failed = import_iam(
        server,
        policies={"unreadable": {"Statement": [{"Effect": "Deny"}]}},
        users={leaving: {"secretKey": SECRET, "status": "disabled"}},
        user_mappings={promoted: {"policy": "readwrite"}},
        group_mappings={"cn=staff,dc=example": {"policy": "unreadable"}},
    )
    assert_equal(failed["userPolicies"], [promoted])
    for user in promoted, leaving:
        assert_equal(server.signed_request("GET", f"/{bucket}", user=user, secret=SECRET)[0], 403)


def test_iam_import_releases_only_the_held_users_that_it_covers():
    with Server(1) as server:
        root, bucket = admin(server), server.bucket()
        # This is the state that an interrupted import leaves.
        hold = "unfinished-import-" + admin_request(server, "GET", "standby/status")["deployment"]
        root.policy_add(hold, policy=policy(statement("Deny", "s3:*", "*")))
        allow = statement("Allow", "s3:*", "*")
        own = new_policy(server, allow)
        users = [new_user(server, name)[0] for name in ("readwrite", own, "readwrite", "readwrite")]
        root.group_add("team", [users[2]])
        for user in users:
            root.attach_policy([hold], user=user)

        def count_released():
            statuses = [server.signed_request("GET", f"/{bucket}", user=it, secret=SECRET)[0] for it in users]
            assert_equal(statuses, sorted(statuses))
            return statuses.count(200)

        archives = [
            {},
            {"users": {"unrelated": {"secretKey": SECRET}}},
            {"users": {users[0]: {"secretKey": SECRET}}},
            {"policies": {own: policy(allow)}},
            {"groups": {"team": {"members": [users[2]]}}},
        ]
        for files, released in zip(archives, (0, 0, 1, 2, 3), strict=True):
            assert_equal((import_iam(server, **files), count_released()), ({}, released), files)
        root.detach_policy([hold], user=users[3])
        assert_equal((import_iam(server), count_released()), ({}, 4))
        assert hold not in root.policy_list()


@pytest.fixture
def ldap_server():
    server = Server(1)
    server.ldap = ldap = LdapServer(server.home / "directory")
    server.variables = ldap.settings(SERVER_ADDR=f"127.0.0.1:{ldap.port}", SERVER_INSECURE="on")
    with ldap, server:
        yield server


@pytest.mark.slow
def test_iam_import_gives_a_signed_in_ldap_user_both_policies_at_once(ldap_server):
    server, bucket = ldap_server, ldap_server.bucket()
    admin(server).attach_policy_ldap(["writeonly"], user=ANN)
    ann, allow = server.client(**ldap_login(server, "ann")), statement("Allow", "s3:GetObject", f"{bucket}/*")
    policies = {key: policy(allow, statement("Deny", "s3:GetObject", f"{bucket}/{key}")) for key in ("own", "group")}
    for key in *policies, "open":
        ann.put_object(Bucket=bucket, Key=key)
    mappings = {dn: {"policy": "own"} for dn in (ANN, *(f"uid=zed{n},dc=example" for n in range(300)))}
    files = {"policies": policies, "stsuser_mappings": mappings, "group_mappings": {STAFF: {"policy": "group"}}}
    with ThreadPoolExecutor() as pool:
        imported = pool.submit(import_iam, server, **files)
        while not imported.done():
            for key in policies:
                assert_error("AccessDenied", ann.get_object, Bucket=bucket, Key=key)
    assert_equal(imported.result(), {})
    ann.get_object(Bucket=bucket, Key="open")


@pytest.mark.slow
def test_iam_import_gives_nothing_to_the_namesake_of_an_ldap_user(ldap_server):
    server, root = ldap_server, admin(ldap_server)
    root.attach_policy_ldap(["readwrite"], user=ANN)
    key, secret = new_service_account(session_admin(server, ldap_login(server, "ann")))
    archive = admin_request(server, "GET", "export-iam")
    server.ldap.change("ldapdelete", f"{ANN}\n")
    server.ldap.change("ldapadd", person("ann"))
    root.attach_policy_ldap(["writeonly"], group=STAFF)
    root.user_remove(ANN)
    namesake = server.client(**ldap_login(server, "ann"))
    assert_equal(
        set(admin_request(server, "PUT", "import-iam-v2", archive)["failed"]), {"userPolicies", "serviceAccounts"}
    )
    assert_error("AccessDenied", namesake.list_buckets)
    assert_error("InvalidAccessKeyId", server.client(secret, key).list_buckets)


@pytest.mark.slow
def test_iam_import_that_exceeds_one_raft_entry_is_complete():
    with Server(1) as server:
        bucket = server.bucket()
        # Random names defeat the compression of policies.
        policies = {
            f"large-{number}": policy(
                statement("Deny", "s3:GetObject", *(f"b/{os.urandom(450).hex()}" for _ in range(20)))
            )
            for number in range(260)
        }
        users = [new_user(server)[0], "imported"]
        mappings = {user: {"policy": "large-0,readwrite"} for user in users}
        failed = import_iam(
            server, policies=policies, users={"imported": {"secretKey": SECRET}}, user_mappings=mappings
        )
        assert_equal(failed, {})
        for user in users:
            server.client(SECRET, user).list_objects_v2(Bucket=bucket)
            assert_equal(json.loads(admin(server).user_info(user))["policyName"], "large-0,readwrite")
        assert "unfinished-import" not in admin(server).policy_list()


def test_bucket_import_fails_closed():
    with Server(1) as old, Server(1) as new:
        blocked = public_bucket(old)
        admin(old).config_set("limits", {"block_public_access": "on"})
        admin_request(new, "PUT", "import-bucket-metadata", admin_request(old, "GET", "export-bucket-metadata"))
        new.buckets += 1
        replaced = public_bucket(new)
        files = {
            "unblocked/policy.json": public_policy("unblocked"),
            "unblocked/public-access-block.xml": b"<Invalid/>",
            f"{replaced}/policy.json": policy(statement("Deny", "s3:NoSuchAction", replaced, Principal="*")),
        }
        report = admin_request(new, "PUT", "import-bucket-metadata", build_zip(files))["buckets"]
        assert not any(report[bucket]["policy"]["isSet"] for bucket in ("unblocked", replaced)), report
        for bucket in blocked, "unblocked", replaced:
            new.client().put_object(Bucket=bucket, Key="k")
            assert_equal(new.raw_request("GET", f"/{bucket}/k")[0], 403, bucket)


def test_bucket_import_makes_the_checks_of_the_s3_api(server):
    rules = {"Effect": "Allow", "Action": "admin:ImportBucketMetadata"}, {"Effect": "Deny", "Action": "kms:*"}
    caller, bucket = new_user(server, new_policy(server, *rules))[0], server.bucket()
    server.client().create_bucket(Bucket="sarsen-migration")
    files = {
        f"{bucket}/bucket-encryption.xml": b"<ServerSideEncryptionConfiguration><Rule>"
        b"<ApplyServerSideEncryptionByDefault><SSEAlgorithm>aws:kms</SSEAlgorithm>"
        b"</ApplyServerSideEncryptionByDefault></Rule></ServerSideEncryptionConfiguration>",
        "sarsen-migration/versioning.xml": b"<VersioningConfiguration><Status>Enabled</Status></VersioningConfiguration>",
    }
    report = admin_request(server, "PUT", "import-bucket-metadata", build_zip(files), user=caller, secret=SECRET)
    server.client().delete_bucket(Bucket="sarsen-migration")
    for name, setting in (bucket, "sse"), ("sarsen-migration", "versioning"):
        assert "Access Denied" in report["buckets"][name][setting].get("error", ""), report


def test_user_cannot_block_their_revocation_in_a_setup_file(server, tmp_path):
    (leaving, _), (demoted, s3) = new_user(server, "readwrite"), new_user(server, "readwrite")
    new_service_account(admin(server, leaving, SECRET), access_key="newcomer", secret_key=SECRET)
    users = [
        {"accessKey": leaving, "enabled": False},
        {"accessKey": demoted, "policies": ["writeonly"]},
        {"accessKey": "newcomer", "secretKey": {"file": "secret"}},
    ]
    (tmp_path / "secret").write_text(SECRET)
    (tmp_path / "setup.yaml").write_text(json.dumps({"users": users}))
    code, output, error = client(server).run("admin", "apply", ALIAS, tmp_path / "setup.yaml")
    assert code == 1 and "newcomer" in error and f"disable user `{leaving}`".encode() in output, (output, error)
    assert_error("InvalidAccessKeyId", server.client(SECRET, leaving).list_buckets)
    assert_error("AccessDenied", s3.list_buckets)
