"""Measures what a notification rule with a webhook costs small PUTs, in its bucket and in others.

The receiver is nginx, which must be installed. It runs on the same machine.
"""

import statistics
import time

from bench.deployment import Deployment, alternate, settle
from bench.report import number, paired_ratios, progress, spread
from harness import KIB, free_port
from harness.nginx import run_nginx

# The share of their rate that PUTs keep with a webhook, and in a bucket without rules.
WEBHOOK_TARGET, NO_RULES_TARGET = 0.75, 0.95
DRAIN_SECONDS = 300
RULE = (
    "<QueueConfiguration><Event>s3:ObjectCreated:*</Event>"
    "<Queue>arn:minio:sqs::bench:webhook</Queue></QueueConfiguration>"
)
# For each case: whether the bucket `events` has a rule, and the bucket that receives the PUTs.
CASES = {"none": (False, "bench"), "webhook": (True, "events"), "beside": (True, "bench")}


def add_arguments(parser):
    parser.add_argument("--size", type=int, default=4 * KIB, help="bytes per object")
    parser.add_argument("--nodes", type=int, default=1, help="nodes, with four drives each")
    parser.add_argument("--clients", type=int, default=32, help="concurrent requests")
    parser.add_argument("--rounds", type=int, default=9, help="samples of each rate")
    parser.add_argument("--seconds", type=float, default=3, help="of one sample")


def sample(options, deployment, case, round_number):
    """Returns the result of one run of PUTs, with the time until the last event was delivered."""
    has_rule, bucket = CASES[case]
    document = f"<NotificationConfiguration>{RULE if has_rule else ''}</NotificationConfiguration>"
    deployment.request("PUT", "/events", "notification=", document.encode())
    settle([deployment], 3)
    flags = {"size": options.size, "clients": options.clients, "seconds": options.seconds}
    result = deployment.run("put", bucket=bucket, prefix=f"{case}-{round_number}/", **flags)
    ended = time.monotonic()
    deployment.wait_until(
        lambda: deployment.metric("minio_notify_target_queue_length", "node") == 0, "deliver", DRAIN_SECONDS, 0.02
    )
    return result | {"drain_seconds": time.monotonic() - ended}


def measure(options, report, deployment):
    deployment.request("PUT", "/events")
    samples = report.raw["puts"] = {case: [] for case in CASES}
    for round_number in range(options.rounds):
        progress(f"round {round_number + 1} of {options.rounds}")
        for case in alternate(list(CASES), round_number):
            samples[case].append(sample(options, deployment, case, round_number))
    report.add("PUTs per second without rules", spread([result["ops_per_s"] for result in samples["none"]]))
    for case, label, target in [
        ("webhook", "Rate with a webhook, relative to no rules", WEBHOOK_TARGET),
        ("beside", "Rate in a bucket without rules beside one with a rule, relative to no rules", NO_RULES_TARGET),
    ]:
        ratios = paired_ratios(samples[case], samples["none"])
        report.add(label, spread(ratios), f"≥ {target}", statistics.median(ratios) >= target)
    drain = max(result["drain_seconds"] for result in samples["webhook"])
    report.add("Longest time from the last PUT to an empty backlog, in seconds", number(drain))
    puts = sum(result["ops"] for result in samples["webhook"])
    sent = int(deployment.metric("minio_notify_events_sent_total", "node"))
    report.add("Events delivered", f"{sent:,}", f"≥ {puts:,}", sent >= puts)


def run(options, report):
    report.describe(
        f"{options.clients} clients write objects of {options.size:,} bytes to {options.nodes} × 4 drives."
        " The webhook runs on the same cores."
    )
    port = free_port()
    directives = f"server {{ listen 127.0.0.1:{port}; access_log off; keepalive_requests 1000000; return 200; }}"
    variables = {"SARSEN_NOTIFY_WEBHOOK_ENDPOINT_bench": f"http://127.0.0.1:{port}/"}
    with run_nginx(options.dir, directives):
        with Deployment(options, "Sarsen", options.nodes, variables=variables) as deployment:
            measure(options, report, deployment)
