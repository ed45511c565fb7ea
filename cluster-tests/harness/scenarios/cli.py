"""Command-line client scenarios that run against both a single node and a cluster."""

import base64
import json
import os
import subprocess
import time
from concurrent.futures import ThreadPoolExecutor, wait

from minio.credentials import AssumeRoleProvider

from harness import (
    KIB,
    MIB,
    PASSWORD,
    SECRET,
    USER,
    assert_equal,
    assert_error,
    assert_same_tree,
    body,
    free_port,
    read_tree,
    wait_until,
    write_tree,
)
from harness.cli import ALIAS, USER_SECRET, Client, client, client_and_bucket
from harness.iam import new_policy, new_user, policy, statement
from harness.objects import assert_bucket_contents, fill
from harness.sts import assume


def host(link):
    """Returns the Host header for which the URL was presigned."""
    return {"Host": link.split("/")[2]}


def target(link):
    return "/" + link.split("/", 3)[3]


def common_mc_user_commands_work_unchanged(server):
    """User, group and policy commands from MinIO tutorials take effect immediately."""
    mc, bucket = client(server), server.bucket()
    server.client().put_object(Bucket=bucket, Key="k", Body=b"x")
    mc("admin", "user", "add", "mycluster1", "8pu2T6NBB6", "SPKKwJFtKl")
    user = server.client(user="8pu2T6NBB6", secret="SPKKwJFtKl")
    assert_error("AccessDenied", user.get_object, Bucket=bucket, Key="k")
    mc("admin", "policy", "set", "mycluster1", "readwrite", "user=8pu2T6NBB6")
    assert_equal(user.get_object(Bucket=bucket, Key="k")["Body"].read(), b"x", "GET as the user")
    mc("admin", "policy", "unset", "mycluster1", "readwrite", "user=8pu2T6NBB6")
    assert_error("AccessDenied", user.get_object, Bucket=bucket, Key="k")
    mc("admin", "policy", "update", "mycluster1", "readwrite", "user=8pu2T6NBB6")
    user.get_object(Bucket=bucket, Key="k")
    assert_equal(
        mc("admin", "user", "info", "mycluster1", "8pu2T6NBB6"),
        "AccessKey: 8pu2T6NBB6\nStatus: enabled\nPolicyName: readwrite\nMemberOf: []",
        "output of admin user info",
    )
    assert_equal(
        "enabled    8pu2T6NBB6            readwrite" in mc("admin", "user", "list", "mycluster1"),
        True,
        "admin user list shows the user",
    )
    mc("admin", "user", "disable", "mycluster1", "8pu2T6NBB6")
    assert_error("InvalidAccessKeyId", user.get_object, Bucket=bucket, Key="k")
    mc("admin", "user", "enable", "mycluster1", "8pu2T6NBB6")
    mc("admin", "group", "add", "mycluster1", "staff", "8pu2T6NBB6")
    mc("admin", "policy", "detach", "mycluster1", "readwrite", "--user", "8pu2T6NBB6")
    assert_error("AccessDenied", user.get_object, Bucket=bucket, Key="k")
    mc("admin", "policy", "attach", "mycluster1", "readonly", "--group", "staff")
    user.get_object(Bucket=bucket, Key="k")
    result = mc.records("admin", "user", "info", "mycluster1", "8pu2T6NBB6")
    assert_equal(
        result,
        [
            {
                "status": "success",
                "accessKey": "8pu2T6NBB6",
                "policyName": "",
                "userStatus": "enabled",
                "memberOf": [{"name": "staff", "policies": ["readonly"]}],
            }
        ],
        "user info as JSON",
    )
    assert_equal(
        "Policy: readonly" in mc("admin", "policy", "entities", "mycluster1", "--policy", "readonly"),
        True,
        "policy entities",
    )
    mc.assert_fails("XMinioAdminGroupNotEmpty", "admin", "group", "remove", "mycluster1", "staff")
    mc("admin", "group", "remove", "mycluster1", "staff", "8pu2T6NBB6")
    mc("admin", "group", "remove", "mycluster1", "staff")
    mc("admin", "user", "remove", "mycluster1", "8pu2T6NBB6")
    assert_error("InvalidAccessKeyId", user.list_buckets)
    mc.assert_fails("Use `admin user list` to list users", "admin", "user", "info", "mycluster1", "8pu2T6NBB6")


