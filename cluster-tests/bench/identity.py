"""Measures the cost of many users and policies: reads and memory on one node, cluster state changes on four."""

import http.server
import io
import json
import os
import statistics
import subprocess
import threading
import time
import zipfile
from concurrent.futures import ThreadPoolExecutor

from bench.deployment import Client, Deployment
from harness import BINARY, KIB, PASSWORD, USER

ADMINISTRATORS, READERS, OBJECTS, STATEMENTS = 16, 64, 1000, 100
# Reads get more rounds, because a shared machine's speed drifts within seconds.
READ_ROUNDS = 5
# Encryption would add the same cost to both sides of a ratio.
UNENCRYPTED = {"SARSEN_KMS_AUTO_ENCRYPTION": "off"}


def policy(number):
    """Returns a policy with many per-folder statements. The last one allows the benchmark's reads."""
    actions = ["s3:GetObject", "s3:PutObject", "s3:*"]
    folders = [f"team-{number}/project-{index}/" for index in range(STATEMENTS - 1)] + ["k"]
    statements = [
        {
            "Effect": "Deny" if index % 10 == 5 else "Allow",
            "Action": [actions[index % 3]],
            "Resource": [f"arn:aws:s3:::bench/{folder}*"],
        }
        for index, folder in enumerate(folders)
    ]
    return json.dumps({"Version": "2012-10-17", "Statement": statements}).encode()


def admin_request_rate(deployment, requests, status=200):
    """Sends admin requests (path, query, body) through all nodes. Returns requests per second."""

    def send(number):
        client = Client(deployment, deployment.ports[number % len(deployment.ports)])
        for path, query, body in requests[number::ADMINISTRATORS]:
            client.send(f"/minio/admin/v3/{path}", query, body, status)

    started = time.monotonic()
    with ThreadPoolExecutor(ADMINISTRATORS) as pool:
        list(pool.map(send, range(ADMINISTRATORS)))
    return len(requests) / (time.monotonic() - started)


def add_policies(options, deployment):
    admin_request_rate(
        deployment,
        [("add-canned-policy", f"name=policy{number}", policy(number)) for number in range(options.policies)],
    )


def add_users(options, deployment):
    """Imports users in batches of twenty, which avoids key derivation."""

    def archive(numbers):
        file = io.BytesIO()
        with zipfile.ZipFile(file, "w") as packed:
            packed.writestr(
                "iam-assets/users.json",
                json.dumps({f"user{index}": {"secretKey": PASSWORD, "status": "enabled"} for index in numbers}),
            )
            packed.writestr(
                "iam-assets/user_mappings.json",
                json.dumps({f"user{index}": {"policy": f"policy{index % options.policies}"} for index in numbers}),
            )
        return file.getvalue()

    users = range(options.users)
    admin_request_rate(deployment, [("import-iam", "", archive(users[first : first + 20])) for first in users[::20]])


def encrypted_user_body(options):
    """Captures the client's encrypted add-user body, which does not contain the user name."""

    class Catcher(http.server.BaseHTTPRequestHandler):
        def do_PUT(self):
            self.server.body = self.rfile.read(int(self.headers["content-length"]))
            self.send_response_only(200)
            self.end_headers()

    with http.server.HTTPServer(("127.0.0.1", 0), Catcher) as catcher:
        threading.Thread(target=catcher.handle_request, daemon=True).start()
        variables = {
            "HOME": str(options.dir),
            "MC_HOST_catcher": f"http://{USER}:{PASSWORD}@127.0.0.1:{catcher.server_port}",
        }
        subprocess.run(
            [BINARY, "admin", "user", "add", "catcher", "anybody", PASSWORD],
            env=variables,
            check=True,
            stdout=subprocess.DEVNULL,
        )
        return catcher.body


def idle_memory(deployment):
    """Returns the resident KiB after a restart, which excludes the import's temporary memory."""
    deployment.restart(deployment.ports[0])
    # The allocator returns memory to the kernel after it has been free for ten seconds.
    time.sleep(15)
    return deployment.memory_mib() * KIB


def ratio_row(label, rounds):
    """Returns a table row for paired rates. Comparing adjacent rounds cancels drift."""
    baseline, part = map(statistics.median, zip(*rounds))
    low, ratio, high = statistics.quantiles([second / first for first, second in rounds], method="inclusive")
    return (
        label,
        f"{part:,.1f} / {baseline:,.1f} per s; {ratio:.0%}, quartiles {low:.0%} to {high:.0%}",
        "≥ 90%",
        ratio >= 0.9,
    )


def reads(options):
    """Compares a root-only server with one where each request is from a different user."""

    def rate(deployment, access_key):
        # The load generator shares the cores, so it uses the same number of signers in both cases.
        flags = {"users": options.users, "clients": READERS, "keys": OBJECTS, "seconds": options.seconds}
        return deployment.run("get", access=access_key, **flags)["ops_per_s"]

    with (
        Deployment(options, "Root", variables=UNENCRYPTED) as root_only,
        Deployment(options, "Users", variables=UNENCRYPTED) as many_users,
    ):
        add_policies(options, many_users)
        before = idle_memory(many_users)
        add_users(options, many_users)
        memory = (idle_memory(many_users) - before) / options.users
        for deployment in (root_only, many_users):
            deployment.fill(OBJECTS, 4 * KIB)
        os.sync()
        # In the first round policies are compiled.
        rounds = [(rate(root_only, USER), rate(many_users, "user#")) for _ in range(READ_ROUNDS * options.rounds + 1)][
            1:
        ]
    return [
        ratio_row("GET 4 KiB, users / root alone", rounds),
        ("Memory per user", f"{memory:.2f} KiB", "≤ 2 KiB", memory <= 2),
    ]


def changes(options):
    with Deployment(options, "Cluster", nodes=4) as deployment:
        add_policies(options, deployment)
        add_users(options, deployment)
        change_rate = admin_request_rate(
            deployment,
            [
                ("set-user-or-group-policy", f"policyName=readonly&userOrGroup=user{index}", b"")
                for index in range(min(options.users, 2000))
            ],
        )
        encrypted, names = (
            encrypted_user_body(options),
            [f"accessKey=new{index}" for index in range(4 * ADMINISTRATORS)],
        )
        # A truncated body costs a key derivation but changes nothing.
        rounds = [
            [
                admin_request_rate(deployment, [("add-user", f"{name}-{turn}", body) for name in names], status)
                for body, status in [(encrypted[:-1], 400), (encrypted, 200)]
            ]
            for turn in range(options.rounds)
        ]
    return [
        ("Cluster state changes, 4 nodes", f"{change_rate:,.0f} per s", "≥ 200", change_rate >= 200),
        ratio_row("Users added / keys derived, 4 nodes", rounds),
    ]


def add_arguments(parser):
    parser.add_argument("--users", type=int, default=10_000, help=f"at least {READERS}")
    parser.add_argument("--policies", type=int, default=1000, help=f"of {STATEMENTS} statements each")
    parser.add_argument("--rounds", type=int, default=21, help="at least 2")
    parser.add_argument("--seconds", type=float, default=0.75, help="of each measurement of reads")
    parser.add_argument("--only", choices=["reads", "changes"], help="the part to run")


def run(options, report):
    report.describe(f"{options.users:,} users and {options.policies:,} policies of {STATEMENTS} statements.")
    for part in (reads, changes):
        if options.only in (None, part.__name__):
            for row in part(options):
                report.add(*row)
