"""Measures GETs while a lifecycle rule expires many objects, and the cost of rules to other buckets."""

import statistics
import time

from bench.deployment import Deployment, alternate, settle
from bench.report import BenchError, number, paired_ratios, progress, spread
from harness import KIB
from harness.lifecycle import PAST, document, rule

READ_OBJECTS, READ_SIZE = 1000, 4 * KIB
# The share of their rate that GETs keep during expiry, and that requests keep in a bucket without rules.
EXPIRY_TARGET, NO_RULES_TARGET = 0.7, 0.95
PROGRESS_SECONDS = 15


def add_arguments(parser):
    parser.add_argument("--objects", type=int, default=1_000_000, help="objects to expire")
    parser.add_argument("--size", type=int, default=100, help="bytes per expiring object")
    parser.add_argument("--nodes", type=int, default=1, help="nodes, with four drives each")
    parser.add_argument("--clients", type=int, default=16, help="concurrent foreground requests")
    parser.add_argument("--rounds", type=int, default=9, help="samples of each rate outside the expiry")
    parser.add_argument("--seconds", type=float, default=2, help="of one sample")
    parser.add_argument("--timeout", type=float, default=3600, help="seconds after which to stop waiting for expiry")


def sample(options, deployment, op="get", **flags):
    flags = {"keys": READ_OBJECTS, "size": READ_SIZE, "clients": options.clients, **flags}
    return deployment.run(op, **flags, seconds=options.seconds)


def set_expiration(deployment, bucket, **expiration):
    deployment.request("PUT", f"/{bucket}", "lifecycle=", document(rule("bench", Expiration=expiration)))


def measure_idle_rules(options, report, deployment):
    """Compares requests to a bucket without rules while another bucket has a rule, and while none has."""
    deployment.request("PUT", "/other")
    deployment.fill(100, READ_SIZE, bucket="other")
    samples = {op: {"rule": [], "none": []} for op in ("get", "put")}
    report.raw["idle_rules"] = samples
    for round_number in range(options.rounds):
        progress(f"bucket without rules: round {round_number + 1} of {options.rounds}")
        for state in alternate(["none", "rule"], round_number):
            if state == "rule":
                set_expiration(deployment, "other", Days=365)
            settle([deployment], 3)
            samples["get"][state].append(sample(options, deployment))
            samples["put"][state].append(sample(options, deployment, "put", prefix=f"{state}-{round_number}/"))
            deployment.request("DELETE", "/other", "lifecycle=", status=204)
    for op, by_state in samples.items():
        ratios = paired_ratios(by_state["rule"], by_state["none"])
        label = f"{op.upper()} in a bucket without rules: rate with a rule elsewhere, relative to none"
        report.add(label, spread(ratios), f"≥ {NO_RULES_TARGET}", statistics.median(ratios) >= NO_RULES_TARGET)


def sample_during_expiry(options, deployment, samples):
    """Sends GETs until all objects have expired. Returns how many expired, and in how many seconds."""
    set_expiration(deployment, "expiring", Date=PAST)
    started = reported = time.monotonic()
    while True:
        result = sample(options, deployment)
        expired = int(deployment.metric("sarsen_lifecycle_actions_total", "node"))
        seconds = time.monotonic() - started
        is_done = expired >= options.objects
        # Part of the last sample ran after the expiry.
        if not is_done or not samples:
            samples.append(result | {"expired": expired, "elapsed": seconds})
        if is_done or seconds > options.timeout:
            return expired, seconds
        if time.monotonic() - reported > PROGRESS_SECONDS:
            reported = time.monotonic()
            progress(f"expired {expired:,} of {options.objects:,}; GET {result['ops_per_s']:,.0f}/s")


def measure_expiry(options, report, deployment):
    samples = report.raw["gets"] = {"before": [], "during": [], "after": []}

    def sample_at_rest(phase):
        settle([deployment], 60)
        samples[phase] += [sample(options, deployment) for _ in range(options.rounds)]

    def add_rates(phase):
        rates = [result["ops_per_s"] for result in samples[phase]]
        report.add(f"GETs per second {phase} the expiry", spread(rates))
        return statistics.fmean(rates)

    sample_at_rest("before")
    before = add_rates("before")
    scanned = deployment.metric("minio_node_ilm_versions_scanned", "node")
    report.add("Versions scanned while no bucket has rules", f"{scanned:,.0f}", "0", scanned == 0)
    expired, seconds = sample_during_expiry(options, deployment, samples["during"])
    during, is_done = add_rates("during"), expired >= options.objects
    report.add("Objects expired", f"{expired:,} in {seconds:,.0f} s", f"{options.objects:,}", is_done)
    report.add("Objects expired per second", number(expired / seconds))
    if is_done and (left := deployment.load("list", bucket="expiring")["keys"]):
        raise BenchError(f"{left} objects are still listed after their expiry")
    deployment.request("DELETE", "/expiring", "lifecycle=", status=204)
    sample_at_rest("after")
    report.add("Mean GET rate during the expiry, relative to after", number(during / add_rates("after")))
    kept = during / before
    report.add(
        "Mean GET rate during the expiry, relative to before", number(kept), f"≥ {EXPIRY_TARGET}", kept >= EXPIRY_TARGET
    )


def run(options, report):
    report.describe(
        f"A rule expires {options.objects:,} objects of {options.size:,} bytes on {options.nodes} × 4 drives, while"
        f" {options.clients} clients read 4 KiB objects from another bucket."
    )
    with Deployment(options, "Sarsen", options.nodes) as deployment:
        deployment.fill(READ_OBJECTS, READ_SIZE)
        deployment.request("PUT", "/expiring")
        deployment.fill(options.objects, options.size, bucket="expiring")
        measure_expiry(options, report, deployment)
    # A new store, because compaction after the expiry would add noise.
    with Deployment(options, "Sarsen", options.nodes) as deployment:
        deployment.fill(READ_OBJECTS, READ_SIZE)
        measure_idle_rules(options, report, deployment)