def cli_manages_policies_and_service_accounts(server):
    mc, bucket = client(server), server.bucket()
    secret = mc("admin", "user", "add", "mycluster1", "nobodys-secret").rpartition("Secret Key: ")[2]
    assert_equal(len(secret), 40, "length of a generated secret")
    policy = {
        "Version": "2012-10-17",
        "Statement": [{"Effect": "Allow", "Action": ["s3:*"], "Resource": [f"arn:aws:s3:::{bucket}/*"]}],
    }
    (mc.home / "p.json").write_text(json.dumps(policy))
    mc("admin", "policy", "create", "mycluster1", "one-bucket", "p.json")
    assert_equal(
        json.loads(mc("admin", "policy", "info", "mycluster1", "one-bucket")), policy, "output of admin policy info"
    )
    assert_equal(
        {"readwrite", "one-bucket"} <= set(mc("admin", "policy", "list", "mycluster1").split()),
        True,
        "admin policy list shows built-in and new policies",
    )
    assert_equal(
        mc("admin", "policy", "attach", "mycluster1", "one-bucket", "--user", "nobodys-secret"),
        "Attached Policies: [one-bucket]\nTo User: nobodys-secret",
        "output of admin policy attach",
    )
    user = server.client(user="nobodys-secret", secret=secret)
    user.put_object(Bucket=bucket, Key="k", Body=b"x")
    assert_error("AccessDenied", user.create_bucket, Bucket="another-bucket")
    mc.assert_fails("XMinioIAMPolicyInUse", "admin", "policy", "remove", "mycluster1", "one-bucket")
    mc.assert_fails(
        "must be between 15 minutes and",
        "admin",
        "accesskey",
        "create",
        "mycluster1",
        "nobodys-secret",
        "--expiry-duration",
        "1m",
    )
    created = mc.records(
        "admin", "accesskey", "create", "mycluster1", "nobodys-secret", "--name", "backup", "--expiry-duration", "30d"
    )[0]
    service_account = server.client(user=created["accessKey"], secret=created["secretKey"])
    service_account.put_object(Bucket=bucket, Key="k", Body=b"y")
    assert_equal(
        mc.records("admin", "accesskey", "info", "mycluster1", created["accessKey"])[0]["name"],
        "backup",
        "name of the service account",
    )
    mc("admin", "user", "svcacct", "disable", "mycluster1", created["accessKey"])
    assert_error("InvalidAccessKeyId", service_account.get_object, Bucket=bucket, Key="k")
    mc("admin", "accesskey", "enable", "mycluster1", created["accessKey"])
    assert_equal(
        created["accessKey"] in mc("admin", "user", "svcacct", "ls", "mycluster1", "nobodys-secret"),
        True,
        "svcacct ls shows the service account",
    )
    mc.assert_fails(
        "the secret key is missing",
        "admin",
        "accesskey",
        "edit",
        "mycluster1",
        created["accessKey"],
        "--secret-key",
        "--insecure",
    )
    mc("admin", "accesskey", "edit", "mycluster1", created["accessKey"], "--secret-key", "-another-secret")
    assert_error("SignatureDoesNotMatch", service_account.get_object, Bucket=bucket, Key="k")
    url = f"http://127.0.0.1:{server.port}"
    result = mc.records("alias", "set", "program", url, created["accessKey"], "-another-secret", "--path", "on")[0]
    assert_equal(
        (result["secretKey"], result["path"], mc("cat", f"program/{bucket}/k")),
        ("-another-secret", "on", "y"),
        "alias with a secret key that starts with a hyphen",
    )
    mc("alias", "set", "typed", url, created["accessKey"], "--path", "on", stdin=b"-another-secret\n")
    mc("admin", "accesskey", "rm", "mycluster1", created["accessKey"])
    assert_equal(
        mc("admin", "accesskey", "ls", "mycluster1", "nobodys-secret"),
        "User: nobodys-secret",
        "output of accesskey ls after the key was removed",
    )


