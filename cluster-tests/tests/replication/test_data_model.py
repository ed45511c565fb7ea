"""Random histories under kills and a faulty proxy. Each of `--rounds` is another seed."""

import contextlib
import functools
import itertools
import time

import pytest

from harness import Server, wait_until
from harness.bucket_model import BucketModel
from harness.lifecycle import SHORT_DAY
from harness.migration import Migration
from harness.minio import NEEDS_MINIO, Minio
from harness.proxy import TRUNCATED, FaultyProxy
from harness.replication import REPLICATION_SECONDS, Sites, add_rule, remote_url, wait_idle

OPERATIONS = 20
STEPS = ("none", "proxy", "kill", "none")


def sarsen():
    return Server(1, variables=SHORT_DAY)


@functools.cache
def s3_of(site):
    return site.client(request_checksum_calculation="when_required", retries={"max_attempts": 4})


def models(plan, label, kinds):
    """Yields a model per seed. The kinds of bucket take turns."""
    kinds = itertools.cycle(plan.rng(label).sample(kinds, len(kinds)))
    for number in range(plan.rounds):
        yield BucketModel(f"seed-{number}", plan.rng(f"{label}/{number}"), next(kinds))


def wait_for_model(model, site):
    with contextlib.suppress(AssertionError):
        wait_until("the site matches", lambda: not model.find_difference(site, s3_of(site)), REPLICATION_SECONDS)
        return
    assert_matches(model, site)


def assert_matches(model, site):
    difference = model.find_difference(site, s3_of(site))
    assert not difference, f"{model.name} ({model.kind}) on {type(site).__name__} after {len(model.log)}: {difference}"


def disturb(proxy, rng, share):
    proxy.choose_fault = lambda _: rng.choice([200, 400, 404, TRUNCATED]) if rng.random() < share else None


def write_under(fault, model, writer, reader, proxy, rng):
    if fault == "proxy":
        disturb(proxy, rng, rng.choice([0.2, 0.5, 1]))
    model.run(s3_of(writer), OPERATIONS // 2)
    if fault == "kill":
        reader.kill()
    model.run(s3_of(writer), OPERATIONS // 2)
    if fault == "kill":
        writer.kill()
        writer.start()
        reader.start()
    proxy.recover()


@pytest.mark.parametrize(
    ("new_first", "new_second", "is_two_way"),
    [
        pytest.param(sarsen, sarsen, False, id="one-way"),
        pytest.param(sarsen, sarsen, True, id="two-way"),
        pytest.param(sarsen, Minio, False, id="to-minio", marks=NEEDS_MINIO),
        pytest.param(Minio, sarsen, False, id="from-minio", marks=NEEDS_MINIO),
    ],
)
def test_replicas_match_the_model(request, plan, new_first, new_second, is_two_way):
    with new_first() as first, new_second() as second, FaultyProxy(first) as back, FaultyProxy(second) as forth:
        links = [(first, second, forth), (second, first, back)][: 1 + is_two_way]
        for model in models(plan, request.node.name, ["versioned", "locked"]):
            for site in first, second:
                model.create(s3_of(site))
            if new_first is Minio:
                replicate_from_minio(model, first, second)
                continue
            for writer, _, proxy in links:
                add_rule(writer, model.name, proxy, model.name)
                wait_idle(writer, model.name)
            for fault, (writer, reader, proxy) in zip(STEPS, itertools.cycle(links)):
                if fault == "kill":
                    # The rule must not remove what the target has yet to receive.
                    disturb(proxy, plan.rng(model.name), 1)
                    model.expire(s3_of(writer), [writer])
                write_under(fault, model, writer, reader, proxy, plan.rng(model.name))
                wait_idle(writer, model.name)
                (wait_for_model if is_two_way else assert_matches)(model, reader)
                wait_for_model(model, writer)
            for writer, _, _ in links:
                s3_of(writer).delete_bucket_lifecycle(Bucket=model.name)


def replicate_from_minio(model, minio, target):
    """MinIO repeats a failed change only minutes later and does not order changes, so each one is awaited."""
    add_rule(minio, model.name, target, model.name)
    model.may_bypass = False
    for _ in STEPS:
        for _ in range(OPERATIONS // 2):
            model.run(s3_of(minio), 1)
            for site in target, minio:
                wait_for_model(model, site)


def test_standby_matches_the_model_whenever_it_reports_so(plan):
    with sarsen() as primary, sarsen() as standby, FaultyProxy(standby) as proxy:
        sites = Sites(a=primary, b=standby)
        sites.add_standby("a", "b", "--address", proxy.endpoint)
        for model in models(plan, "standby", ["toggled", "toggled", "locked"]):
            model.create(s3_of(primary))
            for fault in STEPS:
                write_under(fault, model, primary, standby, proxy, plan.rng(model.name))
                sites.wait_complete("b")
                assert_matches(model, standby)
            model.expire(s3_of(primary), [primary, standby])
            for site in primary, standby:
                wait_for_model(model, site)
            sites("replicate", "verify", f"a/{model.name}", "b")
            s3_of(primary).delete_bucket_lifecycle(Bucket=model.name)


def migrate_under(fault, migration, proxies, rng, *arguments):
    """Runs a pass that may be disturbed, and then one that must succeed."""
    if fault == "proxy":
        for proxy in proxies:
            disturb(proxy, rng, 0.03)
        migration.run("migrate", *arguments)
        for proxy in proxies:
            proxy.recover()
    elif fault == "kill":
        with migration.spawn("migrate", *arguments) as process:
            time.sleep(rng.random() * 1.5)
            process.kill()
        server = next(it for it in (migration.new, migration.old) if not isinstance(it, Minio))
        server.kill()
        server.start()
    code, output, stderr = migration.run("migrate", *arguments)
    assert code == 0, f"{arguments}: {output.decode()} {stderr}"


@pytest.mark.parametrize(
    "new_old", [pytest.param(sarsen, marks=pytest.mark.slow), pytest.param(Minio, marks=NEEDS_MINIO)]
)
def test_migration_and_rollback_match_the_model(plan, new_old):
    with new_old() as old, sarsen() as new, FaultyProxy(old) as to_old, FaultyProxy(new) as to_new:
        migration, proxies = Migration(old, new), (to_old, to_new)
        migration.variables |= {"MC_HOST_old": remote_url(to_old), "MC_HOST_new": remote_url(to_new)}
        for model in models(plan, new_old.__name__, ["versioned", "locked", "toggled"]):
            rng, bucket, kind = plan.rng(model.name), f"--bucket={model.name}", model.kind
            model.create(s3_of(old))
            # MinIO departs from S3 in a bucket whose versioning is suspended.
            model.kind = "versioned" if new_old is Minio and kind == "toggled" else kind
            for fault, flag in ("kill", "--presync"), ("proxy", "--presync"), ("none", "--verify-bytes"):
                model.run(s3_of(old), OPERATIONS)
                migrate_under(fault, migration, proxies, rng, bucket, flag, "--remove", "old", "new")
                assert_matches(model, new)
            model.kind = kind
            model.expire(s3_of(new), [old, new])
            model.run(s3_of(new), 2 * OPERATIONS)
            wait_for_model(model, new)
            s3_of(new).delete_bucket_lifecycle(Bucket=model.name)
            migrate_under(rng.choice(["kill", "proxy"]), migration, proxies, rng, bucket, "--remove", "new", "old")
            assert_matches(model, old)