def cli_manages_buckets_and_objects(server):
    mc, s3 = client(server, "sarsen"), server.client()
    mc.assert_fails("unknown alias", "mb", "mycluster2/b")
    assert_equal(
        mc("mb", "mycluster1/made-by-mc"), "Bucket created successfully `mycluster1/made-by-mc`.", "output of mb"
    )
    mc.assert_fails("BucketAlreadyOwnedByYou", "mb", "mycluster1/made-by-mc")
    mc("mb", "--ignore-existing", "--with-versioning", "mycluster1/made-by-mc")
    assert_equal(
        mc("version", "info", "mycluster1/made-by-mc"),
        "mycluster1/made-by-mc versioning is enabled",
        "output of version info",
    )
    (mc.home / "a b+ü.txt").write_bytes(b"one\ntwo\nthree\n")
    mc("cp", "a b+ü.txt", "mycluster1/made-by-mc", "--attr", "Cache-Control=no-cache;owner=ann", "--tags", "x=1&y=a b")
    result = s3.head_object(Bucket="made-by-mc", Key="a b+ü.txt")
    assert_equal(
        [result[key] for key in ("ContentType", "CacheControl", "Metadata")],
        ["text/plain", "no-cache", {"owner": "ann"}],
        "content type, cache control and metadata of the uploaded object",
    )
    assert_equal(mc("tag", "list", "mycluster1/made-by-mc/a b+ü.txt").splitlines()[1:], ["x : 1", "y : a b"], "tags")
    assert_equal(mc.raw("cat", "mycluster1/made-by-mc/a b+ü.txt"), b"one\ntwo\nthree\n", "output of cat")
    assert_equal(mc.raw("head", "-n", "2", "mycluster1/made-by-mc/a b+ü.txt"), b"one\ntwo\n", "output of head")
    listed = mc.records("ls", "mycluster1/made-by-mc/")[0]
    assert_equal(
        [listed[key] for key in ("status", "type", "size", "key", "versionOrdinal")],
        ["success", "file", 14, "a b+ü.txt", 1],
        "fields of the ls record",
    )
    assert_equal(
        mc.records("stat", "mycluster1/made-by-mc/a b+ü.txt")[0]["metadata"]["X-Amz-Meta-Owner"],
        "ann",
        "user metadata in the stat record",
    )
    mc("cp", "mycluster1/made-by-mc/a b+ü.txt", "mycluster1/made-by-mc/folder/")
    assert_equal(
        s3.head_object(Bucket="made-by-mc", Key="folder/a b+ü.txt")["Metadata"],
        {"owner": "ann"},
        "user metadata of the copy",
    )
    mc("mv", "mycluster1/made-by-mc/folder/a b+ü.txt", "back")
    assert_equal((mc.home / "back").read_bytes(), b"one\ntwo\nthree\n", "downloaded content")
    assert_error("404", s3.head_object, Bucket="made-by-mc", Key="folder/a b+ü.txt")
    mc.assert_fails("does not exist", "cat", "mycluster1/made-by-mc/none")
    mc.assert_fails("no-such-bucket", "ls", "mycluster1/no-such-bucket")
    mc("rm", "mycluster1/made-by-mc/a b+ü.txt")
    mc.assert_fails("does not exist", "rm", "mycluster1/made-by-mc/a b+ü.txt")
    assert_equal(len(mc.records("ls", "--versions", "mycluster1/made-by-mc/a b+ü.txt")), 2, "versions")
    mc.assert_fails("`rb --force`", "rb", "mycluster1/made-by-mc")
    mc("rb", "--force", "mycluster1/made-by-mc")
    assert_error("404", s3.head_bucket, Bucket="made-by-mc")


def folders_are_copied_and_mirrored(server):
    mc, bucket = client(server), server.bucket()
    want = write_tree(mc.home / "up", 300, "client")
    mc("cp", "--recursive", "up/", f"mycluster1/{bucket}/plain")
    mc("cp", "--recursive", "up", f"mycluster1/{bucket}/named/")
    mc("cp", "-r", f"mycluster1/{bucket}/plain/", "down")
    assert_same_tree(read_tree(mc.home / "down"), want, "cp --recursive")
    mc("cp", "-r", f"mycluster1/{bucket}/named/", "down-named")
    assert_same_tree(
        read_tree(mc.home / "down-named" / "up"), want, "cp --recursive of a folder without a trailing slash"
    )
    assert_equal(mc("diff", "up", f"mycluster1/{bucket}/plain"), "", "output of diff for identical trees")
    mc("mirror", "up", "mycluster1/a-new-bucket")
    assert_equal(mc("mirror", "up", "mycluster1/a-new-bucket"), "", "output of a second mirror run")
    gone, changed = sorted(want)[0], sorted(want)[1]
    (mc.home / "up" / gone).unlink()
    (mc.home / "up" / changed).write_bytes(b"changed")
    mc.assert_fails("--overwrite", "mirror", "up", "mycluster1/a-new-bucket")
    mc("mirror", "--overwrite", "--remove", "up", "mycluster1/a-new-bucket")
    mc("mirror", "mycluster1/a-new-bucket", "mirrored")
    assert_same_tree(read_tree(mc.home / "mirrored"), read_tree(mc.home / "up"), "mirror --overwrite --remove")
    assert_equal(
        len(mc("find", "mycluster1/a-new-bucket", "--name", "*.bin", "--larger", "100KiB").splitlines()),
        sum(len(data) > 100 * KIB and name.endswith(".bin") for name, data in read_tree(mc.home / "up").items()),
        "number of objects that find matches",
    )
    result = mc.records("du", "mycluster1/a-new-bucket")[0]
    assert_equal(
        (result["objects"], result["size"]),
        (299, sum(map(len, read_tree(mc.home / "up").values()))),
        "object count and size reported by du",
    )
    mc("rm", "--recursive", "--force", "mycluster1/a-new-bucket")
    assert_equal(mc("ls", "-r", "mycluster1/a-new-bucket"), "", "remaining objects")
    mc("rb", "mycluster1/a-new-bucket")


def cli_sets_anonymous_access_and_presigns_urls(server):
    mc, bucket, s3 = client(server), server.bucket(), server.client()
    s3.put_object(Bucket=bucket, Key="k", Body=b"x")
    assert_equal(server.raw_request("GET", f"/{bucket}/k")[0], 403, "status of anonymous GET on a private bucket")
    assert_equal(
        mc("anonymous", "set", "download", f"mycluster1/{bucket}"),
        f"Access permission for `mycluster1/{bucket}` is set to `download`",
        "output of anonymous set",
    )
    assert_equal(
        (server.raw_request("GET", f"/{bucket}/k")[2], server.raw_request("PUT", f"/{bucket}/k", b"y")[0]),
        (b"x", 403),
        "anonymous GET body and PUT status with download access",
    )
    mc("policy", "set", "public", f"mycluster1/{bucket}")
    assert_equal(server.raw_request("PUT", f"/{bucket}/k", b"y")[0], 200, "status of anonymous PUT with public access")
    assert_equal(
        mc("anonymous", "get", f"mycluster1/{bucket}"),
        f"Access permission for `mycluster1/{bucket}` is `public`",
        "output of anonymous get",
    )
    mc("anonymous", "set", "none", f"mycluster1/{bucket}")
    assert_equal(server.raw_request("GET", f"/{bucket}/k")[0], 403, "status of anonymous GET after access was removed")
    link = mc.records("share", "download", "--expire", "1h", f"mycluster1/{bucket}/k")[0]["share"]
    assert_equal(server.raw_request("GET", target(link), headers=host(link))[2], b"y", "presigned GET")
    form = (
        mc.records("share", "upload", "--recursive", "-T", "text/plain", f"mycluster1/{bucket}/@it's ")[0]["share"]
        .replace("<NAME>", "new")
        .replace("<FILE>", "-")
    )
    sent = [
        subprocess.run(command, shell=True, input=b"z", capture_output=True).returncode
        for command in (form.replace("/plain", "/html"), form.replace("@it", "@other"), form)
    ]
    assert_equal(sent, [22, 22, 0], "exit codes of curl for a wrong content type, a wrong key and the unmodified form")
    assert_equal(s3.get_object(Bucket=bucket, Key="@it's new")["Body"].read(), b"z", "content uploaded by POST")


def ready_and_ping_report_server_state(server):
    mc = client(server)
    assert_equal(mc("ready", "mycluster1"), "The cluster 'mycluster1' is ready", "output of ready")
    assert_equal(
        len(mc("ping", "mycluster1", "--count", "2", "--interval", "0").splitlines()), 2, "number of ping output lines"
    )
    mc.variables["MC_HOST_nobody"] = f"http://127.0.0.1:{free_port()}"
    process = mc.spawn("ready", "nobody")
    time.sleep(0.5)
    assert_equal(process.poll(), None, "exit code of ready while the server is unreachable")
    process.kill()
    assert_equal("The cluster is unreachable" in process.communicate()[0].decode(), True, "output while waiting")
    typed = f"PATH={mc.home} COMP_LINE='mc admin user dis' COMP_POINT=17 _mc mc dis; echo ${{COMPREPLY[@]}}"
    completed = subprocess.run(["bash"], input=f"{mc('completion', 'bash')}\n{typed}", capture_output=True, text=True)
    assert_equal(completed.stdout, "disable\n", "bash completion")


def run_maintenance_commands(server):
    mc, bucket, s3 = client(server), server.bucket(), server.client()
    s3.put_object(Bucket=bucket, Key="a/b", Body=body("operate", 300 * KIB))
    mc("tag", "set", f"mycluster1/{bucket}", "a=b")
    mc("admin", "user", "add", "mycluster1", "ann-of-before", "a-long-secret")
    files = {"iam": "mycluster1-iam-info.zip", "bucket": "mycluster1-bucket-metadata.zip"}
    for label, file in files.items():
        mc("admin", "cluster", label, "export", "mycluster1")
        assert_equal((mc.home / file).stat().st_mode & 0o777, 0o600, "file mode")
    mc("admin", "user", "remove", "mycluster1", "ann-of-before")
    mc("tag", "remove", f"mycluster1/{bucket}")
    for label, file in files.items():
        mc("admin", "cluster", label, "import", "mycluster1", file)
    assert_equal("ann-of-before" in mc("admin", "user", "list", "mycluster1"), True, "the user exists after the import")
    assert_equal("a : b" in mc("tag", "list", f"mycluster1/{bucket}"), True, "the bucket tags exist after the import")
    assert_equal(
        mc("admin", "heal", f"mycluster1/{bucket}").splitlines()[-1], "1 object is healthy.", "summary of admin heal"
    )
    assert_equal(
        f"{len(server.drives)} drives online" in mc("admin", "info", "mycluster1"),
        True,
        "admin info reports all drives online",
    )
    assert_equal(
        "in use" in mc("admin", "decommission", "status", "mycluster1"),
        True,
        "decommission status reports the pool as in use",
    )
    assert_equal(
        "Completed" in mc("admin", "rebalance", "status", "mycluster1"), True, "rebalance status reports completion"
    )
    assert_equal(
        "in use" in mc("admin", "decommission", "status", "mycluster1", "0"),
        True,
        "the status of pool 0 reports it as in use",
    )
    mc.assert_fails("no other pool", "admin", "decommission", "start", "mycluster1", "0")
    return mc, bucket, s3


def nodes(server):
    return getattr(server, "nodes", [server])


def assert_status_on_all_nodes(server, status, label, *request, **kwargs):
    assert_equal({node.signed_request(*request, **kwargs)[0] for node in nodes(server)}, {status}, label)


def toggle_group(server):
    mc, bucket, _ = client_and_bucket(server)
    (name, _), writes = new_user(server), new_policy(server, statement("Allow", ["s3:PutObject"], f"{bucket}/*"))
    for args, status in [
        (("group", "add", ALIAS, "shift", name), 403),
        (("policy", "set", ALIAS, writes, "group=shift"), 200),
        (("group", "disable", ALIAS, "shift"), 403),
        (("group", "enable", ALIAS, "shift"), 200),
        (("policy", "detach", ALIAS, writes, "--group", "shift"), 403),
    ]:
        mc("admin", *args)
        assert_status_on_all_nodes(server, status, args, "PUT", f"/{bucket}/k", user=name, secret=SECRET)
    assert_equal(mc.records("admin", "group", "info", ALIAS, "shift")[0]["members"], [name], "group members")
    assert_equal("shift" in mc("admin", "group", "list", ALIAS).split(), True, "admin group list shows the group")
    mc("admin", "policy", "remove", ALIAS, writes)
    assert_equal(
        writes in mc("admin", "policy", "list", ALIAS).split(), False, "admin policy list shows the removed policy"
    )


def revoke_sessions(server):
    name, _ = new_user(server, "readwrite")
    session = assume(server, name, SECRET)
    clients = [node.client(**session) for node in nodes(server)]
    for s3 in clients:
        s3.list_buckets()
    client(server)("admin", "accesskey", "sts-revoke", ALIAS, name, "--all")
    for s3 in clients:
        assert_error("InvalidTokenId", s3.list_buckets)


def set_versioning_and_anonymous_access(server):
    mc, bucket, remote = client_and_bucket(server)
    for verb, versions in (("enable", 2), ("suspend", 3)):
        mc("version", verb, remote)
        for _ in range(2):
            mc("pipe", f"{remote}/k", stdin=b"x")
        assert_equal(len(mc.records("ls", "--versions", remote)), versions, f"versions after {verb}")
    (mc.home / "p.json").write_text(
        json.dumps(policy(statement("Allow", ["s3:GetObject"], f"{bucket}/*", Principal="*")))
    )
    for args, want in ((("set", "upload"), (403, 200)), (("set-json", "p.json"), (200, 403))):
        mc("anonymous", *args, remote)
        assert_equal(
            {
                (node.raw_request("GET", f"/{bucket}/k")[0], node.raw_request("PUT", f"/{bucket}/k", b"")[0])
                for node in nodes(server)
            },
            {want},
            args,
        )


def alias_each_node(server):
    mc, bucket = Client(server), server.bucket()
    for node in nodes(server):
        mc("alias", "set", "one", node.endpoint, USER, PASSWORD)
        assert_equal(f"{bucket}/" in mc("ls", "one"), True, f"ls through {node} shows the bucket")
        mc("alias", "remove", "one")


def restore_config(server):
    mc, path = client(server), f"/{server.bucket()}"

    def change(status, verb, *args, **kwargs):
        mc("admin", "config", verb, ALIAS, *args, **kwargs)
        assert_status_on_all_nodes(
            server, status, f"status of a request signed for the default region after config {verb}", "GET", path
        )

    exported = mc.raw("admin", "config", "export", ALIAS)
    change(400, "set", "site", "region=eu-west-1")
    revision = mc.records("admin", "config", "history", ALIAS)[0]["entries"][-1]["restoreId"]
    change(200, "reset", "site")
    change(400, "restore", revision)
    change(200, "import", stdin=exported)


def freeze_and_stop(server):
    mc = client(server)
    mc("admin", "service", "freeze", ALIAS)
    with ThreadPoolExecutor(len(nodes(server))) as pool:
        futures = [pool.submit(node.signed_request, "GET", "/") for node in nodes(server)]
        assert_equal(wait(futures, 1).done, set(), "responses while frozen")
        mc("admin", "service", "unfreeze", ALIAS)
        assert_equal({response.result()[0] for response in futures}, {200}, "responses after unfreezing")
    mc("admin", "service", "stop", ALIAS)
    assert_equal({node.process.wait(60) for node in nodes(server)}, {0}, "exit codes")


def check_command_effects(server):
    for function in (
        toggle_group,
        revoke_sessions,
        set_versioning_and_anonymous_access,
        alias_each_node,
        restore_config,
        freeze_and_stop,
    ):
        function(server)


def decommission_and_refill_group(server):
    mc, first = client(server), nodes(server)[0]
    bucket = first.bucket()
    stored = fill(first.client(), bucket, 12)
    mc("admin", "decommission", "start", ALIAS, 1)
    wait_until("the pool is empty", lambda: "safe to unplug" in mc("admin", "decommission", "status", ALIAS, 1), 180)
    mc("admin", "decommission", "cancel", ALIAS, 1)
    mc("admin", "rebalance", "start", ALIAS)
    wait_until(
        "the rebalance completes",
        lambda: (
            {pool["status"] for pool in mc.records("admin", "rebalance", "status", ALIAS)[0]["pools"]} == {"Completed"}
        ),
        180,
    )
    assert_equal(mc("admin", "decommission", "status", ALIAS).count("in use"), 2, "pools in use")
    for node in nodes(server):
        assert_bucket_contents(node.client(), bucket, stored, f"through {node}")


def ping_each_node(front):
    """Leaves the last node stopped."""
    mc, (first, *_, last) = Client(front), front.nodes
    mc.variables["MC_HOST_first"] = f"http://{USER}:{PASSWORD}@{first.address}"

    def failures():
        code, output, _ = mc.run("ping", "--distributed", "-c", 1, "--json", "first")
        return code, {
            host: node["errorCount"] for host, node in json.loads(output.splitlines()[-1])["serverMap"].items()
        }

    assert_equal(
        failures(),
        (0, {node.address: 0 for node in front.nodes}),
        "ping exit code and error counts with all nodes online",
    )
    last.kill()
    assert_equal(
        failures(),
        (1, {node.address: int(node is last) for node in front.nodes}),
        "ping exit code and error counts with one node offline",
    )
    assert_equal(
        [mc.run("ping", "--node", node.address, "-c", 1, "first")[0] for node in front.nodes[-2:]],
        [0, 1],
        "exit codes for an online and an offline node",
    )


def user_commands_read_stdin_and_are_idempotent(server):
    mc = client(server)
    with mc.spawn("admin", "user", "add", ALIAS, "piped-nothing") as silent:
        mc("admin", "user", "add", ALIAS, "piped-secret", stdin=f"{USER_SECRET}\n".encode())
        mc("admin", "user", "add", ALIAS, stdin=f"piped-both\n{USER_SECRET}\n".encode())
        for name in ("piped-secret", "piped-both", "piped-both"):
            mc("admin", "policy", "attach", ALIAS, "readwrite", "--user", name)
            server.client(user=name, secret=USER_SECRET).list_buckets()
        assert_equal(
            mc.records("admin", "user", "policy", ALIAS, name)[0]["Statement"][0]["Action"],
            ["s3:*"],
            "user policy",
        )
        for _ in range(2):
            mc("admin", "policy", "detach", ALIAS, "readwrite", "--user", name)
        assert_error("AccessDenied", server.client(user=name, secret=USER_SECRET).create_bucket, Bucket="not-allowed")
        assert_equal(
            (silent.wait(60), b"Secret Key: " in silent.stdout.read()),
            (0, True),
            "user add generates a secret key when stdin is an idle pipe",
        )


def accesskey_list_shows_permitted_keys(server):
    mc = client(server)
    policy = {
        "Version": "2012-10-17",
        "Statement": [{"Effect": "Allow", "Action": ["s3:GetObject"], "Resource": ["arn:aws:s3:::b/*"]}],
    }
    (mc.home / "p.json").write_text(json.dumps(policy))
    mc("admin", "user", "add", ALIAS, "keeper", USER_SECRET)
    key = mc.records("admin", "accesskey", "create", ALIAS, "keeper", "--policy", "p.json")[0]["accessKey"]
    mc.variables["MC_HOST_own"] = f"http://keeper:{USER_SECRET}@{getattr(server, 'nodes', [server])[-1].address}"

    def keys(*args):
        return {
            entry["user"]: [key["accessKey"] for key in entry["svcaccs"]]
            for entry in mc.records("admin", "accesskey", "ls", *args)
        }

    assert_equal((keys(ALIAS)["keeper"], keys("own")), ([key], {"keeper": [key]}), "all keys and own keys")
    assert_equal(mc.records("admin", "accesskey", "info", ALIAS, key)[0]["policy"], policy, "policy in accesskey info")
    assert_equal(
        json.loads(mc("admin", "user", "svcacct", "info", ALIAS, key, "--policy")),
        policy,
        "output of svcacct info --policy",
    )


def accesskey_list_shows_sts_sessions(server):
    mc = client(server)
    mc("admin", "user", "add", ALIAS, "sitter", USER_SECRET)
    mc("admin", "policy", "attach", ALIAS, "readwrite", "--user", "sitter")
    key = (
        AssumeRoleProvider(
            sts_endpoint=server.endpoint, access_key="sitter", secret_key=USER_SECRET, region="us-east-1"
        )
        .retrieve()
        .access_key
    )
    for flag, want in (("--svcacc-only", []), ("--users-only", []), ("--temp-only", [key])):
        (result,) = mc.records("admin", "accesskey", "ls", ALIAS, "sitter", flag)
        assert_equal([key["accessKey"] for key in result["stsKeys"] or []], want, flag)
    for args in (("accesskey",), ("user", "sts")):
        assert_equal(mc.records("admin", *args, "info", ALIAS, key)[0]["parentUser"], "sitter", "parent user")
    assert_equal(mc.records("idp", "openid", "accesskey", "ls", ALIAS), [], "federated users")


def bucket_commands_print_mc_json_fields(server):
    mc, bucket, remote = client_and_bucket(server)
    mc("version", "enable", remote)
    mc("pipe", f"{remote}/dir/sub/a.txt", "--tags", "year=2026", stdin=b"0123456789")
    for owner in ("ann", "bob"):
        mc("pipe", f"{remote}/b", "--attr", f"owner={owner}", stdin=b"x")
    mc("anonymous", "set", "download", f"{remote}/dir")
    for args, field, want in [
        (("du", "-d", 2, remote), "prefix", [f"{bucket}/dir", bucket]),
        (("stat", f"{remote}/dir", f"{remote}/dir/"), "name", ["dir/", "sub/"]),
        (("stat", remote), "Versioning", [{"status": "Enabled", "MFADelete": ""}]),
        (("tree", remote), "key", ["b", "dir/sub/a.txt"]),
        (("anonymous", "list", remote), "allow", ["readonly"]),
        (("anonymous", "get-json", remote), "permission", ["custom"]),
        (("find", remote, "--regex", r"^dir/\w+/[a-c]\.txt$|^c"), "size", [10]),
        (("find", remote, "--tags", "year=^20.."), "size", [10]),
        (("find", remote, "--metadata", "Owner=ann"), "size", []),
        (("find", remote, "--metadata", "Owner=ann", "--versions"), "size", [1]),
        (("admin", "heal", "-r", "--force", remote), "type", ["object", "object", "summary"]),
    ]:
        assert_equal([record[field] for record in mc.records(*args)], want, args)
    mc.assert_fails("invalid value", "find", remote, "--regex", "[a-z")
    assert_equal(
        mc("anonymous", "links", "-r", remote).partition(bucket)[2], "/dir/sub/a.txt", "output of anonymous links"
    )
    parts = [
        mc("cat", f"{remote}/dir/sub/a.txt", flag) for flag in ("--offset=7", "--offset=10", "--tail=2", "--tail=99")
    ]
    assert_equal(parts, ["789", "", "89", "0123456789"], "output of cat with --offset and --tail")
    link = mc.records("share", "download", f"{remote}/b")[0]["share"]
    assert_equal([record["share"] for record in mc.records("share", "list", "download")], [link], "URLs in share list")


def admin_commands_print_mc_json_fields(server):
    mc = client(server)

    def admin_json(*args):
        return mc.records("admin", *args)[0]

    mc("admin", "config", "set", ALIAS, "scanner", "speed=slow")
    assert_equal(
        admin_json("config", "get", ALIAS, "scanner")["config"],
        [{"subSystem": "scanner", "kv": [{"key": "speed", "value": "slow"}]}],
        "JSON of config get",
    )
    assert_equal(
        b"speed=slow" in base64.b64decode(admin_json("config", "export", ALIAS)["value"]),
        True,
        "config export contains the setting",
    )
    assert_equal(
        "speed=slow" in admin_json("config", "history", ALIAS)["entries"][-1]["targets"],
        True,
        "config history contains the setting",
    )
    mc("admin", "config", "reset", ALIAS, "scanner")
    assert_equal(
        mc("admin", "heal", "-v", "-a", ALIAS).count(": "), len(server.drives), "number of drives in admin heal output"
    )
    assert_equal(admin_json("info", "--offline", ALIAS)["info"]["servers"], [], "offline servers")
    assert_equal(len(admin_json("rebalance", "status", ALIAS)["pools"]), 1, "number of pools in rebalance status")
    assert_equal(
        "bearerToken" in admin_json("prometheus", "generate", ALIAS, "--public"),
        False,
        "prometheus generate --public includes a bearer token",
    )
    metrics = {family["name"]: family["metrics"] for family in admin_json("prometheus", "metrics", ALIAS)}
    assert_equal(metrics["minio_cluster_health_status"][0]["value"], "1", "minio_cluster_health_status metric")
    assert_equal(
        mc.records("ready", ALIAS)[0]["writeQuorum"], len(server.drives) // 2 + 1, "write quorum reported by ready"
    )
    assert_equal(
        [node["counter"] for node in mc.records("ping", "-c", 1, ALIAS)[-1]["serverMap"].values()],
        [1],
        "ping count per node",
    )
    mc("admin", "cluster", "iam", "export", ALIAS, "--output", "out")
    mc("support", "diag", ALIAS, "--airgap")
    assert_equal(
        [(mc.home / name).exists() for name in ("out", f"{ALIAS}-health.json")],
        [True, True],
        "the IAM export and diagnostics files exist",
    )


def copy_commands_apply_mc_flags(server):
    mc, bucket, remote = client_and_bucket(server)
    file, data = mc.home / "f", body("manner", 16 * MIB + 1)
    file.write_bytes(data)
    file.chmod(0o4751)
    os.utime(file, ns=(1, 1_000_000_000_123_456_789))
    for flags, field, in_parts in (
        (("--checksum", "SHA256"), "ChecksumSHA256", True),
        (("--disable-multipart", "-a"), "ChecksumCRC32C", False),
    ):
        mc("put", *flags, "f", remote)
        head = server.client().head_object(Bucket=bucket, Key="f", ChecksumMode="ENABLED")
        assert_equal((field in head, "-" in head["ETag"]), (True, in_parts), flags)
    for want in (len(data), 0):
        assert_equal(
            [
                result["transferred"]
                for result in mc.records("mirror", "-a", "--retry", "--skip-errors", "--summary", remote, "back")
            ],
            [want],
            "bytes transferred by mirror",
        )
    back = (mc.home / "back/f").stat()
    assert_equal(
        (back.st_mode & 0o7777, back.st_mtime_ns),
        (0o751, file.stat().st_mtime_ns),
        "mode and modification time of the downloaded file",
    )
    assert_equal(read_tree(mc.home / "back"), {"f": data}, "downloaded content")
    assert_equal(mc("mirror", "--exclude-bucket", "*", ALIAS, "./none"), "", "excluded buckets")


def restart(server):
    client(server)("admin", "service", "restart", "--wait", ALIAS)
    for node in getattr(server, "nodes", [server]):
        assert_equal(node.log.read_text().count("\nRoot user "), 2, f"number of startup banners in the log of {node}")
